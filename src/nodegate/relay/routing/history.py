"""Policy: an empty, short or "not found" result counts only from a node that has the data, so such a node is asked.

For example, a client asks for a transaction of last year by its hash. Its own node A keeps only one week, and responds with
"not found". The call then goes to node B, which keeps everything. If B lacks it too, the client gets "not found". If B is
down, it gets an error. A is asked first because a hash does not show its age, and A knows best what its client has just sent.

`common/model/holdings.py` has the rule, and `requests/gaps.py` finds what a response may lack."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from http import HTTPStatus
from itertools import islice

from nodegate.common.model.call_stats import CallOutcome, RetryReason
from nodegate.common.model.holdings import HISTORY, STATE_INDEX, Claim, Data, Need, nodes_with_more
from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.common.model.node_errors import Classification
from nodegate.common.model.probing import INDEXES_FEATURE
from nodegate.haproxy.contract.attempts import Advice, parse_advice
from nodegate.haproxy.contract.headers import PICK, SERVER
from nodegate.haproxy.contract.referrals import Flag, Instruction
from nodegate.relay.jsonrpc import is_error
from nodegate.relay.requests.results.gaps import NO_HISTORY, Gaps, Worth
from nodegate.relay.requests.results.items import result_items
from nodegate.relay.requests.sending.chosen_nodes import named_pick
from nodegate.relay.routing import faults, floors, heads, iri_transactions, steps
from nodegate.relay.routing.context import MAX_WAIT, SHORT_WAIT, Case, Unavailable
from nodegate.relay.routing.ports import NodeRequest, Response
from nodegate.relay.routing.probes import form_headers
from nodegate.relay.routing.steps import Step

NOT_CAUGHT_UP = "the nodes with the oldest data have not caught up with block {}, try again soon"
TOO_LARGE = "the response from a node with longer history is too large, request less data at once"

MAX_NAMED = 16
"""Of the nodes that have more, those whose state is looked up."""

_LATE_LOOK = 5
"""The look, after 0.4 seconds, from which on a node is more than a moment behind."""

_LACKING = (RetryReason.BEHIND, RetryReason.PRUNED)


# A response that its lane has referred


async def review(case: Case) -> Instruction | None:
    """The instruction for a response that may lack old data; None if it counts. Raises Unavailable."""
    referral = case.referral
    if case.text.startswith(b'{"trytes"'):
        return None if referral.referred else await iri_transactions.complete(case)
    gaps = _gaps(case, referral.server, referral.status, case.text, is_whole=referral.is_whole)
    if case.rules.fill:  # only an executor sends a transaction again for its changes
        return await steps.hand_over(case, RetryReason.BEHIND) if gaps.reason else None
    if not gaps.counts and gaps.need != STATE_INDEX:
        if is_left_to_executor(case):
            return None
        gaps = await _cleared(case, gaps)
    if gaps.counts and gaps.worth is Worth.NOT_FOUND and not case.rules.compare_heads:
        # The block is recent. But nothing has shown which node is highest, so the archive node may have it first.
        return await _fetch_more(case, gaps._replace(need=case.query.need), is_optional=True)
    if gaps.counts:
        return None
    if not case.query.reaches_head:
        return await _fetch_more(case, gaps, is_optional=case.rules.live or _is_just_sent(case))
    asked = [referral.server]
    if faults.may_retry(case, RetryReason.PRUNED) and await _choose(case, gaps.need, asked):
        return await steps.take(case, Step(RetryReason.PRUNED, Advice(case.ahead), NO_HISTORY))
    raise Unavailable(NO_HISTORY)


async def find_indexes(case: Case) -> Instruction | None:
    """The instruction after all untried trusted nodes have failed a call for want of indexes. Raises Unavailable."""
    need = STATE_INDEX if case.rules.state_index else Need((Data.INDEXES,))
    has_indexes = INDEXES_FEATURE in case.holdings_of(case.referral.server).features
    if has_indexes or not (case.rules.history or case.rules.state_index):
        return None
    if not await _choose(case, need, [case.referral.server]):
        return None
    return await steps.take(case, Step(RetryReason.PRUNED, Advice(case.ahead)))


async def _fetch_more(case: Case, own: Gaps, *, is_optional: bool) -> Instruction | None:
    """Ask the nodes that have more, even if they are behind. The present response stays unless theirs is better.

    Raises Unavailable if none with the data responds, unless that `is_optional`."""
    asked = [case.referral.server]
    case.discard(RetryReason.BEHIND)
    servers = await _candidates(case, own.need, asked, only_trusted=is_optional)
    useful = (each for each in servers if each in nodes_with_more(own.need, asked, case.holdings))
    for server in islice(useful, floors.MAX_ASKS):
        if (response := await _fetch_from(case, server)) is None or not steps.is_result(response):
            continue
        if response.is_whole and case.query.is_unproven(own, response.server, response.start):
            return None
        gaps = _gaps(case, response.server, response.status, response.start, is_whole=response.is_whole)
        if not gaps.counts:
            asked.append(response.server)
        elif gaps.worth is not Worth.FAILURE and (not gaps.reason or case.query.is_settled([own, gaps])):
            is_empty_after_error = is_error(case.text) and not is_error(response.start)
            if gaps.worth is Worth.NOT_FOUND and not is_empty_after_error:
                return None
            return steps.deliver(case, Step(RetryReason.BEHIND, refusal=TOO_LARGE), response)
    if is_optional or case.query.has(own.need, *asked):
        return None
    raise Unavailable(NO_HISTORY)


async def _fetch_from(case: Case, server: str) -> Response | None:
    """The response of this server or its equal. The lane of the least-pruned nodes does not wait for the client's floor."""
    if _is_in_history_lane(case, server):
        return await steps.execute(case, Advice(lane=HISTORY_LANE))
    return await steps.execute(case, Advice(), None, **{PICK: named_pick(server)})


