"""Sticky sessions (affinity): a client stays with one node, so its head never goes backwards and it reads its own
writes.

HAProxy hashes the client's address or API key onto a ring of nodes. Nothing is stored, so all lanes, a reloaded HAProxy
and other gateways pick the same node. A node that leaves service loses its clients at once and gets them back when it
returns. See docs/decisions/sticky-sessions.md.
"""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.haproxy.config.backend.error_responses import ESCAPE_DEL, style_of
from nodegate.haproxy.config.firewall.counters import TRACK_SHORT
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.config.language.conditions import (
    any_of,
    cond,
    from_guard,
    if_equals,
    if_found,
    if_guard,
    set_var,
    unless_found,
)
from nodegate.haproxy.config.language.responses import JSON, UNCACHED, return_action
from nodegate.haproxy.config.language.syntax import Line, Words, stick_table, words
from nodegate.haproxy.config.retries.referrals import Referrals
from nodegate.haproxy.contract.decision import Part
from nodegate.haproxy.contract.errors import BLOCK_UNAVAILABLE, GRPC_CODES, Style
from nodegate.haproxy.contract.headers import RULE
from nodegate.haproxy.contract.paths import map_reference
from nodegate.haproxy.contract.samples import BLOCK_SERVER
from nodegate.haproxy.contract.variables import Var
from nodegate.model import Traffic
from nodegate.model.lanes import BLOCKS_LANE, MAIN_LANE, LaneConfig
from nodegate.model.runtime_maps import METHOD_SERVERS, SECRETS, STANDBY
from nodegate.settings.pools import PoolSettings

MAX_IN_FLIGHT, MAX_REQUESTS_10S = 20, 1000
"""Limits for one sticky client: requests in flight, and per 10 s. A client above both is a busy back end or a proxy for
thousands of users, and is spread over all nodes. A single burst of a hundred requests stays sticky."""

MAX_QUEUED, MAX_QUEUED_READS = 2, 50
"""The average queue length per node above which requests overflow from their sticky node to others. The higher limit is
for the lane `read`, whose cheap calls finish quickly."""


_NOT_CAUGHT_UP = "no node has caught up with the checkpoint that you have seen"
GRPC_UNAVAILABLE = return_action(
    503, {RULE: BLOCK_UNAVAILABLE, "grpc-status": GRPC_CODES[503], "grpc-message": _NOT_CAUGHT_UP}
)

_UNDECIDED = "?"
"""The value of `txn.next_server` if the request requires a block, and no node with that block has been found yet."""

_DEFAULT_BALANCE = PoolSettings().balance


