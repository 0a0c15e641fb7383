"""Plans the servers of lanes (bulkheads), each of which is an HAProxy backend. Each node's server is first planned in
its pool's lane for ordinary reads, called the main lane. The other lanes get copies of these servers, so that health,
intents and safety checks count each node once."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import replace

from nodegate.base.memo import CallMemo
from nodegate.base.net.addresses import url_host_port
from nodegate.health.facts import ReconcileFacts
from nodegate.model import ChangeKind, Node, Plan, Routing, Server, ServerState
from nodegate.model.inventory import WEBSOCKET_URL
from nodegate.model.lanes import (
    BACKEND_PREFIX,
    ISSUER_LANE,
    MAIN_LANE,
    TRUSTED_SUFFIX,
    UPGRADE_LANE,
    Lanes,
    backend_name,
)
from nodegate.planner.diff import applied, diff
from nodegate.planner.plan import Key, retired, server_attributes


def main_lane(running: Routing, memo: CallMemo) -> Routing:
    """Return the routing with only each pool's backend for ordinary reads, without the copies of its servers in the
    other lanes."""
    main, others = memo.call(_split_main_lanes, running.servers)
    if not others:
        return running
    return replace(running, servers=main)


def _split_main_lanes(servers: Mapping[Key, Server]) -> tuple[Mapping[Key, Server], Mapping[Key, Server]]:
    """Split HAProxy's servers into two mappings: those in each pool's backend for ordinary reads, and their copies in
    the other lanes."""
    lanes = set(filter(_is_other_lane, {backend for backend, _ in servers}))
    if not lanes:
        return servers, {}
    main = {key: server for key, server in servers.items() if key[0] not in lanes}
    return main, {key: server for key, server in servers.items() if key[0] in lanes}


POW_LANE = "pow"
"""The name of the lane for proof-of-work calls."""
MAXCONN_POW = "maxconn_pow"
"""The node option that limits the node's concurrent proof-of-work requests."""

SOLE_BACKUP_WEIGHT = 100
"""The HAProxy weight of a backup node, such as the pool's only archive, in a lane that no node of a better tier can
serve. It replaces the weight 0 that a standby node has while a more preferred backup tier exists. With weight 0, the
lane's requests would find no server."""


def with_lanes(
    plan: Plan,
    facts: ReconcileFacts,
    lanes: Lanes,
    eligible: Mapping[str, Set[str]],
    with_trusted_backends: Set[str] = frozenset(),
) -> Plan:
    """Extend a plan, which so far covers each pool's backend for ordinary reads, with the changes that copy these
    servers to the pool's other lanes. If only backup-tier nodes support a lane, they serve it.

    - `eligible`: the ids of the nodes allowed in a lane, by backend. Lanes that are not listed take any node.
    - `with_trusted_backends`: the pools whose lanes each have a second backend with only the trusted nodes.
    """
    have = facts.memo.call(_split_main_lanes, facts.running.servers)[1]
    if not have and not any(lanes.values()) and not with_trusted_backends:
        return plan
    outcome = applied(facts.main, plan.changes)
    ports = {
        (backend_name(node.pool, UPGRADE_LANE), node.id): port
        for node in facts.inventory.nodes
        if (port := websocket_port(node, facts))
    }
    want = _mirrored(
        _with_transaction_weights(outcome, facts), have, lanes, _node_limits(facts, lanes), ports, eligible
    )
    for pool in with_trusted_backends:
        for lane in {MAIN_LANE, *lanes.get(pool, ())}:
            planned = outcome.servers if lane == MAIN_LANE else want
            for server in _trusted_servers(planned, facts, pool, lane):
                key = (server.backend + TRUSTED_SUFFIX, server.name)
                want[key] = _copy_to_lane(server, key[0], server.maxconn, have.get(key))
    want |= _leaving(have, want)
    config_hash = outcome.config_hash
    more = diff(
        Routing(config_hash=config_hash, servers=have), Routing(config_hash=config_hash, servers=want)
    )
    changes = (*plan.changes, *more)
    reloads = [change for change in changes if change.kind is ChangeKind.RELOAD]
    rest = [change for change in changes if change.kind is not ChangeKind.RELOAD]
    return replace(plan, changes=(*reloads[:1], *rest))


def _with_transaction_weights(outcome: Routing, facts: ReconcileFacts) -> Routing:
    """Restore the configured weights of the nodes that take only transactions, before their servers are copied to other
    lanes. In the backend for ordinary reads, from which they are copied, their weight is 0."""
    servers = {
        key: replace(server, weight=node.weight)
        for node in facts.index.providers
        if node.transactions_only
        and (server := outcome.servers.get(key := (backend_name(node.pool), node.id)))
    }
    if not servers:
        return outcome
    return replace(outcome, servers={**outcome.servers, **servers})


def websocket_endpoint(node: Node, facts: ReconcileFacts) -> tuple[str, int] | None:
    """The IP address and port of a separate WebSocket endpoint that the node's last probe verified."""
    reading = facts.reading_of(node.id)
    if reading is None or not reading.websocket:
        return None
    return url_host_port(f"//{reading.websocket}")


