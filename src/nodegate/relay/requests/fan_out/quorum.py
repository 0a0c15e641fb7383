"""Quorum reads: a call goes to several nodes, and succeeds only if enough of them return the same."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from pathlib import Path

from nodegate.base.chains import JSON_RPC_DEFAULT
from nodegate.base.pace import wait_at_most
from nodegate.haproxy.contract.decision import ANY_BLOCK, REQUIRED_BLOCK, Decision
from nodegate.haproxy.contract.headers import ANSWERED, PICK, QUORUM, RULE
from nodegate.kinds.differences import Differences, differences_of
from nodegate.model import BlockRef
from nodegate.model.holdings import STATE_INDEX, nodes_that_have
from nodegate.model.lanes import HEAVY_LANE, RECEIPTS_LANE
from nodegate.model.refusals import SERVER_ERROR
from nodegate.relay.announcements import announce_block, sessions_of
from nodegate.relay.block_ids import LATEST
from nodegate.relay.fan_out import fan_out
from nodegate.relay.jsonrpc import OVER_BUDGET, Call, error_object, error_responses, hash_prefix, parsed_size
from nodegate.relay.known_calls import NAMESPACES, TRANSACTION_LOOKUPS, is_miss
from nodegate.relay.members import Members, MembersFile
from nodegate.relay.memory.budget import OverBudget
from nodegate.relay.requests.fan_out.votes import at_block, newest_common, reads_latest, vote_of
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, BodyWriter, HttpResponse
from nodegate.relay.requests.messages.parsed import ParsedRequest, admitted
from nodegate.relay.requests.results.gaps import Gaps, Query
from nodegate.relay.requests.results.transactions import Fetch
from nodegate.relay.requests.sending.acceptance import UNAVAILABLE_STATUSES
from nodegate.relay.requests.sending.chosen_nodes import Lanes, OneCharge, named_pick
from nodegate.relay.requests.sending.client_blocks import block_in_response, fetch_block, floor_of
from nodegate.relay.requests.sending.sender import RESPONSE_HEADERS, Sender, policy_of

HEDGE_DELAY = 1.0
"""Seconds that a quorum read waits for slow nodes before it sends the call to one more node."""

MAX_REPEATS = 3
"""The most times that a quorum read is repeated when its nodes disagree, in case they were only at different blocks."""

REPEAT_DELAY = 0.5
"""Seconds to wait before a quorum read is repeated after a disagreement, because a node may have been importing a
block. If the nodes are known to be at different heights, it is repeated at once instead, for a block that they
share."""

HEAD_TIMEOUT = 2.0
"""Seconds that a quorum read waits when it asks a node for its latest block."""

SPARE_NODES = 2
"""The number of extra nodes that are chosen for a quorum read, as substitutes for nodes that fail."""

MAX_NAMED_PICKS = 32
"""The most nodes that a quorum read tries in a pool with third parties. It is far more than a quorum needs, because the
candidates come from the whole pool, and many may not be in the call's lane."""

OUTVOTED, FAILED = "outvoted", "failed"
"""The outcomes of a quorum read that the relay reports to HAProxy in a response header: a minority has disagreed, or
there was no quorum. In the header, an explanation for the operator follows."""

_CLIENT_LIMITS = ("key-quota-", "budget-", "address-")
"""The prefixes of the rule names with which HAProxy refuses a call for a client's quota or rate limit."""

_VOTING_STATUSES = frozenset({HTTPStatus.OK, HTTPStatus.INTERNAL_SERVER_ERROR})
"""The HTTP statuses with which a node's response counts as a vote in a quorum read. 500 is included, because Bitcoin
nodes use it for ordinary errors, such as an invalid parameter."""


