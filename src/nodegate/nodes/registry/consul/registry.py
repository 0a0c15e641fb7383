"""The Consul registry: records in the key-value store, plus externally registered services."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from nodegate.errors import Conflict, Malformed, NodegateError, NotFound, Refused
from nodegate.model import Instant, Intent, Inventory, Node, Seconds, Source, Status
from nodegate.nodes.catalog import Catalog, CatalogKey
from nodegate.nodes.consul.budget import CpuBudget
from nodegate.nodes.consul.damper import Absence, Damper
from nodegate.nodes.consul.watch import CatalogWatch, has_failed
from nodegate.nodes.records.node import conflict_message, read_record
from nodegate.nodes.records.pools import LAST_NODE_GRACE_SECONDS, StatusOf, still_needed
from nodegate.nodes.registry.consul.cache import CachedInventory
from nodegate.nodes.registry.consul.nodes import EXTERNAL_SERVICE_ERROR, AssemblyCache, assemble, is_node
from nodegate.nodes.registry.shared import SharedRegistry
from nodegate.ports import Clock, Entry, Listing, Registry, version_of
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.registry import RegistrySettings
from nodegate.store.consul.client import ConsulClient, gather_or_cancel
from nodegate.store.consul.marker import DataChange
from nodegate.store.consul.store import ConsulStore
from nodegate.store.losses import joined, loss_of
from nodegate.store.recovery.losses import describe_loss
from nodegate.store.recovery.store import MARKER_KEY, NODES_PREFIX

log = logging.getLogger("nodegate.registry")

REUSE_SECONDS = 0.1
"""Seconds for which the inventory that `ConsulRegistry.changed` has fetched is reused by the next `read`. Callers read
after each change, so this halves the requests to Consul."""


class ConsulRegistry(SharedRegistry):
    """The node registry in Consul's keys, joined with Consul's catalogue of services and checks.

    Its further attributes:
    - `agent` names the local Consul agent, on which the services of new nodes are registered.
    - `registers` are the extra service names for the gateway that routing tags request with `register=NAME`.
    - `on_write` is called when `registers` changes, or a node is written through this object.
    - `extra_errors` returns further errors to show with the inventory.
    - `status_of` returns a node's health.
    - `current` is True once Consul has been read.
    """

    def __init__(
        self,
        client: ConsulClient,
        clock: Clock,
        settings: RegistrySettings,
        fabio: FabioSettings,
        *,
        cache_file: Path | None = None,
        copy_file: Path | None = None,
    ) -> None:
        self._store = ConsulStore(client, settings.datacenter, lambda: self.shared.forget())  # noqa: PLW0108 -- it is made later
        super().__init__(self._store, clock, cache_file, copy_file)
        self.client = client
        self.agent = ""
        self.registers: tuple[str, ...] = ()
        self.on_write: Callable[[], None] = lambda: None
        self.extra_errors: Callable[[], tuple[str, ...]] = lambda: ()
        self.status_of: StatusOf = lambda node: Status.DOWN
        self.current = False
        self._fabio = fabio
        self._hold = settings.vanish_hold
        damper = Damper(
            client,
            share=settings.max_vanish,
            hold=Seconds(settings.vanish_hold),
            counts=lambda instance: is_node(instance, fabio),
            intact=self._store.intact,
            needed=self._needed,
        )
        self._watch = CatalogWatch(client, clock, _service_filter(settings.services), damper)
        self._budget = CpuBudget()
        self._assembly_cache = AssemblyCache()
        self._instance_keys: Mapping[str, CatalogKey] = {}
        self._last: Inventory | None = None
        self._fresh_until = 0.0
        self._change_task: asyncio.Task[None] | None = None
        self._waiting: asyncio.Task[Listing] | None = None
        self._had_report = False
        self._cache.load(self._from_cache)

    def external_services(self) -> Mapping[str, str]:
        """Map node ids to Consul service ids, for the nodes that other programs have registered on the local Consul
        agent."""
        return {
            node_id: name for node_id, (owner, name) in self._instance_keys.items() if owner == self.agent
        }

    def lost_agents(self) -> frozenset[str]:
        """The Consul agents to which nodes' services are assigned, but which Consul does not know or considers dead."""
        live = self._watch.live_agents()
        named = {one.agent for one in self.stored.values() if one.agent}
        if not live:
            return frozenset()
        return frozenset(named - live)

    def cached(self) -> Inventory | None:
        """The last inventory read, possibly by an earlier run; None if there is none."""
        return self._last

    async def read(self) -> Inventory:
        """Read all nodes. If Consul has no leader, any of its servers may respond, possibly with outdated data."""
        loop = asyncio.get_running_loop()
        if self._last is not None and loop.time() < self._fresh_until:
            self._fresh_until = 0.0
            return self._last
        listing, _ = await gather_or_cancel(self._store.list_nodes(), self._watch.read())
        await self._use_records(listing)
        return self._update_inventory()

    async def changed(self, after: int) -> int:
        """Wait until the inventory's change counter (its index) differs from `after`, and return it. A change in Consul
        is noticed within milliseconds."""
        if self._last is None or self._last.index != after:
            await self.read()
        while self._last is not None and self._last.index == after:
            if self._change_task is None or self._change_task.done():
                self._change_task = asyncio.create_task(self._wait_for_change(), name="Consul watch")
                # The next read reports the error; this stops asyncio from warning that it was never retrieved.
                self._change_task.add_done_callback(lambda task: task.cancelled() or task.exception())
            await asyncio.shield(self._change_task)
        self._fresh_until = asyncio.get_running_loop().time() + REUSE_SECONDS
        assert self._last is not None
        return self._last.index

    async def put(self, node: Node) -> Node:
        """Store `node` if its version is still current, and return it with its new version. For a service that another
        program has registered in Consul, only the intent may change; otherwise raises Refused."""
        self._fresh_until = 0.0
        if node.source is Source.SERVICE:
            self._require_intent_only(node)
        if node.version and (known := self.stored.get(node.id)) is not None:
            agent = known.agent
        else:
            agent = await self._own_agent()
        written = await self._put(node, agent)
        self.on_write()
        return written

    async def require_current(self, node_id: str) -> None:
        """Raise Conflict if Consul's leader has another version of the node than was last read, and Unavailable if
        there is no leader. `read` gives no such guarantee, because a server that is cut off from the leader may serve
        it."""
        self._fresh_until = 0.0
        known = self._listing.entries.get(NODES_PREFIX + node_id)
        if await self._version_of(node_id) != version_of(known):
            raise Conflict(f"node {node_id!r} was changed meanwhile; read it again")

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Store the nodes one by one, because a Consul transaction holds only 64 keys. If a write fails, the earlier
        ones are undone."""
        return await put_one_by_one(self, nodes)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete the node if it has this `version`. Raises NotFound, Conflict, or Refused if the node is a service that
        another program has registered in Consul."""
        self._fresh_until = 0.0
        found = await self.shared.get(NODES_PREFIX + node_id)
        if self._is_external(node_id, found):
            raise Refused(EXTERNAL_SERVICE_ERROR.format(node_id))
        if found is None:
            raise NotFound(f"there is no node {node_id!r} in the registry")
        try:
            await super().delete(node_id, version)
        except Conflict:
            raise Conflict(conflict_message(node_id, await self._version_of(node_id), version)) from None
        self.on_write()

    async def fetch_agent_name(self) -> str:
        """Return the node name of the local Consul agent, which is fetched only once. Raises the errors of
        `ConsulClient`."""
        if not self.agent:
            found = (await self.client.get("/v1/agent/self", local=True)).value
            self.agent = str(found["Config"]["NodeName"])
        return self.agent

    async def adopt(self, node: Node) -> None:
        """Record that the Consul service for `node` now belongs on this gateway's Consul agent. Raises Conflict if the
        node has changed meanwhile."""
        await self._put(node, self.agent)

    async def confirm(self) -> tuple[str, ...]:
        """Accept a data loss in Consul on behalf of all gateways: remove the nodes that Consul had lost, and return
        their ids."""
        before = {node.id for node in self._nodes()}
        await self._store.confirm()
        await self._read_now()
        await super().confirm()
        self.on_write()
        return tuple(sorted(before - {node.id for node in (await self._read_now()).nodes}))

    async def restore(self) -> tuple[str, ...]:
        await self._read_now()
        return await super().restore()

    async def close(self) -> None:
        """Cancel the requests in flight and close the client; later calls raise Unavailable."""
        for task in (self._change_task, self._waiting):
            if task is not None:
                task.cancel()
                with suppress(asyncio.CancelledError, Exception):
                    await task
        await self._watch.close()
        await super().close()
        await self.client.close()

    async def _put(self, node: Node, agent: str) -> Node:
        try:
            return (await self._write([node], agent))[0]
        except Conflict:
            raise Conflict(conflict_message(node.id, await self._version_of(node.id), node.version)) from None

    async def _version_of(self, node_id: str) -> int:
        return version_of(await self._store.get(NODES_PREFIX + node_id))

    def _is_external(self, node_id: str, record: Entry | None) -> bool:
        """True if the node is a service that another program has registered. Such a node has a `record` only once its
        intent was set."""
        if record is None:
            return any(node.id == node_id and node.source is Source.SERVICE for node in self._nodes())
        try:
            return read_record(record.value, node_id=node_id, version=0).source is Source.SERVICE
        except Malformed:
            return False

    async def _read_now(self) -> Inventory:
        self._fresh_until = 0.0
        return await self.read()

    async def _wait_for_change(self) -> None:
        """Wait until keys or services change, and update the inventory."""
        await asyncio.sleep(self._budget.delay(self.clock.now()))
        if self._waiting is None or has_failed(self._waiting):
            self._waiting = asyncio.create_task(self._store.list_nodes(wait=True), name="Consul's keys")
        keys = self._waiting
        services = asyncio.create_task(self._watch.changed(), name="Consul's services")
        try:
            await asyncio.wait((keys, services), return_when=asyncio.FIRST_COMPLETED)
            began = self.clock.now()
            if keys.done():
                # Forget the query only once it has finished. A pending one is reused for the next wait rather than
                # cancelled, because Consul notices a cancelled request only after a minute.
                self._waiting = None
                await self._use_records(keys.result())
            if services.done():
                services.result()
        finally:
            services.cancel()
            await asyncio.gather(services, return_exceptions=True)
        self._update_inventory()
        now = self.clock.now()
        self._budget.spend(Seconds(now - began), now)

    async def _use_records(self, listing: Listing) -> None:
        """Take the stored nodes from a new `listing` of Consul's keys, after writing back any that Consul has lost. Pass
        a data loss, or an operator's confirmation of one, on to the watcher of Consul's services.

        Raises Refused if the listing has another cluster's data."""
        listing = await self._store.with_marker(listing)
        if not listing.fresh and listing.index < self._store.index:
            return  # a server without a leader has sent outdated keys
        identity = await self._store.identify(listing.entries[MARKER_KEY])
        self._use(await self.shared.verified(NODES_PREFIX, listing))
        change = self._store.accept(identity, self._listing.index)
        had_report, self._had_report = self._had_report, self.shared.report.current is not None
        if change is DataChange.CONFIRMED:
            await self._watch.confirm()
        elif change is DataChange.LOSS or (self._had_report and not had_report):
            await self._watch.report_data_loss()

    def _update_inventory(self) -> Inventory:
        """Rebuild and cache the inventory from the keys and services last read from Consul. The inventory's change
        counter (`index`) grows only if its content has changed."""
        catalog = self._watch.catalog
        last = self._last
        assert catalog is not None
        new = self._assemble(catalog)
        same = last is not None and last == replace(new, index=last.index, read_at=last.read_at)
        if last is not None and same:
            # Reuse the previous inventory's objects, so that callers can compare by identity, which is fast.
            new = replace(last, read_at=self.clock.now())
        else:
            index = max(1, self._store.index, catalog.index)
            if last is not None:
                index = max(index, last.index + 1)
            new = replace(new, index=index, read_at=self.clock.now())
        self._last = new
        self.current = True
        cached = CachedInventory(
            store=self._store.identity,
            index=new.index,
            read_at=new.read_at,
            entries=self._listing.entries,
            instances=catalog.instances,
            lost_instances=self._watch.damper.lost,
            origin=self.client.addresses,
        )
        self._cache.update(cached.document, unchanged=same)
        return new

    def _from_cache(self, document: Any, read_at: Instant) -> None:
        cached = CachedInventory.of(document)
        self._store.identity = cached.store
        self._store.origin = cached.origin or self._store.origin
        self._start_from(Listing(entries=cached.entries, index=cached.index), cached.store.id)
        catalog = Catalog(instances=cached.instances, index=cached.index, read_at=read_at)
        self._watch.load_cached(catalog, cached.lost_instances)
        self._last = replace(self._assemble(catalog), index=cached.index)

    def _assemble(self, catalog: Catalog) -> Inventory:
        found = assemble(self._records, catalog.instances, self._fabio, self._assembly_cache)
        if found.registers != self.registers:
            self.registers = found.registers
            self.on_write()
        self._instance_keys = found.instance_keys
        services = (node_id for node_id, key in found.instance_keys.items() if key in self._watch.damper.lost)
        store = f"Consul at {self.client.current}"
        return Inventory(
            nodes=found.nodes,
            index=1,
            read_at=catalog.read_at,
            routes=found.routes,
            loss=joined(describe_loss(self.shared, store), loss_of(services, f"{store} has lost data")),
            faults=(*found.faults, *self._watch.notes, *self.extra_errors()),
        )

    def _needed(self, absent: Mapping[CatalogKey, Absence]) -> set[CatalogKey]:
        """Select the `absent` service instances without which their pool would have no healthy node.

        One that was deregistered stays only briefly. A plain HTTP service does not stay at all then, because another
        service may have taken over its routes."""
        keys = self._instance_keys
        delisted, listed = [], []
        for node in self._nodes():
            if node.id not in keys or keys[node.id] not in absent:
                listed.append(node)
                continue
            since, with_agent = absent[keys[node.id]]
            hold = 0 if node.kind == "http" else self._hold
            if self.clock.now() - since < (max(hold, LAST_NODE_GRACE_SECONDS) if with_agent else hold):
                delisted.append(node)
        return {keys[node.id] for node in still_needed(delisted, listed, self.status_of)}

    def _nodes(self) -> tuple[Node, ...]:
        return self._last.nodes if self._last is not None else ()

    async def _own_agent(self) -> str:
        """The name of the local Consul agent, on which a new node's service is to be registered. Returns "" if the
        agent is unreachable, so that a gateway with a working agent takes the service over."""
        try:
            return await self.fetch_agent_name()
        except NodegateError:
            return ""

    def _require_intent_only(self, node: Node) -> None:
        known = next((one for one in self._nodes() if one.id == node.id), None)
        if known is None:
            raise Conflict(f"node {node.id!r} is not in Consul any more")
        if node.intent is Intent.REMOVE:
            raise Refused(EXTERNAL_SERVICE_ERROR.format(node.id))
        if replace(node, intent=known.intent, version=known.version, failing=known.failing) != known:
            raise Refused(
                f"node {node.id!r} is described by its service in Consul: change it there; commands can change only its intent"
            )


def _service_filter(patterns: tuple[str, ...]) -> Callable[[str], bool]:
    patterns = patterns or ("*",)
    return lambda name: name != "consul" and any(fnmatchcase(name, pattern) for pattern in patterns)


async def put_one_by_one(registry: Registry, nodes: Sequence[Node]) -> tuple[Node, ...]:
    """Store `nodes` with one `registry.put` each. If a write fails, undo the earlier ones and raise its error. A
    failure to undo is only logged."""
    previous = {node.id: node for node in (await registry.read()).nodes}
    stored: list[Node] = []
    try:
        for node in nodes:
            written = await registry.put(node)
            stored.append(written)
    except NodegateError:
        for node in reversed(stored):
            await _roll_back(registry, node, previous.get(node.id))
        raise
    return tuple(stored)


async def _roll_back(registry: Registry, node: Node, previous: Node | None) -> None:
    try:
        if previous is None:
            await registry.delete(node.id, node.version)
        else:
            await registry.put(replace(previous, version=node.version))
    except NodegateError as error:
        log.warning("%s was written and could not be rolled back: %s", node.id, error)
