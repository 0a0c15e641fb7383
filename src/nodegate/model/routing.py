"""HAProxy's running and desired routing, and the changes between the two."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from nodegate.model.latency import Votes


class ServerState(StrEnum):
    """HAProxy's administrative state of a server."""

    READY = "ready"
    DRAIN = "drain"
    MAINT = "maint"


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """One server entry in an HAProxy backend, either as desired or as it is running."""

    backend: str
    name: str
    """The node's id, with a `:suffix` if this is an old server that is being replaced."""
    address: str
    """An IP address. The prober resolves host names, so that traffic goes to the address that was found healthy."""
    port: int
    weight: int
    state: ServerState
    maxconn: int | None = None
    tls: bool = False
    verify: bool = True
    """Whether to verify the node's certificate. It applies only with `tls`."""
    sni: str | None = None
    """The server name to send in the TLS handshake. It applies only with `tls`."""
    host: str | None = None
    """The Host header for the node, unique within the backend; None to forward the client's Host header."""
    backup: bool = False
    """Whether the server gets requests only when no other server is available."""
    rewritten: bool = False
    """Whether requests take a detour through the HAProxy frontend that adds a node's own path, headers or key
    (`nodegate.haproxy.config.providers.rewriting`). That frontend then holds all connection settings except address and
    port."""
    marked_down: bool = False
    """For a running server: whether HAProxy itself took it out of service after a refused connection."""
    sessions: int = 0
    """For a running server: the number of its requests in flight."""

    @property
    def node_id(self) -> str:
        """The id of the server's node. A server that is being replaced is named `ID:suffix`, so any suffix is removed
        from the name."""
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
    """One change to HAProxy's routing. `why` is its reason."""

    kind: ChangeKind
    why: str
    server: Server | None = None
    """The server as it should be after the change. For a deletion, it is the running server."""
    map_name: str | None = None
    """The name of the map to change. Set only for `set map`."""
    entries: Mapping[str, str] | None = None
    """All entries that the map should have. Set only for `set map`."""
    config_hash: str | None = None
    """The hash of the static config to load. Set only for `reload`."""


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
    """The state of the running HAProxy: its routing, process id, uptime in seconds, and counters."""

    routing: Routing
    pid: int
    uptime: float
    traffic: Mapping[tuple[str, str], ServerTraffic] = field(default_factory=dict)
    """The counters of each server, by backend and server name."""
    requests: int = 0
    """The number of requests that HAProxy has received from clients and from the relay."""
    connections: int = 0
    """The number of open client connections."""
    max_connections: int = 0
    """The limit on client connections; 0 if unknown."""
    votes: Votes = field(default_factory=dict)
    alias_key: str | None = field(default=None, repr=False)
    """The secret key from which the public aliases of node ids are derived
    (`nodegate.haproxy.config.backend.server_names`). None if clients see the real ids."""
    unreachable_gateways: frozenset[str] = frozenset()
    """The peer gateways that fail HAProxy's health checks for forwarding."""
