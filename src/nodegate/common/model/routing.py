"""HAProxy's running and desired routing, and the changes between the two."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.common.model.latency import Votes


class ServerState(StrEnum):
    """HAProxy's administrative state of a server."""

    READY = "ready"
    DRAIN = "drain"
    MAINT = "maint"


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """One server of one backend, desired or running.

    `name` is the node's id. `address` is an IP address: the prober resolves names, so that traffic goes to the address
    that was found healthy. `host` is the node's Host header, unique within the backend (None: the client's). A `backup`
    gets requests only when no other server is available. `verify` and `sni` apply only with `tls`. Requests to a
    `rewritten` server pass through the rewriting frontend, which holds everything except address and port
    (`nodegate.haproxy.config.providers.rewriting`). For a running server, `marked_down` means that HAProxy itself took
    it out after a refused connection, and `sessions` counts its requests in flight.
    """

    backend: str
    name: str
    address: str
    port: int
    weight: int
    state: ServerState
    maxconn: int | None = None
    tls: bool = False
    verify: bool = True
    sni: str | None = None
    host: str | None = None
    backup: bool = False
    rewritten: bool = False
    marked_down: bool = False
    sessions: int = 0

    @property
    def node_id(self) -> str:
        """`name` without the `:suffix` that the old server gets when a node's server is replaced."""
        return self.name.partition(":")[0]

    @property
    def is_up(self) -> bool:
        """True if HAProxy may send it requests, given a non-zero weight."""
        return self.state is ServerState.READY and not self.marked_down


@dataclass(frozen=True, slots=True, kw_only=True)
class Routing:
    """HAProxy's running or desired routing.

    `config_hash` covers the static config, which only a reload can change (listeners, backends, timeouts).
    `servers` are keyed by (backend, name); `maps` holds the entries of each map file by name.
    """

    config_hash: str
    servers: Mapping[tuple[str, str], Server] = field(default_factory=dict)
    maps: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


class ChangeKind(StrEnum):
    """The possible routing changes, in the order in which a plan applies them."""

    RELOAD = "reload"
    ADD = "add"
    SET_HOST = "set host"
    SET_ADDRESS = "set address"
    SET_WEIGHT = "set weight"
    SET_MAXCONN = "set maxconn"
    SET_STATE = "set state"
    SET_MAP = "set map"
    DELETE = "delete"


@dataclass(frozen=True, slots=True, kw_only=True)
class Change:
    """One change and its reason. `server` is the desired server (for `delete`, the running one). `map_name` and
    `entries` (the whole desired map) are set only for `set map`, the desired `config_hash` only for `reload`."""

    kind: ChangeKind
    why: str
    server: Server | None = None
    map_name: str | None = None
    entries: Mapping[str, str] | None = None
    config_hash: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Withheld:
    """A change blocked by a safety check, with the rule and the figures behind it."""

    change: Change
    rule: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The ordered changes from the running to the desired routing, and those withheld by safety checks."""

    changes: tuple[Change, ...] = ()
    withheld: tuple[Withheld, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ServerTraffic:
    """HAProxy's counters of one server since HAProxy started."""

    requests: int = 0
    errors: int = 0
    sessions: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """The running routing, with HAProxy's process id, uptime in seconds and per-server counters. `connections` counts
    open client connections, limited to `max_connections` (0: unknown). `alias_key` derives the aliases that clients
    see from node ids (`nodegate.haproxy.config.backend.server_names`); None: they see the ids.
    `requests` counts all that HAProxy has received from clients and from the relay."""

    routing: Routing
    pid: int
    uptime: float
    traffic: Mapping[tuple[str, str], ServerTraffic] = field(default_factory=dict)
    requests: int = 0
    connections: int = 0
    max_connections: int = 0
    votes: Votes = field(default_factory=dict)
    alias_key: str | None = field(default=None, repr=False)
    unreachable_gateways: frozenset[str] = frozenset()
    """The peer gateways that fail HAProxy's health checks for forwarding."""
