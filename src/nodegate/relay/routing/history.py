"""Policy: an empty, short or "not found" result from a pruned node is checked at a node that keeps more history.

For example, a client asks for a transaction of last year by its hash. Its sticky node A keeps only one week, and
responds with "not found". The call then goes to node B, which keeps everything. If B lacks it too, the client gets "not
found". If B is down, it gets an error. A is asked first because a hash does not show its age, and A knows best what its
client has just sent.

`model/holdings.py` determines which nodes keep more, and `requests/results/gaps.py` finds what a response may
lack."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from http import HTTPStatus
from itertools import islice

from nodegate.haproxy.contract.attempts import Advice, parse_advice
from nodegate.haproxy.contract.headers import SERVER
from nodegate.haproxy.contract.referrals import Flag, Instruction
from nodegate.model.call_stats import CallOutcome, RetryReason
from nodegate.model.holdings import (
    HISTORY,
    NO_STATE_INDEX,
    STATE_INDEX,
    Claim,
    Data,
    Need,
    nodes_with_more,
)
from nodegate.model.lanes import HISTORY_LANE
from nodegate.model.node_errors import Classification
from nodegate.model.probing import INDEXES_FEATURE
from nodegate.relay.jsonrpc import is_error
from nodegate.relay.requests.results.gaps import NO_HISTORY, Gaps, ResponseKind
from nodegate.relay.requests.results.items import result_items
from nodegate.relay.requests.sending.batch_repeats import has_retried_calls
from nodegate.relay.requests.sending.chosen_nodes import named_pick
from nodegate.relay.routing import faults, floors, heads, lookups, probing, sent, snapshots, steps, waits
from nodegate.relay.routing.context import MAX_WAIT, RoutingContext, Unavailable
from nodegate.relay.routing.ports import NodeRequest, Response
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.steps import Step
from nodegate.relay.routing.waits import SHORT_WAIT

NOT_CAUGHT_UP = "the nodes with the oldest data have not caught up with block {}, try again soon"
TOO_LARGE = "the response from a node with longer history is too large, request less data at once"

MAX_NAMED = 16
"""Maximum number of candidates for a retry at a node with more history. The relay asks HAProxy which of them are up."""

_LATE_LOOK = 5
"""The number of the poll, about 0.4 seconds into the wait for a lagging archive node, at which the relay tries a
paginated call there. If the page is already full, newer blocks cannot change it, and the wait ends."""

_LACKING = (RetryReason.BEHIND, RetryReason.PRUNED)


def require_state_index(ctx: RoutingContext) -> None:
    """Raise Unavailable if the call needs an index of current state that is incomplete on every node."""
    if ctx.rules.state_index and ctx.holdings and all(own.omits_state for own in ctx.holdings.values()):
        raise Unavailable(NO_STATE_INDEX)


# The following functions review a response that HAProxy suspects of lacking pruned data.


async def review(ctx: RoutingContext) -> Instruction | None:
    """Decide what to do with a response that may lack old data; return None to accept it. Raises Unavailable."""
    referral = ctx.referral
    gaps = _gaps(ctx, referral.server, referral.status, ctx.text, is_whole=referral.is_whole)
    # For a method that executes a transaction, an incomplete response is handed to the relay's retry loop, which can
    # resend the transaction and fetch the result's missing fields with further calls.
    if ctx.rules.fill:
        return await steps.hand_over(ctx, RetryReason.BEHIND) if gaps.reason else None
    if not gaps.node_has_data and gaps.need != STATE_INDEX:
        if is_left_to_executor(ctx):
            return None
        gaps = await _cleared(ctx, gaps)
    if gaps.node_has_data and gaps.kind is ResponseKind.NOT_FOUND and not ctx.rules.compare_heads:
        # The missing item is too recent to have been pruned, but the responding node may be lagging. Try a node with
        # more history, in case that node got the item's block first. Methods with `compare_heads` in their policy are
        # retried at the node with the highest head instead.
        return await _fetch_more(ctx, gaps._replace(need=ctx.query.need), is_optional=True)
    if gaps.node_has_data:
        return None
    if not ctx.query.reaches_head:
        return await _fetch_more(ctx, gaps, is_optional=ctx.rules.live or _is_just_sent(ctx))
    asked = [referral.server]
    if faults.may_retry(ctx, RetryReason.PRUNED) and await _choose(ctx, gaps.need, asked):
        return await steps.take(ctx, Step(RetryReason.PRUNED, Advice(ctx.next_server), NO_HISTORY))
    raise Unavailable(NO_HISTORY)


async def find_indexes(ctx: RoutingContext) -> Instruction | None:
    """Retry a call that needs a node's optional indexes at a node that has them, after the trusted nodes have rejected
    it as unsupported. Return None if that cannot help, so that the node's error stands. Raises Unavailable."""
    need = STATE_INDEX if ctx.rules.state_index else Need((Data.INDEXES,))
    has_indexes = INDEXES_FEATURE in ctx.holdings_of(ctx.referral.server).features
    if has_indexes or not (ctx.rules.history or ctx.rules.state_index):
        return None
    if not await _choose(ctx, need, [ctx.referral.server]):
        return None
    return await steps.take(ctx, Step(RetryReason.PRUNED, Advice(ctx.next_server)))


