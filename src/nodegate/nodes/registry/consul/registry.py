"""The cluster's registry: records in Consul's key-value store, beside the services that others registered."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path

from nodegate.common.errors import Conflict, NodegateError, NotFound, Refused
from nodegate.common.model import Intent, Inventory, Node, Seconds, Source
from nodegate.common.ports import Clock, Listing, Registry
from nodegate.common.settings import FabioSettings, RegistrySettings
from nodegate.nodes.catalog import Catalog, Place
from nodegate.nodes.consul.budget import Budget
from nodegate.nodes.consul.client import ConsulClient, gathered
from nodegate.nodes.consul.damper import Damper
from nodegate.nodes.consul.watch import CatalogWatch, has_failed
from nodegate.nodes.registry.consul.cache import CachedInventory, CacheWriter
from nodegate.nodes.registry.consul.nodes import NODES, AssemblyCache, StoredNode, assemble, is_node
from nodegate.nodes.registry.consul.records import FOREIGN, DataChange, RecordKeys
from nodegate.nodes.registry.embedded.losses import loss_of

FRESH = 0.1
"""Seconds for which `read` returns what `changed` has just read, which saves every second request."""


class ConsulRegistry:
    """`ports.Registry` on the Consul behind `client`. Errors are those of the port.

    The last inventory is kept in the file `memory` (None: nowhere), see `remembered`. `agent` names the Consul node
    whose agent gets the services of new nodes (`registry.publishing`), `registers` the further names that routes
    ask for. `written` is told when those change, or a record through this object; `remarks` are further faults to show. `current` is True once Consul was read.
    """

    def __init__(
        self,
        client: ConsulClient,
        clock: Clock,
        settings: RegistrySettings,
        fabio: FabioSettings,
        *,
        memory: Path | None = None,
    ) -> None:
        self.client = client
        self.agent = ""
        self.registers: tuple[str, ...] = ()
        self.written: Callable[[], None] = lambda: None
        self.remarks: Callable[[], tuple[str, ...]] = lambda: ()
        self.current = False
        self.clock = clock
        self._fabio = fabio
        self._records = RecordKeys(client)
        damper = Damper(
            client, share=settings.max_vanish, hold=Seconds(settings.vanish_hold),
            counts=lambda instance: is_node(instance, fabio), intact=self._records.intact,
        )  # fmt: skip
        self._watch = CatalogWatch(client, clock, _wanted(settings.services), damper)
        self._cache = CacheWriter(memory, clock)
        self._budget = Budget()
        self._before = AssemblyCache()
        self._places: Mapping[str, Place] = {}
        self._last: Inventory | None = None
        self._fresh_until = 0.0
        self._change_task: asyncio.Task[None] | None = None
        self._waiting: asyncio.Task[Listing] | None = None

    @property
    def stored(self) -> Mapping[str, StoredNode]:
        """The records as last read, by node id."""
        return self._records.stored

    def places(self) -> Mapping[str, str]:
        """The services of the agent named `agent` that others registered and that are nodes: service id by node id."""
        return {node_id: name for node_id, (agent, name) in self._places.items() if agent == self.agent}

    def lost_agents(self) -> frozenset[str]:
        """The agents with services of records that Consul does not know or takes for dead."""
        living = self._watch.living_agents()
        named = {one.agent for one in self.stored.values() if one.agent}
        return frozenset(named - living) if living else frozenset()

    def cached(self) -> Inventory | None:
        """The inventory as last read, maybe in an earlier run; None when there is none."""
        memory = None if self._last is not None else self._cache.load()
        if memory is None:
            return self._last
        self._records.load_cached(memory.store, memory.entries, memory.lost, memory.origin)
        catalog = Catalog(instances=memory.instances, index=memory.index, read_at=memory.read_at)
        self._watch.remember(catalog, memory.lost_instances)
        self._last = self._assembled(catalog)
        self._last = replace(self._last, index=memory.index, read_at=memory.read_at)
        return self._last

    async def read(self) -> Inventory:
        """All nodes now. Without a leader, Consul's servers answer from their own copy."""
        loop = asyncio.get_running_loop()
        if self._last is not None and loop.time() < self._fresh_until:
            self._fresh_until = 0.0
            return self._last
        if self._last is None:
            self.cached()
        listing, _ = await gathered(self._records.listing(), self._watch.read())
        await self._use_records(listing)
        return self._take()

    async def changed(self, after: int) -> int:
        """Wait until the index differs from `after`: within milliseconds of the change in Consul."""
        if self._last is None or self._last.index != after:
            await self.read()
        while self._last is not None and self._last.index == after:
            if self._change_task is None or self._change_task.done():
                self._change_task = asyncio.create_task(self._wait_for_change(), name="Consul's news")
                # Whoever reads next gets the error; asyncio would warn that nobody did.
                self._change_task.add_done_callback(lambda task: task.cancelled() or task.exception())
            await asyncio.shield(self._change_task)
        self._fresh_until = asyncio.get_running_loop().time() + FRESH
        assert self._last is not None
        return self._last.index

    async def put(self, node: Node) -> Node:
        """Create or replace by compare-and-set on `node.version`. Raises Refused for any change but the intent of
        a service that others registered."""
        self._fresh_until = 0.0
        if node.source is Source.SERVICE:
            self._must_be_intent(node)
        known = self.stored.get(node.id) if node.version else None
        written = await self._records.put(node, await self._own_agent() if known is None else known.agent)
        self.written()
        return written

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """One by one, for Consul's transactions hold 64 keys; what was written is taken back when one fails."""
        return await put_one_by_one(self, nodes)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete by compare-and-set on `version`. Raises Refused for a service that others registered."""
        self._fresh_until = 0.0
        lost = self._records.stored.get(node_id) if NODES + node_id in self._records.lost else None
        if lost is not None and not version:
            # The other gateways keep it too. What they have to see is a record that says so.
            await self._records.put(replace(lost.node, intent=Intent.REMOVE), lost.agent)
            return
        try:
            await self._records.delete(node_id, version)
        except NotFound:
            if any(node.id == node_id and node.source is Source.SERVICE for node in self._nodes()):
                raise Refused(FOREIGN.format(node_id)) from None
            raise
        self.written()

    async def learn_agent(self) -> str:
        """The name of the Consul node whose agent is at the client's first address. Errors are the client's."""
        if not self.agent:
            found = (await self.client.get("/v1/agent/self", local=True)).value
            self.agent = str(found["Config"]["NodeName"])
        return self.agent

    async def adopt(self, node: Node) -> None:
        """Assign the service to this machine's agent, unless the record is lost. Raises Conflict."""
        if node.version:
            await self._records.put(node, self.agent)

    async def confirm(self) -> tuple[str, ...]:
        """Confirm for all gateways that Consul's data is right; the ids of the lost nodes, which go now."""
        before = {node.id for node in self._nodes()}
        await self._records.confirm()
        return tuple(sorted(before - {node.id for node in (await self._read_now()).nodes}))

    async def restore(self) -> tuple[str, ...]:
        """Write back the records that Consul has lost; the ids of their nodes."""
        lost = tuple(sorted(self._records.lost_nodes))
        await self._records.restore()
        await self._read_now()
        self.written()
        return lost

    async def close(self) -> None:
        """End the requests under way and close the client; later calls raise Unavailable."""
        for task in (self._change_task, self._waiting):
            if task is not None:
                task.cancel()
                with suppress(asyncio.CancelledError, Exception):
                    await task
        await self._cache.finish()
        await self._watch.close()
        await self.client.close()

    async def _read_now(self) -> Inventory:
        self._fresh_until = 0.0
        return await self.read()

    async def _wait_for_change(self) -> None:
        """Wait until keys or services change, and update the inventory."""
        await asyncio.sleep(self._budget.rest(self.clock.now()))
        if self._waiting is None or has_failed(self._waiting):
            self._waiting = asyncio.create_task(self._records.listing(wait=True), name="Consul's keys")
        keys, services = self._waiting, asyncio.create_task(self._watch.changed(), name="Consul's services")
        try:
            await asyncio.wait((keys, services), return_when=asyncio.FIRST_COMPLETED)
            began = self.clock.now()
            if keys.done():
                # If not done it is kept for the next wait: Consul notices a cancelled request only after a minute.
                self._waiting = None
                await self._use_records(keys.result())
            if services.done():
                services.result()
        finally:
            services.cancel()
            await asyncio.gather(services, return_exceptions=True)
        self._take()
        now = self.clock.now()
        self._budget.spend(Seconds(now - began), now)

    async def _use_records(self, listing: Listing) -> None:
        """Use new records, and tell the catalogue's watch if Consul has lost data."""
        change = self._records.take(await self._records.believed(listing))
        if change is DataChange.LOSS:
            await self._watch.doubt()
        elif change is DataChange.CONFIRMED:
            await self._watch.confirm()

    def _take(self) -> Inventory:
        """Build the inventory from the data that was read; its index grows only when something changed."""
        catalog, last = self._watch.catalog, self._last
        assert catalog is not None
        new = self._assembled(catalog)
        same = last is not None and last == replace(new, index=last.index, read_at=last.read_at)
        if last is not None and same:
            new = replace(last, read_at=self.clock.now())  # whoever compares sees it at once
        else:
            index = max(1, self._records.index, catalog.index, last.index + 1 if last is not None else 0)
            new = replace(new, index=index, read_at=self.clock.now())
        self._last, self.current = new, True
        self._cache.keep(lambda: self._memory(catalog, new), same=same)
        return new

    def _memory(self, catalog: Catalog, inventory: Inventory) -> CachedInventory:
        return CachedInventory(
            store=self._records.store, index=inventory.index, read_at=inventory.read_at,
            entries=self._records.entries, instances=catalog.instances, lost=self._records.lost,
            lost_instances=self._watch.damper.lost, origin=self.client.addresses,
        )  # fmt: skip

    def _assembled(self, catalog: Catalog) -> Inventory:
        found = assemble(self._records.records, catalog.instances, self._fabio, self._before)
        if found.registers != self.registers:
            self.registers = found.registers
            self.written()
        self._places = found.places
        services = (node_id for node_id, place in found.places.items() if place in self._watch.damper.lost)
        lost = {*self._records.lost_nodes, *services}
        return Inventory(
            nodes=found.nodes, index=1, read_at=catalog.read_at, routes=found.routes,
            loss=loss_of(lost, f"Consul at {self.client.current} has lost data"),
            faults=(*found.faults, *self._watch.notes, *self.remarks()),
        )  # fmt: skip

    def _nodes(self) -> tuple[Node, ...]:
        return self._last.nodes if self._last is not None else ()

    async def _own_agent(self) -> str:
        """The agent for a new node, "" while it cannot be reached: then a gateway that reaches its own adopts the node."""
        try:
            return await self.learn_agent()
        except NodegateError:
            return ""

    def _must_be_intent(self, node: Node) -> None:
        known = next((one for one in self._nodes() if one.id == node.id), None)
        if known is None:
            raise Conflict(f"node {node.id!r} is not in Consul any more")
        if node.intent is Intent.REMOVE:
            raise Refused(FOREIGN.format(node.id))
        if replace(node, intent=known.intent, version=known.version, failing=known.failing) != known:
            raise Refused(
                f"node {node.id!r} is described by its service in Consul: change it there; by command only its intent can be changed"
            )


def _wanted(patterns: tuple[str, ...]) -> Callable[[str], bool]:
    """Whether a service is looked at."""
    patterns = patterns or ("*",)
    return lambda name: name != "consul" and any(fnmatchcase(name, pattern) for pattern in patterns)


log = logging.getLogger("nodegate.registry")


async def put_one_by_one(registry: Registry, nodes: Sequence[Node]) -> tuple[Node, ...]:
    """`Registry.put_all` by `put`. What was written is taken back when one fails, and logged where that fails, too."""
    former = {node.id: node for node in (await registry.read()).nodes}
    stored: list[Node] = []
    try:
        for node in nodes:
            written = await registry.put(node)
            stored.append(written)
    except NodegateError:
        for node in reversed(stored):
            await _take_back(registry, node, former.get(node.id))
        raise
    return tuple(stored)


async def _take_back(registry: Registry, node: Node, former: Node | None) -> None:
    try:
        if former is None:
            await registry.delete(node.id, node.version)
        else:
            await registry.put(replace(former, version=node.version))
    except NodegateError as error:
        log.warning("%s was written and could not be taken back: %s", node.id, error)
