"""Lanes: the same nodes once more in each bulkhead's backend. What is decided for a pool's own backend is
mirrored, so that health, intents and safety count each node once."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import replace

from nodegate.common.model import ChangeKind, Node, Plan, Routing, Server, ServerState
from nodegate.common.model.lanes import (
    BACKEND_PREFIX,
    ISSUER_LANE,
    MAIN_LANE,
    UPGRADE_LANE,
    Lanes,
    backend_name,
)
from nodegate.core.facts import PassFacts
from nodegate.core.planner.diff import applied, diff
from nodegate.core.planner.plan import Key, what_it_is


def main_lane(running: Routing) -> Routing:
    """What runs, without the servers of other lanes than the main one."""
    others = set(filter(_is_other, {backend for backend, _ in running.servers}))
    if not others:
        return running
    servers = {key: server for key, server in running.servers.items() if key[0] not in others}
    return replace(running, servers=servers)


POW_LANE = "pow"
"""The lane of calls that ask for proof of work, which is that class of a policy."""
MAXCONN_POW = "maxconn_pow"
"""The option of a node that bounds it there."""

ALONE = 100
"""The weight of nodes that wait behind another tier, in lanes that this one is not in."""


def with_lanes(plan: Plan, facts: PassFacts, lanes: Lanes, able: Mapping[str, Set[str]]) -> Plan:
    """`plan` with the changes that make the other lanes like what the plan makes of the main ones.

    `able` are the ids of the nodes that may be in a lane, by its backend; all others take any.
    Where only nodes are able that wait behind another tier, they get the lane's requests.
    """
    have = {key: server for key, server in facts.running.servers.items() if _is_other(key[0])}
    if not have and not any(lanes.values()):
        return plan
    outcome = applied(facts.main, plan.changes)
    ports = {
        (backend_name(node.pool, UPGRADE_LANE), node.id): port
        for node in facts.inventory.nodes
        if (port := websocket_port(node))
    }
    want = _mirrored(outcome, have, lanes, _ceilings(facts, lanes), ports, able)
    same = outcome.skeleton
    more = diff(Routing(skeleton=same, servers=have), Routing(skeleton=same, servers=want))
    changes = (*plan.changes, *more)
    reloads = [change for change in changes if change.kind is ChangeKind.RELOAD]
    rest = [change for change in changes if change.kind is not ChangeKind.RELOAD]
    return replace(plan, changes=(*reloads[:1], *rest))


def websocket_port(node: Node) -> int | None:
    """The node's option `websocket_port`, if it is a port. There is no option for the host, so WebSockets only ever go to
    the address that was probed."""
    port = node.options.get("websocket_port")
    return port if type(port) is int and 0 < port < 65_536 else None


def _ceilings(facts: PassFacts, lanes: Lanes) -> dict[Key, int | None]:
    """The nodes' own bounds on requests at once, by the key of the main server for all lanes, by the key in a lane for that
    one."""
    found: dict[Key, int | None] = {}
    for node in facts.inventory.nodes:
        if lanes.get(node.pool):
            found[backend_name(node.pool), node.id] = node.maxconn or facts.settings.pool(node.pool).maxconn
            most = node.options.get(MAXCONN_POW)
            if isinstance(most, int) and not isinstance(most, bool) and most > 0:
                found[backend_name(node.pool, POW_LANE), node.id] = most
    return found


def _mirrored(
    outcome: Routing,
    have: Mapping[Key, Server],
    lanes: Lanes,
    ceilings: Mapping[Key, int | None],
    ports: Mapping[Key, int],
    able: Mapping[str, Set[str]],
) -> dict[Key, Server]:
    want: dict[Key, Server] = {}
    backends = {
        backend_name(pool): [
            (backend_name(pool, lane), shape.concurrency) for lane, shape in each.items() if lane != MAIN_LANE
        ]
        for pool, each in lanes.items()
    }
    waited_for = {backend for backend, names in able.items() if not _serves_any(outcome, backend, names)}
    for main, main_server in outcome.servers.items():
        for backend, bound in backends.get(main[0], ()):
            port = ports.get((backend, main_server.node_id))
            server = replace(main_server, port=port) if port else main_server
            if backend in able and server.node_id not in able[backend]:
                continue
            if server.backup and not server.weight and backend in waited_for:
                server = replace(server, weight=ALONE)
            if backend.endswith(f":{ISSUER_LANE}"):
                server = replace(server, weight=0)  # only what is meant for this node goes there
            key = (backend, main[1])
            bounds = [each for each in (bound, ceilings.get(main), ceilings.get(key)) if each is not None]
            want[key] = _like(server, backend, min(bounds, default=None), have.get(key))
    for key, runs in have.items():
        # Its node is gone, or its lane: what it carries may end first.
        if key not in want:
            if runs.state is ServerState.READY:
                want[key] = replace(runs, state=ServerState.DRAIN)
            elif runs.sessions:
                want[key] = runs
    return want


def _serves_any(outcome: Routing, lane: str, names: Set[str]) -> bool:
    """Whether a node of these gets requests of its pool."""
    main = lane.partition(":")[0]
    servers = (outcome.servers.get((main, name)) for name in names)
    return any(server and server.state is ServerState.READY and server.weight for server in servers)


def _like(server: Server, backend: str, maxconn: int | None, runs: Server | None) -> Server:
    """`server` in another lane; what runs is given back itself if it is right."""
    if runs is not None and runs.maxconn == maxconn and what_it_is(runs) == what_it_is(server):
        return runs
    return replace(server, backend=backend, maxconn=maxconn, sessions=0, marked_down=False)


def _is_other(backend: str) -> bool:
    return backend.startswith(BACKEND_PREFIX) and ":" in backend