async def _fetch_more(ctx: RoutingContext, own: Gaps, *, is_optional: bool) -> Instruction | None:
    """Send the call to nodes with more history, even lagging ones, and have HAProxy replace the first node's response
    if one of them returns the missing data. Return None to keep the first response.

    - `own`: what the first response may lack.
    - `is_optional`: keep the first response if no node with the data responds, instead of raising Unavailable."""
    asked = [ctx.referral.server]
    ctx.discard(RetryReason.BEHIND)
    servers = await nodes_keeping_more(ctx, own.need, asked, only_trusted=is_optional)
    useful = (each for each in servers if each in nodes_with_more(own.need, asked, ctx.holdings))
    for server in islice(useful, floors.MAX_ASKS):
        if (response := await _fetch_from(ctx, server)) is None or not steps.is_result(response):
            continue
        if response.is_whole and ctx.query.is_unproven(own, response.server, response.start):
            return None
        gaps = _gaps(ctx, response.server, response.status, response.start, is_whole=response.is_whole)
        if not gaps.node_has_data:
            asked.append(response.server)
        elif gaps.kind is not ResponseKind.FAILURE and (not gaps.reason or ctx.query.is_settled([own, gaps])):
            is_empty_after_error = is_error(ctx.text) and not is_error(response.start)
            if gaps.kind is ResponseKind.NOT_FOUND and not is_empty_after_error:
                return None
            return steps.deliver(ctx, Step(RetryReason.BEHIND, refusal=TOO_LARGE), response)
    if is_optional or ctx.query.has(own.need, *asked):
        return None
    raise Unavailable(NO_HISTORY)


async def _fetch_from(ctx: RoutingContext, server: str) -> Response | None:
    """Resend the client's request to `server`, which keeps more history, and return the response or None.

    If it is one of the least-pruned nodes, the request goes to their lane instead, where any of them may serve it.
    HAProxy does not enforce monotonic reads there, so even a lagging archive node responds at once."""
    if _is_in_history_lane(ctx, server):
        return await steps.execute(ctx, Advice(lane=HISTORY_LANE))
    return await steps.execute(ctx, Advice(), pick=named_pick(server))


def _is_in_history_lane(ctx: RoutingContext, server: str) -> bool:
    return server in ctx.members and ctx.members[server].has(Flag.IN_HISTORY)


def _gaps(ctx: RoutingContext, server: str, status: int, text: bytes, *, is_whole: bool) -> Gaps:
    referral = ctx.referral
    if referral.form != "rest":
        found = ctx.gateway.classify(referral.pool, status, text)
        return ctx.query.gaps(server, status, text, found, is_whole=is_whole)
    # Treat even a successful response as possibly incomplete if the request reads a list that starts at the oldest item
    # (the policy's `oldest_first`). A pruned node shortens such a list silently.
    if referral.may_hide_gap and status == HTTPStatus.OK:
        return Gaps(is_in_doubt=True, need=HISTORY, node_has_data=ctx.query.has(HISTORY, server))
    # Search the body only for GraphQL, which uses POST. Other REST APIs report "not found" in the HTTP status.
    body = text if referral.verb == "POST" else b""
    return ctx.query.gaps(server, status, body, Classification(outcome=CallOutcome.OK))


