"""The desired routing: turns the inventory, health and intents into HAProxy servers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, replace
from operator import attrgetter
from urllib.parse import urlsplit

from nodegate.base.memo import fleet_cache
from nodegate.base.net.addresses import is_address, url_port
from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    Intent,
    Node,
    NodeHealth,
    Routing,
    Server,
    ServerState,
    Standing,
    Status,
)
from nodegate.model.health import HEAD_AGE
from nodegate.model.lanes import BACKEND_PREFIX, MAIN_LANE, Topology, backend_name
from nodegate.planner.upstream import Hosts
from nodegate.settings.pools import PoolSettings

DEPRIORITISED_WEIGHT = 1
"""The HAProxy weight of a deprioritised node. The node gets hardly any clients, but unlike with weight 0 it takes over
at once if all others fail."""

MAX_WEIGHT = 256
"""The highest server weight that HAProxy accepts."""

WEIGHT_DIVISORS = {1000: 50, 100: 10}
"""The divisors for server weights in large pools with sticky sessions, keyed by the node count above which each
applies. Above 100 nodes, for example, weights are divided by 10.

For consistent hashing, HAProxy builds 16 ring points per unit of weight. At full weight, that takes 75 KB and 2 to 4 ms
per node and lane. A large pool is balanced evenly with fewer points per node.
"""

Key = tuple[str, str]
"""Identifies an HAProxy server: its backend's name and its own."""

server_attributes = attrgetter(
    "address", "port", "weight", "state", "tls", "verify", "sni", "host", "backup", "rewritten"
)
"""Returns a server's configured attributes as a tuple for comparisons, without its backend, name and maxconn."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """A URL's host and port, with its TLS flag and server name."""

    host: str
    port: int
    tls: bool
    sni: str | None

    @property
    def literal(self) -> str | None:
        """The host if it is an IP address, otherwise None."""
        return self.host if is_address(self.host) else None


def pool_of(backend: str) -> str:
    """Strip the prefix from a backend's name. The result is `POOL` for a pool's backend for ordinary reads, and
    `POOL:LANE` for its other lanes."""
    return backend.removeprefix(BACKEND_PREFIX)


@fleet_cache
def endpoint(url: str) -> Endpoint:
    """Parse a node's URL into its host, port and TLS settings. Raises ValueError for an invalid URL, but nodes' URLs
    have been validated when they were configured."""
    parts = urlsplit(url)
    tls = parts.scheme == "https"
    host = parts.hostname or ""
    sni = host if tls and not is_address(host) else None
    return Endpoint(host, url_port(parts), tls, sni)


@dataclass(frozen=True, slots=True)
class _Pool:
    """The settings that all HAProxy servers of one pool share, such as their backend and the policy's concurrency
    limit. They are looked up once per pool, and used to plan each node's server."""

    backend: str
    settings: PoolSettings
    fall: int
    """Consecutive failed probes after which a node is down."""
    policy_maxconn: int | None
    divisor: int
    hosts: Hosts
    inputs: tuple[object, ...]
    """The pool-wide settings that affect HAProxy's servers, as one tuple to compare with the previous reconciliation's.
    If it differs, all of the pool's servers are planned again."""


_routing_attributes = attrgetter(
    "status",
    "failures",
    "standing",
    "address",
    "deprioritised",
    "ramp",
    "near_factor",
    "rests_until",
    "is_unfit",
    "rules",
    "streak",
)
"""Returns the fields of a node's health that affect its HAProxy server. Other fields change with every probe."""

Settled = Mapping[Key, tuple[object, ...]]
"""For each HAProxy server that needed no change, the values from which it was planned, such as its node's settings and
health. While they stay equal, the planner skips the server. This saves time and never changes a plan."""


