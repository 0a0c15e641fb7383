"""Response cache correctness: 400 clients send the same few calls while new blocks arrive, and each must get its own,
fresh response. The cost of a cache hit is measured in `peers`."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from random import Random
from typing import Any
from urllib.parse import urlsplit

from bench.harness.environment import scratch
from bench.harness.figures import Figure, Outcome
from bench.harness.rig import Daemon, until
from nodegate.lab.load import ClientConnection, Target
from nodegate.lab.process import LabProcess

CLIENTS = 400
NODES = 3
BLOCK_SECONDS = 1.0
SECONDS = 8.0
CALL_INTERVAL = 0.2
"""Seconds between a client's calls."""
BLOCKS = 20
HEAD_METHOD = "eth_blockNumber"
FIXED_METHODS = ("eth_chainId", "net_version", "web3_clientVersion", "eth_gasPrice")


@dataclass(slots=True)
class _Results:
    """Results of all calls. `expected` has the correct result by call; `proven` is the pool height in nodegate."""

    expected: dict[str, Any] = field(default_factory=dict)
    proven: int = 0
    counts: Counter[str] = field(default_factory=Counter)
    heights: set[int] = field(default_factory=set)


async def run() -> Outcome:
    """Raises NodegateError if something does not start or responds with invalid HTTP."""
    async with AsyncExitStack() as stack:
        workdir = stack.enter_context(scratch())
        arguments = ("--interval", str(BLOCK_SECONDS))
        lab = await stack.enter_async_context(await LabProcess.start(NODES, "evm", arguments=arguments))
        nodes = "".join(
            f'[[nodes]]\nid = "{node.id}"\nkind = "evm"\nurl = "{node.url}"\n' for node in lab.nodes
        )
        daemon = await stack.enter_async_context(
            Daemon(workdir / "d", f'[pools.main]\nkind = "evm"\n{nodes}')
        )

        async def all_up() -> bool:
            return [pool["up"] for pool in (await daemon.status())["pools"]] == [NODES]

        await until(all_up, what="all nodes are up")
        seen = _Results(expected=await _expected_results(lab.nodes[0].url))
        node_calls = -await _node_calls(lab)
        watching = asyncio.create_task(_watch(daemon, seen))
        await asyncio.gather(*(_client(daemon.url, number, seen) for number in range(CLIENTS)))
        watching.cancel()
        node_calls += await _node_calls(lab)
    return _outcome(seen, node_calls)


async def _expected_results(url: str) -> dict[str, Any]:
    """Fetch the immutable results directly from a node: the fixed methods, and its latest blocks by hash."""
    node = _connection(url)
    expected = {}
    for method in FIXED_METHODS:
        expected[_call(method)] = (await _send(node, _call(method), 1))["result"]
    newest = int((await _send(node, _call(HEAD_METHOD), 1))["result"], 16)
    for height in range(newest - BLOCKS, newest):
        block = (await _send(node, _call("eth_getBlockByNumber", hex(height), False), 1))["result"]
        expected[_call("eth_getBlockByHash", block["hash"], False)] = block
    node.close()
    return expected


async def _client(url: str, number: int, seen: _Results) -> None:
    """One client with its own address; every other call requests the height."""
    random = Random(number)
    connection = _connection(url, number)
    height = 0
    calls = list(seen.expected)
    await asyncio.sleep(random.uniform(0, CALL_INTERVAL))
    for turn in range(round(SECONDS / CALL_INTERVAL)):
        call = random.choice(calls) if turn % 2 else _call(HEAD_METHOD)
        id = random.choice([number, turn, f"{number}-{turn}", 2**60 + number, str(turn)])
        proven = seen.proven
        response = await _send(connection, call, id)
        seen.counts["calls"] += 1
        if response.get("id") != id or type(response.get("id")) is not type(id):
            seen.counts["other id"] += 1
        elif call in seen.expected:
            seen.counts["wrong"] += response.get("result") != seen.expected[call]
        else:
            reported = int(response.get("result", "0x0"), 16)
            seen.counts["went back"] += reported < height
            seen.counts["old"] += reported < proven
            height = reported
            seen.heights.add(reported)
        await asyncio.sleep(CALL_INTERVAL)
    connection.close()


async def _watch(daemon: Daemon, seen: _Results) -> None:
    """Follow the height that nodegate has proven."""
    while True:
        (pool,) = (await daemon.status())["pools"]
        seen.proven = pool["height"] or 0
        await asyncio.sleep(0.05)


def _call(method: str, *params: object) -> str:
    """A serialised call, left open for its id to be appended."""
    return json.dumps({"jsonrpc": "2.0", "method": method, "params": params}, separators=(",", ":"))[:-1]


async def _send(connection: ClientConnection, call: str, id: object) -> dict[str, Any]:
    body = f'{call},"id":{json.dumps(id)}}}'.encode()
    head = (
        f"POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    )
    response: dict[str, Any] = json.loads((await connection.exchange(head.encode(), body)).body)
    return response


def _connection(url: str, number: int = 0) -> ClientConnection:
    """Connect from a separate address for each number: all of 127.0.0.0/8 is local."""
    parts = urlsplit(url)
    target = Target(host=str(parts.hostname), port=parts.port or 80, path="/", name="x", tls=None)
    return ClientConnection(
        target, without_body=False, source=f"127.0.{1 + number // 250}.{1 + number % 250}"
    )


async def _node_calls(lab: LabProcess) -> int:
    """Single calls that reached a node; probes come in batches."""
    return sum(
        count
        for node in await lab.remote.nodes()
        for method, count in node["requests"].items()
        if method != "batch"
    )


def _outcome(seen: _Results, node_calls: int) -> Outcome:
    counts = seen.counts
    of = f"of {seen.counts['calls']:,} from {CLIENTS} clients"
    return Outcome(
        figures=(
            Figure(what="responses with a wrong id", value=counts["other id"], at_most=0, note=of),
            Figure(what="responses to a different call", value=counts["wrong"], at_most=0),
            Figure(
                what="heights below one that the client has seen",
                value=counts["went back"],
                at_most=0,
                note=f"the head moved {len(seen.heights) - 1} times",
            ),
            Figure(what="heights below what the pool had proven", value=counts["old"], at_most=0),
            Figure(
                what="calls that reached a node", value=node_calls, note=f"{node_calls / counts['calls']:.0%}"
            ),
        ),
        details={"counts": dict(counts), "heights": sorted(seen.heights)},
    )
