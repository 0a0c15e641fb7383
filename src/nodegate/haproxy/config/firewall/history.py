"""Reads of what a node may have pruned: when it says that there is nothing, the nodes with the longest history are asked.

A client's own node is asked first, because it knows best what the client has just sent. HAProxy cannot choose other nodes
for a second try; a program in Lua (`history.lua`) asks them, through a listener of the gateway's own. REST says so by a 404, all
others in the body. Answers that have something pass as they are.
"""

from __future__ import annotations

from nodegate.common.model.lanes import HISTORY_LANE
from nodegate.haproxy.config.firewall.policies import LONGEST_PAST, WHOLE_REQUEST, Guarded
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.language.conditions import cond, if_found, of_line, set_var
from nodegate.haproxy.config.language.syntax import Words, words
from nodegate.haproxy.config.language.variables import Var

FRONTEND = "history"
"""The frontend for what a client's own node did not have."""

NOTHING = "|".join(
    (
        r'"result": ?(null|\[\])',
        r'"error": ?\{[^{}]*[Nn]ot f(ou|i)nd',  # IOTA Rebased, of checkpoints and transactions
        r'"status": ?"(VersionNotFound|ObjectNotExists)"',  # of versions of objects
        r'(,|\[)\{"digest": ?"[^"]*"\}',  # of transactions in a list
        r'"data": ?\{[^{}\[\]]*: ?null',  # GraphQL
        "(9{99}){27}",  # IRI, of a transaction
    )
)
"""How a body says that there is nothing."""

_MUTATION = "mutation"
"""A GraphQL query with this word may change the chain."""

PATIENCE = "1h"
"""How long HAProxy waits for the beginning of an answer. The lane's own limits end it long before."""


def is_there(guarded: Guarded) -> bool:
    """Whether any pool has such reads."""
    return any(HISTORY_LANE in guarded.lanes(pool) for pool in guarded.names)


def retry_lines(gateway: Gateway, pool: str, lane: str) -> tuple[Words, ...]:
    """A backend's rules for its pool's reads. While no node has more history than others, its word is the truth."""
    policy, shape = gateway.guarded.of(pool), gateway.guarded.lanes(pool).get(lane)
    if policy is None or shape is None or not shape.historic:
        return ()
    reads = cond(of_line("method"), "-m", "str", *shape.historic)
    others = cond(f"nbsrv(pool_{pool}:{HISTORY_LANE})", "gt", 0)
    older = if_found(Var.OLDER)
    most = LONGEST_PAST if policy.buffer > LONGEST_PAST else WHOLE_REQUEST
    return (
        set_var(Var.OLDER, "pathq", *reads, *others),
        set_var(Var.HEADERS, "req.hdrs", *older),
        # What is longer is not there as a whole.
        set_var(Var.ASKED, "req.body", *older, *cond("method", "POST"), *cond("req.body_size", "le", WHOLE_REQUEST),
                "!", *cond("req.body", "-m", "sub", _MUTATION)),
        words("http-request", "del-header", "Accept-Encoding", "if", *if_found(Var.ASKED)),
        *nothing_lines(),
        words("http-response", "lua.nodegate_history", gateway.paths.history_socket, pool, most, "if", *if_found(Var.NOTHING)),
    )  # fmt: skip


def nothing_lines() -> tuple[Words, ...]:
    """Set `txn.nothing` if a node has nothing for a read in `txn.older`. To one in `txn.asked` it says so in the body."""
    rule, asked = (f"set-var({Var.NOTHING})", "status"), (*if_found(Var.ASKED), *cond("status", 200))
    return (
        words("http-response", "wait-for-body", "time", PATIENCE, "if", *asked),
        words("http-response", *rule, "if", *asked, *cond("res.body", "-m", "reg", NOTHING)),
        words("http-response", *rule, "if", *if_found(Var.OLDER), *cond("status", 404)),
    )
