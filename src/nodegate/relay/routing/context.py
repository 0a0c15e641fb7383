"""One referral while it is decided: the newest record, what has been chosen so far, and the requests to nodes."""

from __future__ import annotations

import asyncio
import math
import random
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from itertools import chain, repeat
from typing import NamedTuple

from msgspec.structs import replace

from nodegate.common.model.call_stats import RetryReason
from nodegate.common.model.holdings import Holdings
from nodegate.common.model.node_errors import ErrorClass
from nodegate.haproxy.contract.attempts import Attempt, parse_attempts
from nodegate.haproxy.contract.decision import REQUIRED_BLOCK, Decision
from nodegate.haproxy.contract.headers import BALANCED, CLIENT, SERVER
from nodegate.haproxy.contract.referrals import Flag, RecordQuery, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.relay.jsonrpc import json_field
from nodegate.relay.requests.messages.bodies import inflated
from nodegate.relay.requests.results.gaps import Query
from nodegate.relay.requests.sending.sender import parse_heights
from nodegate.relay.routing.expected_errors import is_lack_expected
from nodegate.relay.routing.ports import Gateway, NodeRequest, Response
from nodegate.relay.routing.probes import block_requests, evidence_in
from nodegate.relay.routing.record import Node, Record, parse_record
from nodegate.relay.subscriptions.log_index import NodeIndex

LOOK_DELAYS = (0.0, 0.0, 0.02, 0.05, 0.1, 0.2, 0.3, 0.4, 0.4, 0.5)
"""Seconds before each look at the nodes. The last one repeats."""

SHORT_WAIT = 2.0
"""Seconds to wait for something that may never come, such as a block that no node is known to have."""

MAX_WAIT = 5.0
"""Seconds for all waits of one request together, over all its attempts. Most client libraries give up after ten."""

PROBE_INTERVAL = 0.1
"""Seconds between two probes of one node for one block, however many requests wait."""

PROBE_TIMEOUT = 1.0

MAX_READ_ATTEMPTS = 3
"""The only node with a client's block may fail a part of its calls, so one failure does not make it unreachable."""

MAX_REMEMBERED = 4096

_CATCHING_UP = frozenset({RetryReason.BEHIND, RetryReason.OLDER})

_NODE_ERRORS = (
    frozenset(RetryReason) - _CATCHING_UP - {RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID}
)

_LACKING = frozenset({RetryReason.MISSING, RetryReason.PRUNED})


class Unavailable(Exception):
    """No node suits the request. The message is for the client."""


class OwnNode(NamedTuple):
    """The node that load balancing gives the request, in a pool with third parties. `height` is 0 if unknown."""

    id: int
    height: int
    server: str


class ProbeResult(NamedTuple):
    """A node's response for a block. `height` is None if it lacks the block, and `body` if it has not responded."""

    height: int | None = None
    body: bytes | None = None


class LogCheck(NamedTuple):
    """What a check for this block has found at some servers, and when."""

    block: str
    at: float
    states: dict[str, NodeIndex]


@dataclass(slots=True)
class HeadsRound:
    """The heights by server that the last round of calls has found. The next round holds the `lock`."""

    started: float = -math.inf
    heights: dict[str, int] = field(default_factory=dict)
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


@dataclass(slots=True)
class Recent:
    """What the referrals of one process share."""

    probes: OrderedDict[tuple[str, str], tuple[int | None, float]] = field(default_factory=OrderedDict)
    """The block that a node was last asked for, and when; by pool and server."""
    log_checks: dict[str, dict[tuple[str, ...], LogCheck]] = field(default_factory=dict)
    """The last check of some servers' log indexes; by pool and those servers."""
    heads: dict[str, HeadsRound] = field(default_factory=dict)


