"""The wanted routing: inventory, verdicts and intents as servers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Set
from dataclasses import dataclass, replace
from functools import lru_cache
from operator import attrgetter
from urllib.parse import urlsplit

from nodegate.common.addresses import is_address, url_port
from nodegate.common.model import (
    Intent,
    Inventory,
    Node,
    Routing,
    Server,
    ServerState,
    Standing,
    Status,
    Verdict,
)
from nodegate.common.model.lanes import BACKEND_PREFIX, MAIN_LANE, Topology, backend_name
from nodegate.common.settings import PoolSettings
from nodegate.core.facts import PassFacts
from nodegate.core.planner.upstream import Hosts

RESERVE_WEIGHT = 1
"""The weight of a node that is held in reserve."""

THINNED = {1000: 50, 100: 10}
"""By what the weights are divided in pools with affinity and more nodes than this. HAProxy keeps 16 places on its ring for
each unit of weight, which takes 75 KB and 2 to 4 ms for a node in each lane; many nodes make an even ring with less."""

Key = tuple[str, str]

what_it_is = attrgetter(
    "address", "port", "weight", "state", "tls", "verify", "sni", "host", "backup", "rewritten"
)
"""All of a server but its place, its bound on requests, and what it carries now."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """Where a URL leads: its host, port, and whether to speak TLS and with which server name."""

    host: str
    port: int
    tls: bool
    sni: str | None

    @property
    def literal(self) -> str | None:
        return self.host if is_address(self.host) else None


def pool_of(backend: str) -> str:
    """The pool of a backend, with its lane if it is another than the main one."""
    return backend.removeprefix(BACKEND_PREFIX)


def by_server(inventory: Inventory) -> dict[Key, Node]:
    """The nodes by the server that each has or would have."""
    return {(backend_name(node.pool), node.id): node for node in inventory.nodes}


@lru_cache(maxsize=65_536)
def endpoint(url: str) -> Endpoint:
    """The endpoint of a node's URL. Raises ValueError for what `settings.checked_url` refuses."""
    parts = urlsplit(url)
    tls = parts.scheme == "https"
    host = parts.hostname or ""
    return Endpoint(host, url_port(parts), tls, host if tls and not is_address(host) else None)


@dataclass(frozen=True, slots=True)
class _Pool:
    """What all servers of one pool have in common."""

    backend: str
    settings: PoolSettings
    fall: int
    bound: int | None
    divisor: int
    hosts: Hosts


def desired(facts: PassFacts, topology: Topology, rewritten: Set[str] = frozenset()) -> Routing:
    """What HAProxy should do in the main lanes, as if nothing could go wrong; safety comes after. Of a policy's bound on
    requests at once and the node's own the lesser counts. `rewritten` are the ids of the nodes whose requests are rewritten.

    | node                    | runs                                        | does not run |
    |-------------------------|---------------------------------------------|--------------|
    | intent remove, or gone  | DRAIN while it has requests, then absent    | absent       |
    | intent drain            | DRAIN                                       | absent       |
    | up                      | READY with its weight                       | READY        |
    | degraded                | READY with a share of its weight (≥ 1)      | READY        |
    | in reserve              | READY with weight 1                         | READY        |
    | resting                 | DRAIN                                       | absent       |
    | on standby              | READY as a backup                           | READY        |
    | healthy, not for long   | as it runs                                  | READY        |
    | down                    | MAINT, all else as it runs                  | absent       |
    | unknown                 | as it runs                                  | absent       |

    A node whose only failure so far is its very first observation counts as unknown here: the server was
    left by an earlier nodegate, and one lost packet must not take it out. An unknown node of a pool that was
    renamed runs on as it did under the pool's old name. Weight 0 is the operator's word
    for "no traffic" and stays 0 when degraded. The address is the one that probes proved, not what a name
    resolves to elsewhere.
    """
    present, settings = facts.main.servers, facts.settings
    pools: dict[str, _Pool] = {}
    wanted: dict[Key, Server] = {}
    nodes = by_server(facts.inventory)
    former = _of_renamed_pools(present, nodes)
    sizes = Counter(node.pool for node in nodes.values() if node.pool in facts.affine)
    hosts = Hosts(topology.named, facts.running.servers, rewritten)
    for key, node in nodes.items():
        pool = pools.get(node.pool)
        if pool is None:
            pool = pools[node.pool] = _Pool(
                key[0], settings.pool(node.pool), settings.health.fall, _bound(topology, node.pool),
                divisor=divisor_of(sizes[node.pool]), hosts=hosts,
            )  # fmt: skip
        runs = present.get(key)
        known = former.get(key) if runs is None else runs
        server = _server(node, facts.judgement.verdicts.get(node.id), runs, pool, known)
        if server is not None:
            wanted[key] = server
    for key, runs in present.items():
        if key in nodes:
            continue
        # HAProxy's other backends (the answers to no pool, the exporter) are none of the planner's business.
        kept = _leaving(runs) if key[0].startswith(BACKEND_PREFIX) else runs
        if kept is not None:
            wanted[key] = kept
    return Routing(skeleton=topology.skeleton, servers=wanted, maps=topology.maps)


