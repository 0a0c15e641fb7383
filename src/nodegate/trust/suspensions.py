"""Suspends the volunteers whose nodes have returned false results. See docs/concepts/trust.md.

All nodes of such an owner get the intent `drain`, as if an operator had set it, because gateways of every release obey
that. The evidence is kept in the cluster's key-value store, or without a cluster in a local file.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

import msgspec

from nodegate.base.pace import until_tick, wait_at_most
from nodegate.components import GatewayContext
from nodegate.errors import NodegateError, NotFound
from nodegate.model import Intent, Node
from nodegate.model.access import stopped_by_operator
from nodegate.model.suspensions import Lie, Suspension
from nodegate.model.trust import owner_of
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.ports import KeyValues
from nodegate.store.losses import format_ids

log = logging.getLogger("nodegate.daemon")

PREFIX = "nodegate/suspensions/"
FILE = "suspensions.db"

MAX_SUSPENSIONS = 200
"""The maximum number of stored suspensions, because Kubernetes keeps them in one object. Beyond it, the oldest are
forgotten; their nodes stay drained."""

READ_INTERVAL = 2.0
"""Seconds between two reads of the stored suspensions, which other gateways may have added to. Failed writes of
suspensions are retried at the same interval."""


class Suspensions:
    """Suspends the owners of lying nodes, and lifts suspensions. `by_owner` has the suspensions as last read."""

    def __init__(self, context: GatewayContext, keys: KeyValues) -> None:
        self._context = context
        self._keys = keys
        self._pending: dict[str, Lie] = {}
        self._reported = asyncio.Event()
        self.by_owner: Mapping[str, Suspension] = {}

    def report(self, lie: Lie) -> None:
        self._pending.setdefault(lie.owner, lie)
        self._reported.set()

    async def run(self) -> None:
        while True:
            self._reported.clear()
            await self.apply()
            await wait_at_most(until_tick(READ_INTERVAL), self._reported.wait())

    async def apply(self) -> None:
        """Suspend the owners whose nodes were reported for false results, and then refresh `by_owner` from the
        store."""
        for owner, lie in list(self._pending.items()):
            try:
                await self._suspend(lie)
                del self._pending[owner]
            except NodegateError as error:
                log.error("%s has lied, but its owner cannot be suspended yet: %s", lie.node, error)
        if any(view.trust.owners for view in self._context.snapshot().health.pools.values()):
            # Keep the last known suspensions on a failure. The task that watches the registry reports an outage.
            with suppress(NodegateError):
                await self._read()

    async def has(self, owner: str) -> bool:
        return await self._keys.get(_key(owner)) is not None

    async def lift(self, owner: str) -> None:
        self._pending.pop(owner, None)
        if await self.has(owner):
            with suppress(NotFound):
                await self._keys.delete(_key(owner))
            self._context.audit(
                Kind.SUSPENSION_LIFTED, "gateway", f"the suspension of {owner} is lifted", owner=owner
            )
            await self._read()

    async def _suspend(self, lie: Lie) -> None:
        """Record the suspension, and drain the owner's nodes. The record comes first, so that the owner cannot register
        a node between the two steps."""
        context = self._context
        now = context.clock.now()
        if await self.has(lie.owner) and all(map(stopped_by_operator, await self._nodes_of(lie.owner))):
            return
        await self._keys.put(_key(lie.owner), msgspec.json.encode(Suspension(at=now, lie=lie)))
        nodes = await self._nodes_of(lie.owner)
        for node in sorted(nodes, key=lambda node: node.id != lie.node):
            await self._drain(node)
        names = [node.id for node in nodes]
        text = (
            f"{lie.node} has returned a false result for {lie.request.partition(' ')[0]}, so its owner {lie.owner} is "
            f"suspended with all nodes: {format_ids(names)}"
        )
        context.alerting.emit(event(now, Kind.OWNER_SUSPENDED, f"node/{lie.node}", text, owner=lie.owner))
        log.warning("%s", text)
        await self._read()
        for old in sorted(self.by_owner.values(), key=lambda each: each.at)[:-MAX_SUSPENSIONS]:
            with suppress(NotFound):
                await self._keys.delete(_key(old.lie.owner))

    async def _nodes_of(self, owner: str) -> list[Node]:
        nodes = (await self._context.registry.read()).nodes
        return [node for node in nodes if node.is_third_party and owner_of(node) == owner]

    async def _drain(self, node: Node) -> None:
        """Drain a node so that only an operator can resume it, even if its owner had paused it already."""
        if node.intent is not Intent.REMOVE and not stopped_by_operator(node):
            await self._context.registry.put(replace(node, intent=Intent.DRAIN, by_owner=False))

    async def _read(self) -> None:
        found = {}
        for entry in (await self._keys.below(PREFIX)).entries.values():
            # Skip an invalid record. Its owner stays suspended, because `has` checks only that the key exists.
            with suppress(ValueError):
                suspension = msgspec.json.decode(entry.value, type=Suspension)
                found[suspension.lie.owner] = suspension
        if found != self.by_owner:
            self.by_owner = found
            self._context.wake()


def _key(owner: str) -> str:
    """The store's key for an owner's suspension. The name is hex-encoded, because it may have characters that a store
    does not allow in keys."""
    return PREFIX + owner.encode().hex()
