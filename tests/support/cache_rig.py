"""The persistent cache with a real HAProxy and relay, in front of a chain whose consensus the test dictates."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Mapping
from hashlib import sha256
from typing import Any, Self

import aiohttp

from nodegate.common import model
from nodegate.common.model import (
    BlockRef,
    Consensus,
    FleetHealth,
    Heights,
    Instant,
    NodeHealth,
    PoolView,
    Seconds,
)
from nodegate.common.settings import CacheSettings
from nodegate.core.facts import ReconcileFacts
from nodegate.relay.cache.service import CacheService
from support.dataplane_support import Request, Response, http
from support.policy_rig import BEHIND, PolicyRig, running_relay

HEAD, FINALIZED = 5000, 4900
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
        method, params = call["method"], call["params"]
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
        if method in {"eth_call", "eth_getBalance", "debug_traceTransaction"}:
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
    """`cache` has the settings of `[cache]`."""

    def __init__(self, toml: str = BEHIND, kind: str = "evm", **cache: Any) -> None:
        super().__init__(toml, kind)
        self.cache = CacheService(CacheSettings(**cache), self.state, self.policies.in_use)

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        if self.kind == "beacon":
            await self.start_relay()
        return self

    async def __aexit__(self, *details: object) -> None:
        await super().__aexit__(*details)
        self.cache.close()

    async def start_relay(self) -> None:
        await self._service.enter_async_context(running_relay(self.state))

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
    ) -> None:
        """What a reconciliation does after the nodes have been compared."""
        await self.driver.running()
        names = [node.name for node in self.nodes]
        consensus = Consensus(
            finalized=BlockRef(height=finalized, hash=hash_of(finalized)), identity=identity,
            verified=frozenset(names) - {*unverified, *wrong},
        )  # fmt: skip
        facts = facts_of(self.settings, names, consensus, wrong)
        await self.driver.set_heights(
            await self.cache.update(facts, {"main": Heights(head=HEAD, final=finalized)})
        )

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


def facts_of(
    settings: Any, names: Collection[str], consensus: Consensus, wrong: Collection[str] = ()
) -> ReconcileFacts:
    """The facts about responsive nodes of the pool `main`. Those in `wrong` are on a fork."""
    now = Instant(0)
    nodes = tuple(model.Node(id=name, url=f"http://{name}", kind="evm") for name in names)
    health = {
        name: NodeHealth(
            node_id=name, status=model.Status.UP, since=now, height=HEAD, rules=("fork",) * (name in wrong)
        )
        for name in names
    }
    observations = {
        name: model.Observation(node_id=name, at=now, duration=Seconds(0), latency=Seconds(0), outcome=model.Reading(height=HEAD))
        for name in names
    }  # fmt: skip
    return ReconcileFacts(
        now=now, settings=settings, inventory=model.Inventory(nodes=nodes, index=0, read_at=now), observations=observations,
        judgement=FleetHealth(verdicts=health, pools={"main": PoolView(pool="main", consensus=consensus)}),
    )  # fmt: skip
