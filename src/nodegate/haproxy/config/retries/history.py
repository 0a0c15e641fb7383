"""Reads of pruned data: HAProxy asks the relay about a response that may lack old data, unless its node has all of the
pool's history.

The client's sticky node is tried first, because it knows best what the client has just sent. REST reports "not found"
with a 404, other protocols in the body. gRPC calls need none of these rules: they pass through the relay, which checks
their responses itself."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nodegate.haproxy.config.backend.credentials import lane_rules
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    acl_lines,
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
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.referrals import NOT_FOUND
from nodegate.haproxy.contract.variables import Var
from nodegate.model.lanes import HISTORY_LANE, LaneConfig, backend_name
from nodegate.model.runtime_maps import HAS_HISTORY, HAS_STATE, HOLDINGS, SERVED

IS_HISTORIC = if_found(Var.HISTORIC)
"""The condition that the request reads data which some nodes may have pruned. Such a request may be retried at a node
with more history."""

IS_UNREAD = (*unless_found(Var.HAS_EXECUTOR), *cond(from_guard(Part.ROUTE), "-m", "str", Route.HELD))
"""The condition that a request went straight to a node, although the guard had marked it for the relay to buffer and
check its whole response (`Route.HELD`)."""

_MUTATION = "mutation"
"""The GraphQL keyword of a write. A request whose body contains it is never retried at a node with more history."""


def map_entries(gateway: GatewaySpec) -> dict[str, dict[str, str]]:
    """Return the initial entries of HAProxy's map of pools whose nodes keep different amounts of history. IRI pools are
    listed from the start, because their nodes do not report how much they keep. The daemon adds other pools at runtime
    (`planner.holdings`)."""
    lanes = {pool: lane for pool in gateway.pools if (lane := gateway.guarded.lanes(pool).get(HISTORY_LANE))}
    if not lanes and not any(policy.outage_lookups for policy in gateway.policies):
        return {}
    return {HOLDINGS: {pool: SERVED for pool, lane in lanes.items() if not lane.feature}}


def entry(key: str) -> str:
    """The sample for the value in the map `HOLDINGS` whose key is the sample `key`."""
    return f"{key},map_str({map_reference(HOLDINGS)})"


def if_nodes_differ(pool: str) -> Words:
    """The condition that some of a pool's nodes keep less data than another node, even one that is down."""
    return cond(entry(f"str({pool})"), "-m", "found")


def if_node_has(pool: str, data: str) -> Words:
    """Return the condition that no node of the pool keeps more old data than the responding node. `data` selects what
    is compared: the chain's history (`HAS_HISTORY`) or its state (`HAS_STATE`)."""
    return cond(entry(f"srv_name,concat(/{pool})"), "-m", "sub", data)


def methods_of(gateway: GatewaySpec, pool: str, lane: str) -> tuple[str, ...]:
    """The lane's methods that read prunable history. Empty for gRPC, whose responses the relay checks."""
    config = gateway.guarded.lanes(pool).get(lane)
    if gateway.guarded.of(pool) is None or config is None or gateway.traffic_of(pool).grpc:
        return ()
    return config.historic


def destination_lines(gateway: GatewaySpec) -> Iterator[Words]:
    """Rules that send requests for lists which start at the oldest item (`oldest_first` in the policy) to the
    least-pruned nodes, while some nodes have more history than others."""
    for pool in gateway.pools:
        backend = backend_name(pool, HISTORY_LANE)
        for config in gateway.guarded.lanes(pool).values():
            for method, lists in config.oldest_first:
                acl = f"oldest_first:{pool}:{method}"
                yield from acl_lines(acl, "req.body", "sub", lists)
                yield from lane_rules(
                    gateway,
                    backend_name(pool),
                    HISTORY_LANE,
                    *if_outcome(Outcome.OTHER_LANE, Outcome.EXTRA_RULES),
                    *if_equals(Var.POOL, pool),
                    *cond(f"nbsrv({backend})", "gt", 0),
                    *cond(entry(f"str({pool})"), "-m", "str", SERVED),
                    *cond(from_guard(Part.METHOD), "-m", "str", method),
                    acl,
                )


