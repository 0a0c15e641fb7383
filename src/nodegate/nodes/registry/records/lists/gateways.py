"""Reads the upstreams from the configuration files of eRPC, proxyd, dshackle, nodecore and dugtrio."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from nodegate.common.documents import KeyPath
from nodegate.common.redaction import ENV_KEY_PREFIX
from nodegate.common.settings.nodes import KEY, is_secret_header
from nodegate.nodes.registry.records.lists.fields import BACKUP_TIER, Entry, Listing

_VARIABLE = re.compile(r"\$\{(\w+)\}|\$(\w+)")
_ERPC_FALLBACK_TAG = "tier:fallback"


@dataclass(frozen=True, slots=True, kw_only=True)
class _Upstream:
    """An upstream at `path` in its file. `fields` has a node's fields, and `rest` the keys that have no equivalent."""

    path: KeyPath
    fields: Mapping[str, Any]
    rest: Mapping[str, Any]
    chain: object = None
    backup: bool = False


def read_upstreams(data: Mapping[str, Any], line_of: Callable[[KeyPath], int | None]) -> Listing | None:
    """The upstreams in `data`, with one pool per chain if there are several; None if no known gateway wrote it."""
    kind, upstreams = next(
        ((kind, found) for kind, read in _READERS if (found := list(read(data)))), (None, [])
    )
    if kind is None:
        return None
    has_pools = len({str(upstream.chain) for upstream in upstreams if upstream.chain}) > 1
    entries: list[Entry] = []
    unusable = []
    for upstream in upstreams:
        line = line_of(upstream.path) or 1
        fields = _with_key(
            {name: value for name, value in upstream.fields.items() if value not in (None, {})}
        )
        if not re.match(r"https?://[^/$]+(?:/[^$]*)?$", str(fields.get("url"))):
            # Not by its URL: alchemy://… and the like are keys.
            unusable.append(f"{fields.get('name', 'the upstream')} in line {line}")
            continue
        if "$" in str(fields.get("ws_url")):
            unusable.append(f"the WebSocket URL in line {line}")
            del fields["ws_url"]
        if "ownership" in upstream.rest:
            fields["ownership"] = upstream.rest["ownership"]
        if upstream.backup:
            fields["tier"] = BACKUP_TIER
        if has_pools and upstream.chain:
            fields["pool"] = f"chain-{upstream.chain}" if str(upstream.chain).isdigit() else upstream.chain
        if all(entry.value != fields for entry in entries):  # projects of eRPC repeat their upstreams
            entries.append(Entry(fields, line))
    ignored = dict.fromkeys(
        str(name) for upstream in upstreams for name in upstream.rest if name != "ownership"
    )
    return Listing(entries, ignored, unusable=unusable, kind=kind)


def _with_key(fields: dict[str, Any]) -> dict[str, Any]:
    """Move the first secret, an environment variable or a credential in a header, to the node's `key`."""
    url = str(fields.get("url", ""))
    headers = {str(n): str(v) for n, v in _table(fields, "headers").items()}
    variable = _VARIABLE.search(" ".join([*url.split("/", 3)[3:], *headers.values()]))
    secret = next(
        (value.split()[-1] for name, value in headers.items() if is_secret_header(name, value)), None
    )
    if variable is not None:
        secret = variable[0]
        key = ENV_KEY_PREFIX + (variable[1] or variable[2])
    elif secret is not None:
        key = secret
    else:
        return fields
    headers = {name: value.replace(secret, KEY) for name, value in headers.items()}
    urls = {
        name: str(fields[name]).replace(secret, KEY)
        for name in ("url", "ws_url")
        if variable and name in fields
    }
    moved = fields | urls | {"key": key}
    if headers:
        moved["headers"] = headers
    return moved


def _with_login(url: object, login: Mapping[str, Any]) -> object:
    if not isinstance(url, str) or not login.get("username"):
        return url
    user, password = (quote(str(login.get(name, "")), safe="$") for name in ("username", "password"))
    return url.replace("://", f"://{user}:{password}@", 1)


def _table(data: object, *path: str) -> dict[str, Any]:
    """A copy of the mapping at `path`; empty if there is none."""
    for name in path:
        if not isinstance(data, Mapping):
            return {}
        data = data.get(name)
    return dict(data) if isinstance(data, Mapping) else {}


def _list(data: Mapping[str, Any], name: str) -> list[Any]:
    value = data.get(name)
    if not isinstance(value, list):
        return []
    return value


