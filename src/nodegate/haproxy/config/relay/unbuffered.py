"""Keeps slow uploads from occupying the nodes.

A REST or gRPC body that the guard does not inspect streams to its node once it fills HAProxy's buffer. The upload then
holds one of the node's few connection slots for as long as its client likes. So only a few such uploads at a time go
straight to a node. The others go to the relay, which first reads them completely, as it does all large JSON-RPC bodies.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.counters import TOTALS, TRACK_UNBUFFERED
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    IS_GRPC_POOL,
    cond,
    from_guard,
    guard_flag,
    if_found,
    if_guard,
    set_var,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.relay import grpc
from nodegate.haproxy.contract.decision import DecisionField, Outcome, Part, Rules
from nodegate.haproxy.contract.variables import Var
from nodegate.model.clients import DEFAULT_MAX_CONCURRENT

MAX_DIRECT = 4
"""The most uploads that may stream straight to nodes at the same time. Further ones go through the relay."""

MAX_RELAYED_REST_BYTES = 2**20
"""The largest REST body that is handed to the relay. Larger ones could exceed a client's share of the relay's
memory."""

_SMALL_BODY_BYTES = 2048
"""The size up to which a body never fills HAProxy's buffer, even together with the largest headers."""

_KEY = "unbuffered"
"""The key in the stick table `TOTALS` under which the uploads that exceed HAProxy's buffer are counted."""

_TRACK = ("http-request", f"track-sc{TRACK_UNBUFFERED}", f"str({_KEY})", "table", TOTALS, "if")
_ARE_TOO_MANY = cond(f"sc_conn_cur({TRACK_UNBUFFERED})", "gt", MAX_DIRECT)


def handover_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that send an upload which exceeds HAProxy's buffer to the relay, while too many others stream to
    nodes. They must follow the wait for the body."""
    policies = [
        policy
        for policy in gateway.policies
        if policy.is_rest and any(lane.concurrency for lane in policy.lanes.values())
    ]
    if not policies:
        return
    yield set_var(Var.BUFFERED, "req.body_len", *_if_eligible())
    if gateway.grpc:
        yield from _grpc_lines()
    is_incomplete = (*if_found(Var.BUFFERED), *cond(f"req.body_size,sub({Var.BUFFERED})", "gt", 0))
    fits_relay = cond("req.body_size", "le", MAX_RELAYED_REST_BYTES)
    # Methods with their own rate limit bypass the relay, because that limit would count both trips through HAProxy.
    has_no_rate = ("!", *cond(guard_flag(DecisionField.RULES), "-m", "str", Rules.RATE_LIMITS))
    for policy in policies:
        yield words(*_TRACK, *is_incomplete, *fits_relay, *has_no_rate, *gateway.under(policy))
    yield set_var(Var.DECISION, f"var({Var.DECISION}),regsub(^..,{Outcome.FAN_OUT})", *_ARE_TOO_MANY)


def _if_eligible() -> Words:
    """Return the condition that an admitted request may exceed HAProxy's buffer, and can go through the relay without
    harm to its client.

    A request through the relay counts twice towards the concurrency limit, so clients with a low limit bypass the
    relay. Clients that are exempt from limits bypass it too.
    """
    return (
        *cond("req.body_len", "gt", _SMALL_BODY_BYTES),
        *grpc.if_admitted(),
        *if_guard(Part.ACCOUNT),
        *cond(from_guard(Part.CONCURRENT), "ge", DEFAULT_MAX_CONCURRENT),
    )


def _grpc_lines() -> Iterator[Words]:
    """Yield the rules that count large gRPC uploads, and send those beyond `MAX_DIRECT` to the relay. A gRPC call has
    no Content-Length, so it counts as large if its body and metadata nearly fill HAProxy's buffer."""
    is_call = (*if_found(Var.BUFFERED), IS_GRPC_POOL)
    for sample in ("req.hdrs", "url"):
        yield set_var(Var.BUFFERED, f"{sample},length,add({Var.BUFFERED})", *is_call)
    yield words(*_TRACK, *is_call, *cond(f"var({Var.BUFFERED})", "gt", MAX_BUFFERED_BYTES))
    yield from grpc.late_relay_lines(*_ARE_TOO_MANY)
