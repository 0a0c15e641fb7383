"""Effective settings: the file, overridden by the environment, overridden by command-line options."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlsplit

from pydantic import BaseModel, ValidationError

from nodegate.base.documents import Document, faults_of, load
from nodegate.base.plugins import unknown_kind_message
from nodegate.base.text.redaction import shown_url
from nodegate.cli.shared.kinds import use_config_kinds
from nodegate.errors import BadDocument
from nodegate.kinds import adapters
from nodegate.model import Node
from nodegate.nodes.records.node import declared_nodes
from nodegate.nodes.sources.make import make_sources
from nodegate.ports import NodeSource
from nodegate.settings.checks import checked_node_url
from nodegate.settings.load import load_settings
from nodegate.settings.nodes import NodeSettings
from nodegate.settings.sections import Settings

M = TypeVar("M", bound=BaseModel)


def checked_settings(
    config: Path | None, environ: Mapping[str, str], state: Path | None = None
) -> tuple[Settings, Sequence[Node], Sequence[NodeSource]]:
    """Load and validate the settings, their nodes and their sources, after activating the node kinds that are defined
    for `config`.

    Raises BadDocument with all errors. The daemon validates the settings again at startup, but cannot report line
    numbers.
    """
    if config is not None:
        use_config_kinds(config, environ)
    settings = load_settings(config, environ, state=state)
    document = None
    if config is not None:
        document = load(config)
    nodes = declared_nodes(settings, document)
    sources = make_sources(settings, document)
    if settings.alerts.rules:
        from nodegate.monitoring.alerting.defaults import rules_of  # late, because it is slow to import

        rules_of(settings.alerts, document)
    return settings, nodes, sources


def settings_for(
    config: Path | None,
    environ: Mapping[str, str],
    *,
    state: Path | None = None,
    nodes: Sequence[str] = (),
    sources: Sequence[str] = (),
    listen: Sequence[str] = (),
    admin: str | None = None,
    chains: Mapping[str, str] | None = None,
) -> Settings:
    """Load the settings, and apply the options of `nodegate up` to them. Raises BadDocument.

    `nodes` are `KIND=URL` texts, and `sources` are URLs. Kinds are not interchangeable, so only nodes of the first kind
    join the pool `main`. Every other kind gets a pool named after it. `chains` maps a `KIND=URL` text to its chain; a
    kind's second and third chain get the pools KIND-2 and KIND-3, and so on.
    """
    settings, _, _ = checked_settings(config, environ, state)
    data = settings.model_dump(exclude_unset=True)
    gateway = data.setdefault("gateway", {})
    if listen:
        gateway["listen"] = list(listen)
    if admin:
        gateway["admin"] = admin
    declared = [_node(text) for text in nodes]
    if declared:
        _reject_duplicates(settings, nodes, declared)
        with_chains = [(node, (chains or {}).get(text)) for text, node in zip(nodes, declared, strict=True)]
        data["nodes"] = [*data.get("nodes", ()), *_assign_pools(with_chains, settings, data)]
    if sources:
        data["sources"] = [*data.get("sources", ()), *map(_source, sources)]
    return _validate(Settings, data, "command line")


def _validate(model: type[M], data: dict[str, Any], origin: str) -> M:
    """Validate `data`. Raises BadDocument, with `origin` as the file name."""
    try:
        return model.model_validate(data)
    except ValidationError as error:
        raise BadDocument(faults_of(error, Document(file=origin, data=data, lines={}))) from error


def _source(url: str) -> dict[str, object]:
    origin = f"--source {shown_url(url)}"
    data = {"sources": [{"url": url}]}
    make_sources(_validate(Settings, data, origin), Document(file=origin, data={}, lines={}))
    return {"url": url}


def _node(text: str) -> NodeSettings:
    kind, equals, url = text.partition("=")
    if not equals or "://" in kind:
        prefix, _, rest = text.partition(":")
        if prefix in adapters() and rest.startswith("http"):
            raise _bad_node(text, f"write KIND=URL, with = after {prefix}")
        try:
            checked_node_url(text)
        except ValueError as error:
            raise _bad_node(text, str(error)) from error
        raise _bad_node(text, f"write KIND=URL, where KIND is one of {', '.join(sorted(adapters()))}")
    node = _validate(NodeSettings, {"kind": kind, "url": url}, f"--node {shown_url(text)}")
    if node.kind not in (known := adapters()):
        raise _bad_node(text, unknown_kind_message(kind, known))
    return node


def _reject_duplicates(settings: Settings, texts: Sequence[str], declared: Sequence[NodeSettings]) -> None:
    """Raise BadDocument for a node that the file or an earlier option already declares."""
    taken = {node.node_id: f"the file's node {node.url}" for node in settings.nodes}
    for text, node in zip(texts, declared, strict=True):
        if node.node_id in taken:
            raise _bad_node(text, f"its id {node.node_id!r} is taken by {taken[node.node_id]}")
        taken[node.node_id] = f"--node {shown_url(text)}"


def _bad_node(text: str, message: str) -> BadDocument:
    return BadDocument.at(f"--node {shown_url(text)}", message)


def _assign_pools(
    declared: list[tuple[NodeSettings, str | None]], settings: Settings, data: dict[str, object]
) -> list[dict[str, object]]:
    """Choose a pool for each (node, chain) pair in `declared`, and return the nodes' settings with that pool. The
    node's URL path and chain, if it has them, are written to the pool's settings in `data`."""
    kinds = {name: pool.kind for name, pool in settings.pools.items() if pool.kind is not None}
    for node in settings.nodes:
        kinds.setdefault(node.pool, node.kind)
    pools: dict[str, dict[str, object]] = data.setdefault("pools", {})  # type: ignore[assignment]
    assigned = []
    # For each kind, its chains are numbered from 1. The number becomes the suffix of the pool's name.
    numbers: dict[str, dict[str, int]] = {}
    for node, chain in declared:
        if kinds.setdefault("main", node.kind) == node.kind:
            pool = "main"
        else:
            pool = node.kind
        if chain is not None:
            of_kind = numbers.setdefault(node.kind, {})
            if (number := of_kind.setdefault(chain, len(of_kind) + 1)) > 1:
                pool = f"{node.kind}-{number}"
            pools.setdefault(pool, {})["chain"] = chain
        path = "" if node.key else urlsplit(node.url).path
        if path and "upstream_path" not in pools.setdefault(pool, {}):
            pools[pool]["upstream_path"] = path
        assigned.append({**node.model_dump(exclude_unset=True), "pool": pool})
    return assigned
