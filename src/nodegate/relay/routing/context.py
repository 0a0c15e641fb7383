"""The request that HAProxy has referred to the relay, and the choices of one routing decision about it.

`snapshots` fetches the nodes' current state for it, `probing` asks nodes, and `waits` lets it wait."""

from __future__ import annotations

import random
import zlib
from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import NamedTuple

from nodegate.haproxy.contract.attempts import Attempt, parse_attempts
from nodegate.haproxy.contract.decision import ANY_BLOCK, REQUIRED_BLOCK, Decision
from nodegate.haproxy.contract.referrals import Flag, Referral
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model.call_stats import RetryReason
from nodegate.model.holdings import Holdings
from nodegate.relay.jsonrpc import json_field
from nodegate.relay.requests.messages.bodies import inflated
from nodegate.relay.requests.results.gaps import Query
from nodegate.relay.requests.sending.sender import parse_heights
from nodegate.relay.routing.ports import Gateway
from nodegate.relay.routing.recent import Recent
from nodegate.relay.routing.record import Node, parse_record

MAX_WAIT = 5.0
"""Seconds for all waits of one request together, over all its attempts. Most client libraries give up after ten."""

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
        """The guard's state for monotonic reads: chiefly the client's floor when the attempt began. The guard rejects a
        response from a node that lacked that block."""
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
        self.deadline = gateway.now() + MAX_WAIT - referral.waited / 1000
        """The time at which the request has waited `MAX_WAIT` in total."""
        self.named = {referral.server, referral.pinned, self.next_server, *self.serving} - {""}
        """The servers that every snapshot must include."""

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

    def keep_in_record(self, servers: Iterable[str]) -> None:
        """Have the guard include `servers` in all later snapshots. For a large pool it otherwise lists only a few
        nodes."""
        self.named.update(servers)


# Recognises the requests for which correct nodes lack the data. A third party could invent a result for those.
#
# For example, a pool has only third parties' nodes, and its head is block 1,000. A client asks for a balance at block
# 2,000, and its node returns "header not found". Every correct node would, so only a liar could return a result, and
# the call is not retried. The same error for block 999 is unexpected, so another node gets that call.

RECENT_STATE = 120
"""Number of recent blocks whose state every correct node has. Geth keeps 128; the rest is a margin for a node that is
ahead of the pool's known head."""


def is_lack_expected(referral: Referral, decision: Decision, gateway: Gateway) -> bool:
    """True if even a correct node would lack the requested data: the request names a block after the pool's head, or
    old state that no node is confirmed to have. Detecting old state needs the request's body, so it is missed if the
    body was too large for HAProxy to keep."""
    heights = parse_heights(referral.heights)
    if heights.head is None or decision.allowed is None:
        return False
    if heights.head < decision.allowed.newest_block < ANY_BLOCK:
        return True
    # These are the heights whose state a correct node may have pruned. Heights below `state.old` are excluded, because
    # reads of them go only to nodes that are confirmed to have that state.
    may_be_pruned = range(heights.state.old, heights.head - RECENT_STATE)
    requested = (call.state_height for call in gateway.calls_in(referral))
    return any(height in may_be_pruned for height in requested if height is not None)
