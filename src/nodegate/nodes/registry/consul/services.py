"""Nodes and gateways as Consul services, for other users of the catalogue: Consul DNS, Fabio, Traefik. Pure."""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import urlsplit

from nodegate.base.net.addresses import (
    host_port,
    split_host_port,
    url_port,
    with_query,
    without_final_slash,
)
from nodegate.kinds import single_question
from nodegate.model import OWNER_LABEL, PROBATION_LABEL, Node, NodeHealth, Ownership, Status
from nodegate.nodes.fabio.instance import META_PREFIX, OPTION_PATH
from nodegate.nodes.registry.consul.nodes import RECORD_META_KEY, check_id
from nodegate.ports import Adapter
from nodegate.settings.labels import FIELD_PREFIX
from nodegate.settings.registry import RegistrySettings
from nodegate.settings.sections import ProbeSettings, Settings

DIGEST_META_KEY = "nodegate-digest"
"""Meta key with a digest of the registration, to detect changes."""
HEALTH_CHECK_PREFIX = "_nodegate_verdict:"
"""The id prefix of the TTL check by which nodegate publishes a node's health in Consul. nodegate ignores checks whose
id begins with an underscore, so it does not read its own result back as evidence."""
MAX_META_CHARS = 512
"""Consul's limit for a meta value."""
MAX_OUTPUT_CHARS = 400
SCRIPT_STARTUP_SECONDS = 10.0
"""Seconds that a script check may take in addition to the probe, for Python to start on a busy machine."""

STATUSES: Mapping[Status, str] = {
    Status.UP: "passing",
    Status.DEGRADED: "warning",
    Status.DOWN: "critical",
    Status.UNKNOWN: "critical",
}


def service_id(node: Node) -> str:
    return f"nodegate-{node.id}"


