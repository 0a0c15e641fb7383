"""Confirmations between gateways that share one store."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from nodegate.daemon.clock import SteadyClock
from nodegate.daemon.cluster import confirmations
from nodegate.daemon.cluster.confirmations import PREFIX, Confirmations, Rule, unconfirmed_warning
from nodegate.daemon.cluster.members import Member
from nodegate.store.sqlite import SqliteKeys
from support import running, until

SUBJECT = "key/acme"
OLD = Rule(version="1")
NEW = Rule(version="2")


class Gateways:
    """Gateways a, b and c. Only a enforces the new rule."""

    def __init__(self, keys: SqliteKeys) -> None:
        self.keys = keys
        self.members = {name: Member(id=name, address="", port=1) for name in "abc"}
        self.rules: dict[str, Rule | None] = {"a": NEW, "b": OLD, "c": OLD}
        self.checked: set[str] = set()
        self.confirmations = {
            name: Confirmations(
                keys=keys, me=name, members=lambda: self.members, enforced=partial(self._enforced, name)
            )
            for name in self.members
        }

    async def _enforced(self, name: str, subject: str) -> Rule | None:
        self.checked.add(name)
        return self.rules[name]

    async def unconfirmed(self) -> list[str]:
        return [member.id for member in await self.confirmations["a"].unconfirmed(SUBJECT)]


@pytest.fixture
async def gateways(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Gateways]:
    monkeypatch.setattr(confirmations, "TIMEOUT", 3600.0)
    async with AsyncExitStack() as stack:
        keys = SqliteKeys(tmp_path / "keys.db", SteadyClock())
        stack.push_async_callback(keys.close)
        cluster = Gateways(keys)
        for gateway in cluster.confirmations.values():
            for job in gateway.jobs().values():
                await stack.enter_async_context(running(job()))
        yield cluster


async def test_a_change_waits_until_every_gateway_enforces_it_or_is_not_affected(gateways: Gateways) -> None:
    gateways.rules["c"] = None
    waiting = asyncio.create_task(gateways.unconfirmed())
    await until(lambda: gateways.checked == set("abc"))
    assert not waiting.done()
    gateways.rules["b"] = NEW
    assert await waiting == []


async def test_an_earlier_confirmation_does_not_count_for_a_later_change(
    gateways: Gateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateways.rules |= {"b": NEW, "c": NEW}
    assert await gateways.unconfirmed() == []
    gateways.rules |= {"b": OLD, "c": OLD}
    monkeypatch.setattr(confirmations, "TIMEOUT", 0.5)
    assert await gateways.unconfirmed() == ["b", "c"]


async def test_a_dead_gateway_is_named_without_waiting(gateways: Gateways) -> None:
    gateways.rules["b"] = NEW
    gateways.members["c"] = replace(gateways.members["c"], alive=False, why="no response")
    assert await gateways.unconfirmed() == ["c"]


async def test_an_invalid_record_is_ignored_and_a_forgotten_gateways_record_is_deleted(
    gateways: Gateways,
) -> None:
    await gateways.keys.put(PREFIX + "forgotten", b"{}")
    await gateways.keys.put(PREFIX + "b", b"[")
    gateways.rules |= {"b": NEW, "c": NEW}

    async def is_deleted() -> bool:
        assert await gateways.unconfirmed() == []
        return await gateways.keys.get(PREFIX + "forgotten") is None

    await until(is_deleted)


@pytest.mark.parametrize(("until", "is_confirmed"), [(999, True), (5000, True), (900, False)])
def test_a_ban_is_confirmed_by_one_that_lasts_as_long(until: float, is_confirmed: bool) -> None:
    assert Rule(until=until).satisfies(Rule(until=1000)) == is_confirmed


def test_the_warning_names_each_gateway() -> None:
    alive = Member(id="a", address="", port=1)
    assert unconfirmed_warning([]) is None
    assert unconfirmed_warning([alive, replace(alive, id="b", alive=False)]) == (
        "gateways a, b (not alive) have not confirmed this change, and may not enforce it yet"
    )
