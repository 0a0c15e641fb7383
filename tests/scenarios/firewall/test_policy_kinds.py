"""Two kinds under two policies and a pool without one, behind one listener."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator

import pytest

from support import free_port
from support.dataplane.dataplane_support import Client, Node, call
from support.dataplane.policy_rig import VERSION, PoolsRig, rule
from support.gateway import QUICK, Gateway, quick_lab
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

KINDS = {"main": "iri", "evm": "evm", "web": "http"}
BLOCK = {"jsonrpc": "2.0", "id": 1, "method": "eth_blockNumber", "params": []}


@per_file
async def shared() -> AsyncIterator[PoolsRig]:
    """Pools `main` (iri), `evm` and `web` (no policy)."""
    async with PoolsRig({name: {"kind": kind} for name, kind in KINDS.items()}) as rig:
        yield rig


@per_case
async def rig(shared: PoolsRig) -> AsyncIterator[tuple[PoolsRig, dict[str, Node]]]:
    async with shared.case():
        yield shared, await shared.serve_pools()


async def test_each_pool_has_its_own_policy_and_one_has_none(rig: tuple[PoolsRig, dict[str, Node]]) -> None:
    gateway, nodes = rig
    block = json.dumps(BLOCK).encode()
    assert (await gateway.post("/", call("getNodeInfo"), **VERSION)).status == 200
    assert (await gateway.post("/evm", block)).status == 200
    assert (await gateway.post("/web/anything", b"\x00 not json")).status == 200
    wrong = await gateway.post("/", block, **VERSION)
    assert (wrong.status, rule(wrong)) == (400, "method-missing")
    assert "error" in wrong.json
    swapped = await gateway.post("/evm", call("getNodeInfo"))
    assert (swapped.status, rule(swapped), swapped.json["error"]["code"]) == (200, "rpc-version", -32600)
    assert {name: len(node.requests) for name, node in nodes.items()} == {"main": 1, "evm": 1, "web": 1}
    counted = {(row.kind, row.method) for row in (await gateway.driver.firewall.tables()).methods}
    assert counted == {("iri", "getNodeInfo"), ("evm", "eth_blockNumber")}


async def test_bans_hold_for_all_kinds_and_not_for_a_pool_without_a_policy(
    rig: tuple[PoolsRig, dict[str, Node]],
) -> None:
    gateway, _ = rig
    await gateway.driver.firewall.ban("127.0.0.1", 60)
    try:
        assert rule(await gateway.post("/", call("getNodeInfo"), **VERSION)) == "banned"
        assert rule(await gateway.post("/evm", json.dumps(BLOCK).encode())) == "banned"
        assert (await gateway.post("/web", b"x")).status == 200
    finally:
        await gateway.driver.firewall.unban("127.0.0.1")


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/evm", b'{"jsonrpc":"2.0",!,"method":"eth_blockNumber","params":[]}'),
        ("/evm", b'{"jsonrpc":"2.0","method":"eth_getBalance","params":[' + b"A" * 81 + b',"latest"],!}'),
        ("/", b'{"command":"getTrytes","hashes":[""0x' + b"ab" * 20 + b'""]}'),
    ],
)
async def test_the_marks_of_one_kind_mean_nothing_in_another(
    rig: tuple[PoolsRig, dict[str, Node]], path: str, body: bytes
) -> None:
    gateway, nodes = rig
    answer = await gateway.post(path, body, **VERSION)
    assert (answer.status, rule(answer)) == (400, "json-syntax")
    assert not any(node.requests for node in nodes.values())


async def test_a_pool_whose_policy_cannot_be_loaded_is_unavailable_until_one_is_applied() -> None:
    health = free_port()
    toml = f'[gateway]\nhealth = "127.0.0.1:{health}"\n{QUICK}'

    async def statuses() -> list[int]:
        async with Client(int(gateway.listen.partition(":")[2])) as client, Client(health) as balancer:
            called = await client.send("POST", "/", call("getNodeInfo"), VERSION)
            assert rule(called) == ("pool-closed" if called.status == 503 else "")
            return [called.status, (await balancer.send()).status]

    async with quick_lab() as lab, Gateway(await lab.start(1), toml=toml, start=False) as gateway:
        (gateway.state / "policies").mkdir(parents=True, mode=0o700)
        (gateway.state / "policies" / "iri.toml").write_text('kind = "iri"\nbudget.per_10z = 100\n')
        await gateway.start()
        await gateway.until_serving("iri-1")
        assert await statuses() == [503, 503]
        await gateway.api("PUT", "/api/v1/policies/iri", {"toml": 'kind = "iri"\n'})
        await gateway.until_serving("iri-1")
        assert await statuses() == [200, 200]
