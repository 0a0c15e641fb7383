"""Finds the upstreams in the configuration files of eRPC, proxyd, dshackle, nodecore and dugtrio. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import PurePath
from re import Pattern
from typing import Any

from nodegate.base.documents.lines import KeyPath
from nodegate.nodes.records.lists.endpoints import Endpoint
from nodegate.nodes.records.lists.variables import ANYWHERE, DSHACKLE, PROXYD, TEMPLATE

_ERPC_FALLBACK_TAG = "tier:fallback"

_GATEWAYS = frozenset({"erpc", "proxyd", "dshackle", "nodecore", "dugtrio"})

_SECTIONS = frozenset(
    {"projects", "upstreams", "upstream-config", "cluster", "backends", "backend_groups", "endpoints", "server", "proxy",
     "tls", "auth", "cache", "database", "rateLimiters", "metrics", "monitoring", "health", "logging", "access-log"}
)  # fmt: skip
"""The top-level tables and lists in other gateways' files. A document that describes a single node has none of them."""

_DSHACKLE_PORT = 2449

_NO_RPC = "they have no EVM JSON-RPC over HTTP"


@dataclass(frozen=True, slots=True, kw_only=True)
class Upstream:
    """An upstream in another gateway's configuration file, found at the key path `path`.

    `fields` has its settings that map to node fields, apart from the URL and credentials in `endpoint`. `rest` has the
    settings without an equivalent. `refusal` is the reason why it cannot become a node, if that is already known.
    `blocks` names the file's groups that have it.
    """

    path: KeyPath
    endpoint: Endpoint
    fields: Mapping[str, Any]
    rest: Mapping[str, Any] = field(default_factory=dict)
    chain: object = None
    blocks: tuple[str, ...] = ()
    backup: bool = False
    refusal: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class GatewayFile:
    """The parsed configuration file of another gateway, such as eRPC. `kind` is the default kind for its nodes.
    `syntax` is the pattern that matches environment variables in it."""

    name: str
    line_of: Callable[[KeyPath], int | None]
    kind: str = "evm"
    syntax: Pattern[str] = DSHACKLE
    upstreams: Sequence[Upstream] = ()
    includes: Sequence[str] = ()


def gateway_file(
    data: Mapping[str, Any], name: str, line_of: Callable[[KeyPath], int | None]
) -> GatewayFile | None:
    """Find the upstreams and includes in the parsed `data` of the file `name`; None if it is not a known gateway's
    file."""
    includes = _includes(_table(data, "cluster")) + _includes(data)
    for kind, syntax, read in _READERS:
        if found := list(read(data)):
            return GatewayFile(
                name=name, line_of=line_of, kind=kind, syntax=syntax, upstreams=found, includes=includes
            )
    if includes or _is_settings(data, name):
        return GatewayFile(name=name, line_of=line_of, includes=includes)
    return None


def _is_settings(data: Mapping[str, Any], name: str) -> bool:
    """True if `data`, from a file `name` without upstreams, seems to be another gateway's general settings. Without
    this test, that gateway's own `host` and `port` would be imported as a node."""
    if data.keys() & {"kind", "id", "name"} or any(
        isinstance(value, str) and "://" in value for value in data.values()
    ):
        return False
    return (
        any(isinstance(data.get(section), Mapping | list) for section in _SECTIONS)
        or PurePath(name).name.lower().partition(".")[0] in _GATEWAYS
        or data.get("port") == _DSHACKLE_PORT
        or (data.get("version") == "v1" and "port" in data)
    )


def _includes(data: Mapping[str, Any]) -> list[str]:
    names = _list(data, "include") or [data.get("include")]
    return [name for name in names if isinstance(name, str) and name]


def _endpoint(
    url: object, *, ws_url: object = None, headers: object = None, login: Mapping[str, Any] | None = None
) -> Endpoint:
    user, password = (_text(_table(login).get(name)) for name in ("username", "password"))
    return Endpoint(
        url=_text(url),
        ws_url=_text(ws_url),
        headers={str(name): str(value) for name, value in _table(headers).items()},
        login=(user, password) if user else (),
    )


def _text(value: object) -> str:
    return "" if value is None else str(value).strip()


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


