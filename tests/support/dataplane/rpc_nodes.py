"""Three JSON-RPC nodes behind a real HAProxy and relay, whose responses a test can change."""

from __future__ import annotations

import gzip
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from itertools import count, islice
from typing import Any

from support.dataplane.dataplane_support import Node, Request, http
from support.dataplane.policy_rig import BEHIND, PolicyRig

_node_numbers = count(100)

ADDRESS = "0x" + "11" * 20
MISSING = {"error": {"code": -32000, "message": "missing trie node 5f1c (path ) state is not available"}}


def rpc(method: str, *params: object, call_id: object = 1) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": call_id, "method": method, "params": list(params)}


def encoded(document: object) -> bytes:
    return json.dumps(document).encode()


def gzipped(body: bytes) -> bytes:
    return http(gzip.compress(body, compresslevel=1), headers="Content-Encoding: gzip\r\n")


NONCE = rpc("eth_getTransactionCount", ADDRESS, "latest")
"""A read that is never cached."""


def responding(
    fields: Mapping[str, Any] | Callable[[dict[str, Any]], Mapping[str, Any]],
    send: Callable[[bytes], bytes] = http,
) -> Callable[[Request], bytes]:
    """A node's behaviour: each call gets these fields, and `send` makes the HTTP response."""

    def one(call: dict[str, Any]) -> dict[str, Any]:
        return {"jsonrpc": "2.0", "id": call["id"], **(fields(call) if callable(fields) else fields)}

    def respond(request: Request) -> bytes:
        calls = json.loads(request.body)
        return send(encoded(list(map(one, calls)) if isinstance(calls, list) else one(calls)))

    return respond


@dataclass
class RpcPool:
    """`nodes` starts with the node to which the rig's default client sticks."""

    rig: PolicyRig
    nodes: list[Node] = field(default_factory=list)

    def reset(self, *behaviours: Callable[[Request], bytes | None]) -> None:
        """Give the first nodes these behaviours and the others the result 0x1, and forget their requests."""
        for index, node in enumerate(self.nodes):
            node.answer = behaviours[index] if index < len(behaviours) else responding({"result": "0x1"})
            node.requests.clear()

    @property
    def reached(self) -> list[int]:
        return [len(node.requests) for node in self.nodes]

    async def call(self, document: object, **headers: Any) -> Any:
        return (await self.rig.ask(encoded(document), **headers)).json

    async def counts(self) -> Counter[str]:
        """HAProxy's counts since the last call, by `OUTCOME METHOD` or by a quorum read's report."""
        driver = self.rig.driver
        calls, disagreements, *_ = await driver.outcomes.take((await driver.running()).routing)
        counts = Counter({report: number for (_, report), number in disagreements.items()})
        for each in calls:
            counts[f"{'confirmed-' * each.confirmed}{each.outcome} {each.method}"] += each.count
        return counts


@asynccontextmanager
async def rpc_pool(toml: str = "", size: int = 3, **gateway: Any) -> AsyncIterator[RpcPool]:
    async with PolicyRig(BEHIND + toml, kind="evm", gateway=gateway) as rig:
        yield await _pool_in(rig, range(size))


@asynccontextmanager
async def rpc_case(rig: PolicyRig, size: int = 3) -> AsyncIterator[RpcPool]:
    """A pool in a rig that tests share. Its nodes have new names, so that the guard remembers nothing about them."""
    async with rig.case():
        yield await _pool_in(rig, islice(_node_numbers, size))


async def _pool_in(rig: PolicyRig, numbers: Iterable[int]) -> RpcPool:
    pool = RpcPool(rig, await rig.serve_all({f"node{number}": None for number in numbers}))
    pool.reset()
    await pool.call(rpc("net_peerCount"))
    pool.nodes.sort(key=lambda node: not node.requests)
    pool.reset()
    await pool.counts()
    return pool
