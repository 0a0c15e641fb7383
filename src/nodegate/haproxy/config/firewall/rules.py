"""Rules for requests under a policy: validation by the guard, then budgets, rate limits and bans.

The guard's decision identifies the client, the cost and the lane. Most requests need only that decision, their counters
and their limits, and skip all further rules.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.base.text.redaction import COOKIE_PREFIX
from nodegate.haproxy.config.backend.timeouts import counting_condition
from nodegate.haproxy.config.caching import cache
from nodegate.haproxy.config.firewall import api_keys, bans, tokens, trailers
from nodegate.haproxy.config.firewall.counters import (
    CLIENTS,
    CLIENTS_1M,
    METHODS,
    RATES,
    TRACK_LONG,
    TRACK_METHOD,
    TRACK_RATE,
    TRACK_RATE_ALL,
    TRACK_SHORT,
)
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy, policy_map
from nodegate.haproxy.config.firewall.sharing import Sharing, own_key, spent_elsewhere
from nodegate.haproxy.config.frontend.client_address import HAS_PROXY_HEADERS, mark_proxied
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    guard_flag,
    if_clause,
    if_found,
    if_guard,
    if_outcome,
    set_var,
    stop_if_refused,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.relay import held
from nodegate.haproxy.config.retries import failover, referrals
from nodegate.haproxy.contract.decision import CachedFor, DecisionField, Outcome, Rules
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.samples import GUARD, LIMIT, QUEUE_DELAY
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, UPGRADE_LANE

EXPOSED_HEADERS = "X-Request-Id, X-Nodegate-Rule, X-Cache, Retry-After, *"
"""Response headers that cross-origin pages may read: the gateway's, and all that nodes send. The gateway replaces a
node's Access-Control-Expose-Headers with this list, because some nodes do not send that header, and cached responses
lack it."""


def validation_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Have the guard validate the request, and identify the client.

    - `returned`: the requests come from the relay. One that already carries a decision is not validated again.
    """
    undecided = unless_found(Var.DECISION) if returned else ()
    yield set_var(Var.DECISION, GUARD, *undecided, *gateway.under_any)
    if gateway.proxied:
        yield set_var(Var.CLIENT, from_guard("client"))
        yield set_var(Var.CLIENT_NETWORK, f"var({Var.CLIENT}),ipmask(32,64),concat()")
    yield from bans.acl_lines(gateway)
    # Mark a request that came through a proxy now, while X-Forwarded-For still proves that. On a gateway with service
    # routes, HAProxy is about to add that header to every request.
    if gateway.services is not None:
        yield _mark_proxied_for_relay()


def limit_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Count the request for its client, and refuse it if it exceeds a limit or its address is banned. Exempt clients
    are not counted. A refused request skips the frontend's further rules."""
    sharing = gateway.guarded.sharing
    account = own_key(from_guard("account"), sharing)
    yield words("http-request", f"track-sc{TRACK_SHORT}", account, "table", CLIENTS)
    yield words("http-request", f"track-sc{TRACK_LONG}", account, "table", CLIENTS_1M)
    yield set_var(Var.RULE, LIMIT)
    yield from _shared_budgets(sharing)
    yield set_var(Var.RULE, "str(banned)", *bans.if_address_banned(gateway))
    yield stop_if_refused()