def has_affinity(pool: PoolSettings, traffic: Traffic) -> bool:
    """Whether a pool has sticky sessions. An operator turns them off by choosing a load balancing algorithm other than
    the default.

    - `pool`: the settings as the operator wrote them. Do not pass the result of `GatewaySpec.pool`, in which nodegate
      itself may have replaced the algorithm.
    """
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
    """Return the load balancing lines for a lane with sticky sessions.

    - `client_network`: the variable that identifies the client.
    - `guarded`: the pool has a policy. A very busy client's requests are normally spread over all nodes. Under a
      policy, its transactions and the reads that depend on them still go to its sticky node (read-your-writes).
    - `overflows`: long queues may move requests to other nodes. False in pools with third parties, which could fill a
      queue to get other nodes' clients.

    A request that is not to be sticky gets no hash key, so HAProxy balances it by round robin and skips full nodes. In
    a pool with backup servers it gets a random key instead, which avoids an HAProxy bug: after the primaries return,
    the round robin's position is still among the backups, and HAProxy searches for it forever if all nodes are full.
    """
    if lane_config is not None and lane_config.stateless and overflows:
        return (words("balance", "leastconn"),)
    busy = (
        *cond(f"sc_conn_cur({TRACK_SHORT})", "gt", MAX_IN_FLIGHT),
        *cond(f"sc_http_req_rate({TRACK_SHORT})", "gt", MAX_REQUESTS_10S),
    )
    queued = cond("avg_queue", "gt", MAX_QUEUED_READS if lane == MAIN_LANE else MAX_QUEUED)
    own_node = cond(f"var({Var.POOL}),concat(|,{Var.DECISION}),nodegate_own_node", "-m", "str", 1)
    movable = ("!", *own_node) if guarded else ()
    overflow = ("or", *queued, *movable) if overflows else ()
    by_key = (words("http-request", f"set-var({Var.HASH_KEY},ifexists)", from_guard(Part.KEY_SESSION)),)
    return (
        words("balance", "hash", f"var({Var.HASH_KEY})"),
        words("hash-type", "consistent"),
        # This table measures the load of the clients that the frontend does not track, such as exempt ones.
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
    """Return the rules that send a request for a just-announced block to a node that has the block, even if the
    client's sticky node lags.

    They also apply to every call over a WebSocket, because its client may have learned of the newest block from a
    subscription. If the guard cannot name a suitable node, the request is marked so that the relay chooses one.
    """
    if not routes_by_height(gateway, pool):
        return ()
    via_websocket = cond(f"var({Var.CONNECTION})", "-m", "len", "1:")
    return (
        set_var(Var.NEXT_SERVER, BLOCK_SERVER, *if_guard("newest"), "or", *via_websocket),
        set_var(Var.REQUIRED, "int(1)", *if_equals(Var.NEXT_SERVER, _UNDECIDED)),
        *(_method_lines(pool) if gateway.traffic_of(pool).metered else ()),
    )


def log_index_lines(gateway: GatewaySpec, pool: str) -> tuple[Words, ...]:
    """Mark the requests that read EVM logs, so that the relay picks a node which has indexed those logs."""
    method = _checked_logs_method(gateway, pool)
    if method is None:
        return ()
    for_logs = cond(from_guard("method"), "-m", "str", method)
    # For a batch, the guard names only the heaviest method, so HAProxy searches the body for `eth_getLogs` or its
    # equivalent.
    in_batch = (
        *if_guard("newest"),
        *cond(from_guard("batch_size"), "gt", 1),
        *cond("req.body", "-m", "sub", method),
    )
    return (set_var(Var.READS_LOGS, "int(1)", *for_logs, "or", *in_batch),)


def _checked_logs_method(gateway: GatewaySpec, pool: str) -> str | None:
    """Return the pool's method for EVM logs, such as `eth_getLogs`, if its calls must go to a node that has finished
    indexing the requested blocks. Return None if the pool does not check how far nodes have indexed."""
    policy = gateway.guarded.of(pool)
    is_enabled = gateway.pool(pool).check_log_index
    if is_enabled is None:
        is_enabled = not gateway.traffic_of(pool).only_paid
    if policy is None or not is_enabled or not routes_by_height(gateway, pool):
        return None
    return policy.logs_method


def routes_by_height(gateway: GatewaySpec, pool: str) -> bool:
    """Whether the pool sends a call for a new block to a node that is known to have the block.

    Only JSON-RPC pools do. In a REST pool, the call goes to any node, and is retried on another if the first responds
    with 404.
    """
    return BLOCKS_LANE in gateway.guarded.lanes(pool) and gateway.traffic_of(pool).method_key is not None


def _method_lines(pool: str) -> tuple[Words, ...]:
    """Return the rules that send a call to a node whose RPC provider offers the call's method (setting
    `provider.methods`). If this were left to retries, HAProxy could alternate between two providers that both refuse
    the method."""
    key = f"str({METHOD_SERVERS}{pool}/),concat(,{Var.METHOD})"
    return (
        set_var(Var.METHOD, from_guard("method")),
        set_var(Var.SERVING, f"{key},map_str({map_reference(SECRETS)})"),
        words("http-request", "lua.nodegate_serving_node", "if", *if_found(Var.SERVING)),
    )


def selection_lines(
    gateway: GatewaySpec, pool: str, referrals: Referrals, undecided: Sequence[Words]
) -> tuple[Words, ...]:
    """Return the rules that ask the relay to choose the node, and that respond with an error if no node suits.

    HAProxy asks the relay for a request that has already failed on a node, for one that needs new blocks or logs, and
    if any condition in `undecided` holds. These rules must follow all others that set `txn.next_server`.
    """
    causes = [if_found(Var.TRIED), *undecided]
    if routes_by_height(gateway, pool):
        causes += (if_found(Var.REQUIRED), if_found(Var.READS_LOGS))
    select = referrals.action("http-request", "select", *any_of(causes))
    return (select, words("http-request", *_unavailable(gateway, pool), "if", *if_found(Var.UNAVAILABLE)))


def range_rules(gateway: GatewaySpec, pool: str, referrals: Referrals) -> tuple[Words, ...]:
    """Return the rule that checks whether the node which responded to a call for a block range has the range's last
    block and its logs. After a retry or a reorg the node may lack them, and its result may be incomplete. HAProxy then
    asks the relay whether to retry."""
    if not routes_by_height(gateway, pool):
        return ()
    is_range = [(*if_found(name), *cond("status", 200)) for name in (Var.INDEXED, Var.REQUIRED)]
    return (referrals.review("range", *any_of(is_range)),)


def _unavailable(gateway: GatewaySpec, pool: str) -> Words:
    """Return the HAProxy action that responds with an error because no node has the block that the request needs."""
    traffic = gateway.traffic_of(pool)
    if traffic.grpc:
        return GRPC_UNAVAILABLE
    return return_action(
        200 if style_of(traffic) is Style.JSON_RPC else 503,
        {**UNCACHED, "X-Nodegate-Rule": BLOCK_UNAVAILABLE},
        JSON,
        "lf-string",
        Line(f"%[var({Var.UNAVAILABLE}),{ESCAPE_DEL}]"),
    )