def _is_in_history_lane(case: Case, server: str) -> bool:
    return server in case.members and case.members[server].has(Flag.IN_HISTORY)


def _gaps(case: Case, server: str, status: int, text: bytes, *, is_whole: bool) -> Gaps:
    referral = case.referral
    if referral.form != "rest":
        found = case.gateway.classify(referral.pool, status, text)
        return case.query.gaps(server, status, text, found, is_whole=is_whole)
    if referral.may_hide_gap and status == HTTPStatus.OK:  # it asks for a list of `oldest_first`
        return Gaps(is_in_doubt=True, need=HISTORY, counts=case.query.has(HISTORY, server))
    body = text if referral.verb == "POST" else b""  # only GraphQL says "not found" in its body
    return case.query.gaps(server, status, body, Classification(outcome=CallOutcome.OK))


async def _cleared(case: Case, gaps: Gaps) -> Gaps:
    """The gaps that remain once the whole response is read, and its doubts are looked into."""
    referral = case.referral
    node = partial(_read, case, referral.server)

    async def archive(call: bytes) -> bytes:
        servers = await _candidates(
            case, gaps.need, [referral.server], only_trusted=bool(case.decision.call.trust)
        )
        having = [server for server in servers if case.query.has(gaps.need, server)]
        return await _read(case, having[0], call) if having else b""

    text = case.text
    if not referral.is_whole and case.rules.is_partial:
        # The lane sees only one buffer. A node does not regain what it has pruned, so a second response shows the gaps.
        text = await node(referral.body or b"")
        whole = _gaps(case, referral.server, referral.status, text, is_whole=True)
        if not text or whole.worth is not Worth.RESULT:
            return gaps
        gaps = whole
    return await case.gateway.doubts(referral.pool).cleared(case.query, gaps, text, node, archive)


# The attempts of an executor, which has found the gaps itself and keeps the best response


def is_left_to_executor(case: Case) -> bool:
    return case.referral.has_executor and case.rules.is_partial


def has_gaps(case: Case) -> bool:
    """True if the executor has discarded the last response for that reason."""
    return is_left_to_executor(case) and case.attempts[-1].reason in _LACKING


async def select_first(case: Case) -> bool:
    """Set `case.ahead` for a page that may begin before its client's node's data. Raises Unavailable."""
    if not case.query.begins_early:
        return False
    home = floors.home_of(case)
    return await _choose(case, case.query.listing_need, [home.server] if home else [])


