"""Describes a data loss in the shared store to operators, and carries out their decision to keep or drop the recovered
data."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

from nodegate.errors import Conflict, NotFound
from nodegate.model import Loss
from nodegate.ports import version_of
from nodegate.store.losses import format_ids
from nodegate.store.recovery.keys import RecoveringKeys
from nodegate.store.recovery.store import NODES_PREFIX, ROOT, prefix_of


def describe_loss(keys: RecoveringKeys, store: str) -> Loss | None:
    """Build the operators' alert about a data loss in the shared store; None unless a loss awaits their decision.
    `store` is the name to use in the message, such as "Kubernetes"."""
    if keys.report.current is None:
        return None
    counts = Counter(prefix_of(key).removeprefix(ROOT).rstrip("/") for key in keys.report.current.keys)
    listed = ", ".join(f"{name}: {count}" for name, count in sorted(counts.items()))
    text = f"{store} has lost data or gone back in time, and the gateways have written back the changes that they know of"
    if listed:
        text += f" ({listed})"
    text += ". `nodegate registry restore` keeps them and ends this alert"
    text += "; `nodegate registry rollback` returns to the older state"
    nodes = _lost_nodes(keys.report.older_values())
    if nodes:
        text += f"; `nodegate registry confirm` only drops the nodes that were missing ({format_ids(nodes)})"
    return Loss(nodes=nodes, text=text, recovered=True)


async def keep_lost_nodes(keys: RecoveringKeys) -> tuple[str, ...]:
    """End the alert about a data loss, keeping everything that was written back. Return the ids of the nodes that the
    shared store had lost."""
    await keys.read_report()
    nodes = _lost_nodes(keys.report.older_values())
    await keys.report.close()
    return nodes


async def drop_lost_nodes(keys: RecoveringKeys) -> tuple[str, ...]:
    """End the alert about a data loss, and delete the lost nodes that were written back; return their ids. Other
    recovered keys, such as access rules, are kept."""
    await keys.read_report()
    nodes = _lost_nodes(keys.report.older_values())
    await revert(keys, {NODES_PREFIX + node: None for node in nodes})
    await keys.report.close()
    return nodes


async def revert(keys: RecoveringKeys, values: Mapping[str, bytes | None]) -> None:
    """Undo the recovery of some keys after a data loss, by setting them to `values` (None: delete the key). A key that
    somebody has changed since it was written back is left alone."""
    for key, value in values.items():
        entry = await keys.get(key)
        if not keys.report.is_as_written_back(key):
            continue
        version = version_of(entry)
        with suppress(Conflict, NotFound):
            if value is None:
                await keys.delete(key, version=version)
            else:
                await keys.put(key, value, version=version)


def _lost_nodes(older: Mapping[str, bytes | None]) -> tuple[str, ...]:
    missing = (key for key, value in older.items() if value is None and key.startswith(NODES_PREFIX))
    return tuple(sorted(key.removeprefix(NODES_PREFIX) for key in missing))