async def _cleared(ctx: RoutingContext, gaps: Gaps) -> Gaps:
    """Test the suspicion that a response lacks pruned data, by further reads from the responding node and an archive
    node. Return what the response may still lack."""
    referral = ctx.referral
    node = partial(_read, ctx, referral.server)

    async def archive(call: bytes) -> bytes:
        servers = await nodes_keeping_more(
            ctx, gaps.need, [referral.server], only_trusted=bool(ctx.decision.call.trust)
        )
        having = [server for server in servers if ctx.query.has(gaps.need, server)]
        return await _read(ctx, having[0], call) if having else b""

    text = ctx.text
    if not referral.is_whole and ctx.rules.is_partial:
        # HAProxy has passed on only the start of the response, so the relay fetches it again. The second response can
        # stand in for the first, because whatever the node had pruned is still missing.
        text = await node(referral.body or b"")
        whole = _gaps(ctx, referral.server, referral.status, text, is_whole=True)
        if not text or whole.kind is not ResponseKind.RESULT:
            return gaps
        gaps = whole
    return await ctx.gateway.doubts(referral.pool).cleared(ctx.query, gaps, text, node, archive)


# The following functions choose the node for a request that the relay retries itself because a response lacked data.


def is_left_to_executor(ctx: RoutingContext) -> bool:
    return ctx.referral.has_executor and ctx.rules.is_partial


def has_gaps(ctx: RoutingContext) -> bool:
    """True if the executor (the relay's retry loop) has discarded the last response because data was missing from
    it."""
    return is_left_to_executor(ctx) and ctx.attempts[-1].reason in _LACKING


async def select_first(ctx: RoutingContext) -> bool:
    """Send a paginated call straight to a node with more history, if the client's sticky node may have pruned the start
    of the page. Return True if `ctx.next_server` was set to such a node. Raises Unavailable."""
    if not ctx.query.begins_early:
        return False
    home = floors.home_of(ctx)
    return await _choose(ctx, ctx.query.listing_need, [home.server] if home else [])


async def select_next(ctx: RoutingContext) -> bool:
    """Set `ctx.next_server` to a node that may have what the earlier responses lack. Return False if there is none.
    Raises Unavailable."""
    asked = ctx.discarded_as(*_LACKING)
    is_first_miss = len(asked) == 1 and ctx.attempts[-1].reason is RetryReason.BEHIND
    # HAProxy does not see a miss late in a long list, so the call may not have waited for a just sent item yet.
    server = await sent.await_known(ctx, asked[0]) if is_first_miss else ""
    if ctx.rules.compare_heads and is_first_miss and not (server and ctx.waited_ms):
        server = await heads.highest(ctx, asked[0]) or server
    if server:
        ctx.next_server = server
        await floors.renew_ticket(ctx, server)
        return True
    need = _open_need(ctx)
    if await _choose(ctx, need, asked):
        return True
    # No further node keeps more history. But a tried node that has all the old data may have been lagging, and so have
    # missed the newest items of a requested list. Ask that node again once it has caught up with the other tried nodes.
    having = [server for server in asked if need.data and ctx.query.has(need, server)]
    if not having or having == asked or _is_just_sent(ctx):
        return False
    await _wait_for_height(ctx, having[0], set(asked) - set(having))
    return await go_to(ctx, having[0])


def refuse_gaps(ctx: RoutingContext) -> None:
    """After the last attempt, raise Unavailable if some node has old data that all responses so far may lack.

    Nothing is raised, and the client gets the most complete response, if no node could do better: each node has only a
    part of the data, or the node that has all of it does not offer the method."""
    need = _open_need(ctx)
    if not need.data or _is_just_sent(ctx):
        return
    lacking = [server for server in ctx.discarded_as(*_LACKING) if not ctx.query.has(need, server)]
    if not ctx.query.has(need, *lacking, *ctx.discarded_as(RetryReason.UNSUPPORTED)):
        raise Unavailable(NO_HISTORY)


def _open_need(ctx: RoutingContext) -> Need:
    """The kinds of old data that the responses so far may lack, as the executor (the relay's retry loop) has reported
    them."""
    return ctx.query.need._replace(data=tuple(map(Data, parse_advice(ctx.referral.tried).need)))


# The following functions handle a lookup by hash in a pool where some nodes are pruned. HAProxy's part is in
# `haproxy/config/retries/pruned.py`.


