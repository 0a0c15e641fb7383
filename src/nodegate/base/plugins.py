"""Plug-in discovery: the installed node kinds, alert channels and node sources, and their packages."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cache
from importlib.metadata import Distribution, EntryPoint, entry_points
from typing import Any

from nodegate.base.kind_files import active_kind_files, built_in_kind_files
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import Malformed

GROUP = "nodegate.protocols"
"""Entry point group for node kinds."""
ALERT_CHANNELS = "nodegate.alert_channels"
"""Entry point group for alert channel kinds."""
SOURCES = "nodegate.sources"
"""Entry point group for node sources, named by URL scheme."""


@cache
def installed_plugins(group: str = GROUP) -> Mapping[str, tuple[EntryPoint, ...]]:
    """The installed entry points of `group`, by name and sorted. A name has one entry point for each package that
    provides it, even if that package is on `sys.path` more than once."""
    found: dict[str, dict[str, EntryPoint]] = {}
    for point in sorted(entry_points(group=group), key=lambda point: point.name):
        found.setdefault(point.name, {}).setdefault(package_name(point), point)
    return {kind: tuple(points.values()) for kind, points in found.items()}


def load(group: str, name: str) -> Any:
    """Load an entry point, preferring nodegate's own. Raises Malformed, naming the package, on failure."""
    points = installed_plugins(group).get(name, ())
    point = next((one for one in points if package_name(one) == "nodegate"), *points[:1])
    try:
        return point.load()
    except Exception as error:  # a plug-in may fail in any way
        text = f"{type(error).__name__}: {error}"
        raise Malformed(f"{name!r} of the package {package_name(point)} cannot be loaded: {text}") from error


def package_name(point: EntryPoint) -> str:
    if point.dist is not None:
        return _name_of(point.dist)
    return point.value.partition(":")[0]


@cache
def _name_of(distribution: Distribution) -> str:
    """A package's name. It is cached, because each access to `name` parses the metadata, including the whole README."""
    return distribution.name


def package_of(kind: str) -> str:
    """The name of the Python package that provides a node kind; "" if the kind is unknown or defined in an operator's
    file."""
    is_built_in = kind in built_in_kind_files() and kind not in active_kind_files().documents
    return next(map(package_name, installed_plugins().get(kind, ())), "nodegate" if is_built_in else "")


def installed_kinds() -> set[str]:
    """The names of all known node kinds: those written in Python, and those defined in shipped or operators' TOML
    files."""
    return {*installed_plugins(), *built_in_kind_files(), *active_kind_files().documents}


def installed_name(typed: str) -> str:
    """Match a kind case-insensitively: `IRI` → `iri`. An unknown name is returned unchanged."""
    known = installed_kinds()
    if typed in known:
        return typed
    return next((kind for kind in known if kind.lower() == typed.lower()), typed)


def unknown_kind_message(typed: str, known: Iterable[str], of: str = "node") -> str:
    names = sorted(known)
    return f"{typed!r} is not a kind of {of}; known: {', '.join(names) or 'none installed'}{did_you_mean(typed, names)}"