async def select_next(case: Case) -> bool:
    """Set `case.ahead` to a node that may have what the earlier ones lack; False if none does. Raises Unavailable."""
    asked = _servers(case, *_LACKING)
    is_first_miss = len(asked) == 1 and case.attempts[-1].reason is RetryReason.BEHIND
    if case.rules.compare_heads and is_first_miss and (server := await heads.highest(case, asked[0])):
        case.ahead = server
        await floors.renew_ticket(case, server)
        return True
    need = _open_need(case)
    if await _choose(case, need, asked):
        return True
    # A list may have old items that only one node has, and new ones that this node lacks. It is then asked again.
    having = [server for server in asked if need.data and case.query.has(need, server)]
    if not having or having == asked or _is_just_sent(case):
        return False
    await _catch_up(case, having[0], set(asked) - set(having))
    return await go_to(case, having[0])


def refuse_gaps(case: Case) -> None:
    """Raise Unavailable if no attempt is left, and a node has data that the executor's responses may lack.

    The best one passes if each node has only a part of that data, or the node that has all does not offer the method."""
    need = _open_need(case)
    if not need.data or _is_just_sent(case):
        return
    lacking = [server for server in _servers(case, *_LACKING) if not case.query.has(need, server)]
    if not case.query.has(need, *lacking, *_servers(case, RetryReason.UNSUPPORTED)):
        raise Unavailable(NO_HISTORY)


def _open_need(case: Case) -> Need:
    """The data for which the executor still needs a node."""
    return case.query.need._replace(data=tuple(map(Data, parse_advice(case.referral.tried).need)))


# Lookups by hash in a pool of unequal nodes: see `haproxy/config/retries/pruned.py`


async def find_old_item(case: Case) -> Instruction | None:
    """The instruction for a pruned node's "not found"; None if that counts."""
    asked = [case.referral.server, *_servers(case, RetryReason.BEHIND)]
    if case.query.has(HISTORY, *asked):
        return None
    nodes = faults.candidates(case)
    if not nodes or not faults.may_retry(case, RetryReason.BEHIND):
        return steps.refuse(NO_HISTORY)
    # Without a least-pruned node, another one may still have the item: it may be in a block that has just arrived.
    ahead = case.referral.alternatives.split()
    best = max(nodes, key=lambda node: (node.has(Flag.LEAST_PRUNED), str(node.id) in ahead))
    return await steps.take(case, Step(RetryReason.BEHIND, Advice(best.server), NO_HISTORY))


async def await_history(case: Case) -> Instruction | None:
    """Ask a least-pruned node again once it has caught up with the nodes that cannot serve the call. None unless its
    response is in doubt for that reason."""
    referral = case.referral
    if not referral.lookups:
        return None
    if referral.fault == RetryReason.PRUNED:
        member = _member_discarded_as(case, RetryReason.BEHIND, RetryReason.OLDER)
        return await ask_after_catching_up(case, member) if member else None
    if not unable_servers(case) or not case.responder.has(Flag.LEAST_PRUNED):
        return None
    has_missed = bool(_member_discarded_as(case, RetryReason.BEHIND))
    is_first_miss = case.attempts[-1].server != referral.server and not has_missed
    may_be_behind = referral.alternatives or referral.needs_heads
    return await ask_after_catching_up(case, referral.server) if is_first_miss and may_be_behind else None


def unable_servers(case: Case) -> list[str]:
    """The servers that lack the data or the index for the call. They may still have shown its block to a client."""
    servers = _servers(case, RetryReason.PRUNED)
    return [*servers, case.referral.server] if case.referral.fault == RetryReason.PRUNED else servers


async def ask_after_catching_up(case: Case, server: str) -> Instruction:
    """Send the call to `server` once it is as high as the `unable_servers` are now. Raises Unavailable."""
    await _catch_up(case, server, unable_servers(case))
    reason = RetryReason.PRUNED if case.referral.fault == RetryReason.PRUNED else RetryReason.BEHIND
    return await steps.take(case, Step(reason, Advice(server), NO_HISTORY))


def _member_discarded_as(case: Case, *reasons: RetryReason) -> str:
    nodes = map(case.members.get, _servers(case, *reasons))
    return next((node.server for node in nodes if node and node.has(Flag.LEAST_PRUNED)), "")


