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
"""Parts of the names of headers with credentials, also those that a proxy in front of the gateway adds."""

_CORS_HEADERS = tuple(
    f"access-control-{name}" for name in ("allow-origin", "allow-methods", "allow-headers", "expose-headers")
)
"""Without a policy the gateway sets none, so browsers need the node's. None of these allows credentials."""

SNIFFED_BYTES = 32
"""How much of a body is awaited to distinguish JSON from an error page, if its content type does not."""


def process_lines(gateway: GatewaySpec) -> tuple[Words, ...]:
    """The program is not part of the guard's, because pools without a policy need it too."""
    if not gateway.screened:
        return ()
    return (words("lua-load-per-thread", gateway.paths.directory / PROGRAM.file_name),)


def map_entries(gateway: GatewaySpec) -> dict[str, dict[str, str]]:
    """The map lists the exceptions, so that a new node is screened from its first response."""
    if not gateway.screened:
        return {}
    nodes = (node for pool in gateway.screened for node in gateway.traffic_of(pool).chosen_nodes)
    return {UNSCREENED: dict.fromkeys(sorted(nodes), "1")}


def request_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Remove the headers that a third party must not get. The backend's trusted nodes lose them too: HAProxy chooses a
    node after the last rule, and may retry on any other."""
    if pool not in gateway.screened:
        return
    if gateway.guarded.of(pool) is None:  # this sends 100 Continue, as a policy's wait for the body does
        expects = cond("req.hdr(expect)", "-m", "found")
        timeout = f"{round(gateway.settings.gateway.client_timeout * 1000)}ms"
        yield words("http-request", "wait-for-body", "time", timeout, "at-least", 1, "if", *expects)
    kept = "sec-websocket-key|authorization"  # the module `credentials` decides about the latter
    parts = (*_CREDENTIALS, "expect")  # with Expect, a correct node would send an interim response
    # The regular expression costs several times as much as this search, and every browser sends a Referer.
    has_any = cond("req.hdr_names", "-m", "sub", *parts)
    yield words("http-request", "del-header", "Referer")
    yield words(
        "http-request", "del-header", f"^(?!({kept})$).*({'|'.join(parts)})", "-m", "reg", "if", *has_any
    )
    if gateway.traffic_of(pool).method_key is not None:  # such an API has one format
        yield words("http-request", "del-header", "Accept")
    yield words("http-request", "replace-value", "Accept-Encoding", "(?i)^(?!gzip|identity).+", "identity")


def inspection_lines(gateway: GatewaySpec, pool: str, lane: str, *, has_delay: bool) -> Iterator[Words]:
    """Have HAProxy retry after an invalid response. These must precede the lane's other checks of a response. `has_delay`:
    its other rules set the time for which a response is awaited."""
    if pool not in gateway.screened:
        return
    rule = ("tcp-response", "content")
    if not has_delay:
        yield words("tcp-response", "inspect-delay", INSPECT_DELAY)
    elif gateway.guarded.of(pool) is None:  # `hedging` sets it only for later versions
        yield words(".if", "!version_atleast(3.0)")
        yield words("tcp-response", "inspect-delay", INSPECT_DELAY)
        yield words(".endif")
    if gateway.traffic_of(pool).metered:
        has_limits = cond(
            f"{gateway.node},concat(/{VOLUNTEER}),map_str({map_reference(SECRETS)})", "-m", "found"
        )
        is_held_back = (*cond("status", quotas.REFUSED), *has_limits)
        yield words(*rule, f"set-var({Var.HELD_BACK})", "srv_name", "if", *is_held_back)
    # HAProxy suspends the rules until it can decide this condition, so the next one sees the body's beginning.
    has_begun = cond("res.body", "-m", "len", "ge", SNIFFED_BYTES)
    for is_mislabelled in _if_mislabelled(gateway, pool):
        yield words(*rule, f"set-var({Var.STORED})", "int(1)", "if", *is_mislabelled, *has_begun)
    is_due = (*cond("status", "-m", "found"), *_if_third_party(gateway))
    yield words(*rule, "lua.nodegate_discard_invalid", *_arguments(gateway, pool), "if", *is_due)
    if has_referrals(gateway, pool, lane):  # the other rules would take it for the node's own 502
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
    for is_mislabelled in _if_mislabelled(gateway, pool):  # a slow response has not been inspected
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
    """`API` of `screening.lua`."""
    traffic = gateway.traffic_of(pool)
    responses = traffic.responses
    assert responses is not None
    is_guarded = gateway.guarded.of(pool) is not None
    statuses = (*responses.statuses, *ERROR_STATUSES)
    headers = responses.headers if is_guarded else (*responses.headers, *_CORS_HEADERS)
    rules = quotas.REFUSAL_RULES if traffic.metered else ()
    lists = (statuses, responses.content_types, ERROR_TYPES, headers, rules)
    return words("|".join(",".join(map(str, each)) for each in lists))
