"""Two real HAProxies that forward a client to its home. Each has a node of its own name, which shows who has served."""

from __future__ import annotations

import asyncio
import os
import re
import signal
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.daemon.cluster import members
from nodegate.daemon.cluster.homes import Homes
from nodegate.daemon.cluster.peers_tls import derive_pem
from nodegate.daemon.cluster.standing import Standing
from nodegate.haproxy.config.cluster import forwarding, peers_port, standings
from nodegate.haproxy.config.firewall.counters import KEY_BANS
from nodegate.haproxy.config.firewall.sharing import HOMES, PeerGateway, Sharing, gateway_number
from nodegate.haproxy.contract.headers import CHARGED, CLIENT
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.standings import StandingsTable
from nodegate.model import ChangeKind, Instant
from nodegate.ports import Clock
from support import TEST_TIMEOUT, free_port, until
from support.cluster.haproxy_peers import secured, until_learned
from support.daemon.daemon_double import SetClock
from support.dataplane.dataplane_support import http, resting
from support.dataplane.policy_rig import BEHIND, PolicyRig, rule
from support.dataplane.rpc_nodes import NONCE, encoded, rpc

pytestmark = pytest.mark.scenario

WALLET = "192.0.2.1"
SECRET = "the-long-secret-of-a-backend"
POLICY = f'{BEHIND}[keys.backend]\nhash = "{sha256(SECRET.encode()).hexdigest()}"\n'
SEND = rpc("eth_sendRawTransaction", "0x02" + "ab" * 100)


class Member(PolicyRig):
    def __init__(self, sharing: Sharing) -> None:
        self.sharing = sharing
        super().__init__(POLICY, kind="evm")

    async def served_by(self, call: object = NONCE, by: str = WALLET, **headers: Any) -> str:
        return (await self.ask(encoded(call), by, **headers)).json["result"]

    async def command(self, text: str) -> str:
        (reply,) = await RuntimeSocket(self.driver.paths.runtime_socket).send([text])
        return reply

    async def check(self, certificate: Path | None) -> int | None:
        """The status that a health check gets on the peers port; None if the connection fails."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        context.set_alpn_protocols([peers_port.ALPN])
        if certificate:
            context.load_cert_chain(certificate)
        with suppress(aiohttp.ClientError):
            async with (
                aiohttp.ClientSession() as session,
                session.get(f"https://{self.sharing.listen}/", ssl=context) as response,
            ):
                return response.status
        return None

    def homes(self, standing: Standing, clock: Clock) -> Homes:
        """The part of a new daemon that judges the other gateway."""
        others = {
            each.name: members.Member(id=each.name, address="", port=1, started_at=Instant(1))
            for each in self.sharing.others
        }
        return Homes(
            table=StandingsTable(self.driver.paths),
            me=self.sharing.me,
            started=1,
            members=lambda: others,
            standing=lambda: standing,
            incarnation=lambda: self.driver.pid,
            clock=clock,
        )

    async def until_home(self, client: str, home: str) -> None:
        async def is_known() -> bool:
            return f"gpt0={gateway_number(home)}" in await self.command(
                f"show table {HOMES} key {client}|main"
            )

        await until(is_known, what=f"the home of {client} is {home}")

    async def until_peer(self, status: str) -> None:
        async def has_status() -> bool:
            _, server, *_ = (await self.command(f"show stat {forwarding.CHECKS_BACKEND} 4 -1")).splitlines()
            return f",{status}," in server

        await until(has_status, what=f"the other gateway is {status}")


@asynccontextmanager
async def cluster(folder: Path, status: str = "UP") -> AsyncIterator[list[Member]]:
    """The gateways `a` and `b`. The first is the home of `WALLET`, and has this `status` at the second."""
    peers = [PeerGateway(name=name, address=f"127.0.0.1:{free_port()}") for name in "ab"]
    common = secured(folder)
    async with AsyncExitStack() as stack:
        both = []
        for me, other in (peers, peers[::-1]):
            member = Member(replace(common, me=me.name, listen=me.address, others=(other,)))
            await stack.enter_async_context(member)
            response = http(encoded({"jsonrpc": "2.0", "id": NONCE["id"], "result": me.name}))
            await member.serve(me.name, lambda _, response=response: response)
            both.append(member)
        assert await both[0].served_by() == "a"
        await both[1].until_home(WALLET, "a")
        await both[1].until_peer(status)
        yield both


async def test_the_home_serves_counts_and_logs_its_clients_requests(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b):
        assert await b.served_by(SEND) == "a"
        forged = await b.ask(encoded(NONCE), WALLET, **{CLIENT: "192.0.2.99", CHARGED: "charged"})
        assert await b.served_by(by="192.0.2.2") == "b"
        await until(lambda: len(a.lines()) >= 3 and b.lines(), what="the requests are logged")
        assert [line["client"] for line in a.lines()] == [WALLET] * 3
        assert [line["client"] for line in b.lines()] == ["192.0.2.2"]
        assert forged.headers["x-request-id"] in {line["id"] for line in a.lines()}
        assert WALLET + b.sharing.own_suffix not in await b.command("show table st_clients")
        assert not [name for name in a.nodes[0].requests[-1].headers if name.startswith("x-nodegate-")]

        async with (
            aiohttp.ClientSession(headers={"X-Forwarded-For": WALLET}) as session,
            session.ws_connect(f"http://127.0.0.1:{b.port}/") as socket,
        ):
            await socket.send_json(NONCE)
            assert (await socket.receive_json())["result"] == "a"

        assert await a.served_by(by="192.0.2.3", X_Api_Key=SECRET) == "a"
        await b.until_home("key:backend", "a")
        assert await b.served_by(by="192.0.2.4", X_Api_Key=SECRET) == "a"

        assert [await each.served_by(by="") for each in (a, b, a, b)] == ["a", "b", "a", "b"]


async def test_a_gateway_serves_what_the_home_cannot_and_keeps_its_own_policy(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b):
        large = rpc("eth_call", {"to": "0x" + "11" * 20, "data": "0x" + "ab" * 20_000}, "latest")
        assert await b.served_by(large) == "a"

        servers = tuple(a.wanted.values())
        await a.do(ChangeKind.SET_STATE, *map(resting, servers))
        assert [await b.served_by(call) for call in (NONCE, SEND)] == ["b", "b"]
        await a.do(ChangeKind.SET_STATE, *servers)
        assert await b.served_by() == "a"

        await b.put(f"{POLICY}[methods.eth_gasPrice]\ndeny = true\n")
        assert rule(await b.ask(encoded(rpc("eth_gasPrice")), WALLET)) == "method-denied"
        assert [await b.served_by(call) for call in (NONCE, large)] == ["b", "b"]

        for units in range(5000, 5008):  # their versions have both small and large checksums
            await asyncio.gather(*(each.put(f"{POLICY}[budget]\nper_10s = {units}\n") for each in (a, b)))
            assert await b.served_by() == "a"


async def test_a_new_gateway_does_not_hold_a_request_until_it_has_nodes(tmp_path: Path) -> None:
    """It has admitted that request without the cluster's policy."""
    async with Member(replace(secured(tmp_path), me="a", listen=f"127.0.0.1:{free_port()}")) as new:
        request = asyncio.create_task(new.ask(encoded(NONCE), WALLET))

        async def has_arrived() -> bool:
            return request.done() or " fe=clients " in await new.command("show sess")

        await until(has_arrived, what="the request is validated")
        await new.serve()
        assert rule(await request) == "no-node"
        assert WALLET not in await new.command(f"show table {HOMES}")


