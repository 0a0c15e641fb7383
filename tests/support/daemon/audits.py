"""An auditor whose witnesses are functions, and EVM data for it."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Callable, Mapping
from random import Random
from typing import Any, cast

from msgspec.structs import replace

from nodegate.kinds import adapter_of
from nodegate.model.holdings import Holdings
from nodegate.model.trust import Trust
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.members import Members
from nodegate.trust.audits import auditor
from nodegate.trust.audits.messages import AuditedPool, Coverage, Findings
from nodegate.trust.audits.samples import Sample, parse_sample

TX, OTHER_TX, HASH, ORPHAN = ("0x" + digit * 64 for digit in "abcd")
ACCOUNT = "0x" + "e" * 40
PLACE = {"blockHash": HASH, "blockNumber": "0x70", "transactionHash": TX}
LOG = {**PLACE, "address": ACCOUNT, "topics": [HASH], "data": "0x01"}
RECEIPT = {**PLACE, "status": "0x1", "to": ACCOUNT, "logs": [LOG], "logsBloom": "0x10"}
BLOCK = {"hash": HASH, "number": "0x70", "gasUsed": "0x1", "transactions": [TX, HASH]}
INVENTED = {**RECEIPT, "transactionHash": OTHER_TX}
FAILED = {**RECEIPT, "status": "0x0"}
GET_RECEIPT = ("eth_getTransactionReceipt", [TX])
GET_OTHER = ("eth_getTransactionReceipt", [OTHER_TX])
GET_LOGS = ("eth_getLogs", [{"topics": [[None]]}])
GET_BLOCK = ("eth_getBlockByHash", [HASH, False])
GET_BALANCE = ("eth_getBalance", [ACCOUNT, "0x10"])

Behaviour = Callable[[str, Any], Any]


def honest(method: str, params: Any) -> Any:
    if params[0] in (OTHER_TX, ORPHAN):
        return None
    results = {"eth_getTransactionReceipt": RECEIPT, "eth_getLogs": [LOG], "eth_getBalance": "0x5"}
    return results.get(method, BLOCK)


def but(**results: Any) -> Behaviour:
    return lambda method, params: results.get(method, honest(method, params))


def rpc(call: tuple[str, Any], id: object = 1) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": id, "method": call[0], "params": call[1]}


def sample(request: Any, response: Any, node: str = "eve", **headers: str) -> Sample:
    bodies = [each if isinstance(each, bytes) else json.dumps(each).encode() for each in (request, response)]
    return parse_sample(
        f"main {node} 1 {len(bodies[0])} POST /\n".encode() + b"".join(bodies),
        {"x-status": "200"} | {f"x-{name}": text for name, text in headers.items()},
    )


class Pool:
    """Nodes whose names begin with `own` are trusted. The others' owner is their name up to an underscore."""

    def __init__(self, kind: str = "evm", chain: str = "1", /, **nodes: Behaviour) -> None:
        self.nodes = {"eve": honest, **nodes}
        self.asked: Counter[str] = Counter()
        owners = {name: name.partition("_")[0] for name in self.nodes if not name.startswith("own")}
        trust = Trust(trusted=frozenset(self.nodes.keys() - owners), owners=owners, voters=frozenset(owners))
        self.members = Members(trust=trust, servers={name: name for name in self.nodes})
        coverage = dict.fromkeys(self.nodes, Coverage(last_final=0x60, honours_block=True))
        self.state = AuditedPool(
            kind=kind, chain=chain, method_key=adapter_of(kind).traffic.method_key, nodes=coverage
        )
        self.auditor = auditor.Auditor(cast(Nodes, self), lambda _: self.members, Random(1))
        self.findings()

    def cover(self, *nodes: str, **coverage: Any) -> Pool:
        """Change what the daemon knows about these nodes; by default, about all."""
        changed = {name: replace(self.state.nodes[name], **coverage) for name in nodes or self.nodes}
        self.state = replace(self.state, nodes=self.state.nodes | changed)
        self.findings()
        return self

    def rank(self, **blocks: int) -> Pool:
        """Set the nodes' ranks for old blocks. A name that is no node's stands for a trusted node that is down."""
        holdings = {name: Holdings(blocks=rank) for name, rank in blocks.items()}
        self.members = replace(self.members, holdings=holdings)
        return self

    def findings(self) -> Findings:
        return self.auditor.exchange({"main": self.state})

    async def request(
        self, node: str, target: str, headers: Mapping[str, str], body: bytes, max_bytes: int
    ) -> Any:
        self.asked[node] += 1
        await asyncio.sleep(0)
        call = json.loads(body)
        result = self.nodes[node](call.get("method"), call.get("params"))
        return {}, json.dumps({"result": result} if "method" in call else result).encode()

    async def outcome_of(self, copy: Sample) -> str:
        await self.auditor.audit(copy)
        [outcome] = self.findings().counts["main"]
        return outcome

    async def outcome(self, call: tuple[str, Any], result: Any) -> str:
        return await self.outcome_of(sample(rpc(call), {"id": 1, "result": result}))
