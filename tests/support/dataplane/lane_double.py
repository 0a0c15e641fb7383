"""A lane, its guard and its nodes, for the routing policies. Time passes only while they sleep or wait for a node."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import (
    REQUIRED_BLOCK,
    AccountLimits,
    AllowedCall,
    BatchCall,
    Decision,
    Outcome,
)
from nodegate.haproxy.contract.headers import GRADES, SERVER
from nodegate.haproxy.contract.referrals import Cause, Instruction, RecordQuery, RecordText, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.call_stats import CallOutcome
from nodegate.model.holdings import Holdings
from nodegate.model.lanes import MAIN_LANE
from nodegate.model.node_errors import Classification
from nodegate.relay.members import Members
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.sending.job import Job
from nodegate.relay.routing.context import RoutingContext
from nodegate.relay.routing.decide import decide
from nodegate.relay.routing.index_states import IndexState, NodeIndex
from nodegate.relay.routing.ports import NodeRequest, Response
from nodegate.relay.routing.recent import Recent

HEAD = 1000
NEVER = float("inf")
HOLD_SECONDS = 5.0
FRESH_SECONDS = 1.0
MAX_REPLY_BYTES = 14_336


@dataclass
class SimulatedNode:
    """It has `HEAD`, and `new_blocks` more from `imports_at` on. The guard knows of the height `known`."""

    name: str
    imports_at: float = NEVER
    indexes_at: float = 0.0
    known: int = HEAD
    new_blocks: int = 1
    branch: str = ""
    """A hexadecimal digit, if it is not on the client's branch. It then has the floor only once it is higher."""
    is_trusted: bool = True
    is_in_lane: bool = True
    is_balanced: bool = True
    is_preferred: bool = True
    is_least_pruned: bool = False
    is_distant: bool = False
    has_log_evidence: bool = True
    is_dead: bool = False
    hangs: bool = False
    lost_probes: int = 0
    """This many of the first probes get no response."""
    failed_probes: int = 0
    """This many of the first probes get the status 502."""
    is_reachable: bool = True
    result: bytes = b'{"result":"0x1"}'
    grades: str = ""
    probes: int = 0
    log_checks: int = 0

    def hash(self, height: int) -> str:
        return f"0x{self.branch}{height:x}"


