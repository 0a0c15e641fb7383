"""Converts a container's or pod's labels and ports to a node. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from hashlib import sha256

from nodegate.base.chains import chain_folders, facts_of
from nodegate.base.net.addresses import host_port
from nodegate.kinds import adapters, conventions_of
from nodegate.settings.labels import FIELD_PREFIX, pop_labels
from nodegate.settings.ownership import IN_DOUBT, marks_third_party, states_ownership
from nodegate.settings.registry import SourceSettings

LABEL_PREFIX = "nodegate."
"""Prefix of nodegate's labels: `nodegate.pool`, `nodegate.weight`…"""
_FIELDS = frozenset({"kind", "pool", "weight", "tier", "maxconn", "ownership"})
"""Node fields that labels may set. Headers and keys can be set only in nodegate.toml."""
_URL_LABELS = frozenset({"port", "path"})

ENGINE_PORT_NAMES = frozenset({"auth-rpc", "authrpc", "engine", "engine-api", "engine-rpc"})
"""Names of the Engine API port, over which a beacon node controls its execution node. Clients must not reach it."""
_ENGINE_PORT = 8551
_CLIENT_PORT_NAMES = (
    "http-rpc",
    "rpc",
    "json-rpc",
    "jsonrpc",
    "http-jsonrpc",
    "rpc-http",
    "http-api",
    "api",
    "http",
)
"""Names of client ports, in order of preference."""
_PRYSM_GRPC = ("rpc", 4000)
"""Prysm calls its gRPC port `rpc`, the usual name of other nodes' HTTP port. So the kinds' own `port_names`
come first for it."""
_MAX_ID_CHARS = 63


@dataclass(frozen=True, slots=True)
class Port:
    """A TCP port; Docker's have no names."""

    number: int
    name: str = ""

    def __str__(self) -> str:
        if self.name:
            return f"{self.name} ({self.number})"
        return str(self.number)


def checked_port(settings: SourceSettings) -> str:
    """Validate the `port` option, a name or a number; "" if it is not set. Raises ValueError."""
    port = settings.options.get("port", "")
    if isinstance(port, bool | float | list) or port in ENGINE_PORT_NAMES:
        why = "which no client may reach" if port in ENGINE_PORT_NAMES else "which is neither name nor number"
        raise ValueError(f"`port` is {port!r}, {why}: write the port for clients, such as http-rpc or 8545")
    return str(port)


def own_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """nodegate's labels, without their prefix. Empty labels are ignored."""
    return {
        key.removeprefix(LABEL_PREFIX): text
        for key, text in labels.items()
        if key.startswith(LABEL_PREFIX) and text
    }


def node_labels_of(labels: Mapping[str, str]) -> dict[str, str]:
    """Extract the `nodegate.*` labels of a container or Kubernetes Service, without that prefix. If they state no
    ownership, but another label suggests that a third party runs the node, add a label that marks it as untrusted."""
    own = own_labels(labels)
    if not states_ownership(own) and marks_third_party(labels.items()):
        own |= {FIELD_PREFIX + name: value for name, value in IN_DOUBT.items()}
    return own


def node_at(
    name: str,
    address: str,
    ports: Collection[Port],
    labels: Mapping[str, str],
    *,
    port: str,
    kind: str | None,
) -> dict[str, object]:
    """Build the fields of the node for the container or pod `name` at the IP `address`. `port` and `kind` are defaults
    that `labels` override. If the labels or ports are unusable, the result has only `id` and an error in `fault`."""
    labels = dict(labels)
    node_labels = pop_labels(labels)
    try:
        if unknown := sorted(labels.keys() - _FIELDS - _URL_LABELS):
            known = ", ".join(
                LABEL_PREFIX + key for key in (*sorted(_FIELDS | _URL_LABELS), f"{FIELD_PREFIX}NAME")
            )
            raise ValueError(f"the label {LABEL_PREFIX}{unknown[0]} is not one of {known}")
        found = choose_port(ports, labels.get("port", port), labels.get("kind", kind))
    except ValueError as error:
        return {"id": make_node_id(name), "fault": str(error)}
    url = f"http://{host_port(address, found)}"
    if path := labels.get("path", "").lstrip("/"):
        url += f"/{path}"
    node: dict[str, object] = {"id": make_node_id(name, found), "url": url}
    node |= {key: text for key, text in labels.items() if key in _FIELDS}
    if node_labels:
        node["labels"] = node_labels
    return node


def make_node_id(name: str, port: int | None = None) -> str:
    """The id NAME-PORT. A name that is too long is truncated, with a hash to keep it unique."""
    suffix = "" if port is None else f"-{port}"
    if len(name) + len(suffix) > _MAX_ID_CHARS:
        digest = sha256(name.encode()).hexdigest()[:8]
        name = f"{name[: _MAX_ID_CHARS - len(suffix) - 9]}-{digest}"
    return name + suffix


def choose_port(ports: Collection[Port], wanted: str, kind: str | None) -> int:
    """Choose the port on which a container or pod serves clients. `wanted` is the configured port name or number. If it
    is empty, choose a port with a well-known name, or else the default port of `kind`, or else the only port. Raises
    ValueError if there is no clear choice."""
    named = {port.name: port.number for port in ports if port.name}
    engine = {port.number for port in ports if port.name in ENGINE_PORT_NAMES}
    if wanted in ENGINE_PORT_NAMES or (wanted.isdecimal() and int(wanted) in engine):
        raise ValueError(
            f"its port {wanted} is the Engine API, which is never served: set the port for clients"
        )
    if wanted in named:
        return named[wanted]
    if wanted.isdecimal() and 0 < int(wanted) < 65536:
        return int(wanted)
    hint = f"; it has {', '.join(sorted(map(str, ports)))}" if ports else "; it names none"
    if wanted:
        raise ValueError(f"it has no port {wanted!r}{hint}")
    likely = [kind] if kind else chain_folders() if _PRYSM_GRPC in named.items() else []
    own_names = (name for each in likely for name in facts_of(each, "port_names", list[str], []))
    for name in (*own_names, *_CLIENT_PORT_NAMES):
        if name in named:
            return named[name]
    candidates = {
        port.number for port in ports if port.name not in ENGINE_PORT_NAMES and port.number != _ENGINE_PORT
    }
    kinds = [kind] if kind else adapters()
    defaults = candidates & {conventions_of(one).port for one in kinds}
    if len(defaults) != 1 and len(candidates) != 1:
        raise ValueError(
            f"cannot determine the port for clients: set `port`, or the label {LABEL_PREFIX}port{hint}"
        )
    return (defaults or candidates).pop()
