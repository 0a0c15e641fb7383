"""What HAProxy does or should do, and the changes between the two."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum


class ServerState(StrEnum):
    """HAProxy's administrative state of a server."""

    READY = "ready"
    DRAIN = "drain"
    MAINT = "maint"


@dataclass(frozen=True, slots=True, kw_only=True)
class Server:
    """One server of one backend, wanted or running.

    `name` is the node's id. `address` is an IP address: names are resolved by the prober, so that the address which
    was proven healthy is the one that serves. `host` is the Host header that the node gets, which no other server of
    the backend has; None: the client's own. A `backup` gets requests only when no other server can. `verify` and
    `sni` count only with `tls`. Requests of a `rewritten` one pass the frontend for that on their way, which knows all but
    its address and port (`nodegate.haproxy.config.providers.rewriting`). In a running routing
    `marked_down` says that HAProxy itself took the server out after a refused connection, and `sessions`
    how many requests it carries now.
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
        """The id of its node. `name` is that, with more behind a colon for the former server of a node that is called
        anew."""
        return self.name.partition(":")[0]

    @property
    def is_up(self) -> bool:
        """Whether HAProxy may send it requests, if it has a weight."""
        return self.state is ServerState.READY and not self.marked_down


@dataclass(frozen=True, slots=True, kw_only=True)
class Routing:
    """What HAProxy does, or should do.

    `skeleton` is the digest of everything that only a reload can change (listeners, backends, timeouts);
    `servers` are keyed by (backend, name); `maps` hold, for each map file by name, its entries.
    """

    skeleton: str
    servers: Mapping[tuple[str, str], Server] = field(default_factory=dict)
    maps: Mapping[str, Mapping[str, str]] = field(default_factory=dict)


class ChangeKind(StrEnum):
    """All that can be done to a running routing, in the order in which a plan does it."""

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
    """One change, with the reason in words. `server` is the wanted server (for `delete` the running one);
    `map_name` and `entries` (the whole wanted map) are set for `set map` only, `skeleton` (the wanted one)
    for `reload` only."""

    kind: ChangeKind
    why: str
    server: Server | None = None
    map_name: str | None = None
    entries: Mapping[str, str] | None = None
    skeleton: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Withheld:
    """A change that safety does not allow now: which, by which rule, and why in numbers."""

    change: Change
    rule: str
    why: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """Ordered changes from the running routing to the wanted one, and what safety withheld."""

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
    """The routing that runs, with HAProxy's process id, uptime in seconds and per-server counters. `connections` are those
    that clients hold now, of at most `max_connections` (0: not known). `alias_key` leads from nodes' ids to what clients are told they are called
    (`nodegate.haproxy.config.backend.server_names`); None: their ids."""

    routing: Routing
    pid: int
    uptime: float
    traffic: Mapping[tuple[str, str], ServerTraffic] = field(default_factory=dict)
    connections: int = 0
    max_connections: int = 0
    alias_key: str | None = field(default=None, repr=False)
