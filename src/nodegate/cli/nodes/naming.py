"""Checks on node ids: suggestions for unknown ones, pools left empty, duplicate addresses. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING

from nodegate.base.net.addresses import host_port, url_host_port
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import NotFound
from nodegate.model import Node, Source
from nodegate.model.companions import companion_name

if TYPE_CHECKING:
    from nodegate.views.models import NodeRow


def no_such_nodes(typed: Iterable[str], rows: Sequence[NodeRow]) -> NotFound:
    """Build the error for unknown ids, with suggestions."""
    return NotFound("\n".join(f"there is no node {node_id!r}{_suggest(node_id, rows)}" for node_id in typed))


def _suggest(typed: str, rows: Sequence[NodeRow]) -> str:
    """Suggest the one node whose alias or address (URL, HOST:PORT or HOST) matches, otherwise a similar id."""
    address = typed.rpartition("://")[2].partition("/")[0].lower()
    addresses = {row.id: (row.alias, *url_host_port(row.url)) for row in rows}
    matches = [
        node_id
        for node_id, (alias, host, port) in addresses.items()
        if address in {alias, host, host_port(host, port)}
    ]
    if len(matches) == 1:
        return f"; did you mean {matches[0]!r}?"
    return did_you_mean(typed, addresses)


def companions_of(node_id: str, rows: Iterable[NodeRow]) -> list[NodeRow]:
    """The row of the node's companion (its second API, such as gRPC), as a list of zero or one."""
    name = companion_name(node_id)
    return [row for row in rows if row.source is Source.COMPANION and row.id == name]


def emptied_pools(rows: Iterable[NodeRow], leaving: Collection[str]) -> tuple[str, ...]:
    """The pools that would have no serving node without the ids in `leaving`."""
    serving = [row for row in rows if row.serving]
    gone = {*leaving, *(row.id for name in leaving for row in companions_of(name, serving))}
    remaining = {row.pool for row in serving if row.id not in gone}
    return tuple(dict.fromkeys(row.pool for row in serving if row.pool not in remaining))


def duplicate_address_warnings(new: Collection[str], nodes: Iterable[Node]) -> tuple[str, ...]:
    """A warning for each address with several ids in one pool, at least one of them in `new`. That may be
    intended, but is otherwise easy to miss."""
    from nodegate.nodes.records.pools import ids_by_endpoint

    known = {node.id: node for node in nodes}
    return tuple(
        f"{' and '.join(names)} have the same address in pool {known[names[0]].pool}: it gets the requests of {len(names)} nodes"
        for names in ids_by_endpoint(known.values()).values()
        if len(names) > 1 and not set(names).isdisjoint(new)
    )
