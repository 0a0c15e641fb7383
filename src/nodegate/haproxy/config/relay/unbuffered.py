"""Keeps slow uploads from occupying the nodes.

A REST or gRPC body that the guard does not inspect streams to its node once it fills HAProxy's buffer. It then takes one
of the node's few slots for as long as its client likes. So only one such upload at a time goes directly. The relay reads
the others completely, as it does all large JSON-RPC bodies.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.haproxy.config.firewall.counters import OPEN_REQUESTS, TRACK_UNBUFFERED
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    IS_GRPC_POOL,
    cond,
    if_guard,
    set_var,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.relay import grpc
from nodegate.haproxy.contract.decision import Outcome, Part
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.haproxy.contract.variables import Var

_KEY = "unbuffered"
"""The key in `OPEN_REQUESTS` under which these uploads are counted."""


def handover_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Yield the rules that send such an upload to the relay while another is under way. They must follow the wait for
    the body. Clients that are exempt from limits keep the direct way."""
    policies = [
        policy
        for policy in gateway.policies
        if policy.is_rest and any(lane.concurrency for lane in policy.lanes.values())
    ]
    if not policies:
        return
    is_large = (
        *cond("req.body_len", "gt", MAX_BUFFERED_BODY_BYTES),
        *grpc.if_admitted(),
        *if_guard(Part.ACCOUNT),
    )
    is_incomplete = cond(f"req.body_size,sub({Var.RECEIVED})", "gt", 0)
    is_not_alone = cond(f"sc_conn_cur({TRACK_UNBUFFERED})", "gt", 1)
    track = ("http-request", f"track-sc{TRACK_UNBUFFERED}", f"str({_KEY})", "table", OPEN_REQUESTS, "if")
    if gateway.grpc:  # a call does not announce its size
        yield words(*track, *is_large, IS_GRPC_POOL)
        yield from grpc.late_relay_lines(*is_not_alone)
    yield set_var(Var.RECEIVED, "req.body_len")
    for policy in policies:
        yield words(*track, *is_incomplete, *is_large, *gateway.under(policy))
    yield set_var(Var.DECISION, f"var({Var.DECISION}),regsub(^..,{Outcome.FAN_OUT})", *is_not_alone)