def definition(
    node: Node,
    adapter: Adapter | None,
    settings: RegistrySettings,
    probe: ProbeSettings,
    *,
    keeps_slash: bool = True,
) -> dict[str, Any]:
    """Build the Consul service definition for `node`. If `keeps_slash` is False, the URL of its HTTP check omits a
    trailing slash that the node's path has."""
    parts = urlsplit(node.url)
    document: dict[str, Any] = {
        "ID": service_id(node),
        "Name": settings.service.format(kind=node.kind, pool=node.pool)[:63],
        "Address": parts.hostname,
        "Port": url_port(parts),
        "Tags": [node.pool],
        "Meta": _meta(node, parts.scheme, with_query(parts.path, parts.query)),
        "Weights": {"Passing": max(1, node.weight), "Warning": max(1, node.weight // 10)},
        "EnableTagOverride": False,
    }
    check = _check(node, adapter, settings, probe, keeps_slash=keeps_slash)
    if check is not None:
        document["Checks"] = [check]
    return with_digest(document)


def with_digest(document: dict[str, Any]) -> dict[str, Any]:
    """Add a digest of the registration to its meta, to detect changes."""
    document["Meta"][DIGEST_META_KEY] = hashlib.sha256(
        json.dumps(document, sort_keys=True).encode()
    ).hexdigest()[:16]
    return document


def _meta(node: Node, scheme: str, path: str) -> dict[str, str]:
    meta = {}
    for option, value in node.options.items():
        key = META_PREFIX + (OPTION_PATH if option == "path" else option)
        text = _option_text(value)
        if _fits(key, text):
            meta[key] = text
    meta |= {
        RECORD_META_KEY: node.id,
        f"{META_PREFIX}kind": node.kind,
        f"{META_PREFIX}pool": node.pool,
        f"{META_PREFIX}scheme": scheme,
    }
    if path:
        meta[f"{META_PREFIX}path"] = path[:MAX_META_CHARS]
    return dict(sorted(meta.items())[:57]) | _trust_meta(node)


def _trust_meta(node: Node) -> dict[str, str]:
    """The meta entries that mark a third party's node. Without them, a gateway that imports the service would trust it
    as an own node."""
    if not node.is_third_party:
        return {}
    labels = (name for name in (OWNER_LABEL, PROBATION_LABEL) if name in node.labels)
    meta = {META_PREFIX + FIELD_PREFIX + name: node.labels[name] for name in labels}
    return meta | {f"{META_PREFIX}ownership": Ownership.THIRD_PARTY.value}


def _fits(key: str, text: str) -> bool:
    """Whether Consul accepts this meta entry: a name of up to 128 letters, digits, - and _, and a value of up to 512
    characters. Consul also allows only 64 entries."""
    return re.fullmatch(r"[A-Za-z0-9_-]{1,128}", key) is not None and len(text) <= MAX_META_CHARS


def _check(
    node: Node,
    adapter: Adapter | None,
    settings: RegistrySettings,
    probe: ProbeSettings,
    *,
    keeps_slash: bool,
) -> dict[str, Any] | None:
    if node.headers or node.key is not None:
        return None  # Consul's check would not send the headers or the key
    shared = {
        "CheckID": check_id(service_id(node)),
        "Interval": f"{settings.check_interval:g}s",
        "Timeout": f"{probe.timeout:g}s",
    }
    if settings.check == "script":
        arguments = [
            *settings.check_command,
            node.url,
            "--kind",
            node.kind,
            "--timeout",
            f"{probe.timeout:g}",
        ]
        if not node.tls_verify:
            arguments.append("--insecure")
        for key, value in sorted(node.options.items()):
            arguments += ("-o", f"{key}={_option_text(value)}")
        return shared | {
            "Name": "nodegate check",
            "Timeout": f"{probe.timeout + SCRIPT_STARTUP_SECONDS:g}s",
            "Args": arguments,
        }
    if adapter is None or settings.check == "none":
        return None
    request = single_question(adapter, node)
    if request is None:
        return None
    if request.http2:
        url = urlsplit(node.url)
        return shared | {
            "Name": f"{node.kind} speaks HTTP/2",
            "H2PING": host_port(url.hostname or "", url_port(url)),
            "H2PingUseTLS": url.scheme == "https",
            "TLSSkipVerify": not node.tls_verify,
        }
    base = node.url if keeps_slash and not request.path else without_final_slash(node.url)
    return shared | {
        "Name": f"{node.kind} answers",
        "HTTP": with_query(base.partition("?")[0] + request.path, urlsplit(node.url).query),
        "Method": request.method,
        "Header": {key: [value] for key, value in request.headers.items()},
        "Body": request.body.decode("utf-8", "replace"),
        "TLSSkipVerify": not node.tls_verify,
    }


def _option_text(value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    return str(value)


def health_check(service: str, health: NodeHealth | None, settings: RegistrySettings) -> dict[str, Any]:
    """The body of `/v1/agent/check/register` for the TTL check of the service with this id."""
    status, output = health_status(health)
    return {
        "ID": f"{HEALTH_CHECK_PREFIX}{service}",
        "Name": "nodegate's verdict",
        "ServiceID": service,
        "Status": status,
        "Notes": output,
        "TTL": f"{settings.verdict_ttl:g}s",
    }


def health_status(health: NodeHealth | None) -> tuple[str, str]:
    if health is None:
        return "critical", "not evaluated yet"
    reasons = "; ".join(health.reasons)
    return STATUSES[health.status], f"{health.status.value}: {reasons}"[:MAX_OUTPUT_CHARS].rstrip(": ")


ALIAS_META_KEY = "nodegate-alias"
"""Meta key of a service that is an alias of a gateway; its value is the gateway's name."""


def alias_definitions(
    names: Iterable[str], settings: Settings, gateway: str | None
) -> tuple[dict[str, dict[str, Any]], list[str]]:
    """Build the Consul services that register this gateway under the extra `names` that routing tags request with
    `register=NAME`. A Consul DNS lookup of such a name then finds the gateways.

    Returns the bodies for `/v1/agent/service/register` by service id, and an error message for each name that cannot be
    registered. Each service's check mirrors the health of the gateway's own service. `gateway` is the gateway's name,
    or None if it has no service of its own.
    """
    cluster = settings.cluster
    documents = dict[str, dict[str, Any]]()
    errors = []
    for name in names:
        if gateway is None:
            errors.append(
                f"register={name}: this gateway registers no service of its own; set cluster.enabled"
            )
        elif name.lower() in {"consul", cluster.service.lower()}:
            errors.append(
                f"register={name}: this name is taken by Consul or by the gateways; choose another one"
            )
        else:
            key = f"{name}-{gateway}"
            own = f"{cluster.service}-{gateway}"
            document = {
                "ID": key,
                "Name": name,
                "Port": split_host_port(settings.gateway.listen[0])[1],
                "Meta": {ALIAS_META_KEY: gateway},
                "Checks": [{"CheckID": f"{key}:alias", "Name": "the gateway lives", "AliasService": own}],
            }
            if cluster.address is not None:
                document["Address"] = cluster.address
            documents[key] = with_digest(document)
    return documents, errors
