"""Merges the nodes from service discovery and from nodegate.toml with those in the registry. The nodes of nodegate.toml
take precedence, and are fixed at startup."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable, Mapping, Sequence
from dataclasses import fields, replace

from nodegate.errors import Conflict, Refused
from nodegate.model import Intent, Inventory, Loss, Node, Source
from nodegate.nodes.records.pools import endpoint_key, ids_by_endpoint
from nodegate.nodes.sources.watch import SourceList, SourceWatch, truncate_errors
from nodegate.ports import Registry
from nodegate.store.losses import Recoverable, format_ids, joined

_OVERLAYS = frozenset({Source.FILE, Source.DISCOVERED})
"""A registry record with one of these values in `source` defines no node. It only stores an operator's overrides for a
node from nodegate.toml or service discovery: FILE overrides the intent, and DISCOVERED also the weight."""
_MAY_DIFFER: Mapping[Source, frozenset[str]] = {
    Source.FILE: frozenset({"intent", "version", "source"}),
    Source.DISCOVERED: frozenset({"intent", "version", "source", "weight"}),
}

_LISTED_BY: Mapping[Source, str] = {
    Source.FILE: "declared in nodegate.toml or by `up --node`",
    Source.DISCOVERED: "listed by any source",
}
NOT_REMOVABLE: Mapping[Source, str] = {
    Source.FILE: "is declared in nodegate.toml or by `up --node`: remove it there and restart, or drain it",
    Source.DISCOVERED: "comes from one of the sources of nodegate.toml: remove it there, or drain it",
}
"""Why a node cannot be removed by command, by its source."""


def merge_lists(lists: Sequence[SourceList]) -> tuple[dict[str, Node], tuple[str, ...]]:
    """Merge the node lists of several discovery sources. Return the nodes by id, and error messages. If two lists have
    the same node, the earlier list wins, and the duplicate is reported as an error. Pure."""
    nodes: dict[str, Node] = {}
    owners: dict[str, str] = {}
    endpoints: dict[Hashable, str] = {}
    faults: list[str] = []
    for listed in lists:
        faults += listed.faults
        duplicates: list[str] = []
        for node in listed.nodes:
            endpoint = endpoint_key(node)
            taken = node.id if node.id in nodes else endpoints.get(endpoint)
            if taken is None or (node.source is Source.FILE and node.id not in nodes):
                nodes[node.id] = node
                owners[node.id] = listed.name
                endpoints.setdefault(endpoint, node.id)
            else:
                duplicates.append(
                    f"{listed.name}: node {node.id!r} ({node.url}) is ignored: {owners[taken]} has {taken!r} "
                    f"({nodes[taken].url}) already"
                )
        faults += truncate_errors(duplicates, listed.name)
    return nodes, tuple(faults)


class SourcedRegistry(Registry):
    """Wraps the registry `inner`, and adds the nodes that are `declared` in nodegate.toml or found by the discovery
    `sources`.

    An added node cannot be redefined through the registry. An operator's overrides for it, such as a drain, are stored
    in `inner` as an *overlay* record. An overlay is hidden but kept when its node disappears. A drained node thus stays
    drained even if its line in a file is commented out for an hour.
    """

    def __init__(
        self, inner: Recoverable, declared: Sequence[Node] = (), sources: Sequence[SourceWatch] = ()
    ) -> None:
        self._inner = inner
        own = tuple(replace(node, source=Source.FILE, version=0) for node in declared)
        self._declared = SourceList(name="nodegate.toml", nodes=own)
        self._sources = sources
        self._merged, self._faults = merge_lists([self._declared])
        self.last_read: Inventory | None = None  # the inner registry's last inventory
        self._changes = 0
        # On a change, set and then replaced by a new Event, so all waiters wake.
        self._changed = asyncio.Event()
        for source in sources:
            source.changed = self._merge

    async def start(self) -> None:
        """Read all sources for the first time. An unresponsive one delays this by a few seconds at most."""
        await asyncio.gather(*(source.start() for source in self._sources))
        self._merge()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            for source in self._sources:
                tasks.create_task(source.run())

    def _merge(self) -> None:
        self._merged, self._faults = merge_lists(
            [self._declared, *(source.listed for source in self._sources)]
        )
        self._changes += 1
        self._changed.set()
        self._changed = asyncio.Event()

    async def read(self) -> Inventory:
        """Read all nodes. If the registry and nodegate.toml or a discovery source have the same id, the registry's node
        is ignored, and an error is reported."""
        self.last_read = await self._inner.read()
        return self.merge_into(self.last_read)

    def merge_into(self, inner: Inventory) -> Inventory:
        records = {node.id: node for node in inner.nodes}
        nodes = {node.id: node for node in inner.nodes if node.source not in _OVERLAYS}
        faults = [*inner.faults, *self._faults]
        duplicates: list[str] = []
        endpoints = ids_by_endpoint(nodes.values()) if self._sources else {}
        for node_id, listed in self._merged.items():
            known = endpoints.get(endpoint_key(listed), ()) if listed.source is Source.DISCOVERED else ()
            if known and node_id not in known:
                message = f"the registry has {listed.url} as {known[0]!r}; remove that one to serve this"
                duplicates.append(f"node {node_id!r} of a source is ignored: {message}")
                continue
            record = records.get(node_id)
            nodes[node_id] = listed
            if record is None:
                continue
            if record.source not in _OVERLAYS:
                faults.append(_shadowed_message(record, listed))
                continue
            if record.intent is Intent.REMOVE:
                message = NOT_REMOVABLE[listed.source]
                faults.append(f"overlay of node {node_id!r}: {message}; it is drained instead")
            nodes[node_id] = _apply_overlay(listed, record)
        faults += truncate_errors(duplicates, "sources")
        states = tuple(source.listed.state for source in self._sources)
        return replace(
            inner,
            nodes=tuple(nodes[node_id] for node_id in sorted(nodes)),
            faults=tuple(faults),
            index=inner.index + self._changes,
            loss=self._loss(inner.loss),
            sources=states,
            gone=frozenset(name for source in self._sources for name in source.listed.gone),
        )

    async def changed(self, after: int) -> int:
        if not self._sources:
            return await self._inner.changed(after - self._changes) + self._changes
        changes = self._changes
        event = self._changed
        waiting = (
            asyncio.create_task(self._inner.changed(after - changes)),
            asyncio.create_task(event.wait()),
        )
        try:
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            if waiting[0].done():
                return waiting[0].result() + self._changes
            return after - changes + self._changes
        finally:
            for task in waiting:
                task.cancel()

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        """Store the nodes. For a node from nodegate.toml or service discovery, only the intent (serve or drain) may
        change, and for a discovered node also the weight. Raises Refused for other changes, or if such a node no longer
        exists."""
        records = {node.id: node for node in (await self._inner.read()).nodes}
        stored = await self._inner.put_all([self._storable(node, records.get(node.id)) for node in nodes])
        listed = self._merged
        return tuple(_apply_overlay(listed[node.id], node) if node.id in listed else node for node in stored)

    async def delete(self, node_id: str, version: int) -> None:
        """Delete from the inner registry. Raises Refused for a source's node."""
        if (listed := self._merged.get(node_id)) is not None:
            raise Refused(f"node {node_id!r} {NOT_REMOVABLE[listed.source]}")
        await self._inner.delete(node_id, version)

    async def confirm(self) -> tuple[str, ...]:
        """Accept all suspected losses of nodes, and return the ids of the nodes that are dropped. These are the nodes
        that the registry has lost, and those that a discovery source no longer lists but that were kept in use."""
        gone = tuple(node_id for source in self._sources for node_id in source.confirm())
        return (*gone, *await self._inner.confirm())

    async def restore(self) -> tuple[str, ...]:
        """Restore the inner registry's lost nodes; sources are read-only."""
        return await self._inner.restore()

    def _loss(self, inner: Loss | None) -> Loss | None:
        """Combine `inner`, the wrapped registry's alert about lost nodes, with an alert for each discovery source that
        has stopped listing any node. None if there is no alert."""
        for listed in (source.listed for source in self._sources if source.listed.emptied):
            ids = tuple(sorted(node.id for node in listed.nodes))
            text = (
                f"{listed.name} no longer lists any node: its previous nodes stay in use ({format_ids(ids)}) until it lists "
                "others, or you run `nodegate registry confirm`"
            )
            inner = joined(inner, Loss(nodes=ids, text=text))
        return inner

    def _storable(self, node: Node, record: Node | None) -> Node:
        """The record to write to the wrapped registry for `node`, given the `record` that is stored now. For a node
        from nodegate.toml or service discovery, it is an overlay that overrides only the intent and the weight."""
        listed = self._merged.get(node.id)
        is_overlay = record is not None and record.source in _OVERLAYS
        if listed is None:
            if node.source in _LISTED_BY:
                raise Refused(
                    f"node {node.id!r} is not {_LISTED_BY[node.source]} any more: add it as a new node"
                )
            if record and is_overlay and not node.version:
                return replace(node, version=record.version)
            return node
        overlay = _make_overlay(node, listed)
        if record is not None and not is_overlay:
            raise Conflict(_shadowed_message(record, listed))
        return overlay