def _bound(topology: Topology, pool: str) -> int | None:
    """The policy's bound on a node's requests at once, if there is one."""
    lane = topology.lanes.get(pool, {}).get(MAIN_LANE)
    return lane.concurrency if lane is not None else None


def _of_renamed_pools(present: Mapping[Key, Server], nodes: Mapping[Key, Node]) -> dict[Key, Server]:
    """The servers of pools that no node belongs to any more, as their nodes' pools would have them now. Only those
    that lead to the same place: what is known of another one vouches for nothing."""
    backends = {backend for backend, _ in nodes}
    left = {
        name: runs
        for (backend, name), runs in present.items()
        if backend not in backends and backend.startswith(BACKEND_PREFIX)
    }
    found: dict[Key, Server] = {}
    for (backend, name), node in nodes.items():
        if (runs := left.get(name)) is None:
            continue
        target = endpoint(node.url)
        if (runs.port, runs.tls) == (target.port, target.tls) and target.literal in {None, runs.address}:
            found[backend, name] = replace(runs, backend=backend, host=None, sessions=0, marked_down=False)
    return found


def _server(
    node: Node, verdict: Verdict | None, runs: Server | None, pool: _Pool, known: Server | None
) -> Server | None:
    """The wanted server of one node, None for no server. What runs is given back itself if it is right. `known` is
    what runs, else what ran under the pool's former name: it stands until more is known."""
    if node.intent is Intent.REMOVE:
        return _leaving(runs) if runs is not None else None
    if node.intent is Intent.DRAIN or (verdict is not None and verdict.rests_until is not None):
        return _in_state(runs, ServerState.DRAIN) if runs is not None else None
    if verdict is None or verdict.status is Status.UNKNOWN:
        return known and pool.hosts.kept(node, known)
    if verdict.status is Status.DOWN:
        if 0 < verdict.failures < pool.fall:
            return known and pool.hosts.kept(node, known)
        return _in_state(runs, ServerState.MAINT) if runs is not None else None
    if verdict.standing is Standing.REPLACED and runs is not None:
        return runs
    return _serving(node, verdict, runs, pool)


def _serving(node: Node, verdict: Verdict, runs: Server | None, pool: _Pool) -> Server | None:
    """The server of a node that may serve; None only if no address is known, which proves no probe."""
    target = endpoint(node.url)
    address = node.address or verdict.address or (runs.address if runs is not None else target.literal)
    if address is None:
        return None
    maxconn = node.maxconn if node.maxconn is not None else pool.settings.maxconn
    if pool.bound is not None:
        maxconn = pool.bound if maxconn is None else min(maxconn, pool.bound)
    rewritten = node.id in pool.hosts.rewritten
    tls = target.tls and not rewritten
    weight, host = _weight(node, verdict, pool), pool.hosts.of(node, runs)
    backup = _is_backup(verdict.standing, runs)
    verify, sni = (node.tls_verify, target.sni) if tls else (True, None)
    what = (address, target.port, weight, ServerState.READY, tls, verify, sni, host, backup, rewritten)
    if runs is not None and runs.maxconn == maxconn and what_it_is(runs) == what:
        return runs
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


def _is_backup(standing: Standing, runs: Server | None) -> bool:
    if standing is Standing.REPLACES:  # either does, and a change would interrupt its service
        return runs is None or runs.backup
    return standing in {Standing.STANDBY, Standing.WAITS}


def divisor_of(size: int) -> int:
    """By what the weights are divided in a pool of `size` nodes with affinity."""
    return next((divisor for more, divisor in THINNED.items() if size > more), 1)


def _weight(node: Node, verdict: Verdict, pool: _Pool) -> int:
    if not node.weight or verdict.standing is Standing.WAITS:
        return 0
    if verdict.reserve:
        return RESERVE_WEIGHT
    share = pool.settings.degraded_weight if verdict.status is Status.DEGRADED else 1.0
    return max(1, round(node.weight * share / pool.divisor))


def _leaving(runs: Server) -> Server | None:
    """No new requests; gone once it is out of service and the last request is over."""
    if runs.state is ServerState.READY:
        return _in_state(runs, ServerState.DRAIN)
    return runs if runs.sessions else None


def _in_state(runs: Server, state: ServerState) -> Server:
    return runs if runs.state is state else replace(runs, state=state)