def admitted_lines(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Yield the rules for a request that has passed its client's limits: cache lookup, API keys, header cleanup and
    per-method limits. Most requests need only the first few rules, and skip the rest through `http-request allow`."""
    if returned:
        yield referrals.admission_line()
    yield from cache.fill_admission_lines(gateway) if returned else cache.split_lines(gateway)
    yield words("http-request", f"track-sc{TRACK_METHOD}", from_guard("plain"), "table", METHODS)
    yield words("http-request", "allow", "if", *if_guard("ready"))
    yield from cache.lookup_lines(gateway, *if_guard("cached"))
    yield from failover.encoding_lines(gateway, "!", *cache.if_state("hit"))
    yield words("http-request", "allow", "if", *if_guard("plain"))
    if not returned:
        yield from held.handover_lines(gateway)
        yield words("http-request", "allow", "if", *_IF_PLAIN_FOR_RELAY)
        yield from api_keys.extraction_lines()
    yield from _keyed_exit(gateway, returned=returned)
    if not returned:
        yield from api_keys.header_lines()
    yield words("http-request", "allow", "if", *if_outcome(Outcome.REFUSED))
    yield from tokens.issuer_lines(gateway.guarded)
    further = if_outcome(Outcome.EXTRA_RULES)
    yield api_keys.redaction_line()
    yield from api_keys.removal_lines(gateway)
    yield from _password_removal_lines(gateway)
    if gateway.services is None:
        yield _mark_proxied_for_relay()
    yield from sanitize_headers(forwarded=gateway.services is not None)
    yield from trailers.refusal_lines(gateway)
    # The per-method rate limits come after the other checks, so that a request which those refuse does not use them up.
    yield from rate_limit_lines(gateway.guarded.sharing)
    yield from api_keys.charging_lines(gateway, *unless_found(Var.RULE), returned=returned)
    yield stop_if_refused()
    yield words(
        "http-request", f"track-sc{TRACK_METHOD}", from_guard("key"), "table", METHODS, "if", *further
    )
    yield from cache.lookup_lines(gateway, *further, *_IF_CACHEABLE)


_IF_PLAIN_FOR_RELAY = (
    *if_outcome(Outcome.FAN_OUT),
    *cond(guard_flag(DecisionField.RULES), "-m", "str", Rules.NONE),
)

_IF_CACHEABLE = (
    "!",
    *cond(guard_flag(DecisionField.CACHED_FOR), "-m", "str", CachedFor.NOTHING, CachedFor.SOME),
)


def _keyed_exit(gateway: GatewaySpec, *, returned: bool) -> Iterator[Words]:
    """Yield the fast path for most requests with an API key: check the key's ban, charge it, look up the cache, and
    skip the frontend's remaining rules. Those rules would cost 12,000 CPU instructions."""
    keyed = if_found(Var.ONLY_KEYED)
    for is_banned in bans.key_ban_conditions():
        yield set_var(Var.RULE, "str(banned)", *is_banned)
    yield set_var(Var.ONLY_KEYED, from_guard("only_keyed"), *unless_found(Var.RULE))
    yield from api_keys.charging_lines(gateway, *keyed, returned=returned)
    yield stop_if_refused()
    yield words("http-request", "del-header", api_keys.HEADER, "if", *keyed)
    yield words("http-request", f"track-sc{TRACK_METHOD}", f"var({Var.ONLY_KEYED})", "table", METHODS)
    yield from cache.lookup_lines(gateway, *keyed, *_IF_CACHEABLE)
    yield words("http-request", "allow", "if", *keyed)


def _password_removal_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that remove the client's Authorization header in pools whose nodes have their own passwords.
    Requests with that header never take a fast path that skips these rules, so neither the cache nor the relay sees the
    header."""
    for policy in gateway.policies:
        if policy.basic_auth:
            here = gateway.under(policy)
            yield words("http-request", "del-header", "Authorization", *if_clause(here))


def _mark_proxied_for_relay() -> Words:
    """Return the rule that adds `Via` to a proxied request which goes to the relay. The relay validates the request
    again without the proxy's headers, and must not allow it the methods that are restricted to local clients."""
    relayed = if_outcome(Outcome.LARGE, Outcome.SPLIT, Outcome.SINGLE, Outcome.UPGRADE)
    return mark_proxied(*relayed, *HAS_PROXY_HEADERS)


def _shared_budgets(sharing: Sharing) -> tuple[Words, ...]:
    """Return the rules that refuse a request if its client's compute units, summed over all gateways of the cluster,
    exceed a rate limit."""
    if not sharing.peer_suffixes:
        return ()
    lines: list[Words] = []
    for rule, tracked, table in (("budget-10s", TRACK_SHORT, CLIENTS), ("budget-1m", TRACK_LONG, CLIENTS_1M)):
        lines += [
            set_var(Var.SPENT, f"sc_gpc_rate(0,{tracked})"),
            *spent_elsewhere(from_guard("account"), f"table_gpc_rate(0,{table})", sharing),
            set_var(Var.SPENT, f"{from_guard('cost')},add({Var.SPENT})"),
            set_var(
                Var.RULE,
                f"str({rule})",
                *cond(f"{from_guard(rule.replace('-', '_'))},sub({Var.SPENT})", "lt", 0),
            ),
        ]
    return tuple(lines)


def sanitize_headers(*, forwarded: bool) -> tuple[Words, ...]:
    """Sanitise request headers. Only WebSocket upgrades remain: any other (h2c) could smuggle requests past HAProxy,
    even when offered together with WebSocket.

    Nodes may trust forwarding headers, so these are removed unless the gateway's own rules set them (`forwarded`).
    Browsers send a host's cookies to all its ports, so nodegate's session cookies are removed. Other cookies are kept.
    """
    cookies = "req.fhdr(cookie)"
    others = f'{cookies},regsub("(^|; *){COOKIE_PREFIX}[^;]*","",g),regsub("^; *","")'
    websocket = cond("req.hdr(upgrade)", "-i", "-m", "str", "websocket")
    forwarding = ((("Forwarded",), ("X-Real-IP",), ("X-Forwarded-", "-m", "beg"))) if not forwarded else ()
    return (
        set_var(Var.OFFERED, "req.hdr(upgrade)"),  # a variable is cheaper to test than a header
        words("http-request", "del-header", "Upgrade", "if", *if_found(Var.OFFERED), "!", *websocket),
        words("http-request", "set-header", "Upgrade", "websocket", "if", *if_found(Var.OFFERED), *websocket),
        *(words("http-request", "del-header", *names) for names in forwarding),
        words(
            "http-request",
            "set-header",
            "Cookie",
            f"%[{others}]",
            "if",
            *cond(cookies, "-m", "sub", COOKIE_PREFIX),
        ),
        words("http-request", "del-header", "Cookie", "if", *cond(cookies, "-m", "len", 0)),
    )


def rate_limit_lines(sharing: Sharing) -> tuple[Words, ...]:
    """Return the rules for a method's own rate limits, per client and overall. Refused requests are not counted, so a
    flood of them cannot use up the limit that all clients share."""
    rated = if_found(Var.RATED)
    mine = if_found(Var.PAIR)
    pair = f"var({Var.PAIR})"
    overall = f"var({Var.RATED})"
    lines = [
        set_var(
            Var.RATED,
            from_guard("key"),
            *if_outcome(Outcome.EXTRA_RULES, Outcome.FAN_OUT),
            *cond(guard_flag(DecisionField.RULES), "-m", "str", Rules.RATE_LIMITS),
        ),
        set_var(Var.METHOD, from_guard("method"), *rated),
        set_var(
            Var.PAIR, f"{from_guard('account')},concat(|,{Var.METHOD})", *rated, "!", *api_keys.IF_POOL_KEY
        ),
        words("http-request", f"track-sc{TRACK_RATE}", own_key(pair, sharing), "table", RATES, "if", *mine),
        words(
            "http-request",
            f"track-sc{TRACK_RATE_ALL}",
            own_key(overall, sharing),
            "table",
            RATES,
            "if",
            *rated,
        ),
    ]
    limits = (
        ("client_10s", 0, TRACK_RATE, "rate"),
        ("client_1m", 1, TRACK_RATE, "rate"),
        ("all_10s", 0, TRACK_RATE_ALL, "rate-overall"),
        ("all_1m", 1, TRACK_RATE_ALL, "rate-overall"),
    )
    for part, counter, tracked, rule in limits:
        condition = mine if tracked == TRACK_RATE else rated
        lines += [
            set_var(Var.SPENT, f"sc_gpc{counter}_rate({tracked})", *condition),
            *spent_elsewhere(
                pair if tracked == TRACK_RATE else overall,
                f"table_gpc{counter}_rate({RATES})",
                sharing,
                *condition,
            ),
            set_var(
                Var.RULE,
                f"str({rule})",
                *condition,
                *cond(from_guard(part), "gt", 0),
                *cond(f"{from_guard(part)},sub({Var.SPENT})", "le", 0),
            ),
        ]
    admitted = unless_found(Var.RULE)
    for tracked, condition in ((TRACK_RATE, mine), (TRACK_RATE_ALL, rated)):
        for counter in (0, 1):
            lines.append(
                words("http-request", f"sc-inc-gpc{counter}({tracked})", "if", *condition, *admitted)
            )
    return tuple(lines)


def cors_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Set the policy's CORS headers on every response, replacing the node's. Responses that need none skip the
    frontend's further `http-after-response` rules."""
    header = "Access-Control-Allow-Origin"
    here = gateway.under_any
    for policy in gateway.policies:
        origin = f"req.fhdr(origin),map_regm({map_reference(policy_map('cors', policy.name))})"
        yield set_var(Var.CORS, origin, *gateway.under(policy))
    yield words("http-response", "del-header", header, *if_clause(here))
    yield words("http-after-response", "allow", "unless", *if_found(Var.CORS))
    yield words("http-after-response", "set-header", header, f"%[var({Var.CORS})]")
    yield words("http-after-response", "set-header", "Access-Control-Expose-Headers", EXPOSED_HEADERS)


def lane_lines(policy: EnforcedPolicy | None, lane: str) -> Iterator[Words]:
    """Yield a lane's policy rules: charge the client unless it is exempt, set the method's timeout, and log the rule
    behind an error response from HAProxy itself."""
    # The lane for pruned data gets no such rules. It serves only the gateway's own retries on nodes with a longer
    # history, and those carry no decision from the guard, which would supply the cost and timeout.
    if policy is None or lane == HISTORY_LANE:
        return
    if lane != UPGRADE_LANE:
        for tracked in (TRACK_SHORT, TRACK_LONG):
            yield words("http-request", f"sc-add-gpc(0,{tracked})", from_guard("cost"))
        # Fair queuing: the more compute units a client has spent in the last 10 s, the larger its priority offset.
        # HAProxy orders its queues by arrival time plus offset, so light users go first.
        yield words("http-request", "set-priority-offset", QUEUE_DELAY)
    yield words("http-request", "set-timeout", "server", from_guard("timeout"))
    # For HAProxy's own error responses, copy the cause from X-Nodegate-Rule (such as `timeout`) to the access log. Only
    # these responses lack `txn.verdict`, because they skip the `http-response` rules.
    named = words("http-after-response", f"set-var({Var.RULE})", "res.hdr(x-nodegate-rule)")
    yield (*named, "unless", *if_found(Var.VERDICT), "or", *counting_condition())


def retry_conditions(lane: str) -> tuple[Words, ...]:
    """Return the condition under which a request of this lane may be retried: the guard has found it idempotent. Return
    no condition for the lane that repeats reads on nodes with a longer history, where every request may be retried."""
    return () if lane == HISTORY_LANE else (if_guard("idempotent"),)
