"""Failover: a lane's checks of each response, and the retries that follow them.

HAProxy retries only on a response's status, and drops its copy of the request once it has seen that. But `tcp-response`
rules run earlier and can wait for the body. There Lua replaces the status with one that HAProxy retries on. So the next
node's response streams at any size, and no `http-response` rule, the cache included, sees the discarded one.

A lost connection is retried at once (`failover.lua`). If a response has an error or may be stale, HAProxy asks the
relay what to do (see `referrals.py`). See docs/decisions/failover.md."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from nodegate.base.text.phrases import phrase_regex
from nodegate.haproxy.config.cluster import tips
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found, if_guard, set_var, unless_found
from nodegate.haproxy.config.language.responses import return_action
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.providers.quotas import REFUSED
from nodegate.haproxy.config.retries import pruned
from nodegate.haproxy.config.retries.referrals import IS_REJECTED, Referrals, has_referrals
from nodegate.haproxy.contract.decision import DecisionField, Rules
from nodegate.haproxy.contract.errors import Style
from nodegate.haproxy.contract.headers import ANSWERED, DECISION, PICK, QUORUM, RESENT, TRIED
from nodegate.haproxy.contract.limits import FULL_BUFFER_FREE_BYTES
from nodegate.haproxy.contract.samples import FOUND_ELSEWHERE, INSPECTED, LOOKUPS
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, UPGRADE_LANE

INSPECT_DELAY = "1h"
"""HAProxy's `inspect-delay`: how long its `tcp-response` rules may wait for a response. It is in effect unlimited,
because the call's timeout expires much earlier."""

RETRIED_STATUS = 502
"""The status that Lua gives a response to have it retried."""

NO_SUCH_NODE = 404
"""The HTTP status that the relay gets if it pins a request (header `PICK`) to a node that is not in the lane."""

_CORRECT_STATUS = words(
    "tcp-response", "content", "lua.nodegate_correct_status", "if", *cond("status", "400:499")
)


def lane_lines(
    gateway: GatewaySpec,
    pool: str,
    lane: str,
    referrals: Referrals,
    *,
    slow: Sequence[Words],
    by_status: Sequence[Words],
    last: Sequence[Words],
    streams: bool,
) -> tuple[Words, ...]:
    """The rules that inspect a lane's responses and trigger retries. They come first in the lane's backend.

    - `slow`: the `tcp-response` rules for requests that wait too long.
    - `by_status`: the rules that try another node after certain HTTP statuses, such as 404 for a blob.
    - `last`: further checks, such as for stale results, which run after the check for node errors.
    - `streams`: the lane's responses may be endless, so HAProxy must not wait for their end."""
    policy = gateway.guarded.of(pool)
    if policy is None:
        return tuple(slow)
    use_pinned = words("use-server", f"%[var({Var.PINNED})]", "if", *if_found(Var.PINNED))
    if not has_referrals(gateway, pool, lane):
        return (*slow, use_pinned)
    is_grpc = gateway.traffic_of(pool).grpc
    rules = [*by_status, *last]
    if is_grpc and not rules:
        return tuple(slow)
    fault = referrals.review("fault", *cond("status", "-m", "found"), "!", *cond(INSPECTED, "-m", "found"))
    if policy.style is Style.JSON_RPC:
        rules = [*by_status, fault, *last]
    elif policy.is_rest and not is_grpc:
        # The check for node errors comes first, so that it counts an error before another rule overwrites the HTTP
        # status to trigger a retry.
        rules = [fault, *rules]
    if (responses := gateway.traffic_of(pool).responses) and responses.unready:
        is_unready = (
            *cond("status", 400),
            *cond("res.body", "-i", "-m", "reg", *map(phrase_regex, responses.unready)),
        )
        rules.insert(0, referrals.review("unready", *is_unready))
    # The rules in `slow` set their own `inspect-delay`, and HAProxy warns about a second one.
    lines = [*rules, *(slow or [words("tcp-response", "inspect-delay", INSPECT_DELAY)])]
    if not is_grpc:
        has_tips = tips.are_exchanged(gateway, pool, lane)
        lines = [
            *_held_back_rules(gateway, pool),
            *([_CORRECT_STATUS] if policy.style is Style.JSON_RPC else ()),
            # Read the other gateways' newest blocks again before checking the response: one may have published a newer
            # block while the node had the request.
            *(tips.merging_lines(gateway, "tcp-response", "content") if has_tips else ()),
            *_lookup_rules(referrals, pruned.review_conditions(gateway, pool, lane)),
            *lines,
            set_var(Var.LOOKUPS, LOOKUPS),
            *pruned.lookup_lines(gateway, pool, lane),
            # Pass the newest blocks that other gateways have published to the guard before the request is routed,
            # because they can affect which node gets a batch.
            *(tips.merging_lines(gateway, "http-request") if has_tips else ()),
        ]
        if not streams:
            lines.insert(0, _no_response_rule((502,) if by_status else (502, 503)))
    if gateway.traffic_of(pool).third_parties:
        is_stray = (*if_found(Var.TRIED), *cond("lua.nodegate_is_stray", "eq", 1))
        lines.append(words("http-response", "deny", "if", *is_stray))
    return (*lines, use_pinned)