class RoutingContext:
    """`ticket`, `ahead`, `own`, `indexed`, `unindexed` and `waited_ms` go back to the request's variables. `members` are the
    nodes as the referral has listed them, best first. `turn` spreads the choices among equal nodes."""

    def __init__(self, referral: Referral, gateway: Gateway, recent: Recent) -> None:
        self.referral = referral
        self.gateway = gateway
        self.recent = recent
        self.record = parse_record(referral)
        self.members = self.record.nodes
        self.attempts = list(parse_attempts(referral.tried))
        self.ticket = referral.ticket
        self.next_server = "" if referral.ahead == "?" else referral.ahead
        self.indexed = referral.indexed
        self.unindexed = set(referral.unindexed.split())
        self.log_check = ""
        self.invited = ""  # a server that may serve even if it is a third party's, such as an archive
        self.turn = random.randrange(1000)
        self.own = None
        if referral.own_node:
            number, height, server = referral.own_node.split(" ")
            self.own = OwnNode(int(number), int(height), server)
        self.waited_ms = referral.waited
        self._deadline = gateway.now() + MAX_WAIT - referral.waited / 1000
        self._named = {referral.server, referral.pinned, self.next_server, *self.serving} - {""}

    @cached_property
    def decision(self) -> Decision:
        return Decision.parse(self.referral.decision)

    @cached_property
    def rules(self) -> ResultRules:
        """Those of the request's method. A batch has the name of its heaviest one, whose `history` applies to all."""
        rules = self.gateway.result_rules(self.referral.pool, self.decision.call.method) or ResultRules()
        return ResultRules(history=rules.history) if self.decision.is_batch else rules

    @cached_property
    def holdings(self) -> Mapping[str, Holdings]:
        """By server. For a lookup that has left the least-pruned nodes' lane, "" stands for those that are down."""
        if not self.referral.lacks_old_item:
            return self.gateway.members(self.referral.pool).holdings
        ranks = {node.server: int(not node.has(Flag.LEAST_PRUNED)) for node in self.members.values()}
        return {server: Holdings(blocks=rank) for server, rank in (ranks | {"": 0}).items()}

    @cached_property
    def query(self) -> Query:
        referral = self.referral
        segments = referral.target.partition("?")[0].split("/")[1:]
        params = segments if referral.form == "rest" else json_field(referral.body or b"", "params")
        return Query(
            self.decision.call.method, self.rules, params, parse_heights(referral.heights), self.holdings
        )

    @cached_property
    def distant(self) -> frozenset[str]:
        """The pool's servers that are far away."""
        return self.gateway.members(self.referral.pool).distant

    def holdings_of(self, server: str) -> Holdings:
        return self.holdings.get(server, Holdings())

    @cached_property
    def serving(self) -> frozenset[str]:
        """The only servers that offer the method; empty if all do."""
        return frozenset(filter(None, self.referral.serving.split(",")))

    @cached_property
    def text(self) -> bytes:
        """The beginning of the present response, without its compression."""
        text = self.referral.text
        return text if text.lstrip()[:1] in {b"{", b"["} else inflated(text, self.referral.max_reply_bytes)

    @property
    def required_block(self) -> int | None:
        """The last block of the request's range."""
        newest = self.decision.allowed.newest_block if self.decision.allowed else 0
        return newest - REQUIRED_BLOCK if newest >= REQUIRED_BLOCK else None

    @property
    def responder(self) -> Node:
        """A reload may have removed it."""
        return self.members.get(self.referral.server) or Node(id=0, server=self.referral.server)

    @property
    def is_repeated_by_executor(self) -> bool:
        """An executor repeats reads and single transactions. It does not recognise a GraphQL query as a read."""
        if not self.referral.has_executor or (allowed := self.decision.allowed) is None:
            return False
        return allowed.idempotent or (bool(self.referral.transaction) and not self.decision.is_batch)

    def has_failed(self, server: str) -> bool:
        """True unless the server is untried, or may serve the request once it has caught up."""
        reasons = [each.reason for each in self.attempts if each.server == server]
        return bool(reasons) and reasons[-1] not in _CATCHING_UP

    def may_detour_to(self, node: Node) -> bool:
        """Whether the node may serve another node's client. A third party could invent a result where correct nodes fail.
        But where no trusted node serves, an unexpected error fails over as a node's death does."""
        if node.is_trusted or node.server == self.invited:
            return True
        errors = _NODE_ERRORS.intersection((self.referral.fault, *(each.reason for each in self.attempts)))
        if not errors or not self._has_only_third_parties:
            return False
        return errors.isdisjoint(_LACKING) or not self._is_lack_expected

    @cached_property
    def _is_lack_expected(self) -> bool:
        return is_lack_expected(self.referral, self.decision, self.gateway)

    @cached_property
    def _has_only_third_parties(self) -> bool:
        """Trusted nodes come first among the members, so even a large pool's list has one."""
        balanced = [node for node in self.members.values() if node.has(Flag.BALANCED)]
        return bool(balanced) and not any(node.is_trusted for node in balanced)

    def is_tried(self, server: str) -> bool:
        return any(each.server == server for each in self.attempts)

    def discarded_as(self, *reasons: RetryReason) -> list[str]:
        """The servers whose responses were discarded for one of the given reasons, in the order of the attempts."""
        return [each.server for each in self.attempts if each.reason in reasons]

    def rotated(self, nodes: list[Node], offset: int = 0) -> list[Node]:
        """Rotate a list by this referral's random `turn` plus `offset`, to spread requests over equal nodes."""
        start = (self.turn + offset) % len(nodes) if nodes else 0
        return nodes[start:] + nodes[:start]

    def discard(self, reason: RetryReason) -> None:
        """Add the present response to the attempts."""
        self.attempts.append(Attempt(self.referral.server, reason, self.found))

    @property
    def found(self) -> int:
        """How much the present response has found of what the request looks up."""
        return sum(map(int, self.referral.grades))

    def has_block(self, server: str) -> bool:
        """False if the node may cut the request's range short, or leave out some of its logs."""
        if server in self.unindexed:
            return False
        if not self.referral.required or server == self.next_server:
            return True
        if self.own and server == self.own.server and self.own.height >= (self.required_block or 0):
            return True  # the guard may not track it
        node = self.record.nodes.get(server) or self.members.get(server)
        return node is not None and node.has(Flag.HAS_BLOCK)

    def offers_method(self, server: str) -> bool:
        return (not self.serving or server in self.serving) and not self.lacks_state(server)

    def lacks_state(self, server: str) -> bool:
        return self.rules.state_index and self.query.lacks_state(server)

    def can_serve(self, server: str) -> bool:
        return self.has_block(server) and self.offers_method(server)

    # The record

    def keep_in_record(self, servers: Iterable[str]) -> None:
        """Have these servers in every further record, even of a large pool."""
        self._named.update(servers)

    async def refresh(self, *, release: bool = False) -> Record:
        """Raises OSError, as do all of the following."""
        return await self._read(replace(self._query(), release=release))

    async def any_node_has(self, block: int) -> bool:
        record = parse_record(await self.gateway.read_record(replace(self._query(), block=block)))
        return any(node.has(Flag.HAS_BLOCK) for node in record.by_block)

    def delays(self, seconds: float, *, shortest: float = 0.0) -> Iterator[float]:
        """The `pause` before each look of a wait that lasts this long, or until the request has waited `MAX_WAIT` in all.
        Two looks are at least `shortest` apart."""
        end = min(self.gateway.now() + seconds, self._deadline)
        for look, scheduled in enumerate(chain(LOOK_DELAYS, repeat(LOOK_DELAYS[-1]))):
            delay = max(scheduled, shortest) if look else scheduled
            left = end - self.gateway.now()
            if delay and left <= 0:
                self._count_waiting()
                return
            yield min(delay, left) if delay else 0.0

    async def pause(self, seconds: float) -> None:
        if seconds:
            await self.gateway.sleep(seconds)
            await self.refresh()
            self._count_waiting()

    def _count_waiting(self) -> None:
        """A referral that never waits costs nothing, or the many parts of a split request would use its budget up."""
        self.waited_ms = round(1000 * (MAX_WAIT - self._deadline + self.gateway.now()))

    def _query(self) -> RecordQuery:
        referral = self.referral
        return RecordQuery(
            pool=referral.pool,
            backend=referral.backend,
            decision=referral.decision,
            ticket=referral.ticket,
            named=" ".join([*self._named, self.own.server if self.own else ""]),
            logs_method=referral.logs_method,
        )

    async def _read(self, query: RecordQuery) -> Record:
        self.record = parse_record(await self.gateway.read_record(query))
        return self.record

    # Requests to nodes

    async def ask(
        self, server: str, height: int | None = None, timeout: float = PROBE_TIMEOUT
    ) -> ProbeResult:
        """Ask a node for a block, by default its head, and report the response to the guard."""
        asked, _ = await self._ask({SERVER: server}, height, timeout)
        return asked

    async def probe(self, server: str, height: int | None) -> bool:
        """Like `ask`, unless the node has just been asked. True if it has that block."""
        probes = self.recent.probes
        key = (self.referral.pool, server)
        now = self.gateway.now()
        if (last := probes.get(key)) and last[0] == height and now - last[1] < PROBE_INTERVAL:
            return False
        probes[key] = (height, now)
        probes.move_to_end(key)
        if len(probes) > MAX_REMEMBERED:
            probes.popitem(last=False)
        return (await self.ask(server, height)).height == height

    async def find_own_node(self) -> None:
        """Find out which node load balancing gives the request, by asking for its head. No other third party may serve it."""
        if not self.record.text.has_third_parties or self.referral.pinned or self.own:
            return
        client = self.referral.affinity or str(random.getrandbits(30))
        asked, response = await self._ask({CLIENT: client}, None, PROBE_TIMEOUT)
        if response:
            self.own = OwnNode(response.server_id, asked.height or 0, response.server)

    async def balanced_server(self) -> str:
        """Where load balancing sends the client; "" if unknown. `find_own_node` would follow its last transaction."""
        client = {CLIENT: self.referral.affinity or str(self.turn), BALANCED: "1"}
        _, response = await self._ask(client, None, PROBE_TIMEOUT)
        return response.server if response else ""

    async def read(self, node: Mapping[str, str], request: NodeRequest, timeout: float) -> Response | None:
        """Send a cheap read to the node that these headers choose, and report a server that does not respond."""
        pool = self.referral.pool
        deadline = self.gateway.now() + timeout / 2
        response = None
        for _ in range(MAX_READ_ATTEMPTS):
            response = await self.gateway.call(pool, request, node, timeout)
            if response and not _is_from(node, request, response):
                response = None
            if (response and not self.is_internal_error(response)) or self.gateway.now() > deadline:
                break
        if response is None and SERVER in node:
            await self.report_unreachable(node[SERVER])
        return response

    async def report_unreachable(self, server: str) -> None:
        await self._read(replace(self._query(), unreachable=server))

    def is_internal_error(self, response: Response) -> bool:
        found = self.gateway.classify(self.referral.pool, response.status, response.body or b"")
        return found.error_class is ErrorClass.INTERNAL

    async def _ask(
        self, node: Mapping[str, str], height: int | None, timeout: float
    ) -> tuple[ProbeResult, Response | None]:
        requests, name, evidence = block_requests(self.referral, height)
        response = None
        for request in requests:
            started = self.record.text.stamp
            if (response := await self.read(node, request, timeout)) is None:
                return ProbeResult(), None
            self.keep_in_record([response.server])
            learn = f"{response.server_id}|{response.server}|{started}|{evidence}|{name}"
            record = await self._read(replace(self._query(), learn=learn, text=evidence_in(response, name)))
            if record.text.learned is not None:
                return ProbeResult(record.text.learned, response.body), response
        return ProbeResult(None, response and response.body), response


def _is_from(node: Mapping[str, str], request: NodeRequest, response: Response) -> bool:
    """False for the gateway's own response, and for that of a node to which HAProxy has failed over."""
    is_clients_error = HTTPStatus.BAD_REQUEST <= response.status < HTTPStatus.INTERNAL_SERVER_ERROR
    has_responded = response.status == HTTPStatus.OK or (request.target != "/" and is_clients_error)
    return has_responded and bool(response.server) and node.get(SERVER, response.server) == response.server
