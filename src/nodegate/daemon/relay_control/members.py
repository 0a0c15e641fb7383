"""Publishes what the relay needs to know about nodes (`nodegate.relay.members`)."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from nodegate.base.files.kept import keep
from nodegate.base.files.reserve import Purpose
from nodegate.errors import Unavailable
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.haproxy.contract.limits import MAX_INDEXING_BLOCKS
from nodegate.health.facts import ReconcileFacts
from nodegate.model import Node, PoolView, Routing, Server, by_pool
from nodegate.model.lanes import backend_name
from nodegate.planner.features import longer_indexes_in
from nodegate.planner.holdings import PoolHoldings
from nodegate.planner.plan import Key
from nodegate.relay.members import DISTANT_ROUND_TRIP, MIN_INDEXING_BLOCKS, Members

INDEXING_SECONDS = 15.0
"""How long a working node may take to index a block's logs."""


def members_of(facts: ReconcileFacts, routing: Routing, holdings: PoolHoldings) -> dict[str, Members]:
    in_service = facts.memo.call(_in_service, routing.servers)
    providers = {node.pool for node in facts.index.providers if node.is_provider}
    paid = by_pool(node for node in facts.index.providers if node.paid_plan is not None)
    distant = {
        node for node, probe in facts.observations.items() if (probe.round_trip or 0) >= DISTANT_ROUND_TRIP
    }
    pools = {}
    for pool, nodes in facts.index.pools.items():
        backend = backend_name(pool)
        view = facts.health.pools.get(pool) or PoolView(pool=pool)
        names, backups = _serving(facts, nodes, view, in_service.get(backend, {}))
        spared = () if facts.settings.pool(pool).check_log_index else paid.get(pool, ())
        pools[pool] = Members(
            trust=view.trust,
            servers=names,
            backups=backups,
            spares_calls=pool in providers and _spares_calls(nodes, view, facts, routing),
            is_paid=pool in paid,
            has_retries=facts.settings.pool(pool).retries > 0,
            unchecked=frozenset(names[node.id] for node in spared if node.id in names),
            holdings={
                # Key each node by its server name in HAProxy. A node that has been down since HAProxy's start has none,
                # so use its id.
                server_name(routing.servers[backend, node])
                if (backend, node) in routing.servers
                else node: own
                for node, own in holdings.get(pool, {}).items()
            },
            longer_indexes=longer_indexes_in(routing, pool),
            indexing_blocks=indexing_blocks(view.step) if view.step else MIN_INDEXING_BLOCKS,
            distant=frozenset(names[node] for node in distant & names.keys()),
        )
    return pools


def indexing_blocks(block_time: float) -> int:
    """The number of blocks by which a working node's log index may lag. It grows in powers of two, so that the
    published file does not change with every new estimate of the block time."""
    blocks = MIN_INDEXING_BLOCKS
    while blocks * block_time < INDEXING_SECONDS and blocks < MAX_INDEXING_BLOCKS:
        blocks *= 2
    return blocks


def _in_service(servers: Mapping[Key, Server]) -> Mapping[str, Mapping[str, Server]]:
    """The servers that are up, by backend and node id."""
    backends: defaultdict[str, dict[str, Server]] = defaultdict(dict)
    for (backend, name), server in servers.items():
        if server.is_up:
            backends[backend][name] = server
    return dict(backends)


def _serving(
    facts: ReconcileFacts, nodes: Collection[Node], view: PoolView, in_service: Mapping[str, Server]
) -> tuple[dict[str, str], frozenset[str]]:
    """The nodes that the relay may use. Returns their server names in HAProxy by node id, and the ids of those that are
    backups."""
    trust = view.trust
    if trust.owners:
        # In a pool with third parties, use only the nodes that the trust evaluation lists. A safety check may keep a
        # stalled node in service, but the relay must not rely on its results.
        ids = trust.owners.keys() if view.by_owners else trust.owners.keys() | trust.trusted
        return _names([in_service[name] for name in ids if name in in_service])
    return facts.memo.call(_names_of_weighted, nodes, in_service)


def _names_of_weighted(
    nodes: Collection[Node], in_service: Mapping[str, Server]
) -> tuple[dict[str, str], frozenset[str]]:
    return _names([server for node in nodes if (server := in_service.get(node.id)) and server.weight])


def _names(servers: Collection[Server]) -> tuple[dict[str, str], frozenset[str]]:
    backups = frozenset(each.name for each in servers if each.backup)
    return {each.name: server_name(each) for each in servers}, backups


def _spares_calls(nodes: Collection[Node], view: PoolView, facts: ReconcileFacts, routing: Routing) -> bool:
    """Whether the relay should avoid optional calls in a pool, to save providers' quotas. That is so if only providers
    serve the pool, it has no third parties, and the setting `check_log_index` is off."""
    if view.trust.owners or facts.settings.pool(view.pool).check_log_index:
        return False
    tiers: dict[bool, list[Node]] = {False: [], True: []}
    for node in nodes:
        if (server := routing.servers.get((backend_name(node.pool), node.id))) and server.is_up:
            tiers[server.backup].append(node)
    return all(node.is_provider for node in tiers[False] or tiers[True])


class MembersPublisher:
    """Writes the file with the pools' members for the relay. `faults` explains why it cannot be written; the next call
    retries."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._published: dict[str, Members] | None = None
        self.faults: tuple[str, ...] = ()

    async def publish(self, facts: ReconcileFacts, routing: Routing, holdings: PoolHoldings) -> None:
        """Write the relay's file about each pool's nodes, if it has changed. Call this before applying `routing` to
        HAProxy, so that the relay never mistakes a new node for a trusted one."""
        pools = members_of(facts, routing, holdings)
        if pools == self._published:
            return
        try:
            await asyncio.to_thread(keep, self._path, msgspec.json.encode(pools), reserve=Purpose.SERVING)
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._published = pools
            self.faults = ()
