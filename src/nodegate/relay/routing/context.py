"""The state of one routing decision, with helpers that fetch the nodes' current state from the guard, wait, and probe
nodes."""

from __future__ import annotations

import asyncio
import math
import random
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from http import HTTPStatus
from itertools import chain, repeat
from typing import NamedTuple

from cachetools import FIFOCache
from msgspec.structs import replace

from nodegate.haproxy.contract.attempts import Attempt, parse_attempts
from nodegate.haproxy.contract.decision import REQUIRED_BLOCK, Decision
from nodegate.haproxy.contract.headers import BALANCED, CLIENT, SERVER
from nodegate.haproxy.contract.referrals import Flag, RecordQuery, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.call_stats import RetryReason
from nodegate.model.holdings import Holdings
from nodegate.model.node_errors import ErrorClass
from nodegate.relay.jsonrpc import json_field
from nodegate.relay.requests.messages.bodies import inflated
from nodegate.relay.requests.results.gaps import Query
from nodegate.relay.requests.sending.sender import parse_heights
from nodegate.relay.routing.expected_errors import is_lack_expected
from nodegate.relay.routing.index_states import NodeIndex
from nodegate.relay.routing.ports import Gateway, NodeRequest, Response
from nodegate.relay.routing.probes import block_requests, evidence_in, form_headers
from nodegate.relay.routing.record import Node, Record, parse_record

LOOK_DELAYS = (0.0, 0.0, 0.02, 0.05, 0.1, 0.2, 0.3, 0.4, 0.4, 0.5)
"""Backoff schedule of a waiting request: the seconds to sleep before each poll of the nodes. The last delay repeats."""

SHORT_WAIT = 2.0
"""Seconds to wait for something that may never come, such as a block that no node is known to have."""

HURRIED_WAIT = 0.4
"""Seconds to wait for a node to catch up when HAProxy needs a quick routing decision. In some lanes, HAProxy stops
inspecting a response two seconds after the attempt began, so a longer wait would come too late."""

MAX_WAIT = 5.0
"""Seconds for all waits of one request together, over all its attempts. Most client libraries give up after ten."""

PROBE_INTERVAL = 0.1
"""Seconds between two probes of one node for one block, however many requests wait."""

PROBE_TIMEOUT = 1.0

MAX_READ_ATTEMPTS = 3
"""Attempts at one of the relay's own reads from a node. One failure must not mark the node as unreachable, because it
may be the only one with a block that a client has seen."""

MAX_REMEMBERED = 4096
"""Maximum entries in the cache of recent probes, and in each pool's cache of which nodes have indexed a block's
logs."""

_CATCHING_UP = frozenset({RetryReason.BEHIND, RetryReason.OLDER})

_NODE_ERRORS = (
    frozenset(RetryReason) - _CATCHING_UP - {RetryReason.FAILED, RetryReason.BROKEN, RetryReason.INVALID}
)

_LACKING = frozenset({RetryReason.MISSING, RetryReason.PRUNED})


class Unavailable(Exception):
    """No node suits the request. The message is for the client."""


class OwnNode(NamedTuple):
    """The client's sticky node, in a pool with third parties: the node to which load balancing sends the client's
    requests."""

    id: int
    height: int
    """The height of the node's head; 0 if unknown."""
    server: str


class ProbeResult(NamedTuple):
    """The result of asking a node for a block."""

    height: int | None = None
    """The block's height; None if the node has not returned the block."""
    body: bytes | None = None
    """The body of the node's response; None if the node has not responded."""


class LogCheck(NamedTuple):
    """A cached check of whether some servers have indexed the logs of a block."""

    block: str
    at: float
    states: dict[str, NodeIndex]


