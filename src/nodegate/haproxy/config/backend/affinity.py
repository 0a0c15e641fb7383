"""Sticky sessions (affinity): a client stays with one node, so its head never goes backwards and it reads its own writes.

HAProxy hashes the client's key onto a ring of nodes. Nothing is stored, so all lanes, a reloaded HAProxy and other
gateways pick the same node. A node that leaves service loses its clients at once and gets them back when it returns.
See docs/decisions/sticky-sessions.md.
"""

from __future__ import annotations

from nodegate.common.model import Traffic
from nodegate.common.model.lanes import BLOCKS_LANE, MAIN_LANE, LaneConfig
from nodegate.common.model.runtime_maps import METHOD_SERVERS, SECRETS, STANDBY
from nodegate.common.settings import PoolSettings
from nodegate.haproxy.config.backend.error_responses import ESCAPE_DEL
from nodegate.haproxy.config.firewall.counters import TRACK_SHORT
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    cond,
    from_guard,
    if_equals,
    if_found,
    if_guard,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.syntax import BLOCK_SERVER, Line, Words, stick_table, words
from nodegate.haproxy.contract.decision import Part
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.variables import Var

MAX_IN_FLIGHT, MAX_REQUESTS_10S = 20, 1000
"""Limits for one sticky client: requests in flight, and per 10 s. A client above both is a busy back end or a proxy for
thousands of users, and is spread over all nodes. A single burst of a hundred requests stays sticky."""

MAX_QUEUED, MAX_QUEUED_READS = 2, 50
"""Queued requests per node of a lane before further ones overflow to other nodes. Cheap reads finish quickly."""

BLOCK_UNAVAILABLE = "block-unavailable"
"""The rule reported for a request that needs a block which no node is known to have."""

_UNDECIDED = "?"
"""In `txn.ahead`: the request requires a block, and no node with that block has been found yet."""

_DEFAULT_BALANCE = PoolSettings().balance


def has_affinity(pool: PoolSettings, traffic: Traffic) -> bool:
    """Whether a pool has sticky sessions. `pool` must be the settings as written in the file."""
    if pool.balance != _DEFAULT_BALANCE:
        return False
    return traffic.affinity if pool.affinity is None else pool.affinity


def affinity_lines(
    client_network: str,
    pool: str,
    lane: str,
    lane_config: LaneConfig | None,
    *,
    guarded: bool = False,
    overflows: bool = True,
) -> tuple[Words, ...]:
    """Load balancing for a sticky lane of `pool`; the variable `client_network` identifies the client. Under a policy (`guarded`),
    a busy client's transactions and the reads that depend on them are not spread (read-your-writes).
    Unless the lane `overflows`, load moves no other client: a third party could fill a queue to get other nodes' clients.

    Without `txn.hash_key`, HAProxy falls back to round robin over the ring and skips full nodes. It keeps its position even
    while backups, which have their own ring, take over. Once the primaries return, it would first visit the remaining
    backups, and then search for that position forever if all nodes are full. So pools with backups pick at random instead.
    """
    if lane_config is not None and lane_config.stateless and overflows:
        return (words("balance", "leastconn"),)
    busy = (
        *cond(f"sc_conn_cur({TRACK_SHORT})", "gt", MAX_IN_FLIGHT),
        *cond(f"sc_http_req_rate({TRACK_SHORT})", "gt", MAX_REQUESTS_10S),
    )
    queued = cond("avg_queue", "gt", MAX_QUEUED_READS if lane == MAIN_LANE else MAX_QUEUED)
    own_node = cond(f"var({Var.POOL}),concat(|,{Var.DECISION}),lua.nodegate_own_node", "-m", "str", 1)
    movable = ("!", *own_node) if guarded else ()
    overflow = ("or", *queued, *movable) if overflows else ()
    by_key = (words("http-request", f"set-var({Var.HASH_KEY},ifexists)", from_guard(Part.KEY_SESSION)),)
    return (
        words("balance", "hash", f"var({Var.HASH_KEY})"),
        words("hash-type", "consistent"),
        # For clients without an account, such as trusted ones. Accounts are already tracked.
        stick_table(48, "100k", "1m", "conn_cur,http_req_rate(10s)"),
        words("http-request", f"track-sc{TRACK_SHORT}", f"var({client_network})"),
        (
            *set_var(Var.HASH_KEY, f"var({client_network})"),
            "unless",
            *busy,
            *movable,
            *overflow,
        ),
        *(by_key if guarded else ()),
        set_var(
            Var.HASH_KEY,
            "rand",
            *unless_found(Var.HASH_KEY),
            *cond(f"str({pool}),map_str({map_reference(STANDBY)})", "-m", "found"),
        ),
    )