def websocket_port(node: Node, facts: ReconcileFacts) -> int | None:
    """Return the configured or detected WebSocket port at the node's own address, or None. No port is detected for a
    node with the option `websocket_url`, because HAProxy sends its WebSockets to that URL."""
    port = node.options.get("websocket_port")
    is_configured = "websocket_port" in node.options or WEBSOCKET_URL in node.options
    if not is_configured and (detected := websocket_endpoint(node, facts)):
        port = detected[1]
    if type(port) is int and 0 < port < 65_536:
        return port
    return None


def _node_limits(facts: ReconcileFacts, lanes: Lanes) -> dict[Key, int | None]:
    """Return the concurrency limits that are configured for nodes, by (backend, node id). A node's `maxconn` is listed
    under its pool's backend for ordinary reads, but applies in every lane. Its `maxconn_pow` is listed under the
    proof-of-work lane, and applies only there."""
    limits: dict[Key, int | None] = {}
    for node in facts.inventory.nodes:
        if lanes.get(node.pool):
            limits[backend_name(node.pool), node.id] = node.maxconn or facts.settings.pool(node.pool).maxconn
            limit = node.options.get(MAXCONN_POW)
            if isinstance(limit, int) and not isinstance(limit, bool) and limit > 0:
                limits[backend_name(node.pool, POW_LANE), node.id] = limit
    return limits


def _mirrored(
    outcome: Routing,
    have: Mapping[Key, Server],
    lanes: Lanes,
    limits: Mapping[Key, int | None],
    ports: Mapping[Key, int],
    eligible: Mapping[str, Set[str]],
) -> dict[Key, Server]:
    """Copy the planned servers of each pool's backend for ordinary reads (`outcome`) to the pool's other lanes, and
    return the copies. Each lane gets only its eligible nodes, and has its own concurrency limit."""
    want: dict[Key, Server] = {}
    backends = {
        backend_name(pool): [
            (backend_name(pool, lane), config.concurrency)
            for lane, config in each.items()
            if lane != MAIN_LANE
        ]
        for pool, each in lanes.items()
    }
    backup_only = {backend for backend, names in eligible.items() if not _serves_any(outcome, backend, names)}
    for main, main_server in outcome.servers.items():
        for backend, lane_limit in backends.get(main[0], ()):
            port = ports.get((backend, main_server.node_id))
            server = replace(main_server, port=port) if port else main_server
            if backend in eligible and server.node_id not in eligible[backend]:
                continue
            if server.backup and not server.weight and backend in backup_only:
                server = replace(server, weight=SOLE_BACKUP_WEIGHT)
            if backend.endswith(f":{ISSUER_LANE}"):
                # Requests in this lane must go to the node that issued their token (JWT). Weight 0 keeps HAProxy's load
                # balancing from sending them anywhere else.
                server = replace(server, weight=0)
            key = (backend, main[1])
            bounds = [each for each in (lane_limit, limits.get(main), limits.get(key)) if each is not None]
            want[key] = _copy_to_lane(server, backend, min(bounds, default=None), have.get(key))
    return want


def _trusted_servers(
    planned: Mapping[Key, Server], facts: ReconcileFacts, pool: str, lane: str
) -> list[Server]:
    """Return the servers of a lane that also belong in its backend for trusted-only requests.

    Trusted backup nodes are left out while all serving primaries are third parties. Otherwise any client could run up
    the bill of a paid standby provider, just by sending the header that asks for trusted nodes.
    """
    backend = backend_name(pool, lane)
    nodes = facts.index.trusted_nodes.get(pool, ())
    trusted = [planned[backend, node.id] for node in nodes if (backend, node.id) in planned]
    if not trusted:
        return []
    others = (planned[backend, name] for name in facts.index.trust[pool].owners if (backend, name) in planned)
    if not any(map(_is_serving_primary, trusted)) and any(map(_is_serving_primary, others)):
        return [server for server in trusted if not server.backup]
    return trusted


def _is_serving_primary(server: Server) -> bool:
    return server.state is ServerState.READY and server.weight > 0 and not server.backup


def _leaving(have: Mapping[Key, Server], want: Mapping[Key, Server]) -> dict[Key, Server]:
    """Return the servers whose node or lane is gone, set to drain. They stay until their requests in flight have
    finished."""
    return {key: kept for key, server in have.items() if key not in want and (kept := retired(server))}


def _serves_any(outcome: Routing, lane: str, names: Set[str]) -> bool:
    main = lane.partition(":")[0]
    servers = (outcome.servers.get((main, name)) for name in names)
    return any(server and server.state is ServerState.READY and server.weight for server in servers)


def _copy_to_lane(server: Server, backend: str, maxconn: int | None, current: Server | None) -> Server:
    """Copy `server` to another lane; return `current` itself if it already matches."""
    if (
        current is not None
        and current.maxconn == maxconn
        and server_attributes(current) == server_attributes(server)
    ):
        return current
    return replace(server, backend=backend, maxconn=maxconn, sessions=0, marked_down=False)


def _is_other_lane(backend: str) -> bool:
    return backend.startswith(BACKEND_PREFIX) and ":" in backend