@dataclass(slots=True)
class HeadsRound:
    """The result of last asking a pool's nodes for their head heights. Concurrent requests share it, instead of each
    asking the nodes itself."""

    started: float = -math.inf
    heights: dict[str, int] = field(default_factory=dict)
    """The height of each node that has responded, by server name."""
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while a round runs, so that other requests wait for its result."""

    async def current(
        self,
        ask: Callable[[], Awaitable[dict[str, int]]],
        now: Callable[[], float],
        sleep: Callable[[float], Awaitable[None]],
        interval: float = PROBE_INTERVAL,
    ) -> dict[str, int]:
        """Return the nodes' head heights, by calling `ask` at most once per `interval` seconds. Concurrent callers
        share one call of `ask`. A caller never gets the result of a call that began before it arrived, because those
        heights could be outdated."""
        called = now()
        async with self.lock:
            if self.started < called:
                if (pause := self.started + interval - now()) > 0:
                    await sleep(pause)
                started = now()
                self.heights = await ask()
                self.started = started
            return self.heights


@dataclass(slots=True)
class Recent:
    """Recent probes and checks of nodes, which all routing decisions of one process share to avoid repeating them."""

    probes: FIFOCache[tuple[str, str], tuple[int | None, float]] = field(
        default_factory=lambda: FIFOCache(MAX_REMEMBERED)
    )
    """The block that a node was last asked for, and when; by pool and server."""
    log_checks: dict[str, dict[tuple[str, ...], LogCheck]] = field(default_factory=dict)
    """The latest result of asking servers whether they have indexed a block's logs, by pool and by the tuple of those
    servers."""
    heads: dict[str, HeadsRound] = field(default_factory=dict)


class RoutingContext:
    """The state of one routing decision that HAProxy has requested.

    Choices such as the next server are collected here. The relay's reply passes them to HAProxy, which stores them in
    the request's variables."""

    def __init__(self, referral: Referral, gateway: Gateway, recent: Recent) -> None:
        self.referral = referral
        self.gateway = gateway
        self.recent = recent
        self.record = parse_record(referral)
        """The guard's latest snapshot of the nodes and the client. Each refresh or probe replaces it."""
        self.members = self.record.nodes
        """The nodes that HAProxy listed when it asked the relay for this routing decision, by server name. Trusted
        nodes of the primary tier come before the other candidates for a retry."""
        self.attempts = list(parse_attempts(referral.tried))
        self.ticket = referral.ticket
        """The guard's state for monotonic reads: chiefly the newest block that the client had seen when the attempt
        began. The guard rejects a response from a node that lacked that block."""
        self.next_server = "" if referral.ahead == "?" else referral.ahead
        """The server chosen for the next attempt; "" leaves the choice to load balancing."""
        self.indexed = referral.indexed
        """Which nodes had indexed the requested logs before the attempt, as a `logs.Check` in JSON; "" if that was not
        checked."""
        self.unindexed = set(referral.unindexed.split())
        """The servers that may not have indexed the requested logs yet."""
        self.has_late_node = False
        self.invited = ""
        """The name of one server to which this request may be diverted even if it is a third party's, for example
        because only it keeps the requested old data; "" for none."""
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
    def turn(self) -> int:
        """An offset that spreads requests over equally suitable nodes. All writes of a client get the same offset, so
        that one node sees all of its nonces."""
        if self.is_write:
            return zlib.crc32(self.referral.affinity.encode(errors="surrogateescape"))
        return random.randrange(1000)

    @cached_property
    def rules(self) -> ResultRules:
        """The policy's rules for finding missing data in the results of the request's method. For a batch, they say
        only whether its heaviest method reads prunable history."""
        rules = self.gateway.result_rules(self.referral.pool, self.decision.call.method) or ResultRules()
        return ResultRules(history=rules.history) if self.decision.is_batch else rules

    @cached_property
    def holdings(self) -> Mapping[str, Holdings]:
        """How much old data each node keeps, by server name. Normally this is what the daemon has published.

        If a "not found" for a hash must be confirmed by a least-pruned node, only two ranks are used: 0 for the
        least-pruned nodes, and 1 for all others. A dummy server "" then has rank 0 too, so that a pruned node does not
        seem to keep the most history while the least-pruned nodes are down."""
        if not self.referral.lacks_old_item:
            return self.gateway.members(self.referral.pool).holdings
        ranks = {node.server: int(not node.has(Flag.LEAST_PRUNED)) for node in self.members.values()}
        return {server: Holdings(blocks=rank) for server, rank in (ranks | {"": 0}).items()}

    @cached_property
    def query(self) -> Query:
        """The call's method and arguments, combined with how much history each node keeps, for working out whether a
        response may lack data."""
        referral = self.referral
        segments = referral.target.partition("?")[0].split("/")[1:]
        params = segments if referral.form == "rest" else json_field(referral.body or b"", "params")
        return Query(
            self.decision.call.method, self.rules, params, parse_heights(referral.heights), self.holdings
        )

    @cached_property
    def distant(self) -> frozenset[str]:
        """The pool's servers with a long round-trip time from this gateway."""
        return self.gateway.members(self.referral.pool).distant

    def holdings_of(self, server: str) -> Holdings:
        return self.holdings.get(server, Holdings())

    @cached_property
    def serving(self) -> frozenset[str]:
        """The only servers that offer the method; empty if all do."""
        return frozenset(filter(None, self.referral.serving.split(",")))

    @cached_property
    def text(self) -> bytes:
        """The beginning of the body of the node's response, decompressed."""
        text = self.referral.text
        return text if text.lstrip()[:1] in {b"{", b"["} else inflated(text, self.referral.max_reply_bytes)

    @property
    def required_block(self) -> int | None:
        """The last block of the requested range; None if the request requires no particular block."""
        newest = self.decision.allowed.newest_block if self.decision.allowed else 0
        return newest - REQUIRED_BLOCK if newest >= REQUIRED_BLOCK else None

    @property
    def is_write(self) -> bool:
        return self.decision.call.class_ == "write"

    @property
    def responder(self) -> Node:
        """The node whose response is being reviewed, or a placeholder if a reload has removed that node."""
        return self.members.get(self.referral.server) or Node(id=0, server=self.referral.server)

    @property
    def is_repeated_by_executor(self) -> bool:
        """True if the request has come through the relay's retry loop, and that loop can send it again.

        The loop resends idempotent calls and single transactions. It does not resend GraphQL queries, which are not
        marked as idempotent."""
        if not self.referral.has_executor or (allowed := self.decision.allowed) is None:
            return False
        return allowed.idempotent or (bool(self.referral.transaction) and not self.decision.is_batch)

    def has_failed(self, server: str) -> bool:
        """True if the server's latest attempt at the request was discarded for another reason than lagging behind."""
        reasons = [each.reason for each in self.attempts if each.server == server]
        return bool(reasons) and reasons[-1] not in _CATCHING_UP

    def may_detour_to(self, node: Node) -> bool:
        """True if the request may be diverted from the client's sticky node to `node`.

        Third parties are normally excluded, because they could invent a result where correct nodes fail. They are
        allowed if the lane has no trusted node, and a node has returned an error that a correct node would not."""
        if node.is_trusted or node.server == self.invited:
            return True
        errors = _NODE_ERRORS.intersection((self.referral.fault, *(each.reason for each in self.attempts)))
        if not errors or not self._has_only_third_parties:
            return False
        return errors.isdisjoint(_LACKING) or not self.is_lack_expected

    @cached_property
    def is_lack_expected(self) -> bool:
        """True if even a correct node would lack the requested data, such as a block after the pool's head."""
        return is_lack_expected(self.referral, self.decision, self.gateway)

    @cached_property
    def _has_only_third_parties(self) -> bool:
        """True if load balancing can choose only third parties in this lane. HAProxy reports only some nodes of a large
        pool, but trusted ones first, so the result is right there too."""
        balanced = [node for node in self.members.values() if node.has(Flag.BALANCED)]
        return bool(balanced) and not any(node.is_trusted for node in balanced)

    def is_tried(self, server: str) -> bool:
        return any(each.server == server for each in self.attempts)

    def discarded_as(self, *reasons: RetryReason) -> list[str]:
        """The servers whose responses were discarded for one of the given reasons, in the order of the attempts."""
        return [each.server for each in self.attempts if each.reason in reasons]

    def rotated(self, nodes: list[Node], offset: int = 0) -> list[Node]:
        """Rotate a list of nodes by this decision's random offset plus `offset`, to spread requests over equal
        nodes."""
        start = (self.turn + offset) % len(nodes) if nodes else 0
        return nodes[start:] + nodes[:start]

    def discard(self, reason: RetryReason) -> None:
        """Record the response under review as a discarded attempt."""
        self.attempts.append(Attempt(self.referral.server, reason, self.found))

    @property
    def found(self) -> int:
        """A score for how complete the node's response is, for comparing it with other attempts. Each requested item,
        such as a transaction, adds from 0 (not found) to 3 (complete)."""
        return sum(map(int, self.referral.grades))

    def has_block(self, server: str) -> bool:
        """True if the server is known to have the last block of the requested range, and is not suspected of lacking
        its logs. If the request has no range, only the condition on logs applies."""
        if server in self.unindexed:
            return False
        if not self.referral.required or server == self.next_server:
            return True
        if self.own and server == self.own.server and self.own.height >= (self.required_block or 0):
            # The relay's own probe has found that the client's sticky node has the required block. That suffices even
            # if the guard does not track this node's height.
            return True
        node = self.record.nodes.get(server) or self.members.get(server)
        return node is not None and node.has(Flag.HAS_BLOCK)

    def offers_method(self, server: str) -> bool:
        return (not self.serving or server in self.serving) and not self.lacks_state(server)

    def lacks_state(self, server: str) -> bool:
        return self.rules.state_index and self.query.lacks_state(server)

    def can_serve(self, server: str) -> bool:
        return self.has_block(server) and self.offers_method(server)

    # Methods that fetch the nodes' state from the guard, or wait for it to change. Fetching raises OSError if HAProxy
    # is down.

    def keep_in_record(self, servers: Iterable[str]) -> None:
        """Have the guard include `servers` in all later snapshots. For a large pool it otherwise lists only a few
        nodes."""
        self._named.update(servers)

    async def refresh(self, *, release: bool = False) -> Record:
        """Fetch a new snapshot of the nodes from the guard. Raises OSError.

        Set `release` if no node has the newest block that the client has seen. The guard then relaxes that requirement
        by one step, such as by ignoring the block's hash."""
        return await self._read(replace(self._query(), release=release))

    async def any_node_has(self, block: int) -> bool:
        record = parse_record(await self.gateway.read_record(replace(self._query(), block=block)))
        return any(node.has(Flag.HAS_BLOCK) for node in record.by_block)

    def delays(self, seconds: float, *, shortest: float = 0.0) -> Iterator[float]:
        """Yield the seconds to sleep before each poll of a wait loop.

        - `seconds`: the length of the wait. It ends earlier if the request has waited `MAX_WAIT` in total.
        - `shortest`: the minimum delay between two polls."""
        end = min(self.gateway.now() + seconds, self._deadline)
        for look, scheduled in enumerate(chain(LOOK_DELAYS, repeat(LOOK_DELAYS[-1]))):
            delay = max(scheduled, shortest) if look else scheduled
            left = end - self.gateway.now()
            if delay and left <= 0:
                self._count_waiting()
                return
            yield min(delay, left) if delay else 0.0

    async def pause(self, seconds: float) -> None:
        """Sleep, and then refresh the snapshot of the nodes. A pause of 0 seconds does neither."""
        if seconds:
            await self.gateway.sleep(seconds)
            await self.refresh()
            self._count_waiting()

    def _count_waiting(self) -> None:
        """Add the time that this routing decision has taken to the request's total wait, which is limited to five
        seconds.

        Call it only when waiting for a node. If every routing decision counted, the quick ones for the many parts of a
        split batch would use up the limit."""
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

    # The following methods send the relay's own requests to nodes, such as probes for a block.

    async def ask(
        self, server: str, height: int | None = None, timeout: float = PROBE_TIMEOUT
    ) -> ProbeResult:
        """Ask a node for a block, by default its head, and report the response to the guard."""
        asked, _ = await self._ask({SERVER: server}, height, timeout)
        return asked

    async def probe(self, server: str, height: int | None) -> bool:
        """Ask a node for the block at `height`, and return True if it has that block. Return False without asking if
        the same probe was sent within `PROBE_INTERVAL`."""
        probes = self.recent.probes
        key = (self.referral.pool, server)
        now = self.gateway.now()
        if (last := probes.get(key)) and last[0] == height and now - last[1] < PROBE_INTERVAL:
            return False
        probes[key] = (height, now)
        return (await self.ask(server, height)).height == height

    async def find_own_node(self) -> None:
        """In a pool with third parties, find the client's sticky node and store it in `own`. It is normally the only
        third party that may serve the request.

        To find it, the relay sends a request for the head with the client's session key, and sees which node
        responds."""
        if not self.record.text.has_third_parties or self.referral.pinned or self.own:
            return
        client = self.referral.affinity or str(random.getrandbits(30))
        asked, response = await self._ask({CLIENT: client}, None, PROBE_TIMEOUT)
        if response:
            self.own = OwnNode(response.server_id, asked.height or 0, response.server)

    async def balanced_node(self) -> OwnNode | None:
        """Find the node to which load balancing sends the client; None if unknown. This ignores the temporary
        redirection of a client to the node that received its last transaction."""
        client = {CLIENT: self.referral.affinity or str(self.turn), BALANCED: "1"}
        asked, response = await self._ask(client, None, PROBE_TIMEOUT)
        if response is None:
            # Some kinds of node have no request for the head. Send a dummy request instead: HAProxy names the
            # responding node even if the response is an error.
            request = NodeRequest(body=b"{}", headers=form_headers(self.referral))
            response = await self.gateway.call(self.referral.pool, request, client, PROBE_TIMEOUT)
        if response is None or not response.server:
            return None
        return OwnNode(response.server_id, asked.height or 0, response.server)

    async def read(self, node: Mapping[str, str], request: NodeRequest, timeout: float) -> Response | None:
        """Send a cheap read, with retries, to the node that the headers in `node` select. Return None if no attempt
        gets a response. If the headers name a specific server, it is then reported to the guard as unreachable."""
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
    """True if the response comes from the requested node, and not from the gateway itself or a node to which HAProxy
    has failed over."""
    is_clients_error = HTTPStatus.BAD_REQUEST <= response.status < HTTPStatus.INTERNAL_SERVER_ERROR
    has_responded = response.status == HTTPStatus.OK or (request.target != "/" and is_clients_error)
    return has_responded and bool(response.server) and node.get(SERVER, response.server) == response.server