@dataclass(slots=True)
class _Round:
    """One round of voting on a call. A node's vote is a digest of its response."""

    needed: int
    """The number of equal votes that make a quorum."""
    members: Members
    differences: Differences
    query: Query | None = None
    keepers: Collection[str] | None = None
    """The nodes that keep the most history, each as the header value that makes HAProxy choose it. Set only if pruned
    nodes also vote in a quorum read of receipts or logs; otherwise None."""
    is_lookup: bool = False
    """Whether the call looks a transaction up by its hash. A pruned node returns such a result whole or not at all."""
    doubtful: list[tuple[str, str, str, HttpResponse]] = field(default_factory=list)
    """The responses of nodes that may have pruned the requested data. Each counts towards the quorum only once a node
    that keeps the data has returned the same. An item is (node id, header value that selects the node, digest of the
    response, response)."""
    groups: dict[str, list[str]] = field(default_factory=dict)
    """The ids of the nodes, by their vote."""
    responses: dict[str, HttpResponse] = field(default_factory=dict)
    """One response for each distinct result, by the result's digest. A trusted node's response is preferred, because
    the comparison ignores cosmetic fields, so no other node confirms those."""
    picks: dict[str, str] = field(default_factory=dict)
    """For each node that has voted, by id, the request header's value that makes HAProxy send a call to that node."""
    refusal: HttpResponse | None = None
    """HAProxy's response, if it has refused one of the calls for a rate limit or quota."""

    @property
    def voters(self) -> int:
        return sum(map(len, self.groups.values()))

    @property
    def lacking(self) -> int:
        """The number of votes that the leading result still needs for a quorum."""
        if self.winner is not None:
            return 0
        return max(1, self.needed - max(map(len, self.groups.values()), default=0))

    @property
    def room(self) -> int:
        """How many more nodes may vote. A quorum of 3 allows 5 votes in all, because with 6, two different results
        could both reach it."""
        return 2 * self.needed - 1 - self.voters

    @property
    def winner(self) -> HttpResponse | None:
        """The response on which a quorum of nodes agrees, or None. In a pool with third parties, the nodes' owners and
        trust count too, so that a volunteer cannot form a quorum just by running many nodes."""
        vote = self.members.trust.elect({node: vote for vote, nodes in self.groups.items() for node in nodes})
        if vote is None or len(self.groups[vote]) < self.needed:
            return None
        return self.responses[vote]

    @property
    def majority(self) -> list[str]:
        return max(self.groups.values(), key=len)

    @property
    def sides(self) -> str:
        groups = sorted(map(sorted, self.groups.values()), key=lambda nodes: (-len(nodes), nodes))
        return " against ".join(", ".join(nodes) for nodes in groups)

    def may_be_pruned(self, pick: str, start: bytes) -> bool:
        """Whether a node's response may be incomplete because the node has pruned old data. `pick` is the header value
        that selected the node, and `start` is the beginning of the response's body."""
        if self.keepers is None or pick in self.keepers:
            return False
        return not self.is_lookup or is_miss(start)

    def add(self, node: str, pick: str, vote: str, response: HttpResponse) -> None:
        # A node's second vote is ignored. It can get the call twice, because HAProxy redispatches a call whose chosen
        # node refuses the connection.
        if node in self.picks:
            return
        self.picks[node] = pick
        self.groups.setdefault(vote, []).append(node)
        if vote not in self.responses or self.members.trust.is_trusted(node):
            self.responses[vote] = response


async def handle_quorum_read(
    reads_socket: Path, lanes: Lanes, members: MembersFile, sender: Sender, request: ParsedRequest
) -> None:
    """Send a call to several nodes, and give the client the response on which the required number agree, or else an
    error. The client is charged once."""
    decision = admitted(request.decision, sender.request)
    assert decision.allowed is not None
    needed = decision.allowed.nodes
    method = decision.call.method
    # Turn HAProxy's retries off for a quorum read. A retry could send one node's copy of the call to another node that
    # already gets its own copy.
    decision = decision.without_retries()
    try:
        votes, shown = await _decide(
            sender, lanes, decision, request.calls[0], needed, members.of(sender.pool)
        )
        if shown is not None:
            hashes = hash_prefix(shown.hash)
            clients = [sessions_of(sender.request.headers)]
            await announce_block(
                reads_socket, sender.pool, height=shown.height, hashes=hashes, clients=clients
            )
    except OverBudget:
        sender.bill.cancel()
        return await sender.request.respond(
            HTTPStatus.OK, RESPONSE_HEADERS, error_responses([decision.id], OVER_BUDGET)
        )
    if votes.winner is not None:
        report = {QUORUM: f"{OUTVOTED} nodes disagree on {method}: {votes.sides}"}
        writer = BodyWriter(sender.request, RESPONSE_HEADERS | (report if len(votes.groups) > 1 else {}))
        await writer.write(votes.winner.body)
        return await writer.end()
    sender.bill.cancel()
    if votes.refusal is not None:
        return await sender.relay(votes.refusal, decision.id)
    problem = f"no quorum for {method}: {needed} nodes must agree, but " + (
        f"{votes.voters} returned {len(votes.groups)} different results"
        if len(votes.groups) > 1
        else f"only {votes.voters} returned a result"
    )
    headers = {**RESPONSE_HEADERS, QUORUM: f"{FAILED} {problem}: {votes.sides or 'none'}"}
    error = error_responses([decision.id], error_object(SERVER_ERROR, problem))
    return await sender.request.respond(HTTPStatus.OK, headers, error)


