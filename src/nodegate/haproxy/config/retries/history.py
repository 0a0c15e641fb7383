"""Reads of pruned data: on "not found", retry on the least-pruned nodes.

The client's own node is tried first, because it knows best what the client has just sent. HAProxy cannot retry on a
different set of nodes, so `history.lua` does it through an internal listener. REST reports "not found" with a 404, other
protocols in the body. All other responses are forwarded unchanged.
"""

from __future__ import annotations

from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.haproxy.config.firewall.policies import MAX_BUFFERED_BYTES, MAX_HISTORY_BYTES, GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import cond, from_guard, if_found, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.contract.variables import Var

FRONTEND = "history"

NOT_FOUND = "|".join(
    (
        r'"result": ?(null|\[\])',
        r'"status": ?"(VersionNotFound|ObjectNotExists)"',  # of versions of objects
        r'(,|\[)\{"digest": ?"[^"]*"\}',  # of transactions in a list
        r'"data": ?\{[^{}\[\]]*: ?null',  # GraphQL
        "(9{99}){27}",  # IRI, of a transaction
    )
)
"""Matches a result that means "not found". For errors, the policy's error table decides."""

_MUTATION = "mutation"
"""A GraphQL query with this word may change the chain."""

BODY_TIMEOUT = "1h"
"""How long HAProxy waits for the start of a response body. The lane's own timeouts expire much earlier."""


def is_enabled(guarded: GuardedPools) -> bool:
    return any(HISTORY_LANE in guarded.lanes(pool) for pool in guarded.names)


def retry_lines(gateway: GatewaySpec, pool: str, lane: str) -> tuple[Words, ...]:
    """A backend's history retry rules. While no node has more history than the others, "not found" is final."""
    policy = gateway.guarded.of(pool)
    lane_config = gateway.guarded.lanes(pool).get(lane)
    if policy is None or lane_config is None or not lane_config.historic:
        return ()
    reads = cond(from_guard("method"), "-m", "str", *lane_config.historic)
    others = cond(f"nbsrv(pool_{pool}:{HISTORY_LANE})", "gt", 0)
    older = if_found(Var.RETRY_PATH)
    max_bytes = MAX_HISTORY_BYTES if policy.buffer > MAX_HISTORY_BYTES else MAX_BUFFERED_BYTES
    return (
        set_var(Var.RETRY_PATH, "pathq", *reads, *others),
        set_var(Var.HEADERS, "req.hdrs", *older),
        # A larger body is not fully buffered.
        set_var(
            Var.RETRY_BODY,
            "req.body",
            *older,
            *cond("method", "POST"),
            *cond("req.body_size", "le", MAX_BUFFERED_BYTES),
            "!",
            *cond("req.body", "-m", "sub", _MUTATION),
        ),
        words("http-request", "del-header", "Accept-Encoding", "if", *if_found(Var.RETRY_BODY)),
        *not_found_lines(),
        words(
            "http-response",
            "lua.nodegate_history",
            gateway.paths.history_socket,
            pool,
            max_bytes,
            "if",
            *if_found(Var.NOT_FOUND),
        ),
    )


def not_found_lines() -> tuple[Words, ...]:
    """Set `txn.not_found` on "not found" for a read marked by `txn.retry_path`. With `txn.retry_body`, also check the body."""
    rule = (f"set-var({Var.NOT_FOUND})", "status")
    posted = (*if_found(Var.RETRY_BODY), *cond("status", 200))
    has_error = cond("res.body", "-m", "sub", '"error"')
    return (
        words("http-response", "wait-for-body", "time", BODY_TIMEOUT, "if", *posted),
        words("http-response", *rule, "if", *posted, *cond("res.body", "-m", "reg", NOT_FOUND)),
        words(
            "http-response", *rule, "if", *posted, *has_error, *cond("lua.nodegate_lacks_data", "-m", "found")
        ),
        words("http-response", *rule, "if", *if_found(Var.RETRY_PATH), *cond("status", 404)),
    )
