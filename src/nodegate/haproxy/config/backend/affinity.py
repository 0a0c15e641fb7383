"""A client stays with one node, so that it never sees the chain go back and finds what it has just written.

HAProxy hashes how the client is counted to a place on a ring of nodes. Nothing is stored: all lanes, a reloaded
HAProxy and other gateways lead to the same node, and one that is out loses its clients at once and gets them back.
docs/decisions/0021-affinity.md tells why it is so.
"""

from __future__ import annotations

from nodegate.common.model import Traffic
from nodegate.common.model.lanes import BLOCKS_LANE, MAIN_LANE, LaneShape
from nodegate.common.model.runtime_maps import STANDBY
from nodegate.common.settings import PoolSettings
from nodegate.haproxy.config.firewall.counters import TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import Guarded
from nodegate.haproxy.config.language.conditions import cond, if_found, if_said, set_var, unless_found
from nodegate.haproxy.config.language.syntax import SERVER_WITH, Words, stick_table, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference

MOST_AT_ONCE, MOST_IN_10S = 20, 1000
"""Requests under way and in 10 s of one client that all go to its node. Who has more of both is a busy back end, or a
proxy with thousands of users, and is spread over all nodes; a program that asks a hundred things at once is not."""

LONGEST_QUEUE, LONGEST_READ_QUEUE = 2, 50
"""Requests that may wait in a lane, for each node of it, before further ones go where there is room. Cheap reads are
over soon."""

_USUAL_BALANCE = PoolSettings().balance


def has_affinity(pool: PoolSettings, traffic: Traffic) -> bool:
    """Whether the clients of a pool stay with one node each. `pool` are the settings as the file has them."""
    if pool.balance != _USUAL_BALANCE:
        return False
    return traffic.affinity if pool.affinity is None else pool.affinity


def affinity_lines(who: str, pool: str, lane: str, shape: LaneShape | None) -> tuple[Words, ...]:
    """How a lane of `pool` with affinity picks a node for the client that the variable `who` names.

    Without `txn.home` the ring is gone round, and nodes that are full are left out. HAProxy keeps the place where it was,
    also when backups take over, whose ring is another one. Once usual servers are back, it would go through the rest
    of the backups first, and then look for that place for ever if nobody has room. So in a pool with backups the ring is
    never gone round: a lot is drawn.
    """
    if shape is not None and shape.stateless:
        return (words("balance", "leastconn"),)
    return (
        words("balance", "hash", f"var({Var.HOME})"),
        words("hash-type", "consistent"),
        # For clients without an account, such as trusted ones; who has one is counted already.
        stick_table(48, "100k", "1m", "conn_cur,http_req_rate(10s)"),
        words("http-request", f"track-sc{TRACK_SHORT}", f"var({who})"),
        (
            *set_var(Var.HOME, f"var({who})"),
            "unless",
            *cond(f"sc_conn_cur({TRACK_SHORT})", "gt", MOST_AT_ONCE),
            *cond(f"sc_http_req_rate({TRACK_SHORT})", "gt", MOST_IN_10S),
            "or",
            *cond("avg_queue", "gt", LONGEST_READ_QUEUE if lane == MAIN_LANE else LONGEST_QUEUE),
        ),
        set_var(
            Var.HOME,
            "rand",
            *unless_found(Var.HOME),
            *cond(f"str({pool}),map_str({map_reference(STANDBY)})", "-m", "found"),
        ),
    )


def ahead_lines(guarded: Guarded, pool: str) -> tuple[Words, ...]:
    """Who has heard of a block gets it from a node that has it, also when the client's own one is late. Clients with a WebSocket
    hear of all."""
    if BLOCKS_LANE not in guarded.lanes(pool):
        return ()
    hears = cond(f"var({Var.CONNECTION})", "-m", "len", "1:")
    return (
        set_var(Var.AHEAD, SERVER_WITH, *if_said("newest"), "or", *hears),
        words("use-server", f"%[var({Var.AHEAD})]", "if", *if_found(Var.AHEAD)),
    )
