"""Reads of pruned data: "not found" is referred to the relay, which asks the least-pruned nodes.

The client's own node is tried first, because it knows best what the client has just sent. REST reports "not found" with a
404, other protocols in the body. For gRPC, the relay has the request from the start.
"""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.common.model.lanes import HISTORY_LANE, LaneConfig, backend_name
from nodegate.haproxy.config.backend.credentials import lane_rules
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_equals,
    if_found,
    if_outcome,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.retries.referrals import Referrals
from nodegate.haproxy.contract.decision import Outcome, Part, Route
from nodegate.haproxy.contract.referrals import NOT_FOUND
from nodegate.haproxy.contract.variables import Var

IS_HISTORIC = if_found(Var.HISTORIC)
"""The condition that the request reads what some nodes may have pruned. It may then be sent again."""

_MUTATION = "mutation"
"""A GraphQL query with this word may change the chain."""


def methods_of(gateway: GatewaySpec, pool: str, lane: str) -> tuple[str, ...]:
    """The lane's methods to which the following rules apply."""
    config = gateway.guarded.lanes(pool).get(lane)
    if gateway.guarded.of(pool) is None or config is None or gateway.traffic_of(pool).grpc:
        return ()
    return config.historic


def destination_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Send the requests with a word of `oldest_first` to the least-pruned nodes, while some have more than others."""
    for pool in gateway.pools:
        backend = backend_name(pool, HISTORY_LANE)
        for config in gateway.guarded.lanes(pool).values():
            for method, lists in config.oldest_first:
                acl = f"oldest_first:{pool}:{method}"  # a rule has no room for a long list
                yield words("acl", acl, "req.body", "-m", "sub", *lists)
                yield from lane_rules(
                    gateway,
                    backend_name(pool),
                    HISTORY_LANE,
                    *if_outcome(Outcome.OTHER_LANE, Outcome.EXTRA_RULES),
                    *if_equals(Var.POOL, pool),
                    *cond(f"nbsrv({backend})", "gt", 0),
                    *cond(from_guard(Part.METHOD), "-m", "str", method),
                    acl,
                )


def request_lines(pool: str, config: LaneConfig) -> tuple[Words, ...]:
    """While no node has more history than the others, "not found" is final."""
    is_historic = (
        *cond(from_guard("method"), "-m", "str", *config.historic),
        *cond(f"nbsrv(pool_{pool}:{HISTORY_LANE})", "gt", 0),
        *cond("req.body_size", "le", MAX_BUFFERED_BYTES),
        "!",
        *cond("req.body", "-m", "sub", _MUTATION),
    )
    return (
        set_var(Var.HISTORIC, "int(1)", *is_historic),
        set_var(Var.HEADERS, "req.hdrs", *IS_HISTORIC),
        words("http-request", "del-header", "Accept-Encoding", "if", *IS_HISTORIC, *cond("method", "POST")),
        *_hidden_gap_lines(config),
    )


def _hidden_gap_lines(config: LaneConfig) -> Iterator[Words]:
    """Have the relay choose the first node for a page, and for a response that the executor will not read."""
    if config.paged:
        is_page = cond(from_guard(Part.METHOD), "-m", "str", *config.paged)
        yield set_var(Var.MAY_HIDE_GAP, "int(1)", *IS_HISTORIC, *is_page)
    if config.partial:
        is_held = cond(from_guard(Part.ROUTE), "-m", "str", Route.HELD)
        yield set_var(Var.MAY_HIDE_GAP, "int(1)", *IS_HISTORIC, *unless_found(Var.HAS_EXECUTOR), *is_held)


def review_rule(referrals: Referrals) -> Words:
    """The relay looks an error up in the policy's table."""
    in_body = (
        *cond("method", "POST"),
        *cond("status", 200),
        *cond("res.body", "-m", "reg", f'{NOT_FOUND}|"error"'),
    )
    return referrals.review("history", *IS_HISTORIC, *cond("status", 404), "or", *IS_HISTORIC, *in_body)