def _erpc(data: Mapping[str, Any]) -> Iterator[Upstream]:
    for project_path, project in _tables(data, "projects"):
        for path, rest in _tables(project, "upstreams"):
            evm = _table(rest.pop("evm", None))
            rpc = _table(rest.pop("jsonRpc", None))
            architecture = rest.pop("type", None)
            tags = _list(rest, "tags")
            # Remove the tag so that it is not reported as ignored: it is imported, as the backup tier.
            if tags == [_ERPC_FALLBACK_TAG]:
                del rest["tags"]
            yield Upstream(
                path=(*project_path, *path),
                endpoint=_endpoint(rest.pop("endpoint", None), headers=rpc.pop("headers", None)),
                fields={"name": rest.pop("id", None), "max_batch": rpc.pop("batchMaxSize", None)},
                chain=evm.pop("chainId", None),
                blocks=(str(project.get("id") or project_path[-1]),),
                backup=rest.pop("group", None) == "fallback" or _ERPC_FALLBACK_TAG in tags,
                rest=rest | evm | rpc,
                refusal="Solana's nodes are not supported" if architecture == "svm" else "",
            )
        for path, provider in _tables(project, "providers"):
            yield Upstream(
                path=(*project_path, *path),
                endpoint=_endpoint(None),
                fields={"name": provider.get("id") or provider.get("vendor")},
                refusal="`providers` need to be replaced with upstreams that have http or https URLs",
            )


def _proxyd(data: Mapping[str, Any]) -> Iterator[Upstream]:
    named = {str(name): _table(group) for name, group in _table(data, "backend_groups").items()}
    groups = named.values()
    for name, backend in _table(data, "backends").items():
        if "rpc_url" not in (rest := _table(backend)):
            continue
        login = {part: rest.pop(part, "") for part in ("username", "password")}
        weighted = any(group.get("weighted_routing") and name in _list(group, "backends") for group in groups)
        yield Upstream(
            path=("backends", name),
            endpoint=_endpoint(
                rest.pop("rpc_url"),
                ws_url=rest.pop("ws_url", None),
                headers=rest.pop("headers", None),
                login=login,
            ),
            fields={
                "name": name,
                "requests_per_second": rest.pop("max_rps", None) or None,  # 0 means unlimited
                "weight": rest.pop("weight", None) if weighted else None,
            },
            blocks=tuple(
                key
                for key, group in named.items()
                if name in _list(group, "backends") + _list(group, "fallbacks")
            ),
            backup=any(name in _list(group, "fallbacks") for group in groups),
            rest=rest,
        )


def _dshackle(data: Mapping[str, Any]) -> Iterator[Upstream]:
    for path, rest in (*_tables(data, "cluster", "upstreams"), *_tables(data, "upstreams")):
        if not (connection := _table(rest.pop("connection", None))):
            continue
        node = (
            _table(connection, "ethereum")
            or _table(connection, "ethereum-pos", "execution")
            or _table(connection, "generic")
        )
        rpc = _table(node, "rpc")
        yield Upstream(
            path=path,
            endpoint=_endpoint(
                rpc.get("url"), ws_url=_table(node, "ws").get("url"), login=_table(rpc, "basic-auth")
            ),
            refusal="" if rpc else _NO_RPC,
            fields={
                "name": rest.pop("id", None),
                "labels": rest.pop("labels", None),
                "enabled": rest.pop("enabled", None),
            },
            chain=rest.pop("chain", None) or rest.pop("blockchain", None),
            backup=str(rest.pop("role", "")).lower() in {"secondary", "fallback"},
            rest=rest,
        )


def _nodecore(data: Mapping[str, Any]) -> Iterator[Upstream]:
    for path, rest in _tables(data, "upstream-config", "upstreams"):
        connectors = {str(connector.get("type")): connector for _, connector in _tables(rest, "connectors")}
        rest.pop("connectors", None)
        rpc = _table(connectors, "json-rpc")
        yield Upstream(
            path=path,
            endpoint=_endpoint(
                rpc.get("url"), ws_url=_table(connectors, "websocket").get("url"), headers=rpc.get("headers")
            ),
            refusal="" if rpc else _NO_RPC,
            fields={"name": rest.pop("id", None)},
            chain=rest.pop("chain", None),
            rest=rest,
        )


def _dugtrio(data: Mapping[str, Any]) -> Iterator[Upstream]:
    for path, rest in _tables(data, "endpoints"):
        if "url" in rest:
            yield Upstream(
                path=path,
                endpoint=_endpoint(rest.pop("url"), headers=rest.pop("headers", None)),
                fields={"name": rest.pop("name", None)},
                rest=rest,
            )


_READERS: tuple[tuple[str, Pattern[str], Callable[[Mapping[str, Any]], Iterator[Upstream]]], ...] = (
    ("evm", ANYWHERE, _erpc),
    ("evm", PROXYD, _proxyd),
    ("evm", DSHACKLE, _dshackle),
    ("evm", TEMPLATE, _nodecore),
    ("beacon", TEMPLATE, _dugtrio),
)
"""One entry per supported gateway: the default kind of its nodes, the pattern of its environment variables, and the
function that finds the upstreams in its configuration."""
