"""Nodes that return wrong data at the right height, behind a real gateway."""

from __future__ import annotations

import asyncio
import json
import re
from contextlib import AsyncExitStack
from typing import Any

import aiohttp
import pytest

from nodegate.lab.lab import Kind
from support import TEST_TIMEOUT, free_port, until
from support.cluster.consul import ConsulAgent
from support.dataplane.rpc_nodes import rpc
from support.gateway import QUICK, ROUND_ROBIN, Gateway, declared, ids, poll, quick_lab
from support.nodes.anvil import Anvil, SharedChain, ask, needs_anvil
from support.nodes.geth import Geth, needs_geth
from support.site import Client, site

pytestmark = pytest.mark.scenario

HASH = r"\S+…\S+"
FORK = rf"on a minority fork: \w+ [\d,]+ is {HASH}, but {HASH} on 2 of 3 nodes"
NO_HOLD = "[alerts.rules.node-down]\nhold = 0\n[alerts.rules.pool-split]\nhold = 0\n"


async def firing(gateway: Gateway) -> list[dict[str, Any]]:
    return [
        alert
        for alert in (await gateway.api("GET", "/api/v1/alerts"))["alerts"]
        if alert["state"] == "firing"
    ]


async def reason_once_down(gateway: Gateway, node: str) -> str:
    row = await gateway.until_node(node, lambda row: row["status"] == "down" and not row["serving"], "is out")
    return "; ".join(row["reasons"])


async def test_a_forked_node_of_each_kind_is_out_with_the_height_and_both_hashes_and_returns() -> None:
    kinds: tuple[Kind, ...] = ("evm", "beacon", "rebased", "rebased-grpc", "hornet", "iri")
    async with quick_lab(interval=1.0) as lab:
        pools = {kind: await lab.start(3, kind) for kind in kinds}
        toml = "[probe]\ninterval = 1.0\ntimeout = 5.0\n" + "".join(
            f'[pools.{kind}]\nhosts = ["{kind}.example.org"]\nmax_lag = 20\n' for kind in kinds
        )
        async with Gateway(
            toml=toml + "".join(declared(nodes, kind) for kind, nodes in pools.items())
        ) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            forked = [nodes[2].id for nodes in pools.values()]
            for name in forked:
                await lab.fault(name, "fork")
            for name in forked:
                assert re.fullmatch(FORK, await reason_once_down(gateway, name)), name
            assert {name for name, row in (await gateway.nodes()).items() if not row["serving"]} == set(
                forked
            )
            for name in forked:
                await lab.heal(name)
            await gateway.until_serving(*forked)


async def test_each_kind_of_wrong_data_takes_its_node_out_with_one_alert_also_after_a_restart() -> None:
    reasons = {
        "no-logs": r"missing receipt: transaction \S+ in block [\d,]+ has no receipt, but a receipt .*",
        "wrong-state": r"wrong state: the balance of \S+ at block [\d,]+ is 1 wei, but 0 wei on 2 of 3 nodes",
        "false-finality": r"wrong finality: its finalized block [\d,]+ is \d+ blocks ahead of the pool's",
    }
    async with quick_lab(interval=1.0) as lab:
        pools = {fault: await lab.start(3, "evm") for fault in reasons}
        toml = NO_HOLD + "".join(f'[pools.{name}]\nhosts = ["{name}.example.org"]\n' for name in pools)
        async with Gateway(
            toml=toml + "".join(declared(nodes, name) for name, nodes in pools.items())
        ) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            broken = {nodes[0].id: fault for fault, nodes in pools.items()}
            for name, fault in broken.items():
                await lab.fault(name, fault)
            for name, fault in broken.items():
                assert re.search(reasons[fault], await reason_once_down(gateway, name))

            async def alerted() -> bool:
                return len(await firing(gateway)) >= len(broken)

            await poll(alerted, what="the alerts fire")
            alerts = await firing(gateway)
            assert sorted(alert["subject"] for alert in alerts) == sorted(f"node/{name}" for name in broken)
            assert all(re.search(reasons[broken[alert["subject"][5:]]], alert["text"]) for alert in alerts)

            await gateway.restart()
            rows = await gateway.nodes()
            assert {name for name, row in rows.items() if row["status"] == "down"} == broken.keys()
            assert not any(rows[name]["serving"] for name in broken)