async def find_old_item(ctx: RoutingContext) -> Instruction | None:
    """Handle a "not found" for a hash, such as a transaction's, that the node may have pruned: retry at another node,
    or return an error to the client if none is left. Return None to accept the "not found" if a least-pruned node has
    been asked."""
    asked = [ctx.referral.server, *ctx.discarded_as(RetryReason.BEHIND)]
    if ctx.query.has(HISTORY, *asked):
        return None
    nodes = faults.candidates(ctx)
    # Also consider the nodes with the most history. They may all be backups or third parties, which are no candidates
    # for an ordinary retry.
    nodes += [
        node for node in ctx.members.values() if node.has(Flag.IN_HISTORY) and not ctx.has_failed(node.server)
    ]
    if not nodes or not faults.may_retry(ctx, RetryReason.BEHIND):
        return await lookups.search_outside_lane(ctx) or await refuse_lacking_calls(ctx, RetryReason.BEHIND)
    # Prefer a least-pruned node. If none is left, prefer one that is ahead, because the item may be in a block that has
    # just arrived.
    ahead = ctx.referral.alternatives.split()
    best = max(nodes, key=lambda node: (node.has(Flag.LEAST_PRUNED), str(node.id) in ahead))
    ctx.invited = best.server
    return await steps.take(ctx, Step(RetryReason.BEHIND, Advice(best.server), NO_HISTORY))


async def refuse_lacking_calls(ctx: RoutingContext, reason: RetryReason) -> Instruction:
    """Give the client an error for the calls whose data no usable node has. A batch's other calls keep their results."""
    if len(ctx.gateway.calls_in(ctx.referral)) <= 1:
        return steps.refuse(NO_HISTORY)
    return await repeat_calls_alone(ctx, reason)


async def repeat_calls_alone(ctx: RoutingContext, reason: RetryReason) -> Instruction:
    """Have the executor (the relay's retry loop) repeat each failed call of a batch alone."""
    # Accept the response if the relay's retry loop has already retried this batch. The loop then checks the whole
    # response, and repeats the failed calls itself. Before a retry, it skips the response's beginning.
    if ctx.referral.has_executor and has_retried_calls(ctx.attempts):
        return Instruction()
    return await steps.take_in_executor(ctx, Step(reason, Advice(ctx.referral.server), NO_HISTORY))


async def await_history(ctx: RoutingContext) -> Instruction | None:
    """Retry a call for which a least-pruned node has returned "not found", once that node has caught up with the pruned
    nodes that could not serve the call. The client may have learned of the item from their newer blocks. Return None to
    accept the response, if lag cannot explain it."""
    referral = ctx.referral
    if not referral.lookups:
        return None
    if referral.fault == RetryReason.PRUNED:
        member = _member_discarded_as(ctx, RetryReason.BEHIND, RetryReason.OLDER)
        return await ask_after_catching_up(ctx, member) if member else None
    if not unable_servers(ctx) or not ctx.responder.has(Flag.LEAST_PRUNED):
        return None
    has_missed = bool(_member_discarded_as(ctx, RetryReason.BEHIND))
    is_first_miss = ctx.attempts[-1].server != referral.server and not has_missed
    may_be_behind = referral.alternatives or referral.needs_heads
    return await ask_after_catching_up(ctx, referral.server) if is_first_miss and may_be_behind else None


def unable_servers(ctx: RoutingContext) -> list[str]:
    """The servers that have failed this call because they lack old data or an index. Their heights still matter,
    because the client may have learned of the requested item from them."""
    servers = ctx.discarded_as(RetryReason.PRUNED)
    return [*servers, ctx.referral.server] if ctx.referral.fault == RetryReason.PRUNED else servers


async def ask_after_catching_up(ctx: RoutingContext, server: str) -> Instruction:
    """Retry the call at `server` once it has caught up with the pruned nodes that failed the call earlier. Those nodes
    cannot serve the call, but may be ahead, and the client may have learned of the requested item from their newest
    block. Raises Unavailable if `server` does not catch up in time."""
    await _wait_for_height(ctx, server, unable_servers(ctx))
    reason = RetryReason.PRUNED if ctx.referral.fault == RetryReason.PRUNED else RetryReason.BEHIND
    return await steps.take(ctx, Step(reason, Advice(server), NO_HISTORY))


def _member_discarded_as(ctx: RoutingContext, *reasons: RetryReason) -> str:
    nodes = map(ctx.members.get, ctx.discarded_as(*reasons))
    return next((node.server for node in nodes if node and node.has(Flag.LEAST_PRUNED)), "")


# The following functions choose a node that keeps more history than the nodes already asked.


def _is_just_sent(ctx: RoutingContext) -> bool:
    """True if the call asks only for transactions recently sent through this gateway, which no node has pruned. It is
    False for reads of current objects and for pages of other transactions, which can include old data even then."""
    query = ctx.query
    if ctx.rules.cursor:  # `since` names the page's only transaction, or else a height
        return ctx.referral.is_just_sent and bool(query.since) and not query.since.isdecimal()
    return ctx.referral.is_just_sent and not query.reaches_head


