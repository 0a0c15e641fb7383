"""Finds what the folders in `nodegate.chains` hold, so that no other code has to name a chain.

Each key of a folder's `facts.toml` is explained by the module that reads it:

- `anchor`: `relay.cache.anchors`
- `audits`, `canaries`, `differences`: the modules of these names in `kinds`
- `block_methods`, `stored_headers`: `relay.cache.evidence`
- `companion`: `model.companions`
- `controls`: `policy.controls`
- `exposure`: `host.doctor.exposure`
- `metrics_port`: `nodes.neighbours.own`
- `node_specific`: `policy.quorum`
- `port_names`: `nodes.sources.workload`
- `topics`: `daemon.relay_control.monitor`
"""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any, TypeVar

import msgspec

T = TypeVar("T")

JSON_RPC_DEFAULT = "evm"
"""The kind whose errors, block requests and known differences apply to a JSON-RPC API that states none of its own."""

ORIGINAL_KIND = "iri"
"""The kind that nodegate's predecessor served. Its users' tags and files name none."""

PRIMARY_KIND = "rebased"
COMPANION_KIND = "rebased-grpc"
"""A pool of the primary kind with `grpc = true` gets a companion pool of this kind."""

_PACKAGE = Path(__file__).parents[1]


@cache
def chain_folders() -> Mapping[str, Path]:
    """The folder of each built-in kind."""
    policies = (path for path in _PACKAGE.glob("chains/*/*.toml") if path.stem == path.parent.name)
    return {path.stem.replace("_", "-"): path.parent for path in sorted(policies)}


@cache
def chain_file(kind: str, name: str) -> Mapping[str, Any]:
    """The content of a TOML file in a kind's folder; empty if the kind is not built in, or has no such file."""
    folder = chain_folders().get(kind)
    if folder is None or not (folder / name).exists():
        return {}
    return tomllib.loads((folder / name).read_text(encoding="utf-8"))


def facts_of(kind: str, key: str, schema: type[T], default: T) -> T:
    """The value of one key of a kind's `facts.toml`. The caller should cache it."""
    facts = chain_file(kind, "facts.toml")
    return msgspec.convert(facts[key], schema) if key in facts else default


@cache
def of_all_chains(key: str) -> tuple[str, ...]:
    """The lists under one key of all `facts.toml`, joined. They apply to every pool, because a kind file may copy any
    chain's API."""
    return tuple(each for kind in chain_folders() for each in facts_of(kind, key, list[str], []))


@cache
def has_trait(kind: str, trait: str) -> bool:
    """Whether the list `traits` in a kind's `facts.toml` has this entry. Each is explained there."""
    return trait in facts_of(kind, "traits", list[str], [])


@cache
def parts(name: str) -> tuple[Any, ...]:
    """The classes `Part` of all modules `name` in the chains' folders and in `trust`, such as their parts of the relay."""
    folders = (*chain_folders().values(), _PACKAGE / "trust")
    modules = (folder / name for folder in folders)
    found = (path for path in modules if path.with_suffix(".py").exists() or (path / "__init__.py").exists())
    return tuple(import_module(".".join(path.relative_to(_PACKAGE.parent).parts)).Part for path in found)
