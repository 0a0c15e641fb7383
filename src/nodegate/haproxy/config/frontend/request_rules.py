"""All that HAProxy does with a request before it goes to a node, in this order.

HAProxy's rules know no jump, only an end: an answer, or an `allow` behind which no further rule of the frontend is run.
So the order is the program, and each place has its reason. Parts that a gateway does not need have no lines.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.backend.backends import milliseconds
from nodegate.haproxy.config.firewall import rules
from nodegate.haproxy.config.frontend import acme, log_format, pool_lookup, registration
from nodegate.haproxy.config.frontend.destinations import destination_lines
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_text, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.relay import grpc
from nodegate.haproxy.config.service_routes.rules import forwarding_lines


def request_rules(gateway: Gateway, *, speaks_grpc: bool, returned: bool = False) -> Iterator[Words]:
    """The rules of a frontend that knows who asks. `speaks_grpc`: it may be gRPC. `returned`: the requests come back from the service
    beside HAProxy, with the route that was found before, and perhaps a verdict."""
    settings, options = gateway.settings, gateway.settings.gateway
    # Whatever ends the rules, the request has a line in the log.
    yield from log_format.log_lines(gateway, returned=returned)
    if gateway.proxied:
        yield set_var(Var.CLIENT, f"var({Var.SESS_CLIENT})")
    if not gateway.everywhere:
        yield words("http-request", "deny", "deny_status", 405, "if", *cond("method", "CONNECT", "TRACE"))
    # An ACME server and the registration page are in no pool, and under no policy.
    yield from acme.frontend_lines(options)
    yield from registration.frontend_lines(settings)
    # The pool comes first of all that depends on it: the policy, and the path that the guard sees, which is the nodes' own.
    yield from pool_lookup.lookup_lines(gateway, returned=returned)
    if gateway.policies:
        # Before the first refusal, which a page of an allowed origin may read.
        yield from rules.cors_lines(gateway)
    if speaks_grpc:
        yield from grpc.call_lines(gateway)
    yield from _admission_lines(gateway, speaks_grpc=speaks_grpc, returned=returned)
    # After the last rule that reads what the client or a proxy said of itself: that is replaced here.
    yield from forwarding_lines(gateway)
    if gateway.policies:
        yield from rules.pass_lines(gateway, returned=returned)
    yield from _method_lines(gateway)
    yield from destination_lines(gateway, speaks_grpc=speaks_grpc, returned=returned)


def _admission_lines(gateway: Gateway, *, speaks_grpc: bool, returned: bool) -> Iterator[Words]:
    """Wait for the body, judge the request, and apply the client's limits."""
    options = gateway.settings.gateway
    # gRPC's calls are judged by their path, and a client that keeps its side of a stream open would have to wait for a refusal: their
    # bodies are waited for after that, so that they can be sent twice.
    late = bool(speaks_grpc and gateway.policies and not options.log_bodies)
    wait = words("http-request", "wait-for-body", "time", milliseconds(options.client_timeout))
    if late:
        yield (*wait, "unless", *grpc.is_here(gateway))
    elif gateway.policies or options.log_bodies:
        # The guard judges whole bodies only, and the log may show them.
        yield words("option", "http-buffer-request")
    if gateway.policies:
        yield from rules.judge_lines(gateway, returned=returned)
    if speaks_grpc and not returned:
        # Before the call is counted: that happens when it comes back from the relay.
        yield from grpc.relay_lines(gateway)
    if gateway.policies:
        yield from rules.limit_lines(gateway)
    if late:
        yield (*wait, "if", *grpc.is_here(gateway), *grpc.passes())


def _method_lines(gateway: Gateway) -> Iterator[Words]:
    """Find out the method where the choice of the lane depends on it and no guard does so."""
    for pool, key in gateway.method_keys.items():
        here = if_text(Var.POOL, pool)
        yield words("http-request", "wait-for-body", "time", "10s", "if", *here)
        yield set_var(Var.METHOD, f"req.body,json_query('$.{key}')", *here)
