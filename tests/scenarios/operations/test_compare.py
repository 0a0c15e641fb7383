"""`nodegate compare` finds nothing with the shipped settings, and finds what an operator's settings spoil."""

from __future__ import annotations

import pytest

from nodegate.kinds.policies import load_policy
from nodegate.lab.lab import KINDS, Lab, LabOptions
from nodegate.model import Seconds
from support.gateway import QUICK, Gateway, declared, ids
from support.nodes.rebased_pool import still_lab, unequal_pool, until_known

pytestmark = pytest.mark.scenario

FAST = ("compare", "--rate", "2000")
SLOW_CHAIN = LabOptions(interval=Seconds(2.0))


@pytest.mark.parametrize("kind", KINDS)
async def test_a_healthy_pool_has_no_findings_and_gets_no_write(kind):
    async with Lab(SLOW_CHAIN) as lab:
        nodes = await lab.start(2, kind)
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            said = await gateway.cli(*FAST, "--json")
    (report,) = said.json["pools"]
    assert (said.code, said.json["ok"], report["findings"], report["unknown"]) == (0, True, [], []), said.out
    assert sorted(report["clients"]) == sorted(ids(nodes))
    assert len(report["served"]) >= 3
    assert report["requests"] >= 2 * report["calls"]
    writes = {name for name, method in load_policy(kind).policy.methods.items() if method.class_ == "write"}
    assert not any(writes & set(node.requests) for node in nodes)


async def test_another_gateways_faults_are_listed_and_do_not_fail_the_run():
    async with still_lab() as lab:
        nodes, _ = await unequal_pool(lab)
        _, pruned = pool = nodes[:2]
        async with Gateway(pool) as gateway:
            await until_known(gateway, pool)
            said = await gateway.cli(*FAST, "--json", "--with", pruned.url)
    (report,) = said.json["pools"]
    assert (said.code, report["findings"]) == (0, [])
    assert {each["problem"] for each in report["other_gateway"]} == {"failed", "worse"}


async def test_a_gateway_without_its_policy_is_worse_for_a_pruned_nodes_clients():
    async with still_lab() as lab:
        nodes, _ = await unequal_pool(lab)
        archive, pruned = pool = nodes[:2]
        async with Gateway(pool, toml=QUICK + 'policy = "off"\n') as gateway:
            await gateway.until_serving(*ids(pool))
            await gateway.until_node(pruned.id, lambda row: row["first_block"], "is sampled")
            said = await gateway.cli(*FAST, "--json")
    findings = said.json["pools"][0]["findings"]
    assert said.code == 1
    assert {(each["client"], each["best"]) for each in findings} == {(pruned.id, archive.id)}, said.out
    assert {"iota_getCheckpoint", "iota_getTransactionBlock"} <= {each["method"] for each in findings}


async def test_the_differences_between_an_indexer_and_a_full_node_are_no_findings():
    async with Lab(SLOW_CHAIN) as lab:
        nodes = await lab.start(2, "rebased", habits=("", "indexer"))
        async with Gateway(nodes) as gateway:
            await gateway.until_serving(*ids(nodes))
            said = await gateway.cli(*FAST)
            shown = await gateway.cli("nodes", "show", nodes[0].id)
    assert said.code == 0, said.out
    assert "nodegate was compared with iota-node 1.38.2" in shown.out


POLICY = """
kind = "evm"
[methods]
unset = ["eth_gasPrice"]
[body]
max_batch = 4
[methods.eth_getBalance]
deny = true
[methods.eth_getTransactionCount.args]
1 = { forbidden = true }
"""


async def test_refusals_are_listed_with_their_rules_and_a_provider_is_spared():
    async with Lab(SLOW_CHAIN) as lab:
        own, provider = await lab.start(2, "evm")
        metered = declared([provider]) + "tier = 2\nprovider = { requests_per_day = 100000 }\n"
        async with Gateway([own], toml=QUICK + metered, policy=POLICY) as gateway:
            await gateway.until_serving(own.id, provider.id)
            said = await gateway.cli(*FAST)
    assert said.code == 1, said.out
    assert "refused by the rule arg-forbidden" in said.out
    assert f"for clients of {own.id} (alone, batch, websocket)" in said.out
    assert "unknown to the policy: eth_gasPrice\n" in said.out
    assert "denied on purpose: eth_getBalance. The policy denies or restricts them." in said.out
    assert "eth_chainId" not in said.out  # a batch that is too long is split
    assert f"spared, because they count calls: {provider.id};" in said.out
    assert not provider.requests["eth_getTransactionByBlockNumberAndIndex"]
    assert "main: 0 of " in said.err


async def test_a_node_with_wrong_balances_and_a_pool_that_is_down_fail_the_run():
    async with Lab(SLOW_CHAIN) as lab:
        right, wrong, dead = await lab.start(3, "evm")
        await lab.fault(wrong.id, "wrong-state")
        await lab.fault(dead.id, "refuse")
        toml = (
            QUICK + 'checks = "none"\n[pools.second]\nhosts = ["second.test"]\n' + declared([dead], "second")
        )
        async with Gateway([right, wrong], toml=toml) as gateway:
            await gateway.until_serving(right.id, wrong.id)
            await gateway.until_node(dead.id, lambda row: row["status"] == "down", "is down")
            first = await gateway.cli(*FAST, "main", "--json", "--key", "\r\n")
            second = await gateway.cli(*FAST, "second")
    assert first.code == 1
    assert {each["method"] for each in first.json["pools"][0]["findings"]} == {"eth_getBalance"}
    assert second.code == 1
    assert f"nothing could be compared\n  out of service: {dead.id}." in second.out