async def test_two_nodes_that_disagree_keep_serving_with_one_alert_until_a_third_decides() -> None:
    async with quick_lab() as lab:
        first, second, third = await lab.start(3, "evm")
        async with Gateway((first, second), toml=QUICK + NO_HOLD) as gateway:
            await gateway.until_serving(first.id, second.id)
            await lab.fault(second.id, "fork")
            await poll(lambda: firing(gateway), what="an alert fires")
            (alert,) = await firing(gateway)
            assert alert["rule"] == "pool-split"
            assert re.search(
                rf"no majority decides: block [\d,]+ is {HASH}, but {HASH} on evm-", alert["text"]
            )
            assert [(row["status"], row["serving"]) for row in (await gateway.nodes()).values()] == [
                ("degraded", True)
            ] * 2

            assert (await gateway.cli("nodes", "add", third.url, "--kind", "evm", "--id", third.id)).code == 0
            assert re.fullmatch(FORK, await reason_once_down(gateway, second.id))
            await gateway.until_node(first.id, lambda row: row["status"] == "up", "is up")


async def test_a_forked_node_stays_out_when_the_others_die() -> None:
    async with site(toml=QUICK + 'kind = "evm"\n') as started:
        lab, gateway = started.lab, started.gateway
        first, second, forked = await started.add(3, "evm")
        await lab.fault(forked.id, "fork")
        await reason_once_down(gateway, forked.id)
        await lab.fault(first.id, "refuse")
        await gateway.until_node(first.id, lambda row: row["status"] == "down", "is down")
        clients = [started.client() for _ in range(20)]
        await asyncio.gather(*(client.result("net_peerCount") for client in clients))
        assert {client.node for client in clients} == {second.id}
        await lab.fault(second.id, "refuse")
        await gateway.until_node(second.id, lambda row: row["status"] == "down", "is down")
        await gateway.until_status(lambda status: status["withheld"] == 1, "a dead node is kept")
        assert not (await gateway.nodes())[forked.id]["serving"]


async def test_removing_a_wrong_majority_brings_the_correct_node_back_but_draining_does_not() -> None:
    async with quick_lab() as lab:
        correct, *wrong = nodes = await lab.start(3, "evm")
        for node in wrong:
            await lab.fault(node.id, "wrong-state")
        async with Gateway(nodes) as gateway:
            assert "is 0 wei, but 1 wei on 2 of 3 nodes" in await reason_once_down(gateway, correct.id)
            for node in wrong:
                await gateway.intend(node.id, "drain")
                await gateway.until_node(node.id, lambda row: not row["serving"], "is drained")
            assert (await gateway.nodes())[correct.id]["status"] == "down"
            gateway.config.write_text(QUICK + declared([correct]))
            assert (await gateway.cli("reload")).code == 0
            await gateway.until_serving(correct.id)


async def test_gateways_that_share_probes_both_eject_a_forked_node_and_send_one_alert() -> None:
    async with AsyncExitStack() as stack:
        consul = stack.enter_context(ConsulAgent())
        service = f"gw{free_port()}"
        lab = await stack.enter_async_context(quick_lab())
        nodes = await lab.start(3, "evm")
        gateways = []
        for name in ("east", "west"):
            toml = (
                f'[registry]\nurl = "{consul.url}"\n[cluster]\nname = "{name}"\nservice = "{service}"\n'
                f'[alerts]\ngroup = 0\n[alerts.channels.log]\nkind = "command"\ncommand = ["/bin/true"]\n{NO_HOLD}{QUICK}'
            )
            gateways.append(await stack.enter_async_context(Gateway(toml=toml)))
        for node in nodes:
            await gateways[0].api("POST", "/api/v1/nodes", {"id": node.id, "url": node.url, "kind": "evm"})
        for gateway in gateways:
            await gateway.until_serving(*ids(nodes))
        await lab.fault(nodes[0].id, "fork")
        for gateway in gateways:
            assert re.fullmatch(FORK, await reason_once_down(gateway, nodes[0].id))

        async def sent_by_one() -> bool:
            alerts = [each for gateway in gateways for each in await firing(gateway) if each["told_at"]]
            return sorted(bool(each["told_by"]) for each in alerts if each["rule"] == "node-down") == [
                False,
                True,
            ]

        await poll(sent_by_one, what="one gateway has sent the alert, and the other knows it")