def _no_response_rule(statuses: Sequence[int]) -> Words:
    """Return the rule that buffers a response until it is complete or fills the buffer, so that HAProxy can retry if
    the node disconnects midway. The rule also prepares a retry after the HTTP `statuses`, which mean that the node is
    unavailable."""
    is_complete = cond("internal.htx.has_eom")
    is_cut_off = ("!", *is_complete, "!", *cond("internal.htx.free", "lt", FULL_BUFFER_FREE_BYTES))
    is_unavailable = (*cond("status", *statuses), *is_complete)
    return words(
        "tcp-response", "content", "lua.nodegate_no_response", "if", *is_cut_off, "or", *is_unavailable
    )


def finishing_line(referrals: Referrals) -> Words:
    """The `http-response` rule that runs any checks for which the `tcp-response` phase had no time, and updates the
    retry statistics. It also replaces the response if the relay has said so, and must therefore precede the rules that
    cache responses."""
    return referrals.action("http-response", "finish", *if_found(Var.TRIED), "or", *if_found(Var.IN_DOUBT))


def partial_lane_lines(gateway: GatewaySpec, pool: str, lane: str, referrals: Referrals) -> tuple[Words, ...]:
    """Return the rule that sends a request to a trusted node if its lane does not include the client's sticky node.
    Load balancing could otherwise expose the client to a further third party. Only lanes with a subset of the pool's
    nodes need the rule, which must follow those that route by block height."""
    config = gateway.guarded.lanes(pool).get(lane)
    is_partial = (
        config is not None and config.feature is not None and lane not in {HISTORY_LANE, UPGRADE_LANE}
    )
    if not is_partial or not gateway.traffic_of(pool).third_parties:
        return ()
    return (referrals.action("http-request", "own_or_trusted"),)


def _held_back_rules(gateway: GatewaySpec, pool: str) -> tuple[Words, ...]:
    """Return the rules that retry a call at an untried node if it exceeds a volunteer's rate limit or quota, or is not
    on the volunteer's allowlist."""
    traffic = gateway.traffic_of(pool)
    if not (traffic.metered and traffic.third_parties):
        return ()
    return tuple(
        words("tcp-response", "content", action, "if", *cond("status", REFUSED))
        for action in ("lua.nodegate_held_back", "accept")
    )


def _lookup_rules(referrals: Referrals, by_history: Iterable[Words]) -> tuple[Words, ...]:
    """Rules that ask the relay whether to retry after a node has not found an item, such as a transaction, that another
    node may have. They precede the check for node errors, which would blame a node that is only behind.

    - `by_history`: further conditions for asking, each of which holds if the node may have pruned the item."""
    missed = (*if_found(Var.LOOKUPS), *cond(FOUND_ELSEWHERE, "-m", "found"))
    # Once a response is discarded for a retry, an `accept` rule skips its remaining checks. Returning `act.STOP` from
    # Lua would save that rule, but HAProxy would also apply it to the request's later Lua actions.
    retried = (*cond(f"var({Var.TRIED})", "-m", "end", "=behind"), *cond("status", RETRIED_STATUS))
    alternatives = (word for condition in by_history for word in ("or", *condition))
    return (
        referrals.review("lookup", *missed, *alternatives),
        words("tcp-response", "content", "accept", "if", *retried, "or", *IS_REJECTED),
    )


