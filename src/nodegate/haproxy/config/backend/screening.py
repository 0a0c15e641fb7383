"""Screening of traffic to and from third parties: requests lose their credentials, and a response reaches the client
only with a status, content type and headers that the node's API normally uses.

The rules are in the lanes' backends, so they also cover requests from the relay, the caches and other gateways. See
docs/concepts/trust.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.providers import quotas
from nodegate.haproxy.config.retries.failover import INSPECT_DELAY, RETRIED_STATUS
from nodegate.haproxy.config.retries.referrals import has_referrals
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.clients import ADDRESS_HEADERS, ADDRESS_WORDS, CREDENTIAL_WORDS
from nodegate.model.responses import ERROR_STATUSES, ERROR_TYPES
from nodegate.model.runtime_maps import SECRETS, UNSCREENED, VOLUNTEER

PROGRAM = LuaProgram(
    "screening", ("guard/contract.lua", "config/language/booleans.lua", "config/backend/screening.lua")
)

_CORS_HEADERS = tuple(
    f"access-control-{name}" for name in ("allow-origin", "allow-methods", "allow-headers", "expose-headers")
)
"""The CORS headers that a third party may set in a pool without a policy, where the gateway sets none itself. None of
them allows credentials."""

_PSEUDONYM_KEY = "proc.pseudonym_key"
"""A random value of each HAProxy process. Without it, a node could find a client's address by hashing all of them."""

SNIFFED_BYTES = 32
"""Bytes of a third party's response body that HAProxy waits for if the content type is unexpected. They suffice to
distinguish mislabelled JSON from an error page."""


def process_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the `global` lines for pools with third parties. screening.lua validates their responses. It is
    separate from the guard's Lua program, because pools without a policy need it too."""
    if not gateway.screened:
        return ()
    return (
        words("lua-load-per-thread", gateway.paths.directory / PROGRAM.file_name),
        words("set-var", _PSEUDONYM_KEY, "uuid"),
    )


def map_entries(gateway: GatewaySpec) -> dict[str, dict[str, str]]:
    """Return the HAProxy map of the nodes that are exempt from the validation of third parties' responses. Listing the
    exempt nodes is the safe default: a new node is validated even before the map is updated."""
    if not gateway.screened:
        return {}
    nodes = (node for pool in gateway.screened for node in gateway.traffic_of(pool).chosen_nodes)
    return {UNSCREENED: dict.fromkeys(sorted(nodes), "1")}


def request_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Remove the headers that a third party must not get. The backend's trusted nodes lose them too: HAProxy chooses a
    node after the last rule, and may retry on any other."""
    if pool not in gateway.screened:
        return
    # Third parties do not get the header `Expect: 100-continue`, so HAProxy must send the 100 Continue itself, which it
    # does when it waits for the body. In a pool with a policy, the frontend has already waited.
    if gateway.guarded.of(pool) is None:
        expects = cond("req.hdr(expect)", "-m", "found")
        timeout = f"{round(gateway.settings.gateway.client_timeout * 1000)}ms"
        yield words("http-request", "wait-for-body", "time", timeout, "at-least", 1, "if", *expects)
    # These two headers are exempt from the removal of credentials: Sec-WebSocket-Key only looks like one, and
    # Authorization has its own rule in credentials.py.
    kept = "sec-websocket-key|authorization"
    # Besides credentials, remove the Expect header. It would make an honest third party send 100 Continue, which is not
    # among the statuses that it may return.
    parts = (*CREDENTIAL_WORDS, "expect")
    # Credential headers are removed by a regular expression, which runs only if this much cheaper substring search
    # finds a candidate. Referer is removed separately: every browser sends it, so it would defeat that shortcut.
    has_any = cond("req.hdr_names", "-m", "sub", *parts)
    yield words("http-request", "del-header", "Referer")
    yield words(
        "http-request", "del-header", f"^(?!({kept})$).*({'|'.join(parts)})", "-m", "reg", "if", *has_any
    )
    # An API with the method in the body has only one response format, so its nodes need no Accept header.
    if gateway.traffic_of(pool).method_key is not None:
        yield words("http-request", "del-header", "Accept")
    yield words("http-request", "replace-value", "Accept-Encoding", "(?i)^(?!gzip|identity).+", "identity")


def pseudonym_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Replace the client's address by a pseudonym that changes daily. These rules must follow those that set the
    forwarding headers.

    A node's own rate limits need an IP address, and may count a whole /64 as one client. So the pseudonym is such a
    network from the range for documentation, which no node trusts."""
    if pool not in gateway.screened:
        return
    has_any = cond("req.hdr_names", "-m", "sub", *ADDRESS_WORDS)
    yield words("http-request", "del-header", "X-Forwarded-For")
    yield words("http-request", "del-header", ADDRESS_HEADERS, "-m", "reg", "if", *has_any)
    digest = f"date,div(86400),concat(|,{_PSEUDONYM_KEY}),concat(|,{gateway.client_network}),sha1"
    yield words(
        "http-request", "set-header", "X-Forwarded-For", f"2001:db8:%[{digest},bytes(0,4),be2hex(:,2)]::1"
    )


