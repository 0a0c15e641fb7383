"""Screening: a third party gets no credentials, and only the responses of its kind's API reach clients.

Every way to a node ends in a lane, so the rules here also cover the relay, the caches and other gateways.
See docs/concepts/trust.md.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

from nodegate.common.model.responses import ERROR_STATUSES, ERROR_TYPES
from nodegate.common.model.runtime_maps import SECRETS, UNSCREENED, VOLUNTEER
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, if_found
from nodegate.haproxy.config.language.lua import LuaProgram
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.providers import quotas
from nodegate.haproxy.config.retries.failover import INSPECT_DELAY, RETRIED_STATUS
from nodegate.haproxy.config.retries.referrals import has_referrals
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var

PROGRAM = LuaProgram("screening", ("guard/contract.lua", "config/backend/screening.lua"))

_CREDENTIALS = ("cookie", "auth", "key", "token", "secret", "session", "jwt", "oidc")
"""Substrings that identify a header with credentials by its name, including headers that a proxy in front of the
gateway adds."""

_CORS_HEADERS = tuple(
    f"access-control-{name}" for name in ("allow-origin", "allow-methods", "allow-headers", "expose-headers")
)
"""The CORS headers that a third party may set in a pool without a policy, where the gateway sets none itself. None of
them allows credentials."""

SNIFFED_BYTES = 32
"""Bytes of a response's body that HAProxy waits for to tell JSON from an error page, if the content type is
unexpected."""


def process_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """Return the `global` line that loads screening.lua, if any pool is screened. The program is separate from the
    guard's, because pools without a policy need it too."""
    if not gateway.screened:
        return ()
    return (words("lua-load-per-thread", gateway.paths.directory / PROGRAM.file_name),)


def map_entries(gateway: GatewaySpec) -> dict[str, dict[str, str]]:
    """Return the map of the nodes whose responses are not screened. It lists the exceptions, so that a new node is
    screened from its first response."""
    if not gateway.screened:
        return {}
    nodes = (node for pool in gateway.screened for node in gateway.traffic_of(pool).chosen_nodes)
    return {UNSCREENED: dict.fromkeys(sorted(nodes), "1")}


def request_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Remove the headers that a third party must not get. The backend's trusted nodes lose them too: HAProxy chooses a
    node after the last rule, and may retry on any other."""
    if pool not in gateway.screened:
        return
    # Waiting for the body makes HAProxy send 100 Continue itself. Under a policy, the frontend has already waited.
    if gateway.guarded.of(pool) is None:
        expects = cond("req.hdr(expect)", "-m", "found")
        timeout = f"{round(gateway.settings.gateway.client_timeout * 1000)}ms"
        yield words("http-request", "wait-for-body", "time", timeout, "at-least", 1, "if", *expects)
    # These two headers are exempt from the removal of credentials: Sec-WebSocket-Key only looks like one, and
    # Authorization has its own rule in credentials.py.
    kept = "sec-websocket-key|authorization"
    # Expect is removed too, because it would make a correct node send an interim response.
    parts = (*_CREDENTIALS, "expect")
    # A substring search spares most requests the regular expression, which costs several times as much. Referer has its
    # own rule, because every browser sends it.
    has_any = cond("req.hdr_names", "-m", "sub", *parts)
    yield words("http-request", "del-header", "Referer")
    yield words(
        "http-request", "del-header", f"^(?!({kept})$).*({'|'.join(parts)})", "-m", "reg", "if", *has_any
    )
    # An API with the method in the body has only one response format, so its nodes need no Accept header.
    if gateway.traffic_of(pool).method_key is not None:
        yield words("http-request", "del-header", "Accept")
    yield words("http-request", "replace-value", "Accept-Encoding", "(?i)^(?!gzip|identity).+", "identity")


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
    # A slow response has skipped the `tcp-response` rules, so the start of its body must be awaited here.
    for is_mislabelled in _if_mislabelled(gateway, pool):
        yield words("http-response", *wait, "if", *is_mislabelled)
    yield words("http-response", "lua.nodegate_screen", *_arguments(gateway, pool), "if", *is_third_party)


def _if_mislabelled(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Conditions for a third party's response whose content type is not of its API, or is repeated."""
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
