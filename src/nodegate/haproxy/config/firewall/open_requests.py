"""The limits on the requests that an address has open, checked as soon as a request's headers have arrived.

A policy's limits apply only to complete requests, but an incomplete one already holds buffers. Two kinds of request
count here: uploads, whose body has not arrived with the headers, and all HTTP/2 requests, because one connection
carries many. Other requests are bounded by the limits on connections. A request counts until its response is sent.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config import buffers
from nodegate.haproxy.config.firewall import connections, uploads
from nodegate.haproxy.config.firewall.counters import (
    OPEN_REQUESTS,
    REFUSED_CONNECTIONS,
    TOTALS,
    TRACK_OPEN,
    TRACK_OPEN_ALL,
    TRACK_REFUSED_CONNECTION,
    TRACK_UPLOAD,
    UPLOADS,
)
from nodegate.haproxy.config.firewall.crowding import FEW, USUAL, if_crowding_out
from nodegate.haproxy.config.firewall.policies import LIMITS
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    any_of,
    cond,
    if_found,
    set_var,
    set_var_fmt,
    unless_found,
)
from nodegate.haproxy.config.language.responses import JSON, UNCACHED, return_action
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract import errors, headers
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var
from nodegate.model.clients import DEFAULT_MAX_CONCURRENT

ALL_ADDRESSES = "requests"
"""The key in the stick table `TOTALS` under which the open requests of all addresses are counted."""

UPLOADS_FACTOR = 2
DEFAULT_MAX_UPLOADS = UPLOADS_FACTOR * DEFAULT_MAX_CONCURRENT
"""The number of open requests above which an address may begin no further upload. A higher `gateway.maxconn` or
`client.max_concurrent` raises this limit."""

BUSY_SHARE = 1 / 2
"""The share of the request capacity above which each address is limited to `USUAL` open requests. This keeps a few
greedy addresses from using up the capacity before others have got that many."""

OVERFULL_FACTOR = 3 / 2
"""The multiple of the request capacity above which each address may have only one open request. The other limits do not
prevent such a total, if very many addresses have a few requests each."""

IS_HTTP2 = cond("fc_http_major", "eq", 2)

_EARLY = ("tcp-request", "content")

_COUNTED_KINDS = (if_found(Var.UPLOAD), IS_HTTP2)

_UPLOAD_ENTRY = (
    f"%rt|%[var({Var.POSTPONED},0)]|%[req.fhdr_cnt(x-api-key)]|%[req.fhdr_cnt(authorization)]|%[pathq,length]"
)
"""The log format of the part of an upload's stick table key that follows the client's address. `protocol.uploads`
parses it."""


def busy_level(capacity: int, maxconn: int) -> int:
    """Return the total of open requests above which each address is limited to `USUAL`."""
    # The level has lower bounds: with little memory, half of the capacity would be too few requests for the many
    # clients behind a NAT plus all other clients.
    return max(int(capacity * BUSY_SHARE), connections.kept_of(maxconn), min(USUAL, capacity))


def early_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the `tcp-request content` rules that count an open request for its address. In that rule set, unlike in
    `http-request`, one `accept` lets the many requests that are not counted skip all of these rules."""
    if not gateway.policies:
        return
    yield from uploads.detection_lines()
    if not gateway.settings.gateway.trusted_proxies:
        yield words(*_EARLY, "accept", "unless", *any_of(_COUNTED_KINDS))
        yield from map(_as_early, _counting_rules(gateway))


def _as_early(rule: Words) -> Words:
    """Turn an `http-request` rule into the same `tcp-request content` rule."""
    assert rule[0] == "http-request"
    return (*_EARLY, *rule[1:])


def proxied_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that count an open request on a gateway with trusted proxies. They must follow the rules that
    read the client's address from the proxy's header."""
    if gateway.policies and gateway.settings.gateway.trusted_proxies:
        yield from _counting_rules(gateway)


def _counting_rules(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the `http-request` rules that count an open request for its address, and refuse it by setting `Var.RULE` if
    the address has too many."""
    is_counted = if_found(Var.HOLDER)
    is_refused = if_found(Var.RULE)
    yield from uploads.postponing_lines(gateway, f"var({_address(gateway)})")
    yield from _holder_lines(gateway)
    yield _track(TRACK_OPEN, f"var({Var.HOLDER})", OPEN_REQUESTS, *is_counted)
    yield _track(TRACK_OPEN_ALL, f"str({ALL_ADDRESSES})", TOTALS, *is_counted)
    yield set_var(Var.HELD, f"sc_conn_cur({TRACK_OPEN})", *is_counted)
    for is_over_limit in _limit_conditions(gateway):
        yield set_var(Var.RULE, f"str({errors.OPEN_REQUESTS_RULE})", *is_over_limit)
    yield set_var_fmt(Var.REASON, errors.OPEN_REQUESTS_REASON, *is_refused)
    yield set_var(Var.VERDICT, "str(refused)", *is_refused)
    yield _track(TRACK_REFUSED_CONNECTION, f"var({Var.HOLDER})", REFUSED_CONNECTIONS, *is_refused)
    entry = f"%[var({_address(gateway)})]|{_UPLOAD_ENTRY}"
    yield set_var_fmt(Var.UPLOAD_ENTRY, entry, *is_counted, *if_found(Var.UPLOAD), *unless_found(Var.RULE))
    yield _track(TRACK_UPLOAD, f"var({Var.UPLOAD_ENTRY})", UPLOADS, *if_found(Var.UPLOAD_ENTRY))