async def _decide(
    sender: Sender, lanes: Lanes, decision: Decision, call: Call, needed: int, members: Members
) -> tuple[_Round, BlockRef | None]:
    """Have nodes vote on a call, repeatedly if they disagree. Raises OverBudget.

    Return the last round of votes, and the block that the agreed result is from, if known. For monotonic reads, the
    client then counts as having seen that block."""
    is_known = decision.call.method.startswith(NAMESPACES)
    at_latest = is_known and reads_latest(call)
    # Find the kind of node, which determines the differences between results that are harmless. Known methods use their
    # own kind even in a custom kind's pool. Otherwise the policy's name begins with the kind.
    kind = JSON_RPC_DEFAULT if is_known else policy_of(sender.request).partition(":")[0]
    differences = differences_of(kind, method=decision.call.method)
    floor = floor_of(sender.request)
    if is_known:
        decision = _no_older_than(decision, floor, at_latest=at_latest)
    query = sender.results and sender.results.query(decision.call.method, call.params)
    decision, keepers = await _with_enough_voters(sender, lanes, decision, needed, members)
    is_lookup = decision.call.method in TRANSACTION_LOOKUPS
    new_round = partial(_Round, needed, members, differences, query, keepers, is_lookup)
    picks = await _picks(sender, lanes, decision, members, 2 * needed - 1 + SPARE_NODES)
    picks += [pick for pick in keepers or () if pick not in picks]
    # The nodes for a quorum read are chosen at random, so all may be pruned. If the call may need old data, add nodes
    # that are known to keep it.
    if query:
        having = nodes_that_have(STATE_INDEX if query.rules.state_index else query.need, query.holdings)
        picks += [pick for pick in map(named_pick, having) if pick not in picks][: needed + SPARE_NODES]
    charge = OneCharge(decision, sender.bill)
    votes = await _vote(sender, charge, call.text, new_round(), picks)
    decision = charge.free
    voters = list(votes.picks.values())
    for repeat in range(MAX_REPEATS):
        if votes.winner is not None or len(votes.groups) < 2:
            break
        heads = await _heads(sender, decision, voters) if at_latest else {}
        if len({head.height for head in heads.values()}) <= 1:
            await asyncio.sleep(REPEAT_DELAY)
        # When nodes disagree about `latest`, the call is repeated for a fixed height: at first, the newest block that a
        # quorum of nodes has. If they still disagree, one may be on a fork, so later repeats use an older block that
        # more nodes have. That is not done in a pool with third parties, one of which could force the call to an old
        # block by reporting a low head.
        wanted = needed
        if repeat and not members.trust.owners:
            wanted = max(needed, sum(head.height >= floor for head in heads.values()))
        repeated, able = _at_common_block(call, heads, wanted) or (call, picks)
        votes = await _vote(sender, charge, repeated.text, new_round(), able)
        # Stop repeating the quorum read if all nodes have the same head, because then no new block or reorg explains
        # their disagreement.
        if len(set(heads.values())) <= 1:
            break
    charge.settle()
    if votes.winner is None or not is_known:
        return votes, None
    shown = await block_in_response(sender, votes.winner)
    if shown is None and at_latest:
        heads = await _heads(sender, decision, [votes.picks[node] for node in votes.majority])
        shown = min(heads.values(), key=lambda head: head.height, default=None)
    return votes, shown


def _at_common_block(call: Call, heads: Mapping[str, BlockRef], needed: int) -> tuple[Call, list[str]] | None:
    """Replace `latest` in a call with the highest block number that `needed` nodes have reached. Return the new call
    and those nodes, or None if too few heads are known or the call does not name `latest`."""
    common = newest_common(heads.values(), needed)
    if common is None or (pinned := at_block(call, common.height)) is call:
        return None
    return pinned, [pick for pick, head in heads.items() if head.height >= common.height]


async def _with_enough_voters(
    sender: Sender, lanes: Lanes, decision: Decision, needed: int, members: Members
) -> tuple[Decision, list[str] | None]:
    """Move a quorum read of EVM receipts to a lane with all nodes, if too few nodes keep old receipts to form a quorum.
    Most requested hashes are recent, so pruned nodes can vote too.

    Return the guard's decision with the lane to use, and the header values that select the nodes with the old data. The
    second value is None if the lane is unchanged."""
    if decision.call.lane != RECEIPTS_LANE or not decision.call.method.startswith(NAMESPACES):
        return decision, None
    if members.longer_indexes and decision.call.method in TRANSACTION_LOOKUPS:
        return decision.in_lane(HEAVY_LANE), [*map(named_pick, members.servers_of(members.longer_indexes))]
    keepers = await lanes.picks(sender.pool, decision, random.randrange(1000))
    return (decision.in_lane(HEAVY_LANE), keepers) if len(keepers) < needed else (decision, None)


