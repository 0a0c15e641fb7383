"""The difference between two versions of the settings, for reloads. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from nodegate.settings.sections import Settings

RESTART_KEYS = (
    "gateway.admin", "gateway.haproxy", "gateway.start_haproxy", "gateway.watchdog_timeout", "registry", "cluster",
    "dashboard.enabled", "dashboard.trusted_proxies", "dashboard.session_idle", "dashboard.session_max",
)  # fmt: skip
"""The keys and tables whose changes need a restart. They define the gateway's identity, or configure components that
keep running during a reload."""

_PUBLIC_TABLES = frozenset({"gateway", "probe", "health", "safety", "cluster", "dashboard", "portal"})
"""The tables that have no secrets, so that their values may be shown. A string in any other table may hold one: URLs,
headers, commands, plug-in options."""


@dataclass(frozen=True, slots=True)
class SettingChange:
    """One changed key or table. `text` has the old and new value, unless they may be secret."""

    key: str
    text: str

    @property
    def needs_restart(self) -> bool:
        return any(f"{self.key}.".startswith(f"{key}.") for key in RESTART_KEYS)

    def __str__(self) -> str:
        return f"{self.key}: {self.text}"


def setting_changes(old: Settings, new: Settings) -> tuple[SettingChange, ...]:
    """The changed keys. Nodes are compared by id, so their order does not matter."""
    return tuple(_changes((), _tables(old), _tables(new)))


def reloadable(old: Settings, new: Settings) -> Settings:
    """`new`, with the values of `old` for the keys that need a restart."""
    for table, _, key in (each.partition(".") for each in RESTART_KEYS):
        kept = getattr(old, table)
        if key:
            kept = getattr(new, table).model_copy(update={key: getattr(kept, key)})
        new = new.model_copy(update={table: kept})
    return new


def _tables(settings: Settings) -> dict[str, Any]:
    nodes = {node.node_id: node.model_dump() for node in settings.nodes}
    return {**settings.model_dump(exclude={"nodes"}), "nodes": nodes}


def _changes(path: tuple[str, ...], old: object, new: object) -> Iterator[SettingChange]:
    if old == new:
        return
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        for key in {**old, **new}:
            if key in old and key in new:
                yield from _changes((*path, key), old[key], new[key])
            else:
                change = "added" if key in new else "removed"
                yield SettingChange(".".join((*path, key)), change)
    elif path[0] in _PUBLIC_TABLES or all(isinstance(each, int | float | None) for each in (old, new)):
        yield SettingChange(".".join(path), f"{_shown(old)} -> {_shown(new)}")
    else:
        yield SettingChange(".".join(path), "changed")


def _shown(value: object) -> str:
    if value is None:
        return "none"
    return json.dumps(value, default=str)
