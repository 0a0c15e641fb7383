"""The rules for requests under a policy: what the guard says of them, and what is left of the client's limits.

The guard sees all that a request says: who asks, what it costs, where it goes. So most requests need nothing but its verdict,
their counters and their limits, and no further rule runs for them.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.common.model.lanes import HISTORY_LANE, SUBSCRIPTIONS_LANE, UPGRADE_LANE
from nodegate.common.redaction import COOKIES
from nodegate.haproxy.config.firewall import cache, tokens, trailers
from nodegate.haproxy.config.firewall.counters import (
    BANS,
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
from nodegate.haproxy.config.firewall.policies import Enforcement, own_map
from nodegate.haproxy.config.firewall.sharing import Sharing, own_key, spent_elsewhere
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    decided,
    if_found,
    if_lane,
    if_said,
    leave_if_ruled,
    of_line,
    place,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import GUARD, LIMIT, TURN, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference
from nodegate.haproxy.guard.verdict import CachedFor, Outcome, Place

EXPOSED = "X-Request-Id, X-Nodegate-Rule, X-Cache, Retry-After"
"""What pages may read of an answer beside its body."""


def judge_lines(gateway: Gateway, *, returned: bool) -> Iterator[Words]:
    """Have the guard judge the request, unless it was `returned` with a verdict, and identify the client."""
    unjudged = unless_found(Var.LINE) if returned else ()
    yield set_var(Var.LINE, GUARD, *unjudged, *gateway.under_any)
    if gateway.proxied:
        yield set_var(Var.CLIENT, of_line("client"))
        yield set_var(Var.WHO, f"var({Var.CLIENT}),ipmask(32,64),concat()")


def limit_lines(gateway: Gateway) -> Iterator[Words]:
    """Count the request for its account, and refuse what is beyond limits, or from a banned client. Trusted clients have no
    account. What is refused meets no further rule."""
    sharing = gateway.guarded.sharing
    account = own_key(of_line("account"), sharing)
    yield words("http-request", f"track-sc{TRACK_SHORT}", account, "table", CLIENTS)
    yield words("http-request", f"track-sc{TRACK_LONG}", account, "table", CLIENTS_1M)
    yield set_var(Var.RULE, LIMIT)
    yield from _shared_budgets(sharing)
    yield set_var(Var.RULE, "str(banned)", *is_banned(gateway))
    yield leave_if_ruled()


def is_banned(gateway: Gateway) -> Words:
    """The condition that the client is banned, and not trusted. Valid after `judge_lines`."""
    who = f"var({gateway.who})"
    return (
        *cond(f"{who},in_table({BANS})"),
        *cond(f"{who},table_gpt0({BANS}),mul(1000),sub({Var.AT})", "gt", 0),
        *cond(of_line("account"), "-m", "found"),
    )


def pass_lines(gateway: Gateway, *, returned: bool) -> Iterator[Words]:
    """What is left to do for a request that its client may make. Most end in the middle, and count for their method: nothing else is
    to be known of them."""
    if not returned:
        yield from cache.divide_lines(gateway)
    yield from cache.ask_lines(gateway, *if_said("cached"))
    yield words("http-request", f"track-sc{TRACK_METHOD}", of_line("plain"), "table", METHODS)
    yield words("http-request", "allow", "if", *if_said("plain"))
    yield from tokens.issuer_lines(gateway.guarded)
    # The service for subscriptions needs a client's key for the calls that it sends back.
    served = any(policy.subscriptions for policy in gateway.policies)
    to_node = ("!", *if_lane(SUBSCRIPTIONS_LANE)) if served else ()
    further = decided(Outcome.FURTHER)
    yield words("http-request", "del-header", "X-Api-Key", "if", *further, *to_node)
    yield _keep_proxied()
    yield from private_headers(forwarded=gateway.services is not None)
    yield from trailers.refusal_lines(gateway)
    # The request counts as one of its method only when nothing else refuses it.
    yield from rate_lines(gateway.guarded.sharing)
    yield leave_if_ruled()
    yield words("http-request", f"track-sc{TRACK_METHOD}", of_line("key"), "table", METHODS, "if", *further)
    kept = ("!", *cond(place(Place.CACHED_FOR), "-m", "str", CachedFor.NOTHING, CachedFor.SOME))
    yield from cache.ask_lines(gateway, *further, *kept)


def _keep_proxied() -> Words:
    """The relay has the guard judge a request again, after a proxy's headers are removed. `Via` takes their place: restricted methods
    depend on it."""
    relayed = decided(Outcome.LARGE, Outcome.SPLIT, Outcome.SINGLE, Outcome.UPGRADE)
    proxied = cond("req.hdr_names", "-m", "sub", "forwarded", "x-real-ip")
    return words("http-request", "add-header", "Via", "1.1 nodegate", "if", *relayed, *proxied)


def _shared_budgets(sharing: Sharing) -> tuple[Words, ...]:
    """Add up what the account has spent at all gateways that share limits."""
    if not sharing.marks:
        return ()
    lines: list[Words] = []
    for rule, tracked, table in (("budget-10s", TRACK_SHORT, CLIENTS), ("budget-1m", TRACK_LONG, CLIENTS_1M)):
        lines += [
            set_var(Var.SPENT, f"sc_gpc_rate(0,{tracked})"),
            *spent_elsewhere(of_line("account"), f"table_gpc_rate(0,{table})", sharing),
            set_var(Var.SPENT, f"{of_line('cost')},add({Var.SPENT})"),
            set_var(Var.RULE, f"str({rule})", *cond(f"{of_line(rule.replace('-', '_'))},sub({Var.SPENT})", "lt", 0)),
        ]  # fmt: skip
    return tuple(lines)


def private_headers(*, forwarded: bool) -> tuple[Words, ...]:
    """Only WebSocket may leave HTTP: any other upgrade (h2c) would smuggle requests past HAProxy, also one that is offered beside it.

    What clients say of themselves and proxies of them is not passed on: nodes may trust these headers, unless they were
    `forwarded` by the gateway's own rules. Browsers send a host's cookies to all its ports. Who has those of nodegate's pages is
    signed in there, so no node gets them; all others it does."""
    cookies = "req.fhdr(cookie)"
    others = f'{cookies},regsub("(^|; *){COOKIES}[^;]*","",g),regsub("^; *","")'
    websocket = cond("req.hdr(upgrade)", "-i", "-m", "str", "websocket")
    said = ((("Forwarded",), ("X-Real-IP",), ("X-Forwarded-", "-m", "beg"))) if not forwarded else ()
    return (
        words("http-request", "del-header", "Upgrade", "unless", *websocket),
        words("http-request", "set-header", "Upgrade", "websocket", "if", *websocket),
        *(words("http-request", "del-header", *names) for names in said),
        words("http-request", "set-header", "Cookie", f"%[{others}]", "if", *cond(cookies, "-m", "sub", COOKIES)),
        words("http-request", "del-header", "Cookie", "if", *cond(cookies, "-m", "len", 0)),
    )  # fmt: skip


def rate_lines(sharing: Sharing) -> tuple[Words, ...]:
    """Rates per client and for all together, of methods that have some. Only admitted requests count: a client that is refused
    does not keep itself or others out."""
    rated, mine = if_found(Var.RATED), if_found(Var.PAIR)
    pair, overall = f"var({Var.PAIR})", f"var({Var.RATED})"
    lines = [
        set_var(Var.RATED, of_line("key"), *decided(Outcome.FURTHER, Outcome.SEVERAL), *cond(place(Place.RATED), "-m", "str", 1)),
        set_var(Var.METHOD, of_line("method"), *rated),
        set_var(Var.PAIR, f"{of_line('account')},concat(|,{Var.METHOD})", *rated),
        words("http-request", f"track-sc{TRACK_RATE}", own_key(pair, sharing), "table", RATES, "if", *mine),
        words("http-request", f"track-sc{TRACK_RATE_ALL}", own_key(overall, sharing), "table", RATES, "if", *rated),
    ]  # fmt: skip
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
                *cond(of_line(part), "gt", 0),
                *cond(f"{of_line(part)},sub({Var.SPENT})", "le", 0),
            ),
        ]
    fine = unless_found(Var.RULE)
    for tracked, condition in ((TRACK_RATE, mine), (TRACK_RATE_ALL, rated)):
        for counter in (0, 1):
            lines.append(words("http-request", f"sc-inc-gpc{counter}({tracked})", "if", *condition, *fine))
    return tuple(lines)


def cors_lines(gateway: Gateway) -> Iterator[Words]:
    """Tell browsers what the policy says of their pages' origin, on every answer; a node's own opinion is replaced."""
    header, allowed, here = "Access-Control-Allow-Origin", if_found(Var.CORS), gateway.under_any
    for policy in gateway.policies:
        origin = f"req.fhdr(origin),map_regm({map_reference(own_map('cors', policy.name))})"
        yield set_var(Var.CORS, origin, *gateway.under(policy))
    yield words("http-response", "del-header", header, *(("if", *here) if here else ()))
    yield words("http-after-response", "set-header", header, f"%[var({Var.CORS})]", "if", *allowed)
    yield words("http-after-response", "set-header", "Access-Control-Expose-Headers", EXPOSED, "if", *allowed)


def lane_lines(policy: Enforcement | None, lane: str) -> Iterator[Words]:
    """A backend's own rules: what the request costs its account (trusted clients have none), the method's time
    limit, and which rule an answer of HAProxy itself comes from."""
    if policy is None or lane == HISTORY_LANE:  # what comes there is a second try, and has no verdict
        return
    if lane != UPGRADE_LANE:
        for tracked in (TRACK_SHORT, TRACK_LONG):
            yield words("http-request", f"sc-add-gpc(0,{tracked})", of_line("cost"))
        # Who has used least goes first when requests wait: HAProxy's queues serve the lowest of arrival time and offset.
        yield words("http-request", "set-priority-offset", TURN)
    yield words("http-request", "set-timeout", "server", of_line("timeout"))
    # The answer itself names the rule (`replies`). HAProxy's own answers do not run `http-response` rules, which is how they are told
    # from those of nodes.
    named = words("http-after-response", f"set-var({Var.RULE})", "res.hdr(x-nodegate-rule)")
    yield (*named, "if", *unless_found(Var.VERDICT))


def repeatable(lane: str) -> tuple[Words, ...]:
    """The condition that says that a request may be sent twice; none where all may."""
    return () if lane == HISTORY_LANE else (if_said("repeatable"),)
