"""API keys in HAProxy's rules: moving a key to X-Api-Key, charging it, and keeping it away from nodes.

The guard finds and checks the key (`guard/keys/`). Most requests without a key skip these rules, through an earlier
`http-request allow`.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.counters import KEYLESS, STREAMED, TRACK_STREAMED, TRACK_TUNNEL, TUNNELS
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_equals,
    if_found,
    if_lane,
    if_outcome,
    set_var,
    set_var_fmt,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract import frontends
from nodegate.haproxy.contract.decision import Outcome
from nodegate.haproxy.contract.headers import CHARGED, RULE
from nodegate.haproxy.contract.samples import SETTLE
from nodegate.haproxy.contract.variables import Var
from nodegate.model.api_keys import KEY_PREFIX, POOL_KEY_PREFIX
from nodegate.model.lanes import SUBSCRIPTIONS_LANE

HEADER = "X-Api-Key"

_IS_CLIENT = ("!", *cond("fe_name", "-m", "str", *frontends.OF_RELAY))
"""The request has not come through one of the relay's frontends."""

MIN_TARGET_WITH_KEY = len("/?apikey=")
"""Bytes of the shortest path and query that can contain an API key, as in the guard's `credentials.splitTarget`.
Checking the length is cheaper than calling the guard."""

IF_POOL_KEY = cond(from_guard("account"), "-m", "sub", f"|key:{POOL_KEY_PREFIX}")
"""The condition that the request comes from another operator's gateway, which uses this gateway as a third-party node
and has a valid API key for that. The key stands for many clients, whom the other gateway limits and bans itself."""


def _for_pool(sample: str, converter: str) -> str:
    return f"{sample},concat(|,{Var.POOL}),nodegate_{converter}"


def moving_lines() -> Iterator[Words]:
    """Yield the rules that move an API key from the Authorization header or the URL to the header X-Api-Key. The relay
    and the cache look for it only there."""
    yield from extraction_lines()
    yield from header_lines()


def extraction_lines() -> Iterator[Words]:
    """Yield the rules that remove an API key from the Authorization header and the URL, and save it in a variable."""
    has_authorization = cond("req.hdr(authorization)", "-m", "found")
    yield set_var(Var.AUTHORIZATION_KEY, _for_pool("req.hdrs", "authorization_key"), *has_authorization)
    yield words("http-request", "del-header", "Authorization", "if", *if_found(Var.AUTHORIZATION_KEY))
    has_long_target = cond("pathq", "-m", "len", "ge", MIN_TARGET_WITH_KEY)
    yield set_var(Var.URL_KEY, _for_pool("pathq", "url_key"), *has_long_target)
    without_key = f"%[{_for_pool('pathq', 'url_without_key')}]"
    yield words("http-request", "set-pathq", without_key, "if", *if_found(Var.URL_KEY))


def header_lines() -> Iterator[Words]:
    """Put the API key that was found in the Authorization header or the URL into X-Api-Key."""
    for key in (Var.AUTHORIZATION_KEY, Var.URL_KEY):
        yield words("http-request", "set-header", HEADER, f"%[var({key})]", "if", *if_found(key))


def redaction_line() -> Words:
    """Return the rule that redacts API keys in headers other than X-Api-Key, before a node or the relay sees them. The
    request's key must already be in X-Api-Key."""
    leaking = cond(_for_pool("req.hdrs", "leaking_headers"), "-m", "found")
    return words("http-request", "lua.nodegate_redact_keys", "if", *leaking)


def removal_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that remove the API key from requests that go to a node. Requests for the relay keep it, because
    the relay passes it on when it sends their calls back through HAProxy.

    A WebSocket to a node is first recorded under its key, so that the daemon can close it if the key is revoked.
    """
    served = any(policy.subscriptions for policy in gateway.policies)
    to_node = ("!", *if_lane(SUBSCRIPTIONS_LANE)) if served else ()
    yield words("http-request", "del-header", HEADER, "if", *if_outcome(Outcome.EXTRA_RULES), *to_node)
    tunnelled = [policy.name for policy in gateway.policies if not policy.subscriptions]
    if not tunnelled:
        return
    here = () if gateway.uniform else if_equals(Var.POLICY, *tunnelled)
    upgrade = (*cond("req.hdr(upgrade)", "-m", "found"), *here)
    yield from stream_lines(*upgrade)
    yield words("http-request", "del-header", HEADER, "if", *if_found(Var.TUNNEL))


def stream_lines(*when: str) -> Iterator[Words]:
    """Yield the rules that record a WebSocket or event stream in a stick table, so that the daemon can close it if its
    API key is revoked. The entry names the key and HAProxy's stream id. The TCP connection would not do, because a
    proxy may send the streams of many keys over one.

    A client's stream without a key is recorded under its pool, so that it can be closed once keys are required."""
    keyed = ("!", *cond(from_guard("api_key"), "-m", "str", "--", "-"))
    yield set_var_fmt(Var.TUNNEL, f"{KEYLESS}%[var({Var.POOL})]|%rt", *when, *_IS_CLIENT)
    yield set_var_fmt(Var.TUNNEL, f"%[{from_guard('api_key')}]|%rt", *when, *keyed)
    yield _track_stream(TRACK_TUNNEL)