def _address(gateway: GatewaySpec) -> Var:
    """Return the variable with the client's address. It reflects only the gateway's trusted proxies, not those that a
    policy lists, because the request's policy is not known yet."""
    return Var.CLIENT if gateway.settings.gateway.trusted_proxies else Var.SESS_CLIENT


def _holder_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that set `Var.HOLDER` to the client's address or IPv6 network, if the request counts towards its
    open requests. Addresses that are exempt from the connection limits are exempt here too."""
    if not gateway.settings.gateway.trusted_proxies:
        yield set_var(Var.HOLDER, f"var({Var.SESS_CLIENT_NETWORK})", *if_found(Var.SESS_CONNECTIONS))
        return
    client = f"var({Var.CLIENT})"
    yield set_var(Var.HOLDER, f"{client},ipmask(32,64),concat()", *any_of(_COUNTED_KINDS))
    for is_exempt in connections.exemptions(gateway, client):
        yield words("http-request", f"unset-var({Var.HOLDER})", "if", *if_found(Var.HOLDER), *is_exempt)


def _limit_conditions(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield conditions, any of which means that the address has too many open requests."""
    options = gateway.settings.gateway
    capacity = buffers.request_capacity(gateway)
    held = f"var({Var.HELD})"
    total = f"sc_conn_cur({TRACK_OPEN_ALL})"
    concurrent = f"str(concurrent),map_str_int({map_reference(LIMITS)},0)"
    exceeds_policies = cond(f"{concurrent},mul({UPLOADS_FACTOR}),sub({Var.HELD})", "lt", 0)
    yield (
        *cond(held, "gt", max(options.maxconn, DEFAULT_MAX_UPLOADS)),
        *if_found(Var.UPLOAD),
        *exceeds_policies,
    )
    yield (*cond(held, "gt", USUAL), *cond(total, "gt", busy_level(capacity, options.maxconn)))
    yield if_crowding_out(Var.HELD, total, capacity)
    yield (*cond(held, "gt", 1), *cond(total, "gt", int(capacity * OVERFULL_FACTOR)))
    # Refuse a large upload if the relay has repeatedly lacked memory for this address's large uploads. That spares the
    # relay's CPU.
    is_large = (
        *if_found(Var.UPLOAD),
        "!",
        *cond("req.hdr_val(content-length)", "le", MAX_BUFFERED_BODY_BYTES),
    )
    yield (*cond(held, "gt", FEW), *cond(f"sc_gpc0_rate({TRACK_OPEN})", "gt", FEW), *is_large)
    # Limit a proxied client's share of the gateway's connections. Each upload through an HTTP/1 proxy takes one of the
    # proxy's connections, which are exempt from the limits per address.
    if options.trusted_proxies:
        is_proxied = (*unless_found(Var.SESS_CONNECTIONS), "!", *IS_HTTP2)
        yield (*if_crowding_out(Var.HELD, "fe_conn", options.maxconn), *is_proxied)


def response_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that respond with 429 if the address has too many open requests, and that count the responses to
    uploads. They must precede every other rule that responds or waits."""
    rule, reason = errors.OPEN_REQUESTS_RULE, errors.OPEN_REQUESTS_REASON
    refused = if_found(Var.RULE)
    fields = UNCACHED | {headers.RULE: rule, "Retry-After": "1"}
    body = errors.body(errors.Style.PLAIN, 429, f"{reason} (rule {rule})")
    if gateway.grpc:
        status = {"grpc-status": errors.GRPC_CODES[429], "grpc-message": f"{reason} (rule {rule})"}
        trailers_only = return_action(200, fields | status | {"content-type": "%[req.hdr(content-type)]"})
        is_grpc = cond("req.hdr(content-type)", "-i", "-m", "beg", "application/grpc")
        yield words("http-request", *trailers_only, "if", *refused, *is_grpc)
    # An HTTP/2 client could keep a response with a body in HAProxy's memory, by not opening its flow control window.
    yield words("http-request", *return_action(429, fields), "if", *refused, *IS_HTTP2)
    yield words("http-request", *return_action(429, fields, JSON, "string", body), "if", *refused)
    is_given_up = cond(f"res.hdr({headers.RULE})", "-m", "str", *errors.LARGE_BODY_ERRORS)
    yield words(
        "http-after-response", f"sc-inc-gpc0({TRACK_OPEN})", "if", *if_found(Var.HOLDER), *is_given_up
    )
    # Mark an upload once it has a response, so that the daemon does not end it as a slow upload. An event stream, for
    # example, stays open for long after its request is complete.
    yield words("http-after-response", f"sc-inc-gpc0({TRACK_UPLOAD})")


def _track(slot: int, key: str, table: str, *when: str) -> Words:
    # This condition is always true. Without a condition on the request, HAProxy warns that the rule belongs to the
    # connection.
    is_request = cond("req.ver", "-m", "found")
    return words("http-request", f"track-sc{slot}", key, "table", table, "if", *when, *is_request)