def desired_routing(
    facts: ReconcileFacts,
    topology: Topology,
    rewritten: Set[str] = frozenset(),
    settled_before: Settled | None = None,
) -> tuple[Routing, Settled]:
    """Return the desired routing of each pool's backend for ordinary reads, before safety checks, and the servers that
    need no change. The lower of the policy's and the node's concurrency limit applies.

    - `rewritten`: the ids of the nodes whose requests HAProxy rewrites.
    - `settled_before`: the previous call's second result, which lets this call skip unchanged servers.

    | node                    | server exists                               | no server    |
    |-------------------------|---------------------------------------------|--------------|
    | intent remove, or gone  | DRAIN while it has requests, then absent    | absent       |
    | intent drain            | DRAIN                                       | absent       |
    | up                      | READY with its weight                       | READY        |
    | degraded                | READY with a share of its weight (≥ 1)      | READY        |
    | deprioritised           | READY with weight 1                         | READY        |
    | in provider cooldown    | DRAIN                                       | absent       |
    | on standby              | READY as a backup                           | READY        |
    | healthy only recently   | unchanged                                   | READY        |
    | down                    | MAINT, otherwise unchanged                  | absent       |
    | down, but recovering    | unchanged                                   | absent       |
    | down on a halted chain  | MAINT, otherwise unchanged                  | MAINT        |
    | unknown                 | unchanged                                   | absent       |

    A node that is down only because its very first probe failed counts as unknown here. Its server dates from before
    the daemon's restart, and one lost packet must not disable it. An unknown node in a renamed pool keeps the state
    that it had under the old name. A configured weight of 0 means "no traffic", and stays 0 when the node is degraded.
    A server gets the IP address that probes have verified, even if the node's host name resolves differently elsewhere.
    """
    present = facts.main.servers
    nodes = facts.index.by_server
    strays = [key for key in present if key not in nodes]
    former = _of_renamed_pools(present, strays, nodes)
    hosts = Hosts(topology.named, facts.running.servers, rewritten)
    pools = {name: _pool(name, facts, topology, hosts) for name in facts.index.pools}
    settled = dict(settled_before or {})
    wanted: dict[Key, Server] = {}
    for key, node in nodes.items():
        pool = pools[node.pool]
        health = facts.health.nodes.get(node.id)
        server = current = present.get(key)
        inputs = (node, health and _routing_attributes(health), current, pool.inputs, node.id in rewritten)
        if current is None or settled.get(key) != inputs:
            server = _server(node, health, current, pool, current or former.get(key))
            if server is current:
                settled[key] = inputs
        if server is not None:
            wanted[key] = server
    if len(settled) > len(nodes):
        for key in settled.keys() - nodes.keys():
            del settled[key]
    for key in strays:
        current = present[key]
        # No node belongs to this server. Drain and remove it if it is in a pool's backend. Leave the servers of
        # HAProxy's other backends, such as the metrics exporter's, unchanged.
        kept = retired(current) if key[0].startswith(BACKEND_PREFIX) else current
        if kept is not None:
            wanted[key] = kept
    return Routing(config_hash=topology.config_hash, servers=wanted, maps=topology.maps), settled


def _pool(name: str, facts: ReconcileFacts, topology: Topology, hosts: Hosts) -> _Pool:
    settings = facts.settings.pool(name)
    fall = facts.settings.health.fall
    maxconn = _policy_maxconn(topology, name)
    divisor = weight_divisor(len(facts.index.pools[name])) if name in facts.affine else 1
    inputs = (settings, fall, maxconn, divisor, name in hosts.pools)
    return _Pool(backend_name(name), settings, fall, maxconn, divisor, hosts, inputs)


def _policy_maxconn(topology: Topology, pool: str) -> int | None:
    lane = topology.lanes.get(pool, {}).get(MAIN_LANE)
    return lane.concurrency if lane is not None else None


def _of_renamed_pools(
    present: Mapping[Key, Server], strays: Sequence[Key], nodes: Mapping[Key, Node]
) -> dict[Key, Server]:
    """Return the servers of renamed pools under their new backends, so that they keep their state until their nodes
    have been probed again.

    A pool counts as renamed if it has no nodes left, and its servers' nodes are now in another pool. A node whose
    address, port or TLS setting has changed is left out, because its old state proves nothing.

    - `present`: the servers that HAProxy runs.
    - `strays`: the keys of the running servers that have no node.
    """
    if not strays:
        return {}
    backends = {backend for backend, _ in nodes}
    orphans = {
        name: present[backend, name]
        for backend, name in strays
        if backend not in backends and backend.startswith(BACKEND_PREFIX)
    }
    moved: dict[Key, Server] = {}
    for (backend, name), node in nodes.items():
        if (current := orphans.get(name)) is None:
            continue
        target = endpoint(node.url)
        if (current.port, current.tls) == (target.port, target.tls) and target.literal in {
            None,
            current.address,
        }:
            moved[backend, name] = replace(current, backend=backend, host=None, sessions=0, marked_down=False)
    return moved