async def test_a_client_keeps_its_home_through_reloads(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b), b.client() as kept_alive:

        async def on_the_same_connection() -> str:
            return (await kept_alive.send("POST", "/", encoded(NONCE), {"X-Forwarded-For": WALLET})).json[
                "result"
            ]

        assert await on_the_same_connection() == "a"
        for member in (b, a):
            await until_learned(member.driver.paths.runtime_socket)
            reload = asyncio.create_task(member.reload())
            served = {await b.served_by()}
            while not reload.done():
                served.add(await b.served_by())
            assert (await reload, served) == ((), {"a"})
        assert await on_the_same_connection() == "a"


async def test_no_call_fails_after_the_home_has_died(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b):
        assert await b.served_by() == "a"
        assert (await b.driver.running()).unreachable_gateways == set()
        await a.driver.stop(grace=0)
        assert [await b.served_by(call) for call in (SEND, NONCE)] == ["b", "b"]
        await b.until_peer("DOWN")
        assert await b.served_by() == "b"
        await b.until_home(WALLET, "b")


async def test_a_frozen_home_holds_a_request_only_until_its_checks_fail(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b):
        assert await b.served_by() == "a"
        await a.driver.running()
        os.kill(a.driver.pid, signal.SIGSTOP)
        try:
            # Whether it is retried or ends depends on HAProxy's version, and on whether its connection was new.
            with suppress(ConnectionError, asyncio.IncompleteReadError):
                await b.ask(encoded(NONCE), WALLET)
            await b.until_peer("DOWN")
            assert await b.served_by() == "b"
        finally:
            os.kill(a.driver.pid, signal.SIGCONT)


