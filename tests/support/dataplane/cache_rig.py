"""The persistent cache with a real HAProxy and relay, in front of a chain whose consensus the test dictates."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from hashlib import sha256
from typing import Any

import aiohttp
import pytest

from nodegate import model
from nodegate.daemon.relay_control import cache_service
from nodegate.daemon.relay_control.cache_service import CacheService
from nodegate.haproxy.runtime import changes
from nodegate.health.facts import ReconcileFacts
from nodegate.keys.guard_files import KeyFiles
from nodegate.model import (
    BlockParameter,
    BlockRef,
    Check,
    Consensus,
    FleetHealth,
    Heights,
    Instant,
    Mismatch,
    NodeHealth,
    PoolView,
    Seconds,
)
from nodegate.monitoring.telemetry.events import Event
from nodegate.relay.cache import admission, anchors, reader, rechecks, state, writer
from nodegate.settings.cache import CacheSettings
from support import until
from support.dataplane.dataplane_support import Request, Response, http
from support.dataplane.policy_rig import BEHIND, PolicyRig

HEAD = 5000
FINALIZED = 4900
TOKEN = "0x" + "ab" * 20


def rpc(method: str, *params: object, id: object = 1) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": id, "method": method, "params": list(params)}


def get_logs(first: int, last: int, **criteria: object) -> dict[str, Any]:
    return rpc("eth_getLogs", {"fromBlock": hex(first), "toBlock": hex(last), **criteria})


def hash_of(number: int, index: int = -1) -> str:
    """The hash of a block, or of its transaction `index`. It contains both numbers."""
    return f"0x{number:08x}{index + 1:04x}" + sha256(f"{number} {index}".encode()).hexdigest()[:52]


class ChainNode:
    """An EVM node. Every tenth block is empty. `calls` are those it got; `faults` replace the results of methods."""

    def __init__(self, transactions: int = 2) -> None:
        self.transactions = transactions
        self.calls: list[dict[str, Any]] = []
        self.faults: dict[str, Callable[[Any], Any]] = {}
        self.max_range = 10**6

    def __call__(self, request: Request) -> bytes:
        body = json.loads(request.body)
        self.calls += body if isinstance(body, list) else [body]
        return http(json.dumps(self.respond(body)).encode(), headers="Content-Type: application/json\r\n")

    def respond(self, call: Any) -> Any:
        if isinstance(call, list):
            return [self.respond(each) for each in call]
        method = call["method"]
        params = call["params"]
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        if method == "eth_getLogs" and len(self._span(params[0])) > self.max_range:
            return {
                **envelope,
                "error": {"code": -32602, "message": f"exceed maximum block range: {self.max_range}"},
            }
        return {
            **envelope,
            "result": self.faults.get(method, lambda result: result)(self._result(method, params)),
        }

    def _result(self, method: str, params: list[Any]) -> Any:
        if method == "eth_getLogs":
            found = (log for number in self._span(params[0]) for log in self._items(number))
            return [log for log in found if params[0].get("address", TOKEN).lower() == TOKEN]
        if method in {"eth_chainId", "eth_blockNumber"}:
            return hex(HEAD)
        if method in {"eth_call", "eth_getBalance", "eth_getCode", "debug_traceTransaction"}:
            return "0x" + sha256(json.dumps(params).encode()).hexdigest()
        number = _number(params[0])
        if number > HEAD:
            return None
        items = self._items(number)
        if method.startswith("eth_getBlockBy"):
            bloom = "0x" + ("1" if items else "0") * 512
            return {"number": hex(number), "hash": hash_of(number), "logsBloom": bloom, "transactions": items}
        return items if method == "eth_getBlockReceipts" else items[int(params[0][10:14], 16) - 1]

    def _items(self, number: int) -> list[dict[str, Any]]:
        """They stand for transactions, receipts and logs."""
        block = {"blockNumber": hex(number), "blockHash": hash_of(number)}
        count = self.transactions if number % 10 else 0
        return [
            {**block, "transactionHash": hash_of(number, index), "data": "0x" + "5" * 500}
            for index in range(count)
        ]

    @staticmethod
    def _span(criteria: Mapping[str, str]) -> range:
        first, last = (
            _number(criteria.get("blockHash") or criteria[end]) for end in ("fromBlock", "toBlock")
        )
        return range(first, last + 1)


def _number(block: str) -> int:
    return HEAD if block == "latest" else int(block[2:10] if len(block) == 66 else block, 16)


class CacheRig(PolicyRig):
    """`cache` has the settings of `[cache]`, and `events` those that the cache has emitted. `declared` overrides fields
    of the nodes by name, or removes a node from the registry with None."""

    def __init__(
        self, toml: str = BEHIND, kind: str = "evm", gateway: Mapping[str, Any] | None = None, **cache: Any
    ) -> None:
        super().__init__(toml, kind, gateway)
        self.events: list[Event] = []
        self.declared: dict[str, dict[str, Any] | None] = {}
        self._cache_settings = CacheSettings(**cache)
        self.cache = self._new_service()

    def _new_service(self) -> CacheService:
        return CacheService(self._cache_settings, self.state, self.policies.in_use, self.events.append)

    async def restart(self) -> None:
        """Restart the daemon's part of the cache, and the relay."""
        await self.stop_relay()
        self.cache.close()
        self.cache = self._new_service()
        await self.start_relay()

    async def __aexit__(self, *details: object) -> None:
        await super().__aexit__(*details)
        self.cache.close()

    async def chain_node(self, name: str = "one", transactions: int = 2) -> ChainNode:
        """A verified node in every lane."""
        node = ChainNode(transactions)
        await self.serve(name, node)
        await self.agree()
        return node

    async def agree(
        self,
        *,
        identity: str | None = "a" * 16,
        finalized: int = FINALIZED,
        unverified: Collection[str] = (),
        wrong: Collection[str] = (),
        finalized_hash: str | None = None,
        **probed: Any,
    ) -> None:
        """What a reconciliation does after the nodes have been compared. `probed` are further fields of `Consensus`."""
        await self.driver.running()
        declared = {node.name: self.declared.get(node.name, {}) for node in self.nodes}
        nodes = [
            model.Node(**{"id": name, "url": f"http://{name}", "kind": self.kind, **fields})
            for name, fields in declared.items()
            if fields is not None
        ]
        consensus = Consensus(
            finalized=BlockRef(height=finalized, hash=finalized_hash or hash_of(finalized)),
            identity=identity,
            verified=frozenset(declared) - {*unverified, *wrong},
            mismatches=dict.fromkeys(wrong, (Mismatch(check=Check.FORK, text="on a fork"),)),
            first_logs=dict.fromkeys(declared, 0),
            block_parameter=dict.fromkeys(declared, BlockParameter.HONOURED),
        )
        facts = facts_of(self.settings, nodes, replace(consensus, **probed))
        await self.driver.set_heights(
            await self.cache.update(facts, {"main": Heights(head=HEAD, final=finalized)})
        )

    async def until_stored(self, request: object) -> None:
        await until(lambda: is_cached(self, request), what="the result is stored")

    async def post(self, body: object, by: str = "192.0.2.1", **headers: str) -> Response:
        """Send a JSON-RPC request as the client `by`."""
        return await self.fetch("/", json.dumps(body).encode(), by, **headers)

    async def fetch(
        self, path: str, body: bytes | None = None, by: str = "192.0.2.1", **headers: str
    ) -> Response:
        self.asked += 1
        given = {"X-Forwarded-For": by} | {name.replace("_", "-"): text for name, text in headers.items()}
        url = f"http://127.0.0.1:{self.port}{path}"
        async with aiohttp.request(
            "GET" if body is None else "POST", url, data=body, headers=given
        ) as response:
            received = {name.lower(): text for name, text in response.headers.items()}
            assert not received.keys() & {"x-nodegate-source", "x-nodegate-hits", "x-nodegate-unfinalized"}
            return Response(status=response.status, headers=received, body=await response.read())