def new_block_lines(gateway: GatewaySpec, pool: str) -> tuple[Words, ...]:
    """Send requests for a just-announced block to a node that has it, even if the client's own node lags. WebSocket
    clients count as notified of every block. A range of blocks waits briefly for a node that has its last one."""
    if not routes_by_height(gateway, pool):
        return ()
    via_websocket = cond(f"var({Var.CONNECTION})", "-m", "len", "1:")
    undecided = if_equals(Var.AHEAD, _UNDECIDED)
    return (
        set_var(Var.AHEAD, BLOCK_SERVER, *if_guard("newest"), "or", *via_websocket),
        words("http-request", "lua.nodegate_await_block", gateway.paths.reads_socket, "if", *undecided),
        words("http-request", *block_unavailable(Var.NO_BLOCK), "if", *undecided),
        *(_method_lines(pool) if gateway.traffic_of(pool).metered else ()),
    )


def log_index_lines(gateway: GatewaySpec, pool: str) -> tuple[Words, ...]:
    """A call for the logs of new blocks waits briefly for a node that has indexed them. Must follow the other rules that
    set `Var.AHEAD`."""
    method = _checked_logs_method(gateway, pool)
    if method is None:
        return ()
    sockets = (gateway.paths.subscriptions_socket, gateway.paths.reads_socket)
    for_logs = cond(from_guard("method"), "-m", "str", method)
    # A batch has the name of its heaviest method.
    in_batch = (
        *if_guard("newest"),
        *cond(from_guard("batch_size"), "gt", 1),
        *cond("req.body", "-m", "sub", method),
    )
    return (
        words("http-request", "lua.nodegate_await_logs", *sockets, "if", *for_logs, "or", *in_batch),
        words("http-request", *block_unavailable(Var.NO_BLOCK), "if", *if_equals(Var.AHEAD, _UNDECIDED)),
    )


def _checked_logs_method(gateway: GatewaySpec, pool: str) -> str | None:
    """The method whose calls need a node with a complete log index; None if the pool has no such check."""
    policy = gateway.guarded.of(pool)
    is_enabled = gateway.pool(pool).check_log_index
    if is_enabled is None:
        is_enabled = not gateway.traffic_of(pool).paid
    if policy is None or not is_enabled or not routes_by_height(gateway, pool):
        return None
    return policy.logs_method


def routes_by_height(gateway: GatewaySpec, pool: str) -> bool:
    """Only JSON-RPC calls do. A REST read of a block that its node still lacks is retried after the 404."""
    return BLOCKS_LANE in gateway.guarded.lanes(pool) and gateway.traffic_of(pool).method_key is not None


def _method_lines(pool: str) -> tuple[Words, ...]:
    """Send a call to a node whose `provider.methods` has it. Retries alone could alternate between two that refuse it."""
    key = f"str({METHOD_SERVERS}{pool}/),concat(,{Var.METHOD})"
    return (
        set_var(Var.METHOD, from_guard("method")),
        set_var(Var.SERVING, f"{key},map_str({map_reference(SECRETS)})"),
        words("http-request", "lua.nodegate_serving_node", "if", *if_found(Var.SERVING)),
    )


def short_range_lines(gateway: GatewaySpec, pool: str) -> tuple[Words, ...]:
    """Replace the response to a range with an error if its node may lack its last block or that block's logs, after a retry
    or a reorg. Must precede the rules that cache responses."""
    if not routes_by_height(gateway, pool):
        return ()
    lacks_block = (*if_found(Var.NO_BLOCK), *cond("status", 200), *cond("lua.nodegate_lacks_block", "eq", 1))
    refuse = words("http-response", *block_unavailable(Var.NO_BLOCK), "if", *lacks_block)
    if _checked_logs_method(gateway, pool) is None:
        return (refuse,)
    recheck = ("lua.nodegate_recheck_logs", gateway.paths.reads_socket)
    return (words("http-response", *recheck, "if", *if_found(Var.INDEXED), *cond("status", 200)), refuse)


def block_unavailable(error: Var, status: int = 200) -> Words:
    """The action that responds with the errors in this variable. The default status is that of JSON-RPC."""
    return words(
        "return",
        "status",
        status,
        "content-type",
        "application/json",
        "hdr",
        "Cache-Control",
        "no-store",
        "hdr",
        "X-Nodegate-Rule",
        BLOCK_UNAVAILABLE,
        "lf-string",
        Line(f"%[var({error}),{ESCAPE_DEL}]"),
    )
