"""Pools of one kind under policies of their own, behind one listener: none acts on another."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from nodegate.base.documents import parse
from support import until
from support.dataplane.dataplane_support import (
    WEBSOCKET,
    Node,
    Request,
    Response,
    call,
)
from support.dataplane.policy_rig import VERSION, PoolsRig, rule, running_relay
from support.dataplane.rpc_nodes import responding, rpc
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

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


def two_of_each(place: Path) -> PoolsRig:
    """Pools `main` and `evm` under the policies of their kinds, `private` and `other` under documents of their own."""
    pools = {name: {"kind": kind} for name, kind in KINDS.items()}
    for name, text in (("private", PRIVATE), ("other", OTHER)):
        file = place / f"{name}.toml"
        file.write_text(text)
        pools[name]["policy"] = str(file)
    return PoolsRig(pools)


async def ask(rig: PoolsRig, pool: str, body: bytes) -> Response:
    return await rig.post(path_of(pool), body, **VERSION)


async def upgrade(rig: PoolsRig, pool: str) -> Response:
    async with rig.client() as client:
        headers = VERSION | WEBSOCKET | {"Sec-WebSocket-Version": "13"}
        return await client.send("GET", path_of(pool), headers=headers)


def path_of(pool: str) -> str:
    return "/" if pool == "main" else f"/{pool}"


@per_file
async def shared(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[PoolsRig]:
    async with two_of_each(tmp_path_factory.mktemp("policies")) as rig, running_relay(rig.state):
        yield rig


@per_case
async def rig(shared: PoolsRig) -> AsyncIterator[tuple[PoolsRig, dict[str, Node]]]:
    answer = responding({"result": "0x1"})
    async with shared.case():
        yield shared, await shared.serve_pools(evm=answer, other=answer)


async def test_one_pools_policy_document_does_not_affect_another_pool(
    rig: tuple[PoolsRig, dict[str, Node]],
) -> None:
    gateway, nodes = rig
    said = {
        (pool, name): rule(await ask(gateway, pool, call(name)))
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
    rig: tuple[PoolsRig, dict[str, Node]],
) -> None:
    gateway, nodes = rig
    assert (await upgrade(gateway, "private")).status == 101
    for pool in ("main", "other"):
        shut = await upgrade(gateway, pool)
        assert shut.status != 101
        assert rule(shut) in {"upgrade", "http-method"}
        assert nodes[pool].requests == []


async def test_the_calls_of_a_batch_are_validated_against_their_pools_policy(
    rig: tuple[PoolsRig, dict[str, Node]],
) -> None:
    gateway, nodes = rig
    batch = json.dumps(
        [rpc("eth_blockNumber", call_id=1), rpc("eth_chainId", call_id=2), rpc("eth_mining", call_id=3)]
    ).encode()
    for pool, refused in (("evm", 3), ("other", 2)):
        answers = (await ask(gateway, pool, batch)).json
        assert sorted(each["id"] for each in answers if "error" in each) == [refused]
        assert sorted(each["id"] for each in answers if "result" in each) == sorted({1, 2, 3} - {refused})
        names = {each["method"] for request in nodes[pool].requests for each in _calls(request)}
        assert names == {"eth_blockNumber", "eth_mining" if refused == 2 else "eth_chainId"}


def _calls(request: Request) -> list[dict[str, str]]:
    asked = json.loads(request.body)
    return asked if isinstance(asked, list) else [asked]


async def test_a_budget_that_is_used_up_in_one_pool_is_whole_in_the_other(
    rig: tuple[PoolsRig, dict[str, Node]],
) -> None:
    gateway, _ = rig
    assert (await ask(gateway, "private", call("getReport"))).status == 200
    assert rule(await ask(gateway, "private", call("getReport"))).startswith("budget-")
    assert (await ask(gateway, "main", call("getNodeInfo"))).status == 200


async def test_a_kinds_policy_applies_to_pools_without_their_own_document(tmp_path: Path) -> None:
    async with two_of_each(tmp_path) as gateway:
        await gateway.serve_pools()
        closed = parse('kind = "iri"\n[methods.getNodeInfo]\ndeny = true\n', file="x")
        assert (await gateway.policies.put("iri", closed)).reload == ""
        assert rule(await ask(gateway, "main", call("getNodeInfo"))) == "method-denied"
        assert (await ask(gateway, "private", call("getNodeInfo"))).status == 200


async def test_the_log_and_the_counters_speak_of_kinds(rig: tuple[PoolsRig, dict[str, Node]]) -> None:
    gateway, _ = rig
    for pool in ("main", "private"):
        assert (await ask(gateway, pool, call("getNodeInfo"))).status == 200
        assert rule(await ask(gateway, pool, b"{")) == "json-syntax"
    tables = await gateway.driver.firewall.tables()
    assert [(row.kind, row.method, row.requests) for row in tables.methods] == [("iri", "getNodeInfo", 2)]
    assert [(row.kind, row.rule, row.refused) for row in tables.rules] == [("iri", "json-syntax", 2)]
    assert [(row.kind, row.client) for row in tables.clients] == [("iri", "127.0.0.1")]
    await until(lambda: len(gateway.lines()) == 4, what="the log has all requests")
    assert {(each["pool"], each["kind"]) for each in gateway.lines()} == {
        ("main", "iri"),
        ("private", "iri"),
    }