async def _picks(sender: Sender, lanes: Lanes, decision: Decision, members: Members, count: int) -> list[str]:
    """Choose the nodes for a quorum read, in the order in which they are asked. Raises OverBudget.

    In a pool with third parties, trusted nodes come first, then one node of each owner who may vote, then the rest."""
    trust = members.trust
    if not trust.owners:
        return (await lanes.picks(sender.pool, decision, random.randrange(1000)))[:count]
    nodes = random.sample(list(members.servers), len(members.servers))
    delegates = {names[0] for names in trust.by_owner(nodes).values()}
    nodes.sort(key=lambda node: (not trust.is_trusted(node), node not in delegates))
    return [named_pick(members.servers[node]) for node in nodes[:MAX_NAMED_PICKS]]


def _no_older_than(decision: Decision, floor: int, *, at_latest: bool) -> Decision:
    """Restrict a quorum read to nodes that have reached the client's `floor`. If the call asks for an older block,
    having that block is enough."""
    assert decision.allowed is not None
    named = decision.allowed.newest_block
    if at_latest or ANY_BLOCK <= named < REQUIRED_BLOCK:
        return decision.requiring(floor)
    return decision.requiring(min(named % REQUIRED_BLOCK, floor))


async def _heads(sender: Sender, decision: Decision, picks: Collection[str]) -> dict[str, BlockRef]:
    """Fetch the latest block of each chosen node. Nodes that return none in time are left out. Raises OverBudget."""

    async def head_of(pick: str) -> BlockRef | None:
        return await wait_at_most(HEAD_TIMEOUT, fetch_block(sender, decision, LATEST, node={PICK: pick}))

    heads = await asyncio.gather(*map(head_of, picks))
    return {pick: head for pick, head in zip(picks, heads, strict=True) if head is not None}


async def _vote(
    sender: Sender, charge: OneCharge, body: bytes, votes: _Round, picks: Sequence[str]
) -> _Round:
    """Run one round of a quorum read: send the call to as many nodes as must agree, and to further ones while some
    fail, are slow or disagree. `picks` selects the nodes, in order. Raises OverBudget."""

    async def call(pick: str) -> HttpResponse | None:
        try:
            return await charge.send(lambda decision: sender.fetch(body, decision, {PICK: pick}))
        except OSError:
            return None

    async def further_call(pick: str, text: bytes) -> bytes | None:
        with suppress(OSError):
            return bytes((await sender.fetch(text, charge.free, {PICK: pick})).body)
        return None

    async with fan_out(
        call,
        picks,
        needed=lambda: votes.lacking,
        allowed=lambda: votes.room,
        hedge_delay=HEDGE_DELAY,
        is_lost=_is_lost,
    ) as responses:
        async for pick, response in responses:
            if response is None:
                continue
            if response.headers.get(RULE, "").startswith(_CLIENT_LIMITS):
                votes.refusal = response
                # HAProxy has refused the call for the client's rate limit or quota, so the quorum read ends. Only one
                # node's copy of the call is charged, so continuing with the others would bypass the limit.
                break
            await _count(votes, pick, response, sender, partial(further_call, pick))
    return votes


def _is_lost(response: HttpResponse | None) -> bool:
    return response is None or (
        response.status in UNAVAILABLE_STATUSES and response.headers.get(RULE) != "queue"
    )


async def _count(votes: _Round, pick: str, response: HttpResponse, sender: Sender, fetch: Fetch) -> None:
    """Count a node's response as a vote in a quorum read. Errors from the gateway itself, and errors that show a fault
    of the node, are not counted. Raises OverBudget."""
    node = response.headers.get(ANSWERED)
    start = bytes(response.body[:CHUNK_BYTES])
    if node is None and response.status == HTTPStatus.TOO_MANY_REQUESTS:
        votes.refusal = response
    if node is None or response.status not in _VOTING_STATUSES or RULE in response.headers:
        return
    if (found := sender.guard.classify(response.status, start)).outcome.is_fault:
        return
    vote = next((vote for vote, other in votes.responses.items() if other.body == response.body), None)
    if vote is None:
        with sender.reservation.budget.reserve(sender.reservation.client) as parsed:
            await parsed.grow(parsed_size(response.body))
            vote = await asyncio.to_thread(vote_of, response.body, votes.differences)
    if vote is None:
        return
    server = votes.members.servers.get(node) or pick.partition("=")[2]
    gaps = Gaps()
    if votes.query and sender.results:
        text = bytes(response.body)
        gaps = await sender.results.doubts.cleared(
            votes.query, votes.query.gaps(server, response.status, text, found), text, fetch
        )
    if gaps.node_has_data and not votes.may_be_pruned(pick, start):
        votes.add(node, pick, vote, response)
    else:
        votes.doubtful.append((node, pick, vote, response))
    for each in votes.doubtful:
        if each[2] in votes.groups:
            votes.add(*each)
