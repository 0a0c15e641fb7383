"""Migrates a running cluster from the registry that the gateways replicate (`gateways://`) to the one in Kubernetes.
The setting is `registry.migrate_from`.

While old gateways run, each new gateway also takes part in their replication, and copies changes between its replica
and Kubernetes in both directions. When no old gateway is left, the migration is marked as done in Kubernetes. From then
on nothing is imported, so the setting may stay, and a replica on an old volume cannot bring old data back."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial

from nodegate.common.addresses import host_port, split_host_port
from nodegate.common.dialing import resolve
from nodegate.common.errors import NodegateError, Unavailable
from nodegate.common.ports import Clock
from nodegate.gateway.cluster.lease_membership import LeaseMembership
from nodegate.gateway.cluster.members import Member
from nodegate.gateway.cluster.replication import MAX_CHANGES, Replication
from nodegate.nodes.registry.kubernetes.contents import Change, Contents
from nodegate.nodes.registry.kubernetes.layout import GROUPS, KEY_USAGE, NODES, OTHER, shard_of
from nodegate.nodes.registry.replicated.keys import KeyChange

log = logging.getLogger("nodegate.cluster")

SYNC_INTERVAL = 0.25
"""Seconds between checks of the replica for new changes."""
RETRY_INTERVAL = 1.0
START_TIMEOUT = 60.0
"""Seconds that a starting gateway without any state waits to get the cluster's state from a gateway that is not
migrated yet."""
SETTLE_TIME = 60.0
"""Seconds without an old gateway after which the migration is done. This is longer than DNS caches a record."""

SHARDS = tuple(shard for group in GROUPS if group is not KEY_USAGE for shard in group.shards)
"""The shards (parts of the Kubernetes registry) that the migration fills. API key usage is left out, because the
gateways share it again by themselves. The last shard records the migration's progress for all of them."""
assert SHARDS[-1] == OTHER.name


@dataclass(eq=False)
class Migration:
    """Tracks the cluster's gateways during a migration to Kubernetes. New gateways are found by their Kubernetes
    `leases`. Old ones are found through `replication`, until the migration is done."""

    leases: LeaseMembership
    replication: Replication
    clock: Clock
    _cursor: int = 0
    """The position of the replica's last change that has been copied to Kubernetes."""
    _exported: dict[str, Contents] = field(default_factory=dict)
    _error: str | None = None

    def __post_init__(self) -> None:
        self._keys = self.leases.keys
        self.leases.others = self._old_gateways

    @property
    def faults(self) -> tuple[str, ...]:
        return (*self.leases.faults, *filter(None, [self._error]))

    @property
    def _state(self) -> str:
        return self._keys.shards[OTHER.name].contents.migration

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {**self.leases.jobs(), "migration": self.follow}

    async def leave(self) -> None:
        await self.leases.leave()

    async def start(self) -> None:
        """Import the state of the gateways that are not migrated yet, before this gateway acts on the registry. Raises
        Unavailable if such gateways may exist, but the state cannot be read from them, from the local replica or from
        Kubernetes."""
        await self.leases.start()
        try:
            await self._keys.refresh([OTHER.name])
        except NodegateError:
            if self._keys.shards[NODES.name].contents.migration:
                # Start without Kubernetes: an earlier run has imported and cached the nodes. The `follow` task tries
                # again.
                return
            raise
        loop = asyncio.get_running_loop()
        deadline = loop.time() + START_TIMEOUT
        while self._state != "done":
            await self.replication.start()
            has_state = self._state or (await self.replication.keys.changes(0, 1))[0]
            if has_state or not (unknown := await self._unaccounted()):
                await self._import()
                return
            if loop.time() > deadline:
                raise Unavailable(
                    f"registry.migrate_from: cannot get the cluster's state from {', '.join(unknown)}; "
                    "if there are no gateways to migrate from, remove the setting"
                )
            await asyncio.sleep(RETRY_INTERVAL)
            await self.leases.sync()
            await self._keys.refresh([OTHER.name])

    async def follow(self) -> None:
        try:
            if self._state != "done":
                await self._migrate()
            # Idle until cancelled, with the replica still open: other gateways finish migrating a moment later.
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            await self.replication.keys.close()
            raise

    async def _migrate(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            jobs = [tasks.create_task(job()) for job in (self.replication.follow, self._copy_forever)]
            await self._finish_when_settled()
            for job in jobs:
                job.cancel()
        self._error = None
        log.info("the migration from gateways:// is done")

    def _old_gateways(self) -> list[Member]:
        if self._state == "done":
            return []
        # Until replication has found the old gateways, use those remembered from before the restart, so that none is
        # reported as gone.
        members = (self.replication.gateways.members or self.leases.gateways.members).values()
        return [member for member in members if member.alive and member.id not in self.leases.listed]

    async def _unaccounted(self) -> list[str]:
        """The addresses in `registry.migrate_from` at which an unmigrated gateway may still run, because no gateway
        with a Lease has them. Names that do not resolve are included."""
        new = {member.exchange for member in self.leases.listed.values()}
        found = []
        for seed in self.replication.seeds:
            host, port = split_host_port(seed)
            try:
                found += [host_port(address, port) for address in await resolve(host)]
            except (OSError, UnicodeError):
                found.append(seed)
        return [endpoint for endpoint in found if endpoint not in new]

    async def _finish_when_settled(self) -> None:
        loop = asyncio.get_running_loop()
        last_seen = loop.time()
        while self._state != "done":
            await asyncio.sleep(RETRY_INTERVAL)
            if self.faults or self._old_gateways() or await self._unaccounted():
                last_seen = loop.time()
            elif loop.time() - last_seen >= SETTLE_TIME:
                # On a failure, try again in the next round. The `_copy_forever` task reports errors from Kubernetes.
                with suppress(NodegateError):
                    for part in SHARDS:
                        await self._keys.shards[part].change(
                            partial(Contents.end_migration, now=self.clock.now())
                        )

    async def _copy_forever(self) -> None:
        while True:
            try:
                await self._import()
                index = self._keys.index(SHARDS)
                await self._export()
                with suppress(TimeoutError):
                    async with asyncio.timeout(SYNC_INTERVAL):
                        await self._keys.changed(SHARDS, index)
                self._error = None
            except NodegateError as error:
                self._error = (
                    f"changes cannot be exchanged with the gateways of registry.migrate_from: {error}"
                )
                await asyncio.sleep(RETRY_INTERVAL)

    async def _import(self) -> None:
        """Copy the replica's new changes to Kubernetes, with at most one write per shard."""
        by_shard: dict[str, list[Change]] = {}
        cursor = self._cursor
        while (batch := await self.replication.keys.changes(cursor, MAX_CHANGES))[0]:
            changes, cursor = batch
            for change in changes:
                by_shard.setdefault(shard_of(change.key), []).append(
                    (change.key, change.value, change.version)
                )
        for part in SHARDS:
            shard = self._keys.shards[part]
            merge = partial(Contents.merge, changes=by_shard.get(part, ()), now=self.clock.now())
            if merge(shard.contents) is not shard.contents:
                await shard.change(merge)
        self._cursor = cursor

    async def _export(self) -> None:
        """Copy the changed shards to the replica, from which the old gateways get them."""
        for part in SHARDS:
            contents = self._keys.shards[part].contents
            if contents is not self._exported.get(part):
                await self.replication.keys.merge([KeyChange(*change) for change in contents.changes()])
                self._exported[part] = contents