def _tables(data: Mapping[str, Any], *path: str) -> Iterator[tuple[KeyPath, dict[str, Any]]]:
    """Copies of the mappings in the list at `path`, each with its own path."""
    for number, item in enumerate(_list(_table(data, *path[:-1]), path[-1])):
        if isinstance(item, Mapping):
            yield (*path, number), dict(item)


def _erpc(data: Mapping[str, Any]) -> Iterator[_Upstream]:
    for project_path, project in _tables(data, "projects"):
        for path, rest in _tables(project, "upstreams"):
            evm = _table(rest.pop("evm", None))
            rpc = _table(rest.pop("jsonRpc", None))
            rest.pop("type", None)
            tags = _list(rest, "tags")
            if tags == [_ERPC_FALLBACK_TAG]:  # it is imported, so it must not be reported as ignored
                del rest["tags"]
            yield _Upstream(
                path=(*project_path, *path),
                fields={
                    "name": rest.pop("id", None),
                    "url": rest.pop("endpoint", None),
                    "headers": rpc.pop("headers", None),
                    "max_batch": rpc.pop("batchMaxSize", None),
                },
                chain=evm.pop("chainId", None),
                backup=rest.pop("group", None) == "fallback" or _ERPC_FALLBACK_TAG in tags,
                rest=rest | evm | rpc,
            )


def _proxyd(data: Mapping[str, Any]) -> Iterator[_Upstream]:
    groups = [_table(group) for group in _table(data, "backend_groups").values()]
    for name, backend in _table(data, "backends").items():
        if "rpc_url" not in (rest := _table(backend)):
            continue
        login = {part: rest.pop(part, "") for part in ("username", "password")}
        weighted = any(group.get("weighted_routing") and name in _list(group, "backends") for group in groups)
        yield _Upstream(
            path=("backends", name),
            fields={
                "name": name,
                "url": _with_login(rest.pop("rpc_url"), login),
                "ws_url": rest.pop("ws_url", None),
                "headers": rest.pop("headers", None),
                "requests_per_second": rest.pop("max_rps", None) or None,  # 0 means unlimited
                "weight": rest.pop("weight", None) if weighted else None,
            },
            backup=any(name in _list(group, "fallbacks") for group in groups),
            rest=rest,
        )


def _dshackle(data: Mapping[str, Any]) -> Iterator[_Upstream]:
    for path, rest in (*_tables(data, "cluster", "upstreams"), *_tables(data, "upstreams")):
        if not (connection := _table(rest.pop("connection", None))):
            continue
        node = (
            _table(connection, "ethereum")
            or _table(connection, "ethereum-pos", "execution")
            or _table(connection, "generic")
        )
        yield _Upstream(
            path=path,
            fields={
                "name": rest.pop("id", None),
                "url": _with_login(_table(node, "rpc").get("url"), _table(node, "rpc", "basic-auth")),
                "ws_url": _table(node, "ws").get("url"),
                "labels": rest.pop("labels", None),
                "enabled": rest.pop("enabled", None),
            },
            chain=rest.pop("chain", None) or rest.pop("blockchain", None),
            backup=str(rest.pop("role", "")).lower() in {"secondary", "fallback"},
            rest=rest,
        )


def _nodecore(data: Mapping[str, Any]) -> Iterator[_Upstream]:
    for path, rest in _tables(data, "upstream-config", "upstreams"):
        connectors = {str(connector.get("type")): connector for _, connector in _tables(rest, "connectors")}
        rest.pop("connectors", None)
        yield _Upstream(
            path=path,
            fields={
                "name": rest.pop("id", None),
                "url": _table(connectors, "json-rpc").get("url"),
                "ws_url": _table(connectors, "websocket").get("url"),
                "headers": _table(connectors, "json-rpc", "headers"),
            },
            chain=rest.pop("chain", None),
            rest=rest,
        )


def _dugtrio(data: Mapping[str, Any]) -> Iterator[_Upstream]:
    for path, rest in _tables(data, "endpoints"):
        if "url" in rest:
            yield _Upstream(
                path=path,
                fields={name: rest.pop(name, None) for name in ("name", "url", "headers")},
                rest=rest,
            )


_READERS: tuple[tuple[str, Callable[[Mapping[str, Any]], Iterator[_Upstream]]], ...] = (
    ("evm", _erpc),
    ("evm", _proxyd),
    ("evm", _dshackle),
    ("evm", _nodecore),
    ("beacon", _dugtrio),
)
"""Each gateway's reader, with the default kind of its nodes."""
