"""nodegate and plain HAProxy serve the same wallets from the same distant nodes, at the same time. Needs root."""

from __future__ import annotations

import asyncio
import itertools
import json
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

import aiohttp

from bench.harness.environment import scratch, use_tests
from bench.harness.figures import Figure, Outcome
from bench.harness.options import Options
from bench.harness.proxies import PLAIN, Proxy
from bench.harness.rig import Daemon
from bench.latency.distance.report import Measured, outcome
from bench.latency.distance.wallets import WALLETS, Call, Failed
from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.server import NodeServer
from nodegate.model import Seconds

use_tests()

from support import running  # noqa: E402
from support.links import Internet, internet, missing  # noqa: E402
from support.nodes.distant import DistantNode, distant  # noqa: E402
from support.nodes.rebased_pool import directly, intercept, rpc  # noqa: E402

NODES = {
    "own-1": (20, 100),
    "own-2": (60, 200),
    "volunteer-1": (20, 700),
    "volunteer-2": (45, 200),
    "volunteer-3": (70, 1000),
    "volunteer-4": (95, 50),
    "volunteer-5": (120, 500),
    "volunteer-6": (145, 300),
    "volunteer-7": (175, 800),
    "volunteer-8": (200, 100),
    "volunteer-9": (225, 600),
    "volunteer-10": (250, 900),
    "volunteer-11": (275, 400),
    "volunteer-12": (300, 1000),
}
"""Each node's round trip time, and how late it gets blocks, in ms."""

BLOCK_SECONDS = {"rebased": 0.2, "evm": 2.0}
LOSS = 0.005
KEPT_BLOCKS = 100_000
CLIENTS = 60
WARM_UP = 30.0
SECONDS_PER_ROUND = 25.0

PEER = replace(PLAIN, command="haproxy -db -f {config:haproxy-distance.cfg}")


async def run(options: Options) -> Outcome:
    """Raises NodegateError when a proxy does not start."""
    if why := missing():
        return Outcome(figures=(Figure(what="distant nodes", value=None, note=why),))
    seconds = options.rounds * SECONDS_PER_ROUND
    with internet() as net:
        return outcome([await _measure(net, kind, seconds) for kind in WALLETS if kind in options.kinds])


async def _measure(net: Internet, kind: str, seconds: float) -> Measured:
    measured = Measured(kind)
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        nodes = await _start_nodes(stack, net, kind)
        servers = "\n".join(f"server {node.id} {node.address}" for node in nodes)
        plain = await stack.enter_async_context(Proxy(PEER, 0, workdir, {"{servers}": servers}))
        daemon = await stack.enter_async_context(Daemon(workdir, "".join(node.table for node in nodes)))
        wallets = (
            _keep_visiting(kind, url, number, calls)
            for url, calls in ((daemon.url, measured.ours), (plain.url, measured.plain))
            for number in range(CLIENTS)
        )
        await stack.enter_async_context(running(*wallets))
        await asyncio.sleep(WARM_UP)
        measured.since = time.monotonic()
        while time.monotonic() < measured.since + seconds:
            measured.note_demotions(json.loads(await daemon.get("/api/v1/nodes"))["nodes"])
            await asyncio.sleep(1)
    return measured


async def _start_nodes(stack: AsyncExitStack, net: Internet, kind: str) -> Sequence[DistantNode]:
    lab = await stack.enter_async_context(Lab(LabOptions(interval=Seconds(BLOCK_SECONDS[kind]))))
    nodes = []
    for name, (rtt_ms, late_ms) in NODES.items():
        server = await lab.add(kind, name=name)
        server.simulated.delay = late_ms / 1000
        if kind == "evm":
            intercept(server, partial(_block_receipts, server))
        node = await stack.enter_async_context(distant(net, server, rtt=rtt_ms / 1000, loss=LOSS))
        if not node.is_own:
            await lab.fault(name, "pruned", milestones=KEPT_BLOCKS)
        nodes.append(node)
    return nodes


def _block_receipts(node: NodeServer, call: Any) -> dict[str, Any] | None:
    """The response to eth_getBlockReceipts. The lab's nodes lack it, which would spare the gateway its check of their logs."""
    if isinstance(call, list) or call["method"] != "eth_getBlockReceipts":
        return None
    block = directly(node, rpc("eth_getBlockByHash", *call["params"], False))["result"]
    hashes = block["transactions"] if block else ()
    receipts = [directly(node, rpc("eth_getTransactionReceipt", each))["result"] for each in hashes]
    return {"jsonrpc": "2.0", "id": call["id"], "result": receipts if block else None}


async def _keep_visiting(kind: str, url: str, number: int, calls: list[Call]) -> None:
    for visit in itertools.count():
        connector = aiohttp.TCPConnector(
            local_addr=(f"127.{10 + visit}.{number // 250}.{1 + number % 250}", 0)
        )
        async with aiohttp.ClientSession(connector=connector) as session:
            with suppress(Failed):
                await WALLETS[kind](session, url, Random(f"{number}/{visit}"), calls).visit()