# Choosing a node that has more


def _servers(case: Case, *reasons: RetryReason) -> list[str]:
    """The servers whose responses were discarded for these reasons."""
    return [each.server for each in case.attempts if each.reason in reasons]


def _is_just_sent(case: Case) -> bool:
    """True if the call asks only for new transactions. A new cursor or object may still lead to old data."""
    return case.referral.is_just_sent and not case.rules.cursor and not case.query.reaches_head


async def _candidates(case: Case, need: Need, asked: Collection[str], *, only_trusted: bool) -> list[str]:
    """The best servers that are up and have more than the `asked` ones. Trusted ones come first."""
    members = case.gateway.members(case.referral.pool)
    primaries = {server for node, server in members.servers.items() if node not in members.backups}

    def order(server: str) -> tuple[object, ...]:
        own = case.holdings[server]
        ranks = [own.rank(data) for data in (*need.data, *case.query.need.data)]
        turn = hash((case.referral.client, server))  # it keeps a client at one of several equal nodes
        return own.claim is not Claim.TRUSTED, ranks, server not in primaries, turn

    more = (each for each in nodes_with_more(need, asked, case.holdings) if not case.has_failed(each))
    if not (named := sorted(filter(case.offers_method, more), key=order)[:MAX_NAMED]):
        return []
    case.name(named)
    nodes = (await case.refresh()).nodes
    return [
        server
        for server in named
        if (server in nodes and nodes[server].is_up) or _is_in_history_lane(case, server)
        if not only_trusted or case.holdings[server].claim is Claim.TRUSTED
    ]


async def _choose(case: Case, need: Need, asked: Collection[str]) -> bool:
    """Set `case.ahead` to a server that has more than the `asked` ones; False if none serves. Raises Unavailable."""
    servers = (await _candidates(case, need, asked, only_trusted=_is_just_sent(case)))[: floors.MAX_ASKS]
    # HAProxy takes an attempt elsewhere, without a record, if its node has just died.
    if len(case.attempts) > 2:
        servers = [server for server in servers if (await case.ask(server)).height is not None]
    return await go_to(case, *servers)


async def go_to(case: Case, *servers: str) -> bool:
    """Set `case.ahead` to the first of these servers whose response cannot be older than the client's floor: no other node
    could replace it. False if all are down. Raises Unavailable."""
    for look, delay in enumerate(case.delays(MAX_WAIT)):
        await case.pause(delay)
        if not (nodes := [node for node in map(case.record.nodes.get, servers) if node and node.is_up]):
            return False
        for node in [node for node in nodes if node.is_trusted] or nodes:
            case.invited = node.server
            is_full = look == _LATE_LOOK and await _has_full_page(case, node.server)
            if is_full or not case.query.reaches_head:
                case.ticket = "-"
            elif not await floors.renew_ticket(case, node.server):
                continue
            case.ahead = node.server
            return True
    raise Unavailable(NOT_CAUGHT_UP.format(case.record.height))


async def _has_full_page(case: Case, server: str) -> bool:
    """True if the call is for an ascending page that ends before the server's head. New blocks do not change that one."""
    if not case.rules.cursor or case.query.is_descending:
        return False
    text = await _read(case, server, case.referral.body or b"")
    return bool(result_items(text)) and not case.query.is_last_page(text)


async def _read(case: Case, server: str, call: bytes) -> bytes:
    """The server's response to a call; empty if there is none."""
    request = NodeRequest(body=call, headers=form_headers(case.referral))
    response = await case.gateway.call(case.referral.pool, request, {SERVER: server}, SHORT_WAIT)
    return response.start if response and response.server == server else b""


async def _catch_up(case: Case, server: str, others: Collection[str]) -> None:
    """Wait until a server is as high as the `others` are now. Raises Unavailable if that takes too long."""
    newest = max([(await case.ask(each)).height or 0 for each in others])
    for delay in case.delays(MAX_WAIT):
        await case.pause(delay)
        if (height := (await case.ask(server)).height) is None:
            break
        if height >= newest:
            return
    raise Unavailable(NOT_CAUGHT_UP.format(newest))
