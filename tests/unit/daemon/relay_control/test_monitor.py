from __future__ import annotations

import pytest

from nodegate.daemon.relay_control import monitor
from nodegate.daemon.relay_control.monitor import RelayMonitor, parse_relay_state
from nodegate.errors import Unavailable
from support import running, until


def test_a_pool_that_the_relay_does_not_know_yet_has_nothing_open() -> None:
    seen = {"a": {"websockets": 2, "subscriptions": {"newHeads": 3}, "filters": 1, "head": 1234, "node": "n"}}
    view = parse_relay_state(seen, ["a", "b"])
    assert view.pools["b"].websockets == 0
    assert view.pools["b"].head is None
    assert view.open is not None
    assert view.open.websockets == 2
    assert view.text.endswith("; a at 1,234 from n")


def test_an_idle_relay_is_described_as_having_nothing_open() -> None:
    assert parse_relay_state({}, ["a"]).text == "nothing is open"


async def test_the_relay_is_polled_only_while_pools_need_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def ask(path: str) -> object:
        asked.append(path)
        raise Unavailable("it hangs")

    monkeypatch.setattr(monitor, "POLL_INTERVAL", 0.01)
    asked: list[str] = []
    pools: list[str] = []
    looks: list[None] = []
    watched = RelayMonitor(ask, lambda: looks.append(None) or pools)
    async with running(watched.run()):
        await until(lambda: len(looks) > 2)
        assert (watched.view(), asked) == (None, [])
        pools.append("main")
        view = await until(watched.view)
    assert (view.ok, view.text, set(asked)) == (False, "it hangs", {"/"})
