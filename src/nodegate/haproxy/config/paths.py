"""Where the files of one gateway's HAProxy lie. Names only; nothing is opened here."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from nodegate.common.model.runtime_maps import STANDBY

ROUTES = "routes"
METHODS = "methods"

MAPS = (ROUTES, METHODS, STANDBY)
"""The maps that need no policy, by name; `maps/NAME.map` are their files. Policies bring more."""

NODES = "nodes"
"""The ids of nodes by the names of their servers (`nodegate.haproxy.config.backend.server_names`). It comes and goes with servers."""

SILENT = "silent"
"""The servers of nodes that hang (`nodegate.haproxy.config.backend.backends`). Each HAProxy begins without any."""

CERTIFICATE = "certificate.pem"


class _File:
    """A file of `Paths` by its name: in its directory, or `beside` it."""

    def __init__(self, name: str, *, beside: bool = False) -> None:
        self._name, self._beside = name, beside

    def __get__(self, paths: Paths, _: type[Paths]) -> Path:
        return (paths.directory.parent if self._beside else paths.directory) / self._name


@dataclass(frozen=True, slots=True, kw_only=True)
class Paths:
    """The files in `directory`, HAProxy's own corner of the state directory.

    `ca_bundle` holds the authorities that the system trusts, None when it has none.
    """

    directory: Path
    ca_bundle: Path | None = None

    config = _File("haproxy.cfg")
    """The configuration that the next start or reload of HAProxy reads."""
    alias_key = _File("alias-secret")
    """What leads from nodes' ids to their aliases."""
    good_config = _File("haproxy.cfg.good")
    """The last configuration that HAProxy took."""
    new_config = _File("haproxy.cfg.new")
    """A configuration that is still to be validated."""
    runtime_socket = _File("haproxy.sock")
    """The worker's runtime commands."""
    master_socket = _File("master.sock")
    """The master's commands (`reload`, `show proc`)."""
    exporter_socket = _File("exporter.sock")
    """HTTP on a UNIX socket: `/metrics` for Prometheus, `/healthz`."""
    calls_socket = _File("calls.sock")
    """HTTP on a UNIX socket: what the service beside HAProxy sends on in the name of clients."""
    history_socket = _File("history.sock")
    """HTTP on a UNIX socket: reads for the nodes with the longest history."""
    subscriptions_socket = _File("subscriptions.sock")
    """HTTP on a UNIX socket: the service for WebSockets, subscriptions and filters."""
    new_subscriptions_socket = _File("subscriptions.new")
    """Where a new service listens until it takes that place."""
    reads_socket = _File("reads.sock")
    """HTTP on a UNIX socket: what that service asks nodes."""
    grpc_socket = _File("grpc.sock")
    """HTTP on a UNIX socket: gRPC calls, on their way back into the gateway from that service."""
    grpc_streams_socket = _File("grpc-streams.sock")
    """The same for those that stay open."""
    providers_socket = _File("providers.sock")
    """HTTP on a UNIX socket: requests that are rewritten for their node."""
    providers_by_header_socket = _File("providers-by-header.sock")
    """The same for pools where not the Host header says which node was chosen, but one of HAProxy's own."""
    peers_socket = _File("peers.sock")
    """Where a process that is replaced hands its counters to the next one."""
    quotas = _File("quotas")
    """What is left of the quotas of nodes behind providers, for a process that has counted nothing yet."""
    listeners_socket = _File("listeners.sock")
    """Where nodegate offers a new HAProxy the listeners of the one that died."""
    certificate = _File(CERTIFICATE)
    """The last good copy of the listener's certificate and key."""
    log = _File("haproxy.log")
    """What HAProxy itself writes to its standard output and error."""
    access_log = _File("access.log", beside=True)
    """One JSON line per request, beside this directory."""
    log_pipe = _File("access.pipe")
    """The named pipe between HAProxy and the writer of the access log."""
    lost_lines = _File("access.lost")
    """How many lines of the access log a full disk has cost."""
    bans = _File("bans.json", beside=True)
    """Who is banned, beside this directory."""

    def map_file(self, name: str) -> Path:
        """The file of map `name`."""
        return self.directory / map_reference(name)


def map_reference(name: str) -> str:
    """How the configuration and runtime commands name the map `name`: relative to the configuration."""
    return f"maps/{name}.map"
