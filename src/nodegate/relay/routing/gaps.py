"""Policy: which node gets a request whose result has gaps, or would not show them. `requests/gaps.py` finds them.

For example, a wallet asks node A for its last ten payments. A keeps transactions for two days, so it returns the three oldest
as bare digests. Node B keeps more, gets the call next, and returns all ten. A call for the wallet's *first* ten payments starts
at B: the list of A would simply begin later, and nothing would show that.

The executor keeps the best response, so a node that turns out to have less does no harm."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.relay.jsonrpc import json_field
from nodegate.relay.requests.gaps import begins_early, reaches_head
from nodegate.relay.requests.sender import parse_heights
from nodegate.relay.routing import floors, heads
from nodegate.relay.routing.case import MAX_WAIT, SHORT_WAIT, Case, Unavailable

NOT_CAUGHT_UP = "the nodes with the oldest data have not caught up with block {}, try again soon"

MAX_NAMED = 16
"""Of the nodes that have more, those whose state is looked up."""

_LACKING = frozenset({RetryReason.BEHIND, RetryReason.PRUNED})


def is_left_to_executor(case: Case) -> bool:
    return case.referral.has_executor and case.rules is not None and case.rules.is_partial


def has_gaps(case: Case) -> bool:
    """True if the executor has discarded the last response for that reason."""
    return is_left_to_executor(case) and case.attempts[-1].reason in _LACKING


async def select_first(case: Case) -> bool:
    """Set `case.ahead` to a least-pruned node if another one's response could hide a gap. Raises Unavailable."""
    rules = case.rules
    if rules is None:
        return False
    if case.referral.has_executor and not begins_early(
        rules, _params(case), parse_heights(case.referral.heights)
    ):
        return False
    return await _go_to_least_pruned(case, rules, case.holdings)


async def select_next(case: Case) -> bool:
    """Set `case.ahead` to a node that may have what the earlier ones lack; False if none does. Raises Unavailable."""
    rules = case.rules
    assert rules is not None
    last = case.attempts[-1]
    misses = [each.server for each in case.attempts if each.reason is RetryReason.BEHIND]
    is_first_miss = misses == [last.server] and last.reason is RetryReason.BEHIND
    if rules.compare_heads and is_first_miss and (server := await heads.highest(case, last.server)):
        case.ahead = server
        await floors.renew_ticket(case, server)
        return True
    if not rules.history:
        return False
    if await _go_to_least_pruned(case, rules, _with_more(case, rules)):
        return True
    server = await _after_catching_up(case, rules)
    return bool(server) and await _go_to(case, rules, server)


def _params(case: Case) -> Any:
    return json_field(case.referral.body or b"", "params")


def _with_more(case: Case, rules: ResultRules) -> list[str]:
    """The servers that have something of the past which each of the lacking ones has not."""
    lacking = [case.holdings_of(each.server) for each in case.attempts if each.reason in _LACKING]
    is_from_index = bool(rules.cursor) and not rules.cursor_is_height
    longest_index = min(each.indexes for each in lacking)
    return [
        server
        for server, own in case.holdings.items()
        if all(map(own.exceeds, lacking)) and not case.has_failed(server)
        if own.indexes <= longest_index or not is_from_index  # a shorter list would hide its gaps
    ]


async def _go_to_least_pruned(case: Case, rules: ResultRules, servers: Iterable[str]) -> bool:
    remaining = list(servers)
    while server := await _least_pruned(case, rules, remaining):
        if await _go_to(case, rules, server):
            return True
        remaining.remove(server)
    return False


async def _least_pruned(case: Case, rules: ResultRules, servers: Iterable[str]) -> str:
    """The best of the servers that may serve the request, and among equals the client's own."""

    def rank(server: str) -> tuple[int, ...]:
        own = case.holdings_of(server)
        return (own.blocks,) if rules.cursor_is_height else own.ranks

    members = case.gateway.members(case.referral.pool)
    home = floors.home_of(case)
    third_parties = {members.servers.get(node) for node in members.trust.owners} - {home and home.server}
    named = sorted((server for server in servers if server not in third_parties), key=rank)[:MAX_NAMED]
    if not named:
        return ""
    case.name(named)
    record = await case.refresh()
    nodes = [record.nodes[server] for server in named if server in record.nodes]
    usable = [node for node in nodes if node.is_up and (node.is_trusted or node.is_home)]
    usable = [node for node in usable if case.offers_method(node.server)]
    start = case.turn % len(usable) if usable else 0
    best = min(
        usable[start:] + usable[:start],
        key=lambda node: (rank(node.server), not node.is_home, node.server in members.backups),
        default=None,
    )
    return best.server if best else ""


async def _after_catching_up(case: Case, rules: ResultRules) -> str:
    """A list may have old items that only one node has, and new ones that this node lacks. It is then asked again."""
    lacking = [each for each in case.attempts if each.reason in _LACKING]
    best = min(lacking, key=lambda each: case.holdings_of(each.server).ranks)
    is_unequal = len({case.holdings_of(each.server).ranks for each in lacking}) > 1
    is_asked_once = [each.server for each in lacking].count(best.server) == 1
    if not (rules.new_texts and is_unequal and is_asked_once and best.reason is RetryReason.BEHIND):
        return ""
    if case.referral.is_paid or not case.record.nodes.get(best.server, case.responder).is_trusted:
        return ""
    newest = max((await heads.current_heights(case)).values(), default=0)
    for delay in case.delays(SHORT_WAIT):
        await case.pause(delay)
        height = (await case.ask(best.server)).height
        if height is None or height >= newest:
            break
    return best.server


async def _go_to(case: Case, rules: ResultRules, server: str) -> bool:
    """No other node can replace this one's response, so it must not turn out to be older than the client's floor. False if
    it goes down before it has caught up."""
    if not reaches_head(rules, _params(case)):
        case.ahead = server
        case.ticket = "-"
        return True
    for delay in case.delays(MAX_WAIT):
        await case.pause(delay)
        if server not in case.record.nodes or not case.record.nodes[server].is_up:
            return False
        if await floors.renew_ticket(case, server):
            case.ahead = server
            return True
    raise Unavailable(NOT_CAUGHT_UP.format(case.record.height))