def request_lines(pool: str, config: LaneConfig, *, is_rest: bool) -> tuple[Words, ...]:
    """Rules that mark a request as a read of prunable history, and keep its headers for a retry. They do nothing while
    all nodes have the same history, because "not found" is then final."""
    is_historic = (
        *if_nodes_differ(pool),
        "historic",
        *cond("req.body_size", "le", MAX_BUFFERED_BYTES),
        *(("!", *cond("req.body", "-m", "sub", _MUTATION)) if is_rest else ()),
    )
    return (
        *_method_acl("historic", config.historic),
        set_var(Var.HISTORIC, "int(1)", *is_historic),
        set_var(Var.HEADERS, "req.hdrs", *IS_HISTORIC),
        words("http-request", "del-header", "Accept-Encoding", "if", *IS_HISTORIC, *cond("method", "POST")),
        *_hidden_gap_lines(config),
    )


def _hidden_gap_lines(config: LaneConfig) -> Iterator[Words]:
    """Yield the rules that flag requests for which a pruned node may silently return an incomplete result, such as a
    list without its oldest items."""
    if config.paged:
        yield from _method_acl("paged", config.paged)
        yield set_var(Var.MAY_HIDE_GAP, "int(1)", *IS_HISTORIC, "paged")
    if config.partial:
        yield set_var(Var.MAY_HIDE_GAP, "int(1)", *IS_HISTORIC, *IS_UNREAD)
    for method, lists in config.oldest_first:
        acl = f"oldest_first:{method}"
        yield from acl_lines(acl, "req.body", "sub", lists)
        yield set_var(Var.MAY_HIDE_GAP, "int(1)", *IS_HISTORIC, *_if_method(method), acl)


def review_rules(pool: str, config: LaneConfig, referrals: Referrals) -> Iterator[Words]:
    """Rules that detect signs of pruned data in a response, and ask the relay to examine it."""
    is_ok = cond("status", 200)
    is_unread = (*is_ok, *unless_found(Var.HAS_EXECUTOR)) if config.partial else is_ok
    signs = [
        cond("status", 404),
        (*cond("method", "POST"), *is_ok, *cond("res.body", "-m", "reg", f'{NOT_FOUND}|"errors?"')),
        (*if_found(Var.MAY_HIDE_GAP), *is_unread),
        *(
            (*_if_method(method), *is_unread, "!", *cond("res.body", "-m", "sub", f'"{field}"'))
            for method, field in config.dated
        ),
        *(
            (
                *_if_method(method),
                *is_unread,
                "!",
                *cond("res.body", "-m", "sub", f'"{field}"'),
                *_if_set(option),
            )
            for method, option, field in config.requested
        ),
    ]
    causes = [("!", *if_node_has(pool, HAS_HISTORY), *sign) for sign in signs]
    if config.state_indexed:
        yield from _method_acl("state_indexed", config.state_indexed)
        causes.append(("state_indexed", *is_ok, "!", *if_node_has(pool, HAS_STATE)))
    # Each sign of pruning gets its own rule, because a combined rule would exceed HAProxy's limit on the words in a
    # line.
    for cause in causes:
        yield words(
            "tcp-response", "content", f"set-var({Var.MAY_LACK})", "srv_name", "if", *IS_HISTORIC, *cause
        )
    yield referrals.review("history", *if_found(Var.MAY_LACK))


def counting_acl(config: LaneConfig) -> Iterator[Words]:
    """Define the ACL for methods whose results may be partial. It must precede any rule that uses
    `counting_conditions`."""
    return _method_acl("partial", config.partial)


def counting_conditions(pool: str) -> tuple[Words, ...]:
    """Alternative conditions under which a response may be cached, in a lane where pruned nodes may return partial
    results: the request reads no prunable data, its method never has partial results, or the node has the pool's full
    history. Other responses must not be cached, because the relay may yet discard them as incomplete."""
    return (unless_found(Var.HISTORIC), ("!", "partial"), if_node_has(pool, HAS_HISTORY))


def _method_acl(name: str, methods: Sequence[str]) -> Iterator[Words]:
    return acl_lines(name, from_guard(Part.METHOD), "str", methods)


def _if_set(option: str) -> Words:
    return cond(f"var({Var.RESEND})", "-m", "reg", f'"{option}"[[:space:]]*:[[:space:]]*true')


def _if_method(method: str) -> Words:
    return cond(from_guard(Part.METHOD), "-m", "str", method)
