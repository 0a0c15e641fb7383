"""Pools of one kind under policies of their own, behind one listener: none acts on another."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from nodegate.base.documents import parse
from nodegate.daemon.policies import Policies
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.kinds import adapters
from nodegate.model.lanes import backend_name
from support import until
from support.dataplane.dataplane_support import (
    WEBSOCKET,
    Client,
    Node,
    Request,
    Response,
    Rig,
    call,
    http,
    server,
)
from support.dataplane.policy_rig import VERSION, rule, running_relay

pytestmark = pytest.mark.scenario

KINDS = {"main": "iri", "private": "iri", "evm": "evm", "other": "evm"}
PRIVATE = """
kind = "iri"
[head]
websocket = true
[methods.getTips]
deny = true
[methods.getReport]
cost = 3000
[budget]
per_10s = 5000
per_1m = 5000
"""
OTHER = """
kind = "evm"
[head]
websocket = false
[methods.eth_chainId]
deny = true
[methods.eth_mining]
deny = false
"""
"""Both documents close what is open for the kind, and open what is closed."""


class TwoOfEach(Rig):
    """Pools `main` and `evm` under the policies of their kinds, `private` and `other` under documents of their own."""

    def __init__(self, place: Path) -> None:
        files = {"private": place / "private.toml", "other": place / "other.toml"}
        files["private"].write_text(PRIVATE)
        files["other"].write_text(OTHER)
        pools = {name: {"kind": kind} for name, kind in KINDS.items()}
        for name, file in files.items():
            pools[name]["policy"] = str(file)
        super().__init__({"pools": pools})

    def new_driver(self) -> HaproxyDriver:
        self.driver = HaproxyDriver(self.settings, self.state)
        self.policies = Policies(self.settings, self.state / "policies", self.driver)
        guarded = self.policies.guarded(KINDS)
        assert self.policies.faults == ()
        self.lanes = guarded.lanes_by_pool
        traffic = {name: adapters()[kind].traffic for name, kind in KINDS.items()}
        self.shape = self.driver.static_config(KINDS, traffic, guarded)
        return self.driver

    async def ask(self, pool: str, body: bytes) -> Response:
        async with Client(self.port) as client:
            return await client.send("POST", path_of(pool), body, VERSION)

    async def upgrade(self, pool: str) -> Response:
        async with Client(self.port) as client:
            headers = VERSION | WEBSOCKET | {"Sec-WebSocket-Version": "13"}
            return await client.send("GET", path_of(pool), headers=headers)


def path_of(pool: str) -> str:
    return "/" if pool == "main" else f"/{pool}"


def rpc(method: str, id_: int = 1) -> dict[str, object]:
    return {"jsonrpc": "2.0", "id": id_, "method": method, "params": []}


@pytest.fixture
async def rig(tmp_path: Path) -> AsyncIterator[tuple[TwoOfEach, dict[str, Node]]]:
    async with TwoOfEach(tmp_path) as rig, running_relay(rig.state):
        nodes = {}
        for pool, kind in KINDS.items():
            nodes[pool] = node = await rig.node(pool, _answer if kind == "evm" else None)
            for lane in rig.lanes[pool]:
                await rig.add(server(node, backend=backend_name(pool, lane)))
        yield rig, nodes


def _answer(request: Request) -> bytes:
    """Of a JSON-RPC node."""
    asked = json.loads(request.body)
    answers = [
        {"jsonrpc": "2.0", "id": each["id"], "result": "0x1"}
        for each in (asked if isinstance(asked, list) else [asked])
    ]
    return http(json.dumps(answers if isinstance(asked, list) else answers[0]).encode())


async def test_one_pools_policy_document_does_not_affect_another_pool(
    rig: tuple[TwoOfEach, dict[str, Node]],
) -> None:
    gateway, nodes = rig
    said = {
        (pool, name): rule(await gateway.ask(pool, call(name)))
        for pool in ("main", "private")
        for name in ("getNodeInfo", "getTips", "getReport")
    }
    assert said == {
        ("main", "getNodeInfo"): "",
        ("main", "getTips"): "",
        ("main", "getReport"): "method-unknown",
        ("private", "getNodeInfo"): "",
        ("private", "getTips"): "method-denied",
        ("private", "getReport"): "",
    }
    asked = {
        pool: [json.loads(each.body)["command"] for each in nodes[pool].requests]
        for pool in ("main", "private")
    }
    assert asked == {"main": ["getNodeInfo", "getTips"], "private": ["getNodeInfo", "getReport"]}


async def test_a_websocket_opens_only_in_the_pool_whose_document_lets_it(
    rig: tuple[TwoOfEach, dict[str, Node]],
) -> None:
    gateway, nodes = rig
    assert (await gateway.upgrade("private")).status == 101
    for pool in ("main", "other"):
        shut = await gateway.upgrade(pool)
        assert shut.status != 101
        assert rule(shut) in {"upgrade", "http-method"}
        assert nodes[pool].requests == []


async def test_the_calls_of_a_batch_are_validated_against_their_pools_policy(
    rig: tuple[TwoOfEach, dict[str, Node]],
) -> None:
    gateway, nodes = rig
    batch = json.dumps([rpc("eth_blockNumber", 1), rpc("eth_chainId", 2), rpc("eth_mining", 3)]).encode()
    for pool, refused in (("evm", 3), ("other", 2)):
        answers = (await gateway.ask(pool, batch)).json
        assert sorted(each["id"] for each in answers if "error" in each) == [refused]
        assert sorted(each["id"] for each in answers if "result" in each) == sorted({1, 2, 3} - {refused})
        names = {each["method"] for request in nodes[pool].requests for each in _calls(request)}
        assert names == {"eth_blockNumber", "eth_mining" if refused == 2 else "eth_chainId"}


def _calls(request: Request) -> list[dict[str, str]]:
    asked = json.loads(request.body)
    return asked if isinstance(asked, list) else [asked]


async def test_a_budget_that_is_used_up_in_one_pool_is_whole_in_the_other(
    rig: tuple[TwoOfEach, dict[str, Node]],
) -> None:
    gateway, _ = rig
    assert (await gateway.ask("private", call("getReport"))).status == 200
    assert rule(await gateway.ask("private", call("getReport"))).startswith("budget-")
    assert (await gateway.ask("main", call("getNodeInfo"))).status == 200


async def test_a_kinds_policy_applies_to_pools_without_their_own_document(
    rig: tuple[TwoOfEach, dict[str, Node]],
) -> None:
    gateway, _ = rig
    closed = parse('kind = "iri"\n[methods.getNodeInfo]\ndeny = true\n', file="x")
    assert (await gateway.policies.put("iri", closed)).reload == ""
    assert rule(await gateway.ask("main", call("getNodeInfo"))) == "method-denied"
    assert (await gateway.ask("private", call("getNodeInfo"))).status == 200


async def test_the_log_and_the_counters_speak_of_kinds(rig: tuple[TwoOfEach, dict[str, Node]]) -> None:
    gateway, _ = rig
    for pool in ("main", "private"):
        assert (await gateway.ask(pool, call("getNodeInfo"))).status == 200
        assert rule(await gateway.ask(pool, b"{")) == "json-syntax"
    tables = await gateway.driver.firewall.tables()
    assert [(row.kind, row.method, row.requests) for row in tables.methods] == [("iri", "getNodeInfo", 2)]
    assert [(row.kind, row.rule, row.refused) for row in tables.rules] == [("iri", "json-syntax", 2)]
    assert [(row.kind, row.client) for row in tables.clients] == [("iri", "127.0.0.1")]
    await until(lambda: len(gateway.lines()) == 4, what="the log has all requests")
    assert {(each["pool"], each["kind"]) for each in gateway.lines()} == {
        ("main", "iri"),
        ("private", "iri"),
    }