def encoding_lines(gateway: GatewaySpec, *when: str) -> tuple[Words, ...]:
    """Rules that remove br and zstd from Accept-Encoding, because the guard cannot inflate those JSON-RPC responses. To
    save CPU, they run only for requests that the guard has flagged as possibly accepting these encodings."""
    rule = words("http-request", "replace-value", "Accept-Encoding", "(?i)^(br|zstd).*", "identity")
    policies = (policy for policy in gateway.policies if policy.style is Style.JSON_RPC)
    return tuple((*rule, "if", *if_guard("encoding"), *gateway.under(policy), *when) for policy in policies)


def header_lines() -> tuple[Words, ...]:
    """Rules for requests that return from the relay. They read the pinned node and the earlier attempts from internal
    headers, and report the responding node and the attempts in the response. They must precede the removal of those
    headers."""
    from_lane = cond("be_name", "-m", "beg", "pool_")
    is_named = (*from_lane, *unless_found(Var.PICK))
    answered = words("http-after-response", "set-header", ANSWERED)
    tried = f"%[var({Var.TRIED})]"
    rejection = f"{tried}%[var({Var.ADVICE})]"
    decision = f"%[var({Var.DECISION}),base64]"
    return (
        (
            *answered,
            f"%[srv_id] %[srv_name] {tried}",
            "if",
            *is_named,
            "or",
            *from_lane,
            *if_found(Var.REFERRED),
        ),
        # If the relay has replaced a lagging node's response with another node's, the header that identifies the
        # responder must name the second node. The cache would otherwise credit the response's height to the lagging
        # one, which breaks monotonic reads.
        (*answered, f"%[var({Var.RESPONDER})] {tried}", "if", *if_found(Var.RESPONDER), *is_named),
        # A node must not be able to forge this internal header.
        words("http-response", "del-header", TRIED, "if", *from_lane),
        words("http-after-response", "set-header", TRIED, rejection, "if", *if_found(Var.REJECTED)),
        words("http-after-response", "set-header", DECISION, decision, "if", *unless_found(Var.DECIDED)),
        set_var(Var.PICK, f"req.hdr({PICK})"),
        set_var(Var.TRIED, f"req.fhdr({TRIED})"),
        set_var(Var.RESENT, f"req.hdr({RESENT})"),
    )


def free_repeat_line(marker: Var) -> Words:
    """The rule that makes a retry by the relay free, and exempts it from the method's rate limits. It edits the guard's
    decision, so it must follow the rule in which the guard validates the request.

    - `marker`: the variable that is set for a retry."""
    cost = DecisionField.COST.value
    without_cost = f'regsub("^(o.{{{cost.start - 1}}}).{{{cost.length}}}","\\1{"0" * cost.length}")'
    is_rated = f"^(o.{{{DecisionField.RULES.value.start - 1}}}){Rules.RATE_LIMITS}"
    without_rates = f'regsub("{is_rated}","\\1{Rules.BY_OUTCOME}")'
    # Set the cost to 0 in the access log too. This pattern relies on `cost` being the last log field in the guard's
    # decision.
    in_log = 'regsub("(cost.:)[0-9]+([[:cntrl:]])","\\10\\2")'
    return set_var(
        Var.DECISION, f"var({Var.DECISION}),{without_cost},{without_rates},{in_log}", *if_found(marker)
    )


def pick_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Rules that pin a request to the node in the relay's header `PICK`, and name the responding node in the response.
    They must follow the pool lookup."""
    picks = if_found(Var.PICK)
    no_such_node = (*picks, *unless_found(Var.PINNED), *unless_found(Var.TRIED))
    return (
        words("http-request", "lua.nodegate_pick", "if", *picks),
        words("http-request", "set-log-level", "silent", "if", *no_such_node),
        words(
            "http-request", *return_action(NO_SUCH_NODE, {PICK: f"%[var({Var.PICK})]"}), "if", *no_such_node
        ),
        # A node must not be able to forge this internal header.
        words("http-response", "del-header", QUORUM),
        words("http-response", "set-header", ANSWERED, f"%[{gateway.node}]", "if", *picks),
    )


def relay_lines() -> tuple[Words, ...]:
    """Return the rules for responses from the relay: they record a quorum read's disagreement, and remove internal
    headers."""
    return (
        words(
            "http-response", "lua.nodegate_report_quorum", "if", *cond(f"res.fhdr({QUORUM})", "-m", "found")
        ),
        *(words("http-response", "del-header", name) for name in (QUORUM, TRIED, ANSWERED)),
    )