async def until_judged(judge: Homes, other: Homes, clock: SetClock, *excluded: str) -> None:
    async def is_judged() -> bool:
        clock.forward(1)
        await other.update()
        await judge.update()
        return judge.excluded == set(excluded)

    await until(is_judged, what=f"{excluded} are excluded")


async def test_an_excluded_home_loses_its_clients_and_their_websockets(tmp_path: Path) -> None:
    clock = SetClock()
    async with (
        cluster(tmp_path) as (a, b),
        aiohttp.ClientSession(headers={"X-Forwarded-For": WALLET}) as session,
    ):
        assert await a.served_by(by="192.0.2.2") == "a"
        assert await b.served_by(by="192.0.2.3") == "b"
        url = f"http://127.0.0.1:{b.port}/"
        in_old_worker = await session.ws_connect(url)
        await until_learned(b.driver.paths.runtime_socket)
        await b.reload()
        forwarded = await session.ws_connect(url)
        own = await session.ws_connect(url, headers={"X-Forwarded-For": "192.0.2.3"})

        await until_judged(b.homes(Standing.CONNECTED, clock), a.homes(Standing.CUT_OFF, clock), clock, "a")
        for socket in (in_old_worker, forwarded):
            assert (await socket.receive(TEST_TIMEOUT)).type is aiohttp.WSMsgType.CLOSED
        await own.send_json(NONCE)
        assert (await own.receive_json())["result"] == "b"
        await own.close()
        assert await b.served_by() == "b"
        await a.until_home(WALLET, "b")
        assert await a.served_by() == "b"

        await until_learned(b.driver.paths.runtime_socket)
        await b.reload()
        await until_learned(b.driver.paths.runtime_socket)
        restarted = b.homes(Standing.CONNECTED, clock)
        await restarted.update()
        assert restarted.excluded == {"a"}
        await until_judged(restarted, a.homes(Standing.CONNECTED, clock), clock)
        assert await b.served_by(by="192.0.2.2") == "a"


async def test_a_dead_daemons_exclusions_expire(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(standings, "EXCLUSION_LIFETIME", 0.5)
    clock = SetClock()
    async with cluster(tmp_path) as (a, b):
        assert await b.served_by(by="192.0.2.2") == "b"
        await until_judged(b.homes(Standing.CONNECTED, clock), a.homes(Standing.CUT_OFF, clock), clock, "a")

        await asyncio.sleep(
            2 * standings.EXCLUSION_LIFETIME
        )  # a request before the end would move its client
        assert await b.served_by() == "a"

        async def first_check() -> list[str]:
            return re.findall(r",(L7\w+),", await a.command(f"show stat {forwarding.CHECKS_BACKEND} 4 -1"))

        await a.reload()
        assert await until(first_check) == ["L7OK"]  # the daemons decide by heartbeats, not by this check


async def test_a_gateway_does_not_forward_a_client_that_it_has_banned(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b):
        assert await a.served_by(by="192.0.2.3", X_Api_Key=SECRET) == "a"
        await b.until_home("key:backend", "a")
        ban = await b.driver.firewall.ban(WALLET, 60)
        await b.command(f"set table {KEY_BANS} key key:backend data.gpt0 {int(ban.until)}")
        assert rule(await b.ask(encoded(NONCE), WALLET)) == "banned"
        assert rule(await b.ask(encoded(NONCE), "192.0.2.3", X_Api_Key=SECRET)) == "banned"
        await until(lambda: len(b.lines()) == 2, what="the sender has logged both refusals")


async def test_a_far_gateway_shares_tables_but_gets_no_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peers_port, "MAX_ROUND_TRIP_MS", 0)
    async with cluster(tmp_path, "DOWN") as (_, b):
        assert (await b.driver.running()).unreachable_gateways == {"a"}
        assert await b.served_by() == "b"


async def test_the_peers_port_takes_requests_only_with_the_clusters_certificate(tmp_path: Path) -> None:
    foreign = tmp_path / "foreign.pem"
    foreign.write_bytes(derive_pem(b"another secret"))
    async with cluster(tmp_path) as (a, _):
        assert [await a.check(each) for each in (tmp_path / "peers.pem", foreign, None)] == [
            200,
            None,
            None,
        ]


async def test_a_forwarded_call_for_trusted_nodes_only_does_not_reach_a_third_party(tmp_path: Path) -> None:
    async with cluster(tmp_path) as (a, b):
        for member in (a, b):
            await member.put(f"{POLICY}[methods.eth_sendRawTransaction]\ntrusted_only = true\n")
        await a.set_owners(a="eve")

        async def is_forwarded() -> bool:
            return await b.served_by() == "a"

        await until(is_forwarded)
        assert rule(await b.ask(encoded(SEND), WALLET)) == "no-node"
