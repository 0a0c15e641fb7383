"""Lists with several groups of nodes, such as nginx's upstreams. The groups may serve different chains, or be no
nodes at all, so the operator must choose. Pure."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from nodegate.errors import BadDocument
from nodegate.nodes.records.lists.fields import Entry, fields_of, normalise_name

_CHAIN_FIELDS = frozenset({"chain", "chain_id", "chainid", "network"})
_REST = "other"
"""The name that chooses the entries which are in no block."""
_WEBSOCKET_WORDS = frozenset({"ws", "wss", "websocket", "websockets"})
_PROTOCOL_WORDS = _WEBSOCKET_WORDS | {"http", "https", "rpc", "jsonrpc"}


def chosen(entries: Sequence[Entry], wanted: Collection[str], file: str) -> Sequence[Entry]:
    """Select the entries of the `wanted` blocks. If none is wanted, return all, provided that one block has them all.
    Raises BadDocument with the names to choose from."""
    blocks = [entry.blocks or _chain_of(entry) for entry in entries]
    rest = (_REST,) if any(blocks) else ()
    named = [(entry, names or rest) for entry, names in zip(entries, blocks, strict=True)]
    lines: dict[str, int] = {}
    for entry, names in named:
        for name in names:
            lines.setdefault(name, entry.line)
    choice = ", ".join(f"{name} (line {line})" for name, line in lines.items()) or "none"
    # Chains' names are in lower case, however a row spells them.
    names_wanted = {name if name in lines else name.lower(): name for name in wanted}
    if unknown := [typed for name, typed in names_wanted.items() if name not in lines]:
        raise BadDocument.at(file, f"has no block {unknown[0]!r} with nodes; it has {choice}")
    if wanted:
        return [entry for entry, names in named if not names_wanted.keys().isdisjoint(names)]
    if lines and not set(lines).intersection(*filter(None, blocks)):
        advice = "Choose those of one pool with `--block NAME --pool POOL`, or with `block` in [[sources]]"
        raise BadDocument.at(
            file, f"has several blocks of nodes, which may serve different chains: {choice}. {advice}"
        )
    return entries


def _chain_of(entry: Entry) -> tuple[str, ...]:
    """The chain that a row names, as its block; none if the row has a pool."""
    if isinstance(entry.value, str):
        return ()
    named = [
        str(value).strip().lower()
        for name, value in entry.value.items()
        if normalise_name(name) in _CHAIN_FIELDS and isinstance(value, str | int) and value
    ]
    return ("/".join(named),) if named and "pool" not in fields_of(entry.value)[0] else ()


def with_websockets(entries: Sequence[Entry]) -> list[Entry]:
    """Merge each block for WebSockets into the block for HTTP of the same nodes, whose entries get a `ws_url`. The two
    must have the same name, apart from words such as `ws` and `http`, and their servers must pair up by host."""
    urls: dict[str, list[str]] = defaultdict(list)
    for entry in entries:
        urls["".join(entry.blocks)].append(_url(entry))
    words = {name: set(normalise_name(name).split("_")) for name in urls}
    plain = [name for name in urls if not words[name] & _WEBSOCKET_WORDS]
    merged = set()
    sockets: dict[tuple[str, str], str] = {}
    for name in sorted(urls.keys() - plain):
        stem = words[name] - _PROTOCOL_WORDS
        partners = [other for other in plain if words[other] - _PROTOCOL_WORDS == stem] or (
            [] if stem else plain
        )
        if len(partners) == 1 and (pairs := _pairs(urls[name], urls[partners[0]])):
            merged.add(name)
            sockets |= {
                (partners[0], url): re.sub("^http", "ws", ws) for url, ws in pairs.items() if ws != url
            }
    kept = []
    for entry in entries:
        name = "".join(entry.blocks)
        if (socket := sockets.get((name, _url(entry)))) and isinstance(entry.value, Mapping):
            kept.append(entry._replace(value={**entry.value, "ws_url": socket}))
        elif name not in merged:
            kept.append(entry)
    return kept


def _url(entry: Entry) -> str:
    return entry.value if isinstance(entry.value, str) else str(entry.value["url"])


def _pairs(sockets: Sequence[str], urls: Sequence[str]) -> dict[str, str]:
    """Map `urls` to the one of the `sockets` on the same host. Empty unless each socket has exactly one partner."""
    by_host = defaultdict(list)
    for url in urls:
        by_host[_host(url)].append(url)
    found = [(ws, [ws] if ws in by_host[_host(ws)] else by_host[_host(ws)]) for ws in sockets]
    pairs = {partners[0]: ws for ws, partners in found if len(partners) == 1}
    return pairs if len(pairs) == len(sockets) else {}


def _host(url: str) -> str:
    return re.sub(r"^\w+://|:[0-9]+$", "", url)
