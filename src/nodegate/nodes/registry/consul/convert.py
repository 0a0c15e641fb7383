"""Exports nodes as Consul service definitions, and imports Consul services as nodes for any registry. Pure."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from nodegate.base.net.addresses import host_port
from nodegate.kinds import adapters
from nodegate.model import Intent, Node, Source
from nodegate.model.routes import Route, RouteActions
from nodegate.nodes.catalog import Instance
from nodegate.nodes.fabio.instance import GIVEN_BY_TAGS, META_PREFIX, as_name, provider_meta
from nodegate.nodes.records.node import Records
from nodegate.nodes.registry.consul.nodes import RECORD_META_KEY, assemble
from nodegate.nodes.registry.consul.services import DIGEST_META_KEY, definition
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.labels import FIELD_PREFIX
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import ProbeSettings

_KEYS = {"TLSSkipVerify": "tls_skip_verify", "CheckID": "id", "TCP": "tcp", "HTTP": "http", "ID": "id"}


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportedServices:
    """The result of importing Consul's services into another registry: the `nodes`, and `warnings` about everything
    that cannot be imported."""

    nodes: tuple[Node, ...]
    warnings: tuple[str, ...]


def import_services(instances: Iterable[Instance], settings: FabioSettings) -> ImportedServices:
    """Convert Consul's service instances to nodes that any registry can store.

    Instances that fail their checks are included, since nodegate probes them itself. Fabio routes cannot be imported,
    so each yields a warning, which gives the equivalent settings for nodegate.toml if there are any.
    """
    lenient = settings.model_copy(update={"strict": False, "unchecked": True})
    found = assemble(Records(), [_without_markers(one) for one in instances], lenient)
    nodes = tuple(replace(node, source=Source.REGISTRY, version=0, failing="") for node in found.nodes)
    return ImportedServices(nodes=nodes, warnings=(*found.faults, *_route_warnings(found.routes)))


def _without_markers(instance: Instance) -> Instance:
    """Make a service that another nodegate registered look like anyone else's, so that it is imported as a node: remove
    nodegate's bookkeeping entries from its meta, and give it the node's id."""
    if RECORD_META_KEY not in instance.meta:
        return instance
    meta = {key: text for key, text in instance.meta.items() if key not in {RECORD_META_KEY, DIGEST_META_KEY}}
    return replace(instance, meta=meta, id=instance.meta[RECORD_META_KEY])


def _route_warnings(routes: Sequence[Route]) -> list[str]:
    messages: dict[str, None] = {}
    for route in routes:
        source = route.host + route.path
        pools = {target.pool for target in route.targets}
        for target in route.targets:
            unsupported = _unsupported_features(target.treatment, route)
            if len(pools) > 1:
                unsupported.append("several services share it")
            if target.weight:
                unsupported.append(f"weight={target.weight:g}")
            message = f"route {source} to {target.pool}: "
            if unsupported:
                message += f"only a Consul registry can hold it ({', '.join(unsupported)})"
            else:
                message += "write "
                if route.host:
                    message += f'hosts = ["{route.host}"], '
                strip = "true" if target.treatment.strip else "false"
                message += f'paths = ["{route.path.rstrip("/")}"], strip_path = {strip}'
                message += f" below [pools.{target.pool}] of nodegate.toml"
            messages[message] = None
    return list(messages)


def _unsupported_features(treatment: RouteActions, route: Route) -> list[str]:
    features = {
        "access rules": bool(treatment.closed or treatment.allow or treatment.deny),
        "auth": bool(treatment.auth),
        "redirect": treatment.redirect is not None,
        "prepend": bool(treatment.prepend),
        "strip of another path": treatment.strip not in {"", route.path.rstrip("/")},
        "host": bool(treatment.host),
        "a host that is a pattern or has a port": re.fullmatch(r"[a-z0-9.-]*", route.host) is None,
        "a path with special characters": re.fullmatch(r"/[A-Za-z0-9._~!$&'()+,;=:@%/-]*", route.path)
        is None,
    }
    return [name for name, used in features.items() if used]


def service_definitions(
    nodes: Iterable[Node],
    commands: str,
    registry: RegistrySettings,
    probe: ProbeSettings,
    prefix: str,
) -> dict[str, Any]:
    """Export `nodes` as a document for `consul services register`, with checks, meta and tags.

    The routing tags are rebuilt from `commands`, which are Fabio's `route add` lines, and begin with `prefix`. Nodes
    that are being removed are omitted. Drained nodes are exported like any other; the caller should warn about that.
    """
    routed = _tags_by_address(commands, prefix)
    services = []
    for node in nodes:
        if node.intent is Intent.REMOVE:
            continue
        document = definition(node, adapters().get(node.kind), registry, probe)
        document["ID"] = node.id
        document["Meta"] |= _extra_meta(node)
        if node.address is not None:
            document["Meta"][f"{META_PREFIX}host"] = document["Address"]
            document["Address"] = node.address
        address = host_port(document["Address"], document["Port"])
        service = _service_of(node, routed.get(address, {}), routed[""])
        for key in (RECORD_META_KEY, DIGEST_META_KEY):
            document["Meta"].pop(key, None)
        if service is not None:
            for key in GIVEN_BY_TAGS:
                document["Meta"].pop(META_PREFIX + key, None)
            document["Name"] = service[0]
            document["Tags"] = list(service[1])
            document["Weights"] = {"Passing": max(1, node.weight), "Warning": 1}
        if node.kind == "http" and "path" not in node.options:
            # Use a TCP check. Consul's HTTP check requires a 2xx status, which the root path may not return.
            document["Checks"] = [
                {"Name": "port is open", "TCP": address, "Interval": "10s", "Timeout": "3s"}
            ]
        for check in document.get("Checks", ()):
            check["CheckID"] = f"service:{node.id}"
        services.append(_snake_case_keys(document))
    return {"services": services}


def _extra_meta(node: Node) -> dict[str, str]:
    meta = {f"{META_PREFIX}weight": str(node.weight)}
    if node.maxconn is not None:
        meta[f"{META_PREFIX}maxconn"] = str(node.maxconn)
    meta |= {META_PREFIX + FIELD_PREFIX + name: value for name, value in node.labels.items()}
    if node.ownership is not None:  # `definition` writes the ownership only for third parties
        meta[f"{META_PREFIX}ownership"] = node.ownership.value
    if node.tier != 1:
        meta[f"{META_PREFIX}tier"] = str(node.tier)
    if not node.tls_verify:
        meta[f"{META_PREFIX}tls_verify"] = "false"
    if node.headers:
        meta[f"{META_PREFIX}headers"] = json.dumps(dict(node.headers))
    if node.key is not None:
        meta[f"{META_PREFIX}key"] = node.key
    return meta | {f"{META_PREFIX}{name}": text for name, text in provider_meta(node.provider).items()}


def _service_of(
    node: Node, at_address: Mapping[str, list[str]], redirecting: Mapping[str, list[str]]
) -> tuple[str, list[str]] | None:
    """Find the Consul service that `node` came from, and return its name and tags, or None.

    The candidates map service names to tags: first the services `at_address` of the node, then the `redirecting` ones,
    whose routes are redirects. A service matches if the node's pool is named after it or, among the first, if the
    node's id starts with its name.
    """
    if node.source is not Source.SERVICE:
        return None
    names = {as_name(name): name for name in sorted(at_address, key=len, reverse=True)}
    chosen = names.get(node.pool) or names.get(node.pool.removesuffix(f".{node.kind}"))
    chosen = chosen or next((name for word, name in names.items() if node.id.startswith(word)), None)
    if chosen or len(at_address) == 1:
        name = chosen or next(iter(at_address))
        return name, at_address[name]
    return next(((name, tags) for name, tags in redirecting.items() if as_name(name) == node.pool), None)


def _tags_by_address(commands: str, prefix: str) -> dict[str, dict[str, list[str]]]:
    """Rebuild Consul services' tags from Fabio's `route add` lines. Returns the tags by `HOST:PORT` and service name.

    A redirect's line has no instance address, so its tag is added to all instances of its service. Services with
    redirects are also listed under the address "".
    """
    found: dict[str, dict[str, list[str]]] = {}
    redirects: dict[str, list[str]] = {}
    for line in commands.splitlines():
        if not line:
            continue
        _, _, service, source, url, *more = shlex.split(line)
        parts = dict(zip(more[::2], more[1::2], strict=True))
        options = parts.get("opts", "").split()
        scheme, _, address = url.rstrip("/").partition("://")
        redirect = next((word for word in options if word.startswith("redirect=")), None)
        words = [f"{prefix}{source}"]
        if "weight" in parts:
            words.append(f"weight={parts['weight']}")
        if scheme == "https" and redirect is None:
            words.append("proto=https")
        words += (f"{word},{url}" if word == redirect else word for word in options)
        services = redirects if redirect else found.setdefault(address, {})
        tags = services.setdefault(service, [])
        tags += [
            tag
            for tag in (" ".join(words), *filter(None, parts.get("tags", "").split(",")))
            if tag not in tags
        ]
    for services in found.values():
        for service, tags in services.items():
            tags += [tag for tag in redirects.get(service, ()) if tag not in tags]
    return found | {"": redirects}


def _snake_case_keys(value: Any) -> Any:
    """`EnableTagOverride` → `enable_tag_override`, except in header and meta names."""
    if isinstance(value, list):
        return [_snake_case_keys(item) for item in value]
    if not isinstance(value, Mapping):
        return value
    converted = {}
    for key, item in value.items():
        name = _KEYS.get(key) or re.sub(r"(?<!^)(?=[A-Z])", "_", key).lower()
        converted[name] = item if key in {"Header", "Meta"} else _snake_case_keys(item)
    return converted
