"""gRPC: what goes by way of the service beside HAProxy, and how it comes back.

A gRPC answer ends with its status, behind the messages. HAProxy passes that on, but can neither write it itself, once an
answer has begun, nor show it to browsers, which speak gRPC-Web. So a service (`nodegate.relay.grpc`) has all calls by
gRPC-Web, the streams that stay open for days, and calls for what only some nodes still have. It sends each call back as plain gRPC, through a listener of its own,
where it is judged, counted, logged and sent on like any other request of its client.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.haproxy.config.backend.error_responses import Style, http_errors
from nodegate.haproxy.config.firewall.policies import limit
from nodegate.haproxy.config.firewall.rules import is_banned
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import (
    cond,
    decided,
    if_found,
    if_text,
    of_line,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Backend, Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.relay.handover import own_service
from nodegate.haproxy.config.relay.headers import CALL, CLIENT, GRPC, MOST, OLDER, STREAM, WHO
from nodegate.haproxy.config.relay.subscriptions import most_key
from nodegate.haproxy.guard.verdict import Outcome, RefusalField

BACKEND = "grpc:"
"""The backend of the service. Its server is no node."""

FRONTEND = "grpc"
"""The frontend for the calls that the service sends back."""

STREAMS = 50
"""Calls at once on one HTTP/2 connection. gRPC's clients have one connection for all their calls, and some of these stay
open."""

EXPOSED = "grpc-status, grpc-message, grpc-status-details-bin, *"
"""What pages may read of an answer: also all headers that nodes bring."""


def is_here(gateway: Gateway) -> Words:
    """The condition that a request is for a pool whose nodes speak gRPC."""
    return if_text(Var.POOL, *gateway.grpc)


def passes() -> Words:
    """The condition that a call goes to a node: neither the guard nor a rule refuses it."""
    return (*decided(Outcome.ALLOWED, Outcome.ASIDE, Outcome.FURTHER), *unless_found(Var.RULE))


def call_lines(gateway: Gateway) -> Iterator[Words]:
    """Turn HAProxy's own responses into trailers-only responses in the client's protocol, and let pages read the status."""
    rule, here = "http-after-response", is_here(gateway)
    web = cond("req.hdr(content-type)", "-i", "-m", "beg", "application/grpc-web")
    yield set_var(Var.GRPC_WEB, "req.hdr(content-type)", *here, *web)
    own = (*cond("res.hdr(grpc-status)", "-m", "found"), "!", *cond("res.hdr(content-type)", "-m", "found"))
    yield words(rule, "set-status", 200, "if", *own)
    yield words(rule, "set-header", "content-type", f"%[var({Var.GRPC_WEB},application/grpc)]", "if", *own)
    yield words(
        rule, "set-header", "Access-Control-Expose-Headers", EXPOSED, "if", *if_found(Var.CORS), *here
    )


def relay_lines(gateway: Gateway) -> Iterator[Words]:
    """Hand gRPC-Web calls and streams to the relay, and calls for pruned data while the nodes differ in their history. Calls
    that the guard refuses and calls of banned clients stay here, so the relay never reads their bodies. The call that comes
    back is judged in full, counted and logged."""
    traffic = [gateway.traffic_of(pool) for pool in gateway.grpc]
    lasting = sorted({path for each in traffic for path in each.lasting})
    historic = sorted({path for each in traffic for path in each.historic})
    posted, handed = (*is_here(gateway), *cond("method", "POST")), if_found(Var.GRPC)
    yield set_var(Var.GRPC, f"str({CALL})", *posted, *if_found(Var.GRPC_WEB))
    for pool in gateway.grpc:
        if historic and HISTORY_LANE in gateway.guarded.lanes(pool):
            differ = cond(f"nbsrv(pool_{pool}:{HISTORY_LANE})", "gt", 0)
            asked = (*cond("path", *historic), *if_text(Var.POOL, pool))
            yield set_var(Var.GRPC, f"str({CALL})", *posted, *asked, *differ)
    if lasting:
        yield set_var(Var.GRPC, f"str({STREAM})", *posted, *cond("path", *lasting))
    if gateway.policies:
        keep = ("http-request", f"unset-var({Var.GRPC})", "if", *handed)
        # The size limit applies to the decoded body: base64 is a third larger.
        too_large = cond(f"var({Var.LINE}),field({RefusalField.RULE},|)", "-m", "str", "body-size")
        yield words(*keep, *decided(Outcome.REFUSED), "!", *too_large)
        yield words(*keep, *is_banned(gateway))
    yield words("http-request", "set-log-level", "silent", "if", *handed)
    yield words("http-request", "allow", "if", *handed)


def backends(gateway: Gateway) -> tuple[Backend, ...]:
    """The service, which says itself how long a call may take: as long as its second way through HAProxy."""
    if not gateway.grpc:
        return ()
    lines = (
        words("timeout", "server", "1d"),
        words("http-reuse", "always"),
        *http_errors(Style.GRPC),
    )
    headers = {
        GRPC: f"%[var({Var.GRPC})]",
        WHO: f"%[var({gateway.who if gateway.policies else Var.SESS_CLIENT})]",
        # The peer, even if it is a proxy: the call comes back with that proxy's headers, and is judged by them.
        CLIENT: f"%[var({Var.SESS_CLIENT})]",
    }
    return (own_service(BACKEND, gateway, headers, *lines),)


def return_lines(gateway: Gateway) -> Iterator[Words]:
    """Take from a call that comes back whether the nodes with the longest history are to answer it. Tell the service who a call
    counts for, and how many streams he may have. Trusted clients count for nobody."""
    yield set_var(Var.GRPC, f"req.hdr({OLDER})")
    rule, counted = ("http-after-response", "set-header"), cond(of_line("account"), "-m", "found")
    if gateway.policies:
        yield words(*rule, WHO, f"%[{of_line('account')}]", "if", *counted)
    for policy in gateway.policies:
        most = limit(f"str({most_key(policy.name)})")
        yield words(*rule, MOST, f"%[{most}]", "if", *counted, *gateway.under(policy))
