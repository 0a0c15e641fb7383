"""Publishes the pools that have third parties for the relay (`nodegate.relay.members`)."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec

from nodegate.common.errors import Unavailable
from nodegate.common.model import FleetHealth, Routing
from nodegate.common.model.lanes import backend_name
from nodegate.common.systemfile.private import write_private
from nodegate.haproxy.config.backend.server_names import server_name
from nodegate.relay.members import Members


def members_of(health: FleetHealth, routing: Routing) -> dict[str, Members]:
    pools = {}
    for pool, view in health.pools.items():
        trust = view.trust
        if trust.owners:
            # A safety check may keep a stalled node in service, but it must not be followed or believed.
            names = trust.owners.keys() if view.by_owners else trust.owners.keys() | trust.trusted
            servers = (routing.servers.get((backend_name(pool), name)) for name in names)
            serving = [each for each in servers if each and each.is_up]
            pools[pool] = Members(
                trust=trust,
                servers={each.name: server_name(each) for each in serving},
                backups=frozenset(each.name for each in serving if each.backup),
            )
    return pools


class MembersPublisher:
    """`faults` explains why the file cannot be written; the next call retries."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._published: dict[str, Members] | None = None
        self.faults: tuple[str, ...] = ()

    async def publish(self, health: FleetHealth, routing: Routing) -> None:
        """Call this before HAProxy gets the `routing`, so that the relay never takes a new node for a trusted one."""
        pools = members_of(health, routing)
        if pools == self._published:
            return
        try:
            await asyncio.to_thread(write_private, self._path, msgspec.json.encode(pools))
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._published = pools
            self.faults = ()