async def test_safe_and_finalized_never_go_back_for_a_client_that_reaches_all_nodes() -> None:
    async with quick_lab(interval=60.0) as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(3, "evm")
        await lab.fault(nodes[0].id, "lag", milestones=1)
        await lab.fault(nodes[1].id, "lag", milestones=2)
        async with Gateway(nodes, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(nodes))
            await until(lambda: identity(gateway), what="the pool has a finalized block")
            for tag in ("safe", "finalized"):
                before = [node.requests["eth_getBlockByNumber"] for node in nodes]
                client = Client(session, gateway.url)
                blocks = [await client.result("eth_getBlockByNumber", tag, False) for _ in range(30)]
                numbers = [int(block["number"], 16) for block in blocks]
                assert numbers == sorted(numbers)
                assert all(
                    node.requests["eth_getBlockByNumber"] > was
                    for node, was in zip(nodes, before, strict=True)
                )


def identity(gateway: Gateway) -> str | None:
    """The stored identity of the main pool's chain, once it has a finalized block."""
    file = gateway.state / "consensus.json"
    record = json.loads(file.read_text())["pools"]["main"] if file.exists() else {}
    return record["identity"] if record.get("finalized") else None


@pytest.mark.npm
@needs_anvil
async def test_subscribers_get_only_the_majoritys_blocks_while_an_anvil_forks() -> None:
    async with SharedChain("a", "b", "c") as chain, aiohttp.ClientSession() as session:
        forked = chain.peers[2]
        await chain.mine()
        async with Gateway(chain.peers) as gateway, session.ws_connect(gateway.url) as socket:
            await gateway.until_serving("a", "b", "c")
            await socket.send_json(rpc("eth_subscribe", "newHeads"))
            await socket.receive_json()
            heads = []
            while len(heads) < 3 or (await gateway.nodes())["c"]["status"] != "down":
                if heads:  # from its second block on, the fork is always ahead
                    await ask(forked, [("evm_mine",)])
                await chain.mine(without=forked)
                heads.append((await socket.receive_json(timeout=TEST_TIMEOUT))["params"]["result"])
                if len(heads) == 1:
                    await ask(forked, [("evm_mine",)])
                await asyncio.sleep(0.5)  # the block time
            assert re.fullmatch(FORK, await reason_once_down(gateway, "c"))
            blocks = [
                await Client(session, gateway.url).result("eth_getBlockByNumber", hex(number), False)
                for number in range(2, chain.height + 1)
            ]
            assert [head["hash"] for head in heads] == [block["hash"] for block in blocks]


@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(Anvil, marks=[pytest.mark.npm, needs_anvil]),
        pytest.param(Geth, marks=[pytest.mark.system, needs_geth]),
    ],
)
async def test_a_chain_keeps_its_identity_across_a_restart_and_loses_it_in_a_reset(kind: type[Anvil]) -> None:
    node = kind("dev")

    async def transact() -> None:
        async with aiohttp.ClientSession() as session:
            sender = (await Client(session, node.url).result("eth_accounts"))[0]
        await ask(
            node, [("eth_sendTransaction", {"from": sender, "data": "0x60006000a000", "gas": hex(100_000)})]
        )

    async with AsyncExitStack() as stack:
        running = await stack.enter_async_context(AsyncExitStack())
        await running.enter_async_context(node)
        await transact()
        gateway = await stack.enter_async_context(Gateway([node]))
        await until(lambda: identity(gateway), what="the chain has an identity")
        first = identity(gateway)
        await gateway.restart()
        await gateway.until_serving(node.id)
        assert identity(gateway) == first
        await running.aclose()
        await running.enter_async_context(node)
        await transact()
        await until(lambda: identity(gateway) not in {None, first}, what="the identity changes")
        await gateway.until_serving(node.id)