@dataclass
class LaneDouble:
    """The client's own node is the first. It has seen the block `floor` at time 0, and has open reads at `open_reads`."""

    nodes: list[SimulatedNode]
    floor: int = HEAD
    is_floor_unconfirmed: bool = False
    open_reads: set[str] = field(default_factory=set)
    is_writing: bool = False
    required: int = 0
    call_class: str = "read"
    name: str = MAIN_LANE
    time: float = 0.0
    executed: list[str] = field(default_factory=list)
    recent: Recent = field(default_factory=Recent)
    holdings: dict[str, Holdings] = field(default_factory=dict)
    rules: ResultRules | None = None

    async def refer(self, cause: Cause, **fields: Any) -> Instruction:
        """A response's referral needs `server`."""
        allowed = AllowedCall(
            idempotent=True,
            timeout_ms=10_000,
            rate_key="evm/call",
            newest_block=self.required and REQUIRED_BLOCK + self.required,
        )
        decision = Decision(outcome=Outcome.ALLOWED, limits=AccountLimits(1, 1, 1), allowed=allowed)
        decision = replace(decision, call=replace(decision.call, class_=self.call_class, lane=self.name))
        record = self._record()
        defaults = {name: getattr(record, name) for name in record.__struct_fields__} | {
            "pool": "main",
            "backend": "pool_main",
            "decision": decision.serialize(),
            "retries": 5,
            "is_sticky": True,
            "max_reply_bytes": MAX_REPLY_BYTES,
            "body": b"{}",
            "affinity": "192.0.2.1",
            "ticket": "ask" if cause is Cause.UNDECIDED and not self.required else "any",
            "required": bool(self.required),
            "heights": f"{HEAD}|0|0|0|0|0|0|-1|-1|0",
            "status": 200,
            "is_whole": True,
            "is_repeatable": True,
            "can_retry": True,
            "form": "jsonrpc",
            "block_field": "number",
            "block_call": '"{height:hex}"',
        }
        return await decide(RoutingContext(Referral(cause=cause, **defaults | fields), self, self.recent))

    def node(self, name: str) -> SimulatedNode:
        return next(node for node in self.nodes if node.name == name)

    def id_of(self, name: str) -> int:
        return self.nodes.index(self.node(name)) + 1

    def height_of(self, node: SimulatedNode) -> int:
        return HEAD + node.new_blocks * (self.time >= node.imports_at)

    def _record(self, learned: int | None = None) -> RecordText:
        servers, by_floor, by_block = [], [], []
        for number, node in enumerate(self.nodes, 1):
            flags = {"t": node.is_trusted, "k": node.known >= self.required, "b": node.is_balanced}
            flags |= {
                "p": node.is_least_pruned,
                "h": node.is_least_pruned and node.is_in_lane,
                "u": node.is_in_lane,
                "m": not node.is_dead,
            }
            servers.append(f"{number} {node.name} {''.join(flag for flag in flags if flags[flag])}\n")
            states = (
                node.is_preferred,
                node.known >= self.floor + bool(node.branch),
                node.name in self.open_reads,
                number == 1,
                node.is_reachable,
                0,
            )
            by_floor.append(f"{number} {' '.join(str(int(each)) for each in states)} {node.name}\n")
            by_block.append(f"{number} {node.is_preferred:d} 0 {node.name}\n")
        hold = (self.time < HOLD_SECONDS) + (self.time < FRESH_SECONDS)
        summary = f"{self.floor} {hold} {self.is_writing:d}"
        return RecordText(
            floor=f"ticket at {self.time:g}\n{summary}\n{''.join(by_floor)}",
            by_block="".join(by_block),
            is_plausible=self.required <= HEAD + 1,
            servers="".join(servers),
            lane_size=len(self.nodes),
            home_id=1,
            has_third_parties=not all(node.is_trusted for node in self.nodes),
            is_floor_unconfirmed=self.is_floor_unconfirmed and self.floor > HEAD,
            learned=learned,
        )

    # `ports.Gateway`

    def now(self) -> float:
        return self.time

    async def sleep(self, seconds: float) -> None:
        self.time += seconds

    async def read_record(self, query: RecordQuery) -> RecordText:
        height = None
        if query.release:
            available = max(node.known for node in self.nodes if node.is_reachable)
            self.floor = available if available < self.floor else 0
        if query.unreachable:
            self.node(query.unreachable).is_reachable = False
            self.open_reads.discard(query.unreachable)
        if query.learn and (block := json.loads(query.text)):
            _, name, _, evidence, _ = query.learn.split("|")
            height = block["number"]
            self.node(name).known = max(self.node(name).known, height)
            if evidence == "head" and name in self.open_reads:
                self.open_reads.remove(name)
                self.floor = max(self.floor, height)
        return self._record(height)

    async def call(
        self, _pool: str, request: NodeRequest, chosen: Mapping[str, str], within: float
    ) -> Response | None:
        node = self.node(chosen[SERVER]) if SERVER in chosen else self.nodes[0]
        node.probes += 1
        is_silent = node.hangs or node.probes <= node.lost_probes
        self.time += within * is_silent
        if node.is_dead or is_silent:
            return None
        name = json.loads(request.body)
        height = self.height_of(node) if name == "latest" else int(name, 16)
        block = {"number": height, "hash": node.hash(height)} if height <= self.height_of(node) else None
        status = 502 if node.probes <= node.failed_probes else 200
        return Response(status, {}, json.dumps(block).encode(), True, self.id_of(node.name), node.name)

    async def log_states(self, _pool: str, block: str, servers: Sequence[str]) -> dict[str, NodeIndex]:
        def index_of(node: SimulatedNode) -> NodeIndex:
            node.log_checks += 1
            if node.hangs or (node.is_distant and not all(self.node(name).is_distant for name in servers)):
                return NodeIndex(IndexState.SLOW)  # a straggler
            height = self.height_of(node) if block == "latest" else int(block, 16)
            if height > self.height_of(node):
                return NodeIndex(IndexState.ABSENT)
            state = IndexState.INDEXED if self.time >= node.indexes_at else IndexState.LATE
            return NodeIndex(
                state if node.has_log_evidence else IndexState.UNKNOWN, height, node.hash(height)
            )

        return {name: index_of(self.node(name)) for name in servers}

    async def execute(self, _referral: Referral, _job: Job, advice: Advice) -> Response | None:
        advised = advice.server
        node = self.node(advised) if advised else next(node for node in self.nodes if node.is_least_pruned)
        self.executed.append(node.name)
        fits = len(node.result) <= MAX_REPLY_BYTES
        start = node.result[:MAX_REPLY_BYTES]
        return Response(200, {GRADES: node.grades}, start, fits, self.id_of(node.name), node.name)

    def classify(self, _pool: str, _status: int, _body: bytes) -> Classification:
        return Classification(outcome=CallOutcome.OK)

    def calls_in(self, _referral: Referral) -> Sequence[BatchCall]:
        return ()

    def policy_of(self, _pool: str) -> str:
        return "evm"

    def members(self, _pool: str) -> Members:
        distant = frozenset(node.name for node in self.nodes if node.is_distant)
        return Members(holdings=self.holdings, distant=distant)

    def doubts(self, _pool: str) -> Doubts:
        return Doubts(self.now)

    def result_rules(self, _pool: str, _method: str) -> ResultRules | None:
        return self.rules