def facts_of(settings: Any, nodes: Collection[model.Node], consensus: Consensus) -> ReconcileFacts:
    """The facts about responsive nodes of the pool `main`."""
    now = Instant(0)
    names = [node.id for node in nodes]
    health = {
        name: NodeHealth(node_id=name, status=model.Status.UP, since=now, height=HEAD) for name in names
    }
    observations = {
        node.id: model.Observation(
            node_id=node.id,
            at=now,
            duration=Seconds(0),
            latency=Seconds(0),
            outcome=model.Reading(height=HEAD, first_receipt=node.options.get("first_receipt")),
        )
        for node in nodes
    }
    return ReconcileFacts(
        now=now,
        settings=settings,
        inventory=model.Inventory(nodes=tuple(nodes), index=0, read_at=now),
        observations=observations,
        health=FleetHealth(nodes=health, pools={"main": PoolView(pool="main", consensus=consensus)}),
    )


def block(number: int, id: object = 1) -> dict[str, Any]:
    return rpc("eth_getBlockByNumber", hex(number), True, id=id)


async def is_cached(rig: CacheRig, request: Any) -> bool:
    """Whether a request is served without a node, and without the head cache."""
    await rig.driver.cache.purge()
    return (await rig.post(request)).headers.get("x-cache") == "hit"


def billed(rig: CacheRig) -> int:
    """The calls of `eth_call` that API keys have been charged, on any day."""
    files = KeyFiles(rig.driver.paths)
    parts = [
        part for day, file in files.counter_files().items() for part in files.read_counters(day, file)[1]
    ]
    return sum(count.calls for part in parts for count in part.counts if count.method == "eth_call")


def without_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """A busy machine must not turn hits into misses. Rechecks are off, because tests count the nodes' calls."""
    monkeypatch.setattr(writer, "WRITE_WAIT", 30.0)
    monkeypatch.setattr(reader, "READ_TIMEOUT", 30.0)
    monkeypatch.setattr(reader, "RETRY_DELAY", 0.0)
    monkeypatch.setattr(writer, "RECORD_INTERVAL", 0.05)
    monkeypatch.setattr(admission, "PENDING_WAIT", 30.0)
    monkeypatch.setattr(anchors, "LOOKUP_WAIT", 30.0)
    monkeypatch.setattr(rechecks, "HITS_PER_RECHECK", 10**9)
    monkeypatch.setattr(changes, "HEIGHTS_INTERVAL", 0.0)
    monkeypatch.setattr(cache_service, "MAINTENANCE_INTERVAL", 0.0)
    monkeypatch.setattr(state.StateFile.read, "__defaults__", (math.inf,))  # no daemon renews the file
