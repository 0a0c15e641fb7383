"""Sticky sessions (affinity): a client stays with one node, so its head never goes backwards and it reads its own writes.

HAProxy hashes the client's key onto a ring of nodes. Nothing is stored, so all lanes, a reloaded HAProxy and other
gateways pick the same node. A node that leaves service loses its clients at once and gets them back when it returns.
See docs/decisions/0021-affinity.md.
"""

from __future__ import annotations

from nodegate.common.model import Traffic
from nodegate.common.model.lanes import BLOCKS_LANE, MAIN_LANE, LaneConfig
from nodegate.common.model.runtime_maps import STANDBY
from nodegate.common.settings import PoolSettings
from nodegate.haproxy.config.firewall.counters import TRACK_SHORT
from nodegate.haproxy.config.firewall.policies import GuardedPools
from nodegate.haproxy.config.language.conditions import cond, if_found, if_guard, set_var, unless_found
from nodegate.haproxy.config.language.syntax import SERVER_WITH_BLOCK, Words, stick_table, words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import map_reference

MAX_IN_FLIGHT, MAX_REQUESTS_10S = 20, 1000
"""Limits for one sticky client: requests in flight, and per 10 s. A client above both is a busy back end or a proxy for
thousands of users, and is spread over all nodes. A single burst of a hundred requests stays sticky."""

MAX_QUEUED, MAX_QUEUED_READS = 2, 50
"""Queued requests per node of a lane before further ones overflow to other nodes. Cheap reads finish quickly."""

_DEFAULT_BALANCE = PoolSettings().balance


def has_affinity(pool: PoolSettings, traffic: Traffic) -> bool:
    """Whether a pool has sticky sessions. `pool` must be the settings as written in the file."""
    if pool.balance != _DEFAULT_BALANCE:
        return False
    return traffic.affinity if pool.affinity is None else pool.affinity


def affinity_lines(
    client_key: str, pool: str, lane: str, lane_config: LaneConfig | None
) -> tuple[Words, ...]:
    """Load balancing for a sticky lane of `pool`; the variable `client_key` identifies the client.

    Without `txn.home`, HAProxy falls back to round robin over the ring and skips full nodes. It keeps its position even
    while backups, which have their own ring, take over. Once the primaries return, it would first visit the remaining
    backups, and then search for that position forever if all nodes are full. So pools with backups pick at random instead.
    """
    if lane_config is not None and lane_config.stateless:
        return (words("balance", "leastconn"),)
    return (
        words("balance", "hash", f"var({Var.HASH_KEY})"),
        words("hash-type", "consistent"),
        # For clients without an account, such as trusted ones. Accounts are already tracked.
        stick_table(48, "100k", "1m", "conn_cur,http_req_rate(10s)"),
        words("http-request", f"track-sc{TRACK_SHORT}", f"var({client_key})"),
        (
            *set_var(Var.HASH_KEY, f"var({client_key})"),
            "unless",
            *cond(f"sc_conn_cur({TRACK_SHORT})", "gt", MAX_IN_FLIGHT),
            *cond(f"sc_http_req_rate({TRACK_SHORT})", "gt", MAX_REQUESTS_10S),
            "or",
            *cond("avg_queue", "gt", MAX_QUEUED_READS if lane == MAIN_LANE else MAX_QUEUED),
        ),
        set_var(
            Var.HASH_KEY,
            "rand",
            *unless_found(Var.HASH_KEY),
            *cond(f"str({pool}),map_str({map_reference(STANDBY)})", "-m", "found"),
        ),
    )


def new_block_lines(guarded: GuardedPools, pool: str) -> tuple[Words, ...]:
    """Send requests for a just-announced block to a node that has it, even if the client's own node lags. WebSocket
    clients count as notified of every block."""
    if BLOCKS_LANE not in guarded.lanes(pool):
        return ()
    via_websocket = cond(f"var({Var.CONNECTION})", "-m", "len", "1:")
    return (
        set_var(Var.AHEAD, SERVER_WITH_BLOCK, *if_guard("newest"), "or", *via_websocket),
        words("use-server", f"%[var({Var.AHEAD})]", "if", *if_found(Var.AHEAD)),
    )