def unguarded_stream_lines(gateway: GatewaySpec, pool: str) -> Iterator[Words]:
    """Like `stream_lines`, for the WebSockets of a pool without a policy."""
    yield set_var_fmt(
        Var.TUNNEL, f"{KEYLESS}{pool}|%rt", *cond("req.hdr(upgrade)", "-m", "found"), *_IS_CLIENT
    )
    # Without a firewall, HAProxy has only its default counters, and all are free.
    yield _track_stream(TRACK_TUNNEL if gateway.policies else 0)


def _track_stream(counter: int) -> Words:
    return words(
        "http-request",
        f"track-sc{counter}",
        f"var({Var.TUNNEL})",
        "table",
        TUNNELS,
        "if",
        *if_found(Var.TUNNEL),
    )


def charging_lines(gateway: GatewaySpec, *when: str, returned: bool) -> Iterator[Words]:
    """Reserve the request's calls in its API key's quotas, or refuse the request if they exceed one. Calls that the
    relay sends for an already charged request are free, and so is a gRPC call's retry."""
    no_retry = unless_found(Var.GRPC) if gateway.grpc else ()
    is_new = ("!", *if_equals(Var.CHARGED, "charged"), *no_retry) if returned else ()
    yield set_var(Var.CHARGED, from_guard("charge"), *when, *is_new)
    yield set_var(Var.RULE, f"var({Var.CHARGED})", *cond(f"var({Var.CHARGED})", "-m", "beg", "key-"))


def settling_lines(*, returned: bool) -> tuple[Words, ...]:
    """Return the rules that count a request's calls in its API key's usage, if the response shows that they were
    served.

    - `returned`: the requests come from the relay, which counts the usage itself. HAProxy only reports, in a response
      header, what was reserved in the key's quotas.
    """
    has_receipt = cond(f"var({Var.CHARGED})", "-m", "beg", "charged:")
    if returned:
        receipt = f"%[status,concat(|,{Var.VERDICT}),concat(|,{Var.CHARGED}),nodegate_hand_over]"
        return (words("http-after-response", "set-header", CHARGED, receipt, "if", *has_receipt),)
    # A streamed response counts towards its API key's usage only if it completes, but no rule runs at its end. So it is
    # tracked in a stick table, where HAProxy counts a response that breaks off.
    is_streamed = (
        *has_receipt,
        "!",
        *cond("internal.htx.has_eom"),
        *cond("status", 200),
        *unless_found(Var.TUNNEL),
        "!",
        *cond("res.hdr(content-type)", "-m", "beg", "application/grpc", "text/event-stream"),
        "!",
        *cond(f"res.hdr({RULE})", "-m", "found"),
        "!",
        *cond("stopping"),
    )
    return (
        words(
            "http-response",
            f"track-sc{TRACK_STREAMED}",
            "lua.nodegate_bill_at_end",
            "table",
            STREAMED,
            "if",
            *is_streamed,
        ),
        words("http-after-response", f"set-var({Var.STORED})", SETTLE, "if", *if_found(Var.CHARGED)),
    )


def unguarded_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Refuse a request that carries one of the gateway's API keys to a pool without a policy: nothing would check the
    key there, and the node would get it."""
    if gateway.all_guarded or not (gateway.policies or gateway.screened):
        return
    for sample in ("url", "req.hdrs", "http_auth_user", "http_auth_pass"):
        has_key = (
            cond(sample, "-m", "sub", KEY_PREFIX),
            cond(sample, "-m", "reg", f"{KEY_PREFIX}[0-9A-Za-z]{{20}}"),
        )
        yield words(
            "http-request",
            "deny",
            "deny_status",
            403,
            "if",
            *unless_found(Var.POLICY),
            *has_key[0],
            *has_key[1],
        )