def _server(
    node: Node, health: NodeHealth | None, current: Server | None, pool: _Pool, known: Server | None
) -> Server | None:
    """Return the desired HAProxy server of one node, or None if the node should have none.

    - `current`: the running server, which is returned itself if it already matches.
    - `known`: the running server, or else the one under the pool's former name. It is kept until the node's health
      is known.
    """
    if node.intent is Intent.REMOVE:
        return current and retired(current)
    if node.intent is Intent.DRAIN or (health is not None and health.rests_until is not None):
        return current and _with_state(current, ServerState.DRAIN)
    if health is None or health.status is Status.UNKNOWN:
        return known and pool.hosts.kept(node, known)
    if health.status is Status.DOWN:
        if 0 < health.failures < pool.fall:
            return known and pool.hosts.kept(node, known)
        if current is not None and health.streak and not health.rules:
            # It is recovering. If the safety checks have kept it, it may just have taken a transaction.
            return current
        if current is None and HEAD_AGE in health.rules and not health.is_unfit:
            # The chain has halted, so the safety checks may need a server to enable.
            current = _serving(node, health, None, pool)
        return current and _with_state(current, ServerState.MAINT)
    if health.standing is Standing.REPLACED and current is not None:
        return current
    return _serving(node, health, current, pool)


def _serving(node: Node, health: NodeHealth, current: Server | None, pool: _Pool) -> Server | None:
    """Return the ready server for a healthy node, or None if no IP address of the node is known yet."""
    target = endpoint(node.url)
    last_address = target.literal if current is None else current.address
    address = node.address or health.address or last_address
    if address is None:
        return None
    maxconn = _maxconn(node, pool)
    rewritten = node.id in pool.hosts.rewritten
    tls = target.tls and not rewritten
    weight = _weight(node, health, pool)
    host = pool.hosts.of(node, current)
    # A node that takes only transactions gets weight 0 in this backend, which serves reads. Its weight is restored in
    # the lanes of its methods.
    if node.transactions_only:
        weight = 0
    backup = _is_backup(health.standing, current)
    verify = node.tls_verify or not tls
    sni = target.sni if tls else None
    attributes = (address, target.port, weight, ServerState.READY, tls, verify, sni, host, backup, rewritten)
    if current is not None and current.maxconn == maxconn and server_attributes(current) == attributes:
        return current
    return Server(
        backend=pool.backend,
        name=node.id,
        address=address,
        port=target.port,
        weight=weight,
        state=ServerState.READY,
        maxconn=maxconn,
        tls=tls,
        verify=verify,
        sni=sni,
        host=host,
        backup=backup,
        rewritten=rewritten,
    )


def _maxconn(node: Node, pool: _Pool) -> int | None:
    """Return the node's concurrency limit, or else its pool's, capped by the policy's. None means unlimited."""
    configured = pool.settings.maxconn if node.maxconn is None else node.maxconn
    limits = [limit for limit in (configured, pool.policy_maxconn) if limit is not None]
    return min(limits, default=None)


def _is_backup(standing: Standing, current: Server | None) -> bool:
    # The node is a backup that serves in place of a failed tier. Leave its server's `backup` flag as it is: HAProxy
    # sends it requests with or without the flag, and changing the flag means draining and recreating the server.
    if standing is Standing.REPLACES:
        return current is None or current.backup
    return standing in {Standing.STANDBY, Standing.WAITS}


def weight_divisor(size: int) -> int:
    return next((divisor for more, divisor in WEIGHT_DIVISORS.items() if size > more), 1)


def _weight(node: Node, health: NodeHealth, pool: _Pool) -> int:
    if not node.weight or health.standing is Standing.WAITS:
        return 0
    if health.deprioritised:
        return DEPRIORITISED_WEIGHT
    share = pool.settings.degraded_weight if health.status is Status.DEGRADED else 1.0
    weight = round(node.weight * share * health.ramp * health.near_factor / pool.divisor)
    return min(MAX_WEIGHT, max(1, weight))


def retired(current: Server) -> Server | None:
    """Return the next state of a server that is being removed: drained, or None once it is out of service and has no
    requests in flight."""
    if current.state is ServerState.READY:
        return _with_state(current, ServerState.DRAIN)
    if current.sessions:
        return current
    return None


def _with_state(current: Server, state: ServerState) -> Server:
    if current.state is state:
        return current
    return replace(current, state=state)
