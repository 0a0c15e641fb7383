from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest
from aiohttp import ClientConnectionError, WSCloseCode, web

from nodegate.haproxy.contract.paths import Paths
from nodegate.relay.subscriptions import admission
from nodegate.relay.subscriptions.admission import (
    UNCONFIRMED_SPREAD_SECONDS,
    Admission,
    Admitted,
    count_to_drop,
)
from nodegate.relay.subscriptions.connection import Connection
from support import until


class Haproxy:
    """What HAProxy says of its worker, of bans, of the policy `evm`, which is None while no pool has it, and of each
    connection that it is asked about again: a status, or None for no answer."""

    def __init__(self) -> None:
        self.worker = "1"
        self.banned: tuple[str, ...] = ()
        self.origin = 1
        self.version: str | None = "a"
        self.policy = "evm"
        self.looks = 0
        self.statuses: dict[str, int | None] = {}
        self.asked: list[str] = []
        self.connections: list[Mock] = []

    def connect(self, client_id: str, policy_version: str = "a") -> Mock:
        """A new connection, which HAProxy would take again."""
        self.statuses[client_id] = 204
        self.connections.append(
            Mock(
                spec=Connection,
                client_id=client_id,
                network="192.0.2.1",
                policy="evm",
                worker="1",
                policy_version=policy_version,
                dropped=False,
                pool="main",
                headers={},
            )
        )
        return self.connections[-1]

    async def runtime(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        bans = "".join(f"0x1: key={each} use=0 exp=9 gpt0=9 gpc0={self.origin}\n" for each in self.banned)
        writer.write(f"Name: HAProxy\nPid: {self.worker}\n\n# table: st_bans\n{bans}".encode())
        writer.close()

    async def exporter(self, _: web.BaseRequest) -> web.Response:
        self.looks += 1
        return web.Response(status=404) if self.version is None else web.Response(text=self.version)

    async def ask_again(self, connection: Admitted) -> int:
        self.asked.append(connection.client_id)
        if (status := self.statuses[connection.client_id]) is None:
            raise ClientConnectionError
        return status

    async def pass_looks(self) -> None:
        """Wait until the service has looked again, and done what followed."""
        seen = self.looks
        await until(lambda: self.looks > seen + 2)


@pytest.fixture
async def haproxy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Haproxy]:
    """Admission looks after its connections all the time."""
    monkeypatch.setattr(admission, "CHECK_INTERVAL", 0.001)
    paths = Paths(directory=tmp_path)
    haproxy = Haproxy()
    loop = asyncio.get_running_loop()
    exporter = await loop.create_unix_server(web.Server(haproxy.exporter), paths.exporter_socket)
    async with await asyncio.start_unix_server(haproxy.runtime, paths.runtime_socket), exporter:
        looking = Admission(paths, lambda: haproxy.connections, haproxy.ask_again, lambda _: haproxy.policy)
        task = asyncio.create_task(looking.run())
        yield haproxy
        task.cancel()
        await looking.close()


@pytest.mark.parametrize("policy", ["evm", "evm:main"])
async def test_a_reload_closes_only_the_connections_that_the_new_worker_refuses(
    haproxy: Haproxy, monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    kept, refused = map(haproxy.connect, ("kept", "refused"))
    haproxy.statuses["refused"] = 403
    haproxy.worker = "2"
    haproxy.policy = policy
    await until(lambda: refused.drop.called)
    monkeypatch.setattr(admission, "UNCONFIRMED_GRACE_SECONDS", -UNCONFIRMED_SPREAD_SECONDS)
    await haproxy.pass_looks()
    kept.drop.assert_not_called()
    assert (kept.policy, haproxy.asked.count("kept")) == (policy, 1)


@pytest.mark.parametrize("policy", ["", "beacon"])
async def test_clients_of_a_pool_that_stays_away_are_closed_with_service_restart(
    haproxy: Haproxy, monkeypatch: pytest.MonkeyPatch, policy: str
) -> None:
    connection = haproxy.connect("a client")
    haproxy.worker = "2"
    haproxy.policy = policy
    await haproxy.pass_looks()
    connection.drop.assert_not_called()
    monkeypatch.setattr(admission, "UNCONFIRMED_GRACE_SECONDS", -UNCONFIRMED_SPREAD_SECONDS)
    await until(lambda: connection.drop.called)
    assert connection.drop.call_args.kwargs == {"code": WSCloseCode.SERVICE_RESTART}


@pytest.mark.parametrize("connections", [1, 50, 10_000])
def test_unconfirmed_clients_are_closed_gradually(connections: int) -> None:
    most = count_to_drop(connections, UNCONFIRMED_SPREAD_SECONDS)
    left = connections
    for seconds in range(int(UNCONFIRMED_SPREAD_SECONDS), 0, -1):
        dropped = count_to_drop(left, seconds)
        assert dropped <= most
        left -= dropped
    assert (most <= connections / UNCONFIRMED_SPREAD_SECONDS + 1, left) == (True, 0)


async def test_connections_are_rechecked_only_under_a_new_policy_and_until_all_are_decided(
    haproxy: Haproxy,
) -> None:
    names = ("served", "refused", "waits", "unheard", "failing")
    served, refused, waits, unheard, failing = map(haproxy.connect, names)
    for haproxy.version in ("a", None, "a"):  # the pool's last node goes and comes back
        await haproxy.pass_looks()
    assert not haproxy.asked

    haproxy.statuses |= {"refused": 403, "waits": 429, "unheard": None, "failing": 500}
    haproxy.version = "b"
    await until(lambda: refused.drop.called)
    await haproxy.pass_looks()
    for each in (served, waits, unheard, failing):
        each.drop.assert_not_called()
    assert haproxy.asked.count("served") == 1

    haproxy.statuses |= {"waits": 204, "unheard": 403}
    await until(lambda: unheard.drop.called)
    waits.drop.assert_not_called()


async def test_a_ban_ends_the_connections_of_those_whom_it_concerns(haproxy: Haproxy) -> None:
    trusted, banned = map(haproxy.connect, ("trusted", "banned"))
    haproxy.statuses["banned"] = 429
    haproxy.banned = ("trusted", "banned")
    await until(lambda: banned.drop.called)
    await haproxy.pass_looks()
    trusted.drop.assert_not_called()
    assert haproxy.asked.count("trusted") == 1


async def test_only_an_operators_ban_of_its_address_ends_a_connection_with_a_key(haproxy: Haproxy) -> None:
    connection = haproxy.connect("key:acme")
    haproxy.statuses["key:acme"] = 429  # it may just be over its rate limit
    haproxy.banned = ("192.0.2.1",)
    await haproxy.pass_looks()
    connection.drop.assert_not_called()
    haproxy.origin = 0
    await until(lambda: connection.drop.called)


async def test_a_connection_that_was_admitted_just_before_a_policy_change_is_rechecked(
    haproxy: Haproxy,
) -> None:
    haproxy.version = "b"
    early = haproxy.connect("early", policy_version="a")
    haproxy.connect("late", policy_version="b")
    haproxy.statuses["early"] = 401
    await haproxy.pass_looks()
    early.drop.assert_called_with("the policy has changed")
    assert "late" not in haproxy.asked