async def nodes_keeping_more(
    ctx: RoutingContext, need: Need, asked: Collection[str], *, only_trusted: bool
) -> list[str]:
    """List the servers that are up and keep more of the needed data than those already `asked`. Trusted ones come
    first, and among equals the least pruned."""
    members = ctx.gateway.members(ctx.referral.pool)
    primaries = {server for node, server in members.servers.items() if node not in members.backups}

    def order(server: str) -> tuple[object, ...]:
        own = ctx.holdings[server]
        ranks = [own.rank(data) for data in (*need.data, *ctx.query.need.data)]
        # Break ties by a hash of the client and the server, so that a client keeps using the same one of several equal
        # nodes.
        turn = hash((ctx.referral.client, server))
        return own.claim is not Claim.TRUSTED, ranks, server not in primaries, turn

    more = (each for each in nodes_with_more(need, asked, ctx.holdings) if not ctx.has_failed(each))
    if not (named := sorted(filter(ctx.offers_method, more), key=order)[:MAX_NAMED]):
        return []
    ctx.keep_in_record(named)
    nodes = (await snapshots.refresh(ctx)).nodes
    return [
        server
        for server in named
        if (server in nodes and nodes[server].is_up) or _is_in_history_lane(ctx, server)
        if not only_trusted or ctx.holdings[server].claim is Claim.TRUSTED
    ]


async def _choose(ctx: RoutingContext, need: Need, asked: Collection[str]) -> bool:
    """Set `ctx.next_server` to a server that keeps more of the needed data than those already `asked`. Return False if
    none is up. Raises Unavailable."""
    servers = (await nodes_keeping_more(ctx, need, asked, only_trusted=_is_just_sent(ctx)))[: floors.MAX_ASKS]
    # After more than two attempts, probe the candidates and drop those that do not respond. If the chosen node has just
    # died, HAProxy silently sends the request elsewhere, so the relay could keep choosing the dead node.
    if len(ctx.attempts) > 2:
        servers = [server for server in servers if (await probing.ask(ctx, server)).height is not None]
    return await go_to(ctx, *servers)


async def go_to(ctx: RoutingContext, *servers: str) -> bool:
    """Route a call for old data to one of `servers`, which keep that data, by setting `ctx.next_server`. If new blocks
    can affect the result, first wait until one of them has the client's floor: no other node could take the retry of a
    stale response.

    Return False if all are down. Raises Unavailable if none catches up."""
    for look, delay in enumerate(waits.delays(ctx, MAX_WAIT)):
        await waits.pause(ctx, delay)
        if not (nodes := [node for node in map(ctx.record.nodes.get, servers) if node and node.is_up]):
            return False
        for node in [node for node in nodes if node.is_trusted] or nodes:
            ctx.invited = node.server
            is_full = look == _LATE_LOOK and await _has_full_page(ctx, node.server)
            if is_full or not ctx.query.reaches_head:
                ctx.ticket = "-"
            elif not await floors.renew_ticket(ctx, node.server):
                continue
            ctx.next_server = node.server
            return True
    raise Unavailable(NOT_CAUGHT_UP.format(ctx.record.height))


async def _has_full_page(ctx: RoutingContext, server: str) -> bool:
    """Try a paginated, oldest-first call at `server`, and return True if it returns a page that is not the last. New
    blocks cannot change such a page, so the server may serve it even while it lags."""
    if not ctx.rules.cursor or ctx.query.is_descending:
        return False
    text = await _read(ctx, server, ctx.referral.body or b"")
    return bool(result_items(text)) and not ctx.query.is_last_page(text)


async def _read(ctx: RoutingContext, server: str, call: bytes) -> bytes:
    """The server's response to a call; empty if there is none."""
    request = NodeRequest(body=call, headers=form_headers(ctx.referral))
    response = await ctx.gateway.call(ctx.referral.pool, request, {SERVER: server}, SHORT_WAIT)
    return response.start if response and response.server == server else b""


async def _wait_for_height(ctx: RoutingContext, server: str, others: Collection[str]) -> None:
    """Wait until a server is as high as the `others` are now. Raises Unavailable if that takes too long."""
    # Find the highest head among the other nodes. For a node that does not respond, use the client's floor: the node
    # may have returned that block just before it died.
    newest = max([(await probing.ask(ctx, each)).height or ctx.record.height for each in others])
    for delay in waits.delays(ctx, MAX_WAIT):
        await waits.pause(ctx, delay)
        if (height := (await probing.ask(ctx, server)).height) is None:
            break
        if height >= newest:
            return
    raise Unavailable(NOT_CAUGHT_UP.format(newest))
