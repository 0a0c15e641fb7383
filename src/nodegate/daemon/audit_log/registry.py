"""Records every change of a node's record."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from nodegate.model import Intent, Inventory, Node
from nodegate.model.actor import Actor
from nodegate.monitoring.alerting.changes import attributed, node_events
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.telemetry.audit import current_actor
from nodegate.monitoring.telemetry.events import Kind
from nodegate.ports import Clock
from nodegate.store.losses import Recoverable


class AuditedRegistry:
    """Wraps a registry (`ports.Registry`), and writes an audit log entry for each change of a node.

    A write through this object is attributed to the current actor. A difference between two reads is attributed to
    another gateway, or to the node's discovery source. Nodes that others add are not logged here, but by the alerting's
    event detection, which also knows the nodes from before a restart."""

    def __init__(self, inner: Recoverable, alerting: Alerting, clock: Clock) -> None:
        self._inner = inner
        self._alerting = alerting
        self._clock = clock
        self.changed = inner.changed
        self.restore = inner.restore
        self._known: dict[str, Node] = {}
        self._writing: Counter[str] = Counter()
        self._written_at: dict[str, int] = {}
        self._last_read = self._ticks = 0  # a logical clock, which orders reads and writes
        self._confirmed_by: dict[str, Actor] = {}

    async def read(self) -> Inventory:
        began = self._tick()
        inventory = await self._inner.read()
        if began > self._last_read:
            self._last_read = began
            # Do not compare nodes that were written during this read: the read may show their old state, which would be
            # logged as somebody else's change.
            self._written_at = {name: at for name, at in self._written_at.items() if at > began}
            self._compare(inventory, skipped={*self._writing, *self._written_at})
        return inventory

    async def put(self, node: Node) -> Node:
        return (await self.put_all([node]))[0]

    async def put_all(self, nodes: Sequence[Node]) -> tuple[Node, ...]:
        for node in nodes:
            old = self._known.get(node.id)
            if old is None:
                self._alerting.claim(Kind.NODE_ADDED, f"node/{node.id}")
            old_intent = Intent.SERVE if old is None else old.intent
            if node.intent is not old_intent:
                self._alerting.claim(Kind.INTENT, f"node/{node.id}")
        with self._write([node.id for node in nodes]):
            stored = await self._inner.put_all(nodes)
            for node in stored:
                self._record_own(self._known.get(node.id), node)
                self._known[node.id] = node
        return stored

    async def delete(self, node_id: str, version: int) -> None:
        self._alerting.claim(Kind.NODE_REMOVED, f"node/{node_id}")
        with self._write([node_id]):
            await self._inner.delete(node_id, version)
            if (old := self._known.pop(node_id, None)) is not None:
                self._record_own(old, None)

    async def confirm(self) -> tuple[str, ...]:
        nodes = await self._inner.confirm()
        self._confirmed_by = dict.fromkeys(nodes, current_actor())
        return nodes

    def _tick(self) -> int:
        self._ticks += 1
        return self._ticks

    @contextmanager
    def _write(self, node_ids: Sequence[str]) -> Iterator[None]:
        self._writing.update(node_ids)
        try:
            yield
        finally:
            self._writing -= Counter(node_ids)
            self._written_at |= dict.fromkeys(node_ids, self._tick())

    def _record_own(self, old: Node | None, new: Node | None) -> None:
        actor = current_actor()
        self._alerting.emit(
            *(replace(each, actor=actor) for each in node_events(old, new, self._clock.now()))
        )

    def _compare(self, inventory: Inventory, skipped: Iterable[str]) -> None:
        present = {node.id: node for node in inventory.nodes}
        if inventory.faults:  # an unreadable record does not mean that its node was removed
            present = self._known | present
        for node_id in skipped:
            present.pop(node_id, None)
            if node_id in self._known:
                present[node_id] = self._known[node_id]
        for node_id, old in self._known.items():
            new = present.get(node_id)
            if new is not old and new != old:
                self._record_foreign(old, new)
        self._known = present

    def _record_foreign(self, old: Node, new: Node | None) -> None:
        clustered = self._alerting.facts.gateways is not None
        for change in node_events(old, new, self._clock.now()):
            self._alerting.claim(change.kind, change.subject)
            if (actor := self._confirmed_by.pop(old.id, None)) is not None:
                self._alerting.emit(replace(change, actor=actor))
            else:
                self._alerting.emit(attributed(change, new or old, clustered=clustered))
