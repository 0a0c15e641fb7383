"""What clients meet and what operators can rely on, with a real HAProxy and nodes that speak raw HTTP."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import ssl
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from nodegate.errors import Conflict, Unavailable
from nodegate.haproxy.config.backend.affinity import MAX_REQUESTS_10S
from nodegate.haproxy.config.language.syntax import Config, Frontend, to_text, words
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime import changes as server_changes
from nodegate.haproxy.runtime import listeners
from nodegate.haproxy.runtime.binary import find_haproxy
from nodegate.haproxy.runtime.process import HaproxyProcess
from nodegate.model import Change, ChangeKind, ServerState, Traffic
from nodegate.model.runtime_maps import SECRETS, STANDBY
from nodegate.settings.sections import Settings
from support import TEST_TIMEOUT, free_port, until
from support.certificates import Authority
from support.dataplane.dataplane_support import (
    EVM,
    IRI,
    WEBSOCKET,
    Client,
    Request,
    Rig,
    Stream,
    call,
    drained,
    http,
    resting,
    server,
)
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = pytest.mark.scenario


@per_file
async def shared() -> AsyncIterator[Rig]:
    async with Rig() as rig:
        yield rig


@per_case
async def rig(shared: Rig) -> AsyncIterator[Rig]:
    async with shared.case() as case:
        yield case


@pytest.fixture
async def own_rig() -> AsyncIterator[Rig]:
    """For a test that changes more than the servers."""
    async with Rig() as rig:
        yield rig


# ---- servers at run time -------------------------------------------------------------------------------


async def test_a_pool_without_nodes_returns_503_in_the_format_of_its_kind() -> None:
    document = {"pools": {"main": {}, "evm": {}}}
    async with Rig(document, main=IRI, evm=EVM) as rig, rig.client() as client:
        iri = await client.send("POST", "/", call("getNodeInfo"))
        evm = await client.send("POST", "/evm", b'{"jsonrpc":"2.0","id":1,"method":"eth_blockNumber"}')
    assert (iri.status, evm.status) == (503, 503)
    assert iri.headers["content-type"] == "application/json"
    assert iri.headers["retry-after"] == "1"
    assert iri.json == {"error": "pool main: no node can take the request now, try again soon"}
    assert evm.json["error"]["code"] == -32603
    assert "pool evm" in evm.json["error"]["message"]


@ON_FILE_LOOP
async def test_a_node_serves_as_soon_as_it_is_added_and_is_named_in_the_response(rig: Rig) -> None:
    node = await rig.node("node-1", lambda _: http(headers="X-Nodegate-Node: forged\r\n"))
    await rig.add(server(node))
    async with rig.client() as client:
        response = await client.send("POST", "/", call("getNodeInfo"))
    assert (response.status, response.headers["x-nodegate-node"]) == (200, "node-1")
    assert len(node.requests) == 1


async def test_haproxy_reports_a_server_as_it_was_added(own_rig: Rig) -> None:
    node = await own_rig.node("n")
    ready = server(node, weight=7, maxconn=3)
    others = (
        server(node, name="tls", tls=True, sni="node.example", state=ServerState.DRAIN),
        server(node, name="own", tls=True, verify=False, state=ServerState.MAINT),
        server(node, name="v6", address="::1", state=ServerState.MAINT),
        server(node, name="rewritten", rewritten=True),
    )
    await own_rig.add(ready, *others)
    running = (await own_rig.driver.running()).routing
    for item in (ready, *others):
        seen = running.servers[item.backend, item.name]
        assert replace(seen, marked_down=False) == item
    assert running.config_hash == own_rig.shape.config_hash
    assert running.maps == {**own_rig.shape.maps, SECRETS: {}}


@ON_FILE_LOOP
async def test_every_change_of_a_server_is_seen_in_haproxy(rig: Rig) -> None:
    one = await rig.node("one")
    two = await rig.node("two")
    item = server(one)
    await rig.add(item)
    for kind, changed in (
        (ChangeKind.SET_WEIGHT, replace(item, weight=12)),
        (ChangeKind.SET_MAXCONN, replace(item, weight=12, maxconn=9)),
        (ChangeKind.SET_MAXCONN, replace(item, weight=12, maxconn=None)),
        (ChangeKind.SET_ADDRESS, replace(item, weight=12, port=two.port)),
        (ChangeKind.SET_STATE, drained(replace(item, weight=12, port=two.port))),
        (ChangeKind.SET_STATE, replace(item, weight=12, port=two.port)),
    ):
        assert await rig.do(kind, changed) == ()
        assert await rig.server("one") == changed
    async with rig.client() as client:
        await client.send()
    assert (len(one.requests), len(two.requests)) == (0, 1)


async def test_a_server_is_deleted_two_seconds_after_its_last_failed_connection(own_rig: Rig) -> None:
    gone = await own_rig.node("gone")
    await gone.stop()
    await own_rig.add(server(gone))
    async with own_rig.client() as client:
        assert (await client.send("POST", "/", call("getNodeInfo"))).status == 503
    since = asyncio.get_running_loop().time()

    async def deleted() -> bool:
        assert await own_rig.do(ChangeKind.DELETE, server(gone)) == ()
        return await own_rig.names() == set()

    assert not await deleted()
    assert (await own_rig.server("gone")).state is ServerState.MAINT
    await until(deleted, what="it is deleted")
    assert asyncio.get_running_loop().time() - since >= server_changes.DELETE_DELAY


async def test_a_busy_client_leaves_the_backups_once_usual_servers_are_back_however_full_these_are() -> None:
    async with Rig(main=replace(IRI, affinity=True)) as rig:
        own = [server(await rig.node(f"own-{number}"), maxconn=1) for number in range(2)]
        paid = [await rig.node(f"paid-{number}") for number in range(2)]
        await rig.add(*map(resting, own), *(server(node, backup=True) for node in paid))
        standby = Change(kind=ChangeKind.SET_MAP, why="test", map_name=STANDBY, entries={"main": "1"})
        assert await rig.apply([standby]) == ()
        async with Stream(rig, connections=40) as stream:
            await stream.more(MAX_REQUESTS_10S + 500)
            assert all(node.requests for node in paid), "the client counts as busy"
            await rig.do(ChangeKind.SET_STATE, *own)
            await stream.more(100)  # those that waited for a backup among them
            before = [len(node.requests) for node in paid]
            await stream.more(1000)
            assert [len(node.requests) for node in paid] == before
        assert not stream.failed


@ON_FILE_LOOP
async def test_draining_lets_the_request_in_flight_finish_and_takes_no_new_one(rig: Rig) -> None:
    old = await rig.node("old")
    new = await rig.node("new")
    await rig.add(server(old))
    old.gate.clear()
    async with rig.client() as slow, rig.client() as client:
        in_flight = asyncio.create_task(slow.send())
        await until(lambda: old.requests, what="the request reaches the node")
        await rig.add(server(new))
        await rig.do(ChangeKind.SET_STATE, drained(server(old)))
        for _ in range(4):
            assert (await client.send()).headers["x-nodegate-node"] == "new"
        assert (await rig.server("old")).sessions == 1
        (refusal,) = await rig.do(ChangeKind.DELETE, server(old))
        assert refusal.startswith("delete pool_main/old: ")
        assert "still has connections" in refusal
        old.gate.set()
        assert (await in_flight).headers["x-nodegate-node"] == "old"

    async def deleted() -> bool:
        return await rig.do(ChangeKind.DELETE, server(old)) == ()

    await until(deleted, what="the delete goes through once the node is idle")
    assert await rig.names() == {"new"}


@ON_FILE_LOOP
async def test_maintenance_takes_a_server_out(rig: Rig) -> None:
    one = await rig.node("one")
    two = await rig.node("two")
    await rig.add(server(one), server(two))
    await rig.do(ChangeKind.SET_STATE, resting(server(one)))
    async with rig.client() as client:
        assert {(await client.send()).headers["x-nodegate-node"] for _ in range(4)} == {"two"}


async def test_weights_share_the_requests() -> None:
    async with Rig({"pools": {"main": {"balance": "roundrobin"}}}, main=Traffic()) as rig:
        heavy = await rig.node("heavy")
        light = await rig.node("light")
        await rig.add(server(heavy, weight=30), server(light, weight=10))
        async with rig.client() as client:
            for _ in range(40):
                await client.send()
        assert (len(heavy.requests), len(light.requests)) == (30, 10)


@pytest.mark.parametrize("balance", ["leastconn", "roundrobin", "source", "first"])
async def test_every_balance_takes_servers_at_run_time(balance: str) -> None:
    async with Rig({"pools": {"main": {"balance": balance}}}, main=Traffic()) as rig:
        nodes = [await rig.node(f"n{number}") for number in range(3)]
        await rig.add(*map(server, nodes))
        async with rig.client() as client:
            seen = {(await client.send()).headers["x-nodegate-node"] for _ in range(9)}
    assert len(seen) == (1 if balance in {"source", "first"} else 3)


@ON_FILE_LOOP
async def test_a_refusal_names_the_server_and_the_other_changes_are_done(rig: Rig) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    (refusal,) = await rig.do(ChangeKind.ADD, server(node), server(node, name="other"))
    assert refusal.startswith("add pool_main/n: ")
    assert await rig.names() == {"n", "other"}


async def test_servers_can_be_added_after_others_were_deleted_and_after_a_reload(own_rig: Rig) -> None:
    nodes = [server(await own_rig.node(f"n{place}")) for place in range(5)]
    await own_rig.add(nodes[0], nodes[1])
    await own_rig.driver.running()
    await own_rig.add(nodes[2])
    assert await own_rig.do(ChangeKind.DELETE, nodes[1]) == ()
    await own_rig.add(nodes[1], nodes[3])
    assert await own_rig.reload() == ()
    await own_rig.add(nodes[4])
    assert await own_rig.names() == {item.name for item in nodes}
    assert await own_rig.do(ChangeKind.DELETE, nodes[4]) == ()
    await own_rig.add(nodes[4])
    assert await own_rig.names() == {item.name for item in nodes}


async def test_servers_that_take_too_long_to_add_are_left_to_the_next_reconciliation(
    own_rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = await own_rig.node("n")
    await own_rig.add(server(node))
    monkeypatch.setattr(server_changes, "BATCH_SIZE", 2)
    monkeypatch.setattr(server_changes, "ADD_BUDGET", -1.0)
    adds = [Change(kind=ChangeKind.ADD, why="test", server=server(node, name=f"n{n}")) for n in range(5)]
    weight = Change(kind=ChangeKind.SET_WEIGHT, why="test", server=server(node, weight=3))
    assert await own_rig.apply([*adds, weight]) == ()
    assert await own_rig.names() == {"n"}
    assert (await own_rig.server("n")).weight == 3
    monkeypatch.setattr(server_changes, "ADD_BUDGET", 60.0)
    assert await own_rig.apply(adds) == ()
    assert await own_rig.names() == {"n", "n0", "n1", "n2", "n3", "n4"}


# ---- failing nodes -------------------------------------------------------------------------------------


@ON_FILE_LOOP
async def test_the_first_refused_connection_takes_a_node_out_and_no_client_notices(rig: Rig) -> None:
    one = await rig.node("one")
    two = await rig.node("two")
    await rig.add(server(one), server(two))
    await one.stop()
    async with rig.client() as client:
        for _ in range(20):
            response = await client.send("POST", "/", call("attachToTangle"))
            assert (response.status, response.headers["x-nodegate-node"]) == (200, "two")
    assert (await rig.server("one")).marked_down
    running = await rig.driver.running()
    assert running.traffic["pool_main", "one"].errors == 1


@ON_FILE_LOOP
async def test_haproxy_brings_a_node_back_by_itself(rig: Rig) -> None:
    one = await rig.node("one")
    two = await rig.node("two")
    await rig.add(server(one), server(two))
    await one.stop()
    async with rig.client() as client:
        await client.send()
        await client.send()
        assert (await rig.server("one")).marked_down
        await one.start()

        async def back() -> bool:
            return not (await rig.server("one")).marked_down

        await until(back, what="HAProxy's own check finds the node again")


@pytest.mark.parametrize("fault", [None, http(status=502), http(status=503), b"garbage\r\n\r\n"])
@ON_FILE_LOOP
async def test_an_idempotent_call_is_sent_to_another_node(rig: Rig, fault: bytes | None) -> None:
    bad = await rig.node("bad", lambda _: fault)
    good = await rig.node("good")
    await rig.add(server(bad), server(good))
    async with rig.client() as client:
        for _ in range(6):
            response = await client.send("POST", "/", call("getNodeInfo"))
            assert (response.status, response.headers["x-nodegate-node"]) == (200, "good")
    assert bad.requests
    assert good.requests[0].body == call("getNodeInfo")


@pytest.mark.parametrize(
    "body",
    [
        call("attachToTangle"),
        b'[{"command":"getNodeInfo"},{"command":"getNodeInfo"}]',
        b"",
        b"not json",
        b'{"command": 7}',
        b'{"outer": {"command": "getNodeInfo"}}',
    ],
)
@ON_FILE_LOOP
async def test_a_non_idempotent_request_reaches_only_one_node(rig: Rig, body: bytes) -> None:
    bad = await rig.node("bad", lambda _: http(status=503))
    good = await rig.node("good")
    await rig.add(server(bad), server(good))
    async with rig.client() as client:
        statuses = {(await client.send("POST", "/", body)).status for _ in range(6)}
    assert statuses == {200, 503}
    assert len(bad.requests) + len(good.requests) == 6


@ON_FILE_LOOP
async def test_a_nodes_500_is_returned_to_the_client_without_a_retry(rig: Rig) -> None:
    one = await rig.node("one")
    two = await rig.node("two")
    for node in (one, two):
        node.answer = lambda _: http(b'{"error":"Invalid parameters"}', status=500)
        await rig.add(server(node))
    async with rig.client() as client:
        response = await client.send("POST", "/", call("getNodeInfo"))
    assert (response.status, response.json) == (500, {"error": "Invalid parameters"})
    assert len(one.requests) + len(two.requests) == 1


@pytest.mark.parametrize("command", ["getNodeInfo", "attachToTangle"])
async def test_a_call_that_takes_too_long_is_given_to_one_node_only(command: str) -> None:
    document = {"pools": {"main": {"server_timeout": 0.3}}}
    async with Rig(document) as rig:
        nodes = [await rig.node(name) for name in ("one", "two", "three")]
        for node in nodes:
            node.gate.clear()
            await rig.add(server(node))
        async with rig.client() as client:
            response = await client.send("POST", "/", call(command))
        assert (response.status, response.json["error"]) == (504, "pool main: no node responded in time")
        await until(lambda: any(node.requests for node in nodes), what="a node has read the call")
        assert sum(len(node.requests) for node in nodes) == 1


@ON_FILE_LOOP
async def test_a_nodes_own_504_is_returned_to_the_client_without_a_retry(rig: Rig) -> None:
    one = await rig.node("one")
    two = await rig.node("two")
    for node in (one, two):
        node.answer = lambda _: http(status=504)
        await rig.add(server(node))
    async with rig.client() as client:
        assert (await client.send("POST", "/", call("getNodeInfo"))).status == 504
    assert len(one.requests) + len(two.requests) == 1


@ON_FILE_LOOP
async def test_large_bodies_pass_whole(rig: Rig) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    body = call("getNodeInfo", padding="9" * 400_000)
    async with rig.client() as client:
        assert (await client.send("POST", "/", body)).status == 200
    assert node.requests[0].body == body


async def test_requests_queue_for_a_saturated_node_and_then_get_503() -> None:
    document = {"pools": {"main": {"queue_timeout": 0.2}}}
    async with Rig(document) as rig:
        node = await rig.node("n")
        await rig.add(server(node, maxconn=1))
        node.gate.clear()
        async with rig.client() as first, rig.client() as second:
            in_flight = asyncio.create_task(first.send())
            await until(lambda: node.requests)
            assert (await second.send()).status == 503
            node.gate.set()
            assert (await in_flight).status == 200


# ---- what clients may and may not do -------------------------------------------------------------------


@ON_FILE_LOOP
async def test_clients_cannot_forge_who_they_are(rig: Rig) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    forged = {
        "X-Request-Id": "forged",
        "X-Forwarded-For": "192.0.2.66",
        "Forwarded": "for=192.0.2.66",
        "X-Real-IP": "192.0.2.66",
        "X-Forwarded-Proto": "https",
        "X-Forwarded-Host": "forged",
    }
    async with rig.client() as client:
        response = await client.send(headers=forged)
    seen = node.requests[0].headers
    assert response.headers["x-request-id"] == seen["x-request-id"]
    assert len(seen["x-request-id"]) == 32
    assert seen["x-forwarded-for"] == "127.0.0.1"
    assert "x-forwarded-proto" not in seen
    assert "x-forwarded-host" not in seen
    assert "forwarded" not in seen
    assert "x-real-ip" not in seen


@pytest.mark.parametrize(
    ("sent", "seen"),
    [
        ("lang=de; nodegate_9700=S; nodegate_owner=O; theme=dark", "lang=de; theme=dark"),
        ("nodegate_9700=S; nodegate_form=F; lang=de", "lang=de"),
        ("lang=nodegate_9700; nodegate_9700=S", "lang=nodegate_9700"),
        ("nodegate_9700=S", None),
        ("my_nodegate_x=1;nodegate_9700=S", "my_nodegate_x=1"),
    ],
)
@pytest.mark.parametrize("more", [{}, WEBSOCKET])
@ON_FILE_LOOP
async def test_nodes_get_all_cookies_but_those_of_nodegates_own_pages(
    rig: Rig, sent: str, seen: str | None, more: dict[str, str]
) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    async with rig.client() as client:
        await client.send(headers={**more, "Cookie": sent})
    assert node.requests[0].headers.get("cookie") == seen


@ON_FILE_LOOP
async def test_no_node_gives_clients_a_cookie_of_nodegates_own_pages(rig: Rig) -> None:
    cookies = ("a=nodegate_", "nodegate_9700=forged; Path=/", "lang=de", "= nodegate_owner=forged")
    node = await rig.node("n", lambda _: http(headers="".join(f"Set-Cookie: {one}\r\n" for one in cookies)))
    await rig.add(server(node))
    async with aiohttp.ClientSession() as client, client.get(f"http://127.0.0.1:{rig.port}/") as response:
        assert [one for one in response.headers.getall("Set-Cookie") if one] == ["a=nodegate_", "lang=de"]


@ON_FILE_LOOP
async def test_a_nodes_keep_alive_header_is_not_forwarded(rig: Rig) -> None:
    node = await rig.node("n", lambda _: http(headers="Keep-Alive: timeout=500, max=100\r\nX-Kept: yes\r\n"))
    await rig.add(server(node))
    async with rig.client() as client:
        headers = (await client.send()).headers
    assert headers["x-kept"] == "yes"
    assert "keep-alive" not in headers


async def test_idle_connections_are_closed_to_leave_capacity_for_new_clients() -> None:
    async with Rig({"gateway": {"maxconn": 4}}) as rig, AsyncExitStack() as idle:
        node = await rig.node("n")
        await rig.add(server(node))
        kept = []
        for _ in range(12):
            client = await idle.enter_async_context(rig.client())
            response = await client.send()
            assert response.status == 200
            kept.append(response.headers.get("connection") != "close")
        assert kept == [True] * 3 + [False] * 9
        running = await rig.driver.running()
        assert (running.max_connections, running.connections >= 3) == (4, True)


async def test_headers_can_be_switched_off() -> None:
    document = {"gateway": {"node_header": "", "request_id_header": ""}}
    async with Rig(document) as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        async with rig.client() as client:
            response = await client.send()
    assert not {"x-nodegate-node", "x-request-id"} & response.headers.keys()


async def test_paths_and_hosts_lead_to_pools_and_prefixes_are_cut() -> None:
    document = {
        "pools": {
            "main": {"kind": "iri"},
            "evm": {"kind": "evm", "upstream_path": "/v1/evm", "upstream_host": "inner.example"},
            "deep": {"paths": ["/a/b"]},
            "keep": {"paths": ["/keep"], "strip_path": False},
            "host": {"hosts": ["Host.example"]},
        }
    }
    seen: list[Request] = []

    def answer(request: Request) -> bytes:
        seen.append(request)
        return http()

    async with Rig(document, main=IRI, evm=EVM) as rig:
        for pool in ("main", "evm", "deep", "keep", "host"):
            node = await rig.node(f"in-{pool}", answer)
            await rig.add(server(node, pool))
        table = {
            "/": ("in-main", "/"),
            "/x?y=1": ("in-main", "/x?y=1"),
            "/evm": ("in-evm", "/v1/evm"),
            "/evm/": ("in-evm", "/v1/evm"),
            "/evm/x/y?z=/evm": ("in-evm", "/v1/evm/x/y?z=/evm"),
            "/evmos": ("in-main", "/evmos"),
            "/a/b/c": ("in-deep", "/c"),
            "/a/b": ("in-deep", "/"),
            "/a/bc": ("in-main", "/a/bc"),
            "/keep/x": ("in-keep", "/keep/x"),
        }
        async with rig.client() as client:
            for path, expected in table.items():
                response = await client.send(path=path)
                assert (response.headers["x-nodegate-node"], seen[-1].path) == expected, path
            await client.send(path="/evm")
            assert seen[-1].headers["host"] == "inner.example"
            for host in ("host.example", "HOST.example:14267", "host.example."):
                response = await client.send(path="/evm", headers={"Host": host})
                assert (response.headers["x-nodegate-node"], seen[-1].path) == ("in-host", "/evm"), host


async def test_no_pool_is_a_404_and_a_route_can_be_added_without_a_reload() -> None:
    async with Rig({"pools": {"evm": {"kind": "evm"}}}, evm=EVM) as rig:
        node = await rig.node("n")
        await rig.add(server(node, "evm"))
        before = (await rig.driver.running()).pid
        async with rig.client() as client:
            response = await client.send(path="/new/x")
            assert (response.status, response.json) == (404, {"error": "no pool serves this host and path"})
            entries = rig.shape.maps["routes"] | {"/new/": "evm/1"}
            change = Change(kind=ChangeKind.SET_MAP, why="test", map_name="routes", entries=entries)
            maps = dict(rig.shape.maps) | {"routes": entries}
            assert await rig.apply([change], replace(rig.shape, maps=maps)) == ()
            assert (await client.send(path="/new/x")).status == 200
        assert node.requests[-1].path == "/x"
        running = await rig.driver.running()
        assert (running.pid, running.routing.maps["routes"]) == (before, entries)


async def test_a_map_of_many_entries_is_replaced_in_one_step(own_rig: Rig) -> None:
    entries = {f"main/method{number}": "idempotent" for number in range(3000)}
    change = Change(kind=ChangeKind.SET_MAP, why="test", map_name="methods", entries=entries)
    assert await own_rig.apply([change]) == ()
    assert (await own_rig.driver.running()).routing.maps["methods"] == entries


@ON_FILE_LOOP
async def test_websockets_pass_and_other_upgrades_do_not(rig: Rig) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    async with rig.client() as client:
        response = await client.send(path="/ws", headers=WEBSOCKET)
        assert response.status == 101
        client.writer.write(b"\x81\x05hello")
        assert await client.reader.readexactly(7) == b"\x81\x05hello"
    async with rig.client() as client:
        response = await client.send(headers={"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c"})
        assert response.status == 200
        assert "upgrade" not in node.requests[-1].headers


async def test_a_pool_can_refuse_websockets() -> None:
    async with Rig({"pools": {"main": {"websocket": False}}}) as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        async with rig.client() as client:
            response = await client.send(headers=WEBSOCKET)
            assert (response.status, response.json) == (403, {"error": "this pool does not allow WebSockets"})
            assert (await client.send()).status == 200
    assert len(node.requests) == 1


@pytest.mark.parametrize("method", ["CONNECT", "TRACE"])
@ON_FILE_LOOP
async def test_methods_that_belong_to_proxies_are_refused(rig: Rig, method: str) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    async with rig.client() as client:
        path = "gateway.example:80" if method == "CONNECT" else "/"
        assert (await client.send(method, path)).status == 405
    assert node.requests == []


@ON_FILE_LOOP
async def test_an_unused_connection_is_not_logged_as_a_bad_request(rig: Rig) -> None:
    async with rig.client():
        pass
    async with rig.client() as client:
        assert (await client.send()).status == 503
    await until(lambda: 503 in [line["status"] for line in rig.lines()], what="the request is logged")
    assert len(rig.lines()) == 1


async def test_a_request_that_never_ends_is_cut_off() -> None:
    async with Rig({"gateway": {"client_timeout": 0.3}}) as rig, rig.client() as client:
        client.writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Le")
        assert (await client.response()).status == 408
    async with Rig({"gateway": {"client_timeout": 0.3}}) as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        async with rig.client() as client:
            client.writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n{")
            assert (await client.response()).status == 408
        assert node.requests == []


H2_GET = (
    b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"  # SETTINGS
    b"\x00\x00\x06\x01\x05\x00\x00\x00\x01"  # HEADERS, end of headers and stream, stream 1
    b"\x82\x86\x84\x41\x01x"  # GET, http, /, authority x
)


async def h2_status(reader: asyncio.StreamReader) -> bytes:
    """First byte of stream 1's response headers; 0x88 is `:status: 200` in HPACK's static table."""
    async with asyncio.timeout(TEST_TIMEOUT):
        while True:
            head = await reader.readexactly(9)
            payload = await reader.readexactly(int.from_bytes(head[:3]))
            if head[3] == 1:
                block = payload
                # a dynamic table size update (001xxxxx) may come first
                return block[1:2] if block[0] & 0xE0 == 0x20 else block[:1]


@ON_FILE_LOOP
async def test_http2_without_tls_is_spoken_by_prior_knowledge(rig: Rig) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    async with rig.client() as client:
        client.writer.write(H2_GET)
        assert await h2_status(client.reader) == b"\x88"
    assert node.requests[0].headers["x-forwarded-for"] == "127.0.0.1"


# ---- TLS -----------------------------------------------------------------------------------------------


async def peer_certificate(port: int) -> tuple[bytes, str | None]:
    """The certificate the gateway shows, and the protocol it chooses."""
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2", "http/1.1"])
    reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context)
    try:
        connection: ssl.SSLObject = writer.get_extra_info("ssl_object")
        found = connection.getpeercert(binary_form=True)
        assert found is not None
        protocol = connection.selected_alpn_protocol()
        writer.write(H2_GET)
        assert await h2_status(reader) == b"\x88"
        return found, protocol
    finally:
        writer.transport.abort()


async def test_a_changed_certificate_is_served_without_a_reload_and_a_bad_one_is_not(
    tmp_path: Path,
) -> None:
    authority = Authority()
    file = tmp_path / "gateway.pem"
    first = authority.issue("gateway.example")
    second = authority.issue("gateway.example")
    file.write_text(first)
    async with Rig({"gateway": {"tls_certificate": str(file)}}) as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        pid = (await rig.driver.running()).pid
        shown, protocol = await peer_certificate(rig.port)
        assert (shown, protocol) == (ssl.PEM_cert_to_DER_cert(_first_block(first)), "h2")
        assert await rig.driver.refresh_certificate() is False

        file.write_text(second)
        assert await rig.driver.refresh_certificate() is True
        expected = ssl.PEM_cert_to_DER_cert(_first_block(second))
        assert (await peer_certificate(rig.port))[0] == expected

        for bad in (
            "nonsense",
            _first_block(first),
            _first_block(first) + second[second.index("-----BEGIN PRIVATE") :],
        ):
            file.write_text(bad)
            with pytest.raises(Exception, match=r"gateway\.pem"):
                await rig.driver.refresh_certificate()
        assert (await peer_certificate(rig.port))[0] == expected
        assert (await rig.driver.running()).pid == pid

        assert await rig.reload() == ()  # the file is still bad: the last good copy goes on
        assert (await peer_certificate(rig.port))[0] == expected


async def test_a_tls_node_serves_only_with_the_expected_name_and_ca(
    tmp_path: Path,
) -> None:
    authority = Authority()
    ca = tmp_path / "ca.pem"
    ca.write_text(authority.pem)
    async with Rig({"pools": {"main": {"tls_ca": str(ca)}}}) as rig:
        good = await rig.node("good", tls=authority.context(tmp_path, "good.example"))
        wrong = await rig.node("wrong", tls=authority.context(tmp_path, "wrong.example"))
        alien = await rig.node("alien", tls=Authority().context(tmp_path, "good.example"))
        await rig.add(
            *(server(node, tls=True, sni="good.example", state=ServerState.MAINT) for node in rig.nodes)
        )

        async def status_of(name: str, **more: object) -> int:
            node = {"good": good, "wrong": wrong, "alien": alien}[name]
            await rig.do(ChangeKind.SET_STATE, server(node, tls=True, sni="good.example"))
            async with rig.client() as client:
                status = (await client.send()).status
            await rig.do(ChangeKind.SET_STATE, server(node, state=ServerState.MAINT))
            return status

        assert await status_of("good") == 200
        assert await status_of("wrong") == 503
        assert await status_of("alien") == 503
        await rig.add(server(alien, name="unverified", tls=True, verify=False))
        async with rig.client() as client:
            assert (await client.send()).headers["x-nodegate-node"] == "unverified"


async def test_an_https_node_that_cannot_be_verified_is_refused_with_a_clear_error(own_rig: Rig) -> None:
    node = await own_rig.node("n")
    (refusal,) = await own_rig.do(ChangeKind.ADD, server(node, tls=True))
    assert "tls_verify = false" in refusal
    assert await own_rig.reload() == ()  # and it does not spoil the configuration file
    assert await own_rig.names() == set()


def _first_block(pem: str) -> str:
    end = "-----END CERTIFICATE-----\n"
    return pem[: pem.index(end) + len(end)]


# ---- reload, death and adoption ------------------------------------------------------------------------


@ON_FILE_LOOP
async def test_changes_under_load_cost_no_request(rig: Rig) -> None:
    nodes = [await rig.node(f"n{number}") for number in range(4)]
    await rig.add(server(nodes[0]))
    async with Stream(rig) as stream:
        for node in nodes[1:]:
            await rig.add(server(node))
            await stream.more(20)
        for node in nodes[:2]:
            await rig.do(ChangeKind.SET_STATE, drained(server(node)))
            await stream.more(20)
            await until(lambda node=node: _gone(rig, node), what="the drained node is deleted")
        await stream.more()
    assert stream.failed == []
    assert await rig.names() == {"n2", "n3"}


async def _gone(rig: Rig, node: Any) -> bool:
    return await rig.do(ChangeKind.DELETE, server(node)) == ()


async def test_a_reload_keeps_servers_and_states_and_costs_no_request(own_rig: Rig) -> None:
    one, two, three = [await own_rig.node(name) for name in ("one", "two", "three")]
    await own_rig.add(server(one, weight=3, maxconn=50), server(two), server(three))
    await own_rig.do(ChangeKind.SET_STATE, resting(server(three)))
    before = await own_rig.driver.running()
    async with Stream(own_rig, connections=8) as stream:
        for _ in range(3):
            assert await own_rig.reload() == ()
            await stream.more(100)
    assert stream.failed == []
    after = await own_rig.driver.running()
    assert after.pid != before.pid
    still = {key: replace(item, sessions=0) for key, item in after.routing.servers.items()}
    assert still == before.routing.servers


async def test_a_server_that_was_in_maintenance_during_a_reload_can_be_made_ready(own_rig: Rig) -> None:
    node = await own_rig.node("n")
    await own_rig.add(server(node))
    await own_rig.do(ChangeKind.SET_STATE, resting(server(node)))
    assert await own_rig.reload() == ()
    await own_rig.do(ChangeKind.SET_STATE, server(node))
    (found,) = (await own_rig.driver.running()).routing.servers.values()
    assert found.state is ServerState.READY
    async with own_rig.client() as client:
        assert (await client.send()).status == 200


async def test_a_new_pool_needs_a_reload_and_gets_one(own_rig: Rig) -> None:
    shape = own_rig.driver.static_config(["main", "late"], {"main": IRI})
    assert shape.config_hash != (await own_rig.driver.running()).routing.config_hash
    assert await own_rig.reload(shape) == ()
    running = (await own_rig.driver.running()).routing
    assert (running.config_hash, running.maps) == (shape.config_hash, {**shape.maps, SECRETS: {}})
    node = await own_rig.node("n")
    await own_rig.add(server(node, "late"))
    async with own_rig.client() as client:
        assert (await client.send(path="/late")).status == 200


async def test_a_reload_that_haproxy_refuses_leaves_everything_as_it_was(own_rig: Rig) -> None:
    node = await own_rig.node("n")
    later = await own_rig.node("later")
    await own_rig.add(server(node))
    before = await own_rig.driver.running()
    files = _files(own_rig)
    with_bad_ca = own_rig.state / "not-a-ca.pem"
    with_bad_ca.write_text("nonsense")
    own_rig.settings = Settings.model_validate(
        {
            "gateway": {"listen": [f"127.0.0.1:{own_rig.port}"]},
            "pools": {"main": {"tls_ca": str(with_bad_ca)}},
        }
    )
    own_rig.restarted()
    change = Change(kind=ChangeKind.RELOAD, why="new authorities")
    own_rig.wanted["pool_main", "later"] = server(later)
    add = Change(kind=ChangeKind.ADD, why="test", server=server(later))
    (refusal,) = await own_rig.apply([change, add])
    assert "not-a-ca.pem" in refusal
    assert "last good configuration stays active" in refusal
    after = await own_rig.driver.running()
    assert (after.pid, after.routing.config_hash) == (before.pid, before.routing.config_hash)
    assert await own_rig.names() == {"n", "later"}  # the other change was done all the same
    assert _files(own_rig).keys() == files.keys()
    assert "later" in _files(own_rig)["haproxy.cfg"]
    assert str(with_bad_ca) not in _files(own_rig)["haproxy.cfg"]


async def test_a_reload_that_haproxy_refuses_takes_no_node_from_the_pool_that_it_should_leave(
    own_rig: Rig,
) -> None:
    node = await own_rig.node("n")
    other = await own_rig.node("other")
    await own_rig.add(server(node), server(other))
    before = _files(own_rig)
    bad = own_rig.state / "not-a-ca.pem"
    bad.write_text("nonsense")
    pools = {"renamed": {"paths": [""], "tls_ca": str(bad)}}
    own_rig.settings = Settings.model_validate(
        {"gateway": {"listen": [f"127.0.0.1:{own_rig.port}"]}, "pools": pools}
    )
    own_rig.traffic = {"renamed": IRI}
    own_rig.restarted()
    moved = server(node, "renamed")
    own_rig.wanted = {("pool_renamed", "n"): moved, ("pool_main", "other"): resting(server(other))}
    refusals = await own_rig.apply(
        [
            Change(kind=ChangeKind.RELOAD, why="another pool"),
            Change(kind=ChangeKind.ADD, why="moved", server=moved),
            Change(kind=ChangeKind.SET_STATE, why="moved", server=drained(server(node))),
            Change(kind=ChangeKind.SET_STATE, why="down", server=resting(server(other))),
        ]
    )
    assert len(refusals) == 2
    assert (await own_rig.server("n")).state is ServerState.READY
    assert (await own_rig.server("other")).state is ServerState.MAINT
    assert _files(own_rig) == before
    async with own_rig.client() as client:
        assert (await client.send()).status == 200


def _files(rig: Rig) -> dict[str, str]:
    directory = rig.driver.paths.directory
    return {path.name: path.read_text() for path in directory.glob("haproxy.cfg*")}


@pytest.mark.parametrize("victim", ["master", "worker"])
async def test_a_killed_haproxy_is_started_again_with_the_same_servers(own_rig: Rig, victim: str) -> None:
    one = await own_rig.node("one")
    two = await own_rig.node("two")
    await own_rig.add(server(one, weight=7), server(two))
    await own_rig.do(ChangeKind.SET_STATE, resting(server(two)))
    before = await own_rig.driver.running()
    pid = before.pid if victim == "worker" else await _master(own_rig)
    os.kill(pid, signal.SIGKILL)
    await until(lambda: _dead(own_rig), what="the driver notices")

    async def started() -> str | None:
        try:
            return await own_rig.ensure()
        except Unavailable:
            return None  # the master is still dying

    assert "started HAProxy" in await until(started)
    assert await own_rig.ensure() is None
    after = await own_rig.driver.running()
    assert after.routing == before.routing
    async with own_rig.client() as client:
        assert (await client.send()).headers["x-nodegate-node"] == "one"


async def _dead(rig: Rig) -> bool:
    try:
        await rig.driver.running()
    except Unavailable:
        return True
    return False


async def _master(rig: Rig) -> int:
    found = await rig.driver._process.processes()
    assert found is not None
    return found.master


PARENT = """
import asyncio, json, sys
from pathlib import Path
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.settings.sections import Settings
from nodegate.model import Traffic
driver = HaproxyDriver(Settings.model_validate(json.loads(sys.argv[1])), Path(sys.argv[2]))
shape = driver.static_config(["main"], {"main": Traffic(method_key="command", idempotent=frozenset(["getNodeInfo", "findTransactions"]))})
print(asyncio.run(driver.ensure(shape)), flush=True)
sys.stdin.read()
"""


async def test_a_killed_nodegate_leaves_haproxy_serving_and_the_next_one_adopts_it() -> None:
    rig = Rig()
    document = json.dumps({"gateway": {"listen": list(rig.settings.gateway.listen)}})
    parent = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        PARENT,
        document,
        str(rig.state),
        env=os.environ | {"SSL_CERT_FILE": str(rig.driver.paths.ca_bundle)},
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
    )
    assert parent.stdout is not None
    assert b"started" in await parent.stdout.readline()
    said = await rig.ensure()
    assert said is not None
    assert said.startswith(f"adopted the running HAProxy, version {find_haproxy().version}")
    async with rig:
        node = await rig.node("n")
        await rig.add(server(node))
        async with Stream(rig) as stream:
            before = await rig.driver.running()
            parent.kill()
            await parent.wait()
            await stream.more()
            adopter = rig.restarted()
            assert await adopter.ensure() is not None
            after = await adopter.running()
            await stream.more()
        assert stream.failed == []
        assert after.pid == before.pid
        assert after.routing.config_hash == rig.shape.config_hash


async def test_haproxy_is_in_a_session_of_its_own_so_that_ctrl_c_does_not_reach_it(own_rig: Rig) -> None:
    assert os.getsid(await _master(own_rig)) != os.getsid(0)


async def test_stop_lets_requests_finish_and_ends_every_process() -> None:
    async with Rig() as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        node.gate.clear()
        pids = [await _master(rig), (await rig.driver.running()).pid]
        async with rig.client() as client, rig.client() as idle, rig.client() as kept:
            in_flight = asyncio.create_task(client.send())
            await until(lambda: node.requests)
            stopping = asyncio.create_task(rig.driver.stop(grace=10))
            await until(lambda: _refuses(rig.port), what="no new connections")
            assert not in_flight.done()
            node.gate.set()
            assert (await in_flight).status == 200
            assert (await kept.send()).status == 200  # it could not know
            async with asyncio.timeout(TEST_TIMEOUT):  # the idle client does not hold it up
                await stopping
            assert await idle.reader.read(1) == b""
        for pid in pids:
            with pytest.raises(ProcessLookupError):
                os.kill(pid, 0)
        with pytest.raises(Unavailable, match="is not running"):
            await rig.driver.running()
        assert "started" in str(await rig.ensure())
        assert await rig.names() == set()  # an ordered stop forgets the servers


async def _refuses(port: int) -> bool:
    try:
        async with Client(port):
            return False
    except ConnectionRefusedError:
        return True


async def test_a_port_in_use_is_named_and_nothing_is_half_started() -> None:
    taken = await asyncio.start_server(lambda *_: None, "127.0.0.1", free_port())
    port = taken.sockets[0].getsockname()[1]
    rig = Rig({"gateway": {"listen": [f"127.0.0.1:{port}"]}})
    async with taken:
        with pytest.raises(Conflict, match=rf"127\.0\.0\.1:{port} is in use by another program"):
            await rig.ensure()
        assert await rig.driver._process.processes() is None
    await taken.wait_closed()
    async with rig:
        assert (await rig.driver.running()).routing.servers == {}


async def test_listeners_that_a_busy_haproxy_did_not_hand_over_are_requested_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def too_late(_: Path) -> None:
        raise TimeoutError

    with monkeypatch.context() as patch:
        patch.setattr(listeners, "fetch_listeners", too_late)
        rig = Rig()
        await rig.ensure()
    async with rig:
        assert rig.driver._process.listeners.addresses == frozenset()
        await rig.driver.running()
        assert rig.driver._process.listeners.addresses == {("127.0.0.1", rig.port)}


async def test_two_gateways_do_not_share_a_port_in_silence(own_rig: Rig) -> None:
    with pytest.raises(Conflict, match="is in use"):
        async with Rig({"gateway": {"listen": list(own_rig.settings.gateway.listen)}}):
            pass


async def test_a_damaged_configuration_file_is_replaced_by_a_good_one() -> None:
    async with Rig() as rig:
        node = await rig.node("n")
        await rig.add(server(node))
        os.kill(await _master(rig), signal.SIGKILL)
        await until(lambda: _dead(rig), what="HAProxy is gone")
        rig.driver.paths.config.write_text("backend pool_main\n    server n 127.0.0.1:1 nonsense\n\x00\xff")
        assert "started" in str(await rig.ensure())
        assert (await rig.driver.running()).routing.config_hash == rig.shape.config_hash


@ON_FILE_LOOP
async def test_the_exporter_is_reached_through_the_driver_only(rig: Rig) -> None:
    node = await rig.node("n")
    await rig.add(server(node))
    text = await rig.driver.metrics()
    assert b"haproxy_process_uptime_seconds" in text
    assert b'server="n"' in text
    assert rig.driver.paths.exporter_socket.stat().st_mode & 0o077 == 0
    async with rig.client() as client:
        assert (await client.send(path="/metrics")).headers["x-nodegate-node"] == "n"


async def test_files_and_sockets_are_private(own_rig: Rig) -> None:
    directory = own_rig.driver.paths.directory
    for path in (directory, *directory.rglob("*")):
        assert path.stat().st_mode & 0o077 == 0, path


# ---- HAProxy validates the generated config --------------------------------------------------------------


@given(
    st.lists(st.text(st.characters(exclude_categories=["Cs", "Cc"]), min_size=1), min_size=20, max_size=60)
)
@settings(max_examples=3, phases=[Phase.generate])
def test_any_quoted_string_is_one_word_to_haproxy(texts: list[str]) -> None:
    """Each text becomes the value of a variable; HAProxy must report exactly these."""

    async def reported() -> tuple[str, ...]:
        directory = Path(tempfile.mkdtemp(prefix="ng-"))
        paths = Paths(directory=directory)
        lines = [words("stats", "socket", paths.runtime_socket, "level", "admin")]
        lines += [words("setenv", f"TEXT{number}", text) for number, text in enumerate(texts)]
        listener = Frontend(name="f", lines=(words("bind", directory / "f.sock"), words("mode", "http")))
        defaults = tuple(words("timeout", name, "1s") for name in ("client", "connect", "server"))
        paths.config.write_text(
            to_text(Config(process=tuple(lines), defaults=defaults, frontends=(listener,)))
        )
        haproxy = HaproxyProcess(find_haproxy(), paths)
        try:
            await haproxy.start([])
            return await haproxy.runtime.send([f"show env TEXT{number}" for number in range(len(texts))])
        finally:
            await haproxy.stop(grace=0)
            shutil.rmtree(directory)

    expected = tuple(f"TEXT{number}={text}" for number, text in enumerate(texts))
    assert tuple(reply.strip("\n") for reply in asyncio.run(reported())) == expected


async def test_hundreds_of_servers_are_added_under_load_without_a_failed_request(own_rig: Rig) -> None:
    node = await own_rig.node("live")
    await own_rig.add(server(node))
    many = [
        server(
            node,
            name=f"n{number}",
            address=f"127.0.{number // 250}.{number % 250 + 1}",
            state=ServerState.MAINT,
        )
        for number in range(500)
    ]
    async with Stream(own_rig) as stream:
        await own_rig.add(*many)
        await stream.more(20)
        assert await own_rig.do(ChangeKind.DELETE, *many) == ()
        await stream.more(20)
    assert stream.failed == []
    assert await own_rig.names() == {"live"}
