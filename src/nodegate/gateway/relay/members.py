"""Publishes what the relay needs to know about nodes (`nodegate.relay.members`)."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable
from pathlib import Path

import msgspec

from nodegate.common.errors import Unavailable
from nodegate.common.model import Node, Routing, Server, by_pool
from nodegate.common.model.lanes import Lanes, backend_name
from nodegate.common.systemfile.private import write_private
from nodegate.core.facts import ReconcileFacts
from nodegate.core.planner.holdings import holdings_of_pools
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.relay.members import MIN_INDEXING_BLOCKS, Members

INDEXING_SECONDS = 15.0
"""How long a working node may take to index a block's logs."""

MAX_INDEXING_BLOCKS = 128


def members_of(facts: ReconcileFacts, routing: Routing, lanes: Lanes) -> dict[str, Members]:
    pools = {
        pool: _members(pool, nodes, facts, routing) for pool, nodes in by_pool(facts.inventory.nodes).items()
    }
    for pool, view in facts.health.pools.items():
        if pool in pools and view.step:
            pools[pool] = msgspec.structs.replace(pools[pool], indexing_blocks=indexing_blocks(view.step))
    for pool, holdings in holdings_of_pools(facts, lanes, routing).items():
        by_server = {
            server_name(routing.servers[backend_name(pool), node]): own for node, own in holdings.items()
        }
        pools[pool] = msgspec.structs.replace(pools.get(pool, Members()), holdings=by_server)
    return pools


def indexing_blocks(block_time: float) -> int:
    """It grows in powers of two, so that the file does not change with every new estimate of the block time."""
    blocks = MIN_INDEXING_BLOCKS
    while blocks * block_time < INDEXING_SECONDS and blocks < MAX_INDEXING_BLOCKS:
        blocks *= 2
    return blocks


def _members(pool: str, nodes: Collection[Node], facts: ReconcileFacts, routing: Routing) -> Members:
    view = facts.health.pools.get(pool)
    if view is None or not view.trust.owners:
        servers = _up(pool, (node.id for node in nodes), routing)
        spares_calls = _serve_only_providers(nodes, routing) and not facts.settings.pool(pool).check_log_index
        return _with_servers(Members(spares_calls=spares_calls), [each for each in servers if each.weight])
    trust = view.trust
    # A safety check may keep a stalled node in service, but it must not be followed or believed.
    names = trust.owners.keys() if view.by_owners else trust.owners.keys() | trust.trusted
    return _with_servers(Members(trust=trust), _up(pool, names, routing))


def _up(pool: str, nodes: Iterable[str], routing: Routing) -> list[Server]:
    servers = (routing.servers.get((backend_name(pool), node)) for node in nodes)
    return [each for each in servers if each and each.is_up]


def _with_servers(members: Members, servers: Collection[Server]) -> Members:
    return msgspec.structs.replace(
        members,
        servers={each.name: server_name(each) for each in servers},
        backups=frozenset(each.name for each in servers if each.backup),
    )


def _serve_only_providers(nodes: Collection[Node], routing: Routing) -> bool:
    if not any(node.is_provider for node in nodes):
        return False
    tiers: dict[bool, list[Node]] = {False: [], True: []}
    for node in nodes:
        if (server := routing.servers.get((backend_name(node.pool), node.id))) and server.is_up:
            tiers[server.backup].append(node)
    return all(node.is_provider for node in tiers[False] or tiers[True])


class MembersPublisher:
    """`faults` explains why the file cannot be written; the next call retries."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._published: dict[str, Members] | None = None
        self.faults: tuple[str, ...] = ()

    async def publish(self, facts: ReconcileFacts, routing: Routing, lanes: Lanes) -> None:
        """Call this before HAProxy gets the `routing`, so that the relay never takes a new node for a trusted one."""
        pools = members_of(facts, routing, lanes)
        if pools == self._published:
            return
        try:
            await asyncio.to_thread(write_private, self._path, msgspec.json.encode(pools))
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._published = pools
            self.faults = ()