def _make_overlay(node: Node, listed: Node) -> Node:
    """Build the registry record that stores an operator's overrides for a node from nodegate.toml or service discovery.
    `node` is the wanted state, and `listed` the node as its source defines it.

    A value that equals the source's is not stored as an override. Raises Refused if a field differs that cannot be
    overridden.
    """
    differing = [
        field.name
        for field in fields(Node)
        if field.name not in _MAY_DIFFER[listed.source]
        and getattr(node, field.name) != getattr(listed, field.name)
    ]
    if differing:
        names = ", ".join(differing)
        if listed.source is Source.FILE:
            raise Refused(
                f"node {node.id!r} is declared in nodegate.toml or by `up --node`: change {names} there and restart; "
                "commands can change only its intent"
            )
        raise Refused(
            f"node {node.id!r} comes from one of the sources of nodegate.toml: change {names} there; commands can change "
            "only its intent and weight"
        )
    if node.intent is Intent.REMOVE:
        raise Refused(f"node {node.id!r} {NOT_REMOVABLE[listed.source]}")
    intent = Intent.SERVE if node.intent is listed.intent else node.intent
    source = Source.FILE if node.weight == listed.weight else Source.DISCOVERED
    return replace(node, intent=intent, source=source)


def _apply_overlay(listed: Node, record: Node) -> Node:
    node = replace(listed, version=record.version)
    if record.intent is not Intent.SERVE:
        node = replace(node, intent=Intent.DRAIN)
    if record.source is listed.source is Source.DISCOVERED:
        node = replace(node, weight=record.weight)
    return node


def _shadowed_message(record: Node, listed: Node) -> str:
    if listed.source is Source.FILE:
        where = "nodegate.toml"
        origin = "the file"
    else:
        where = "a source"
        origin = "the source"
    return (
        f"node {record.id!r} is declared in {where} as {listed.url} and in the registry as {record.url} "
        f"(intent {record.intent}); {origin}'s is active. Give that one another id, or remove it from {origin}"
    )