def inspection_lines(gateway: GatewaySpec, pool: str, lane: str, *, has_delay: bool) -> Iterator[Words]:
    """Yield the rules that make HAProxy retry after a third party's invalid response. They must precede the lane's
    other checks of a response.

    - `has_delay`: the lane's other rules already set `tcp-response inspect-delay`.
    """
    if pool not in gateway.screened:
        return
    rule = ("tcp-response", "content")
    if not has_delay:
        yield words("tcp-response", "inspect-delay", INSPECT_DELAY)
    # In a pool without a policy, the hedging rules set `inspect-delay` only on HAProxy 3.0 and newer, so it is set here
    # for older versions.
    elif gateway.guarded.of(pool) is None:
        yield words(".if", "!version_atleast(3.0)")
        yield words("tcp-response", "inspect-delay", INSPECT_DELAY)
        yield words(".endif")
    if gateway.traffic_of(pool).metered:
        has_limits = cond(
            f"{gateway.node},concat(/{VOLUNTEER}),map_str({map_reference(SECRETS)})", "-m", "found"
        )
        is_held_back = (*cond("status", quotas.REFUSED), *has_limits)
        yield words(*rule, f"set-var({Var.HELD_BACK})", "srv_name", "if", *is_held_back)
    # HAProxy suspends the rules until it can decide this condition, so the Lua action after it sees the start of the
    # body.
    has_begun = cond("res.body", "-m", "len", "ge", SNIFFED_BYTES)
    for is_mislabelled in _if_mislabelled(gateway, pool):
        yield words(*rule, f"set-var({Var.STORED})", "int(1)", "if", *is_mislabelled, *has_begun)
    is_due = (*cond("status", "-m", "found"), *_if_third_party(gateway))
    yield words(*rule, "lua.nodegate_discard_invalid", *_arguments(gateway, pool), "if", *is_due)
    # An invalid response has been given the status 502 to trigger a retry. It skips the failover rules, which would
    # take that status for the node's own.
    if has_referrals(gateway, pool, lane):
        is_discarded = (*if_found(Var.INVALID), *cond("status", RETRIED_STATUS))
        yield words(*rule, "accept", "if", *is_discarded, *cond("lua.nodegate_record_invalid", "-m", "found"))


def response_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Refuse an invalid response that was not retried, and filter the headers of a valid one. These must precede the
    `http-response` rules that read or set headers."""
    if pool not in gateway.screened:
        return
    is_third_party = _if_third_party(gateway)
    yield words("http-response", "deny", "deny_status", 504, "if", *cond("status", 504), *is_third_party)
    timeout = f"{math.ceil(gateway.pool(pool).server_timeout)}s"
    wait = ("wait-for-body", "time", timeout, "at-least", SNIFFED_BYTES)
    # If the content type is unexpected, wait for the start of the body, to check whether it is JSON anyway. The
    # `tcp-response` rules normally do this, but a response that arrives after their `inspect-delay` skips them.
    for is_mislabelled in _if_mislabelled(gateway, pool):
        yield words("http-response", *wait, "if", *is_mislabelled)
    yield words("http-response", "lua.nodegate_screen", *_arguments(gateway, pool), "if", *is_third_party)


def _if_mislabelled(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Yield two alternative conditions under which a third party's response may have a wrong Content-Type: the type is
    not one that the pool's API uses, or the header has several values."""
    responses = gateway.traffic_of(pool).responses
    assert responses is not None
    has_other_type = (
        "!",
        *cond("res.hdr(content-type),word(1,;)", "-i", "-m", "str", *responses.content_types),
    )
    has_several_types = cond("res.hdr_cnt(content-type)", "gt", 1)
    for condition in (has_other_type, has_several_types):
        yield (*cond("status", "ge", 200), *condition, *_if_third_party(gateway))


def _if_third_party(gateway: GatewaySpec) -> Words:
    return ("!", *cond(f"{gateway.node},map_str({map_reference(UNSCREENED)})", "-m", "found"))


def _arguments(gateway: GatewaySpec, pool: str) -> Words:
    """Encode what the pool's third parties may return, as the argument for the actions in screening.lua:
    `STATUSES|TYPES|ERROR_TYPES|HEADERS|RULES`."""
    traffic = gateway.traffic_of(pool)
    responses = traffic.responses
    assert responses is not None
    is_guarded = gateway.guarded.of(pool) is not None
    statuses = (*responses.statuses, *ERROR_STATUSES)
    headers = responses.headers if is_guarded else (*responses.headers, *_CORS_HEADERS)
    rules = quotas.REFUSAL_RULES if traffic.metered else ()
    lists = (statuses, responses.content_types, ERROR_TYPES, headers, rules)
    return words("|".join(",".join(map(str, each)) for each in lists))
