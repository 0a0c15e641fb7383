"""The paths of HAProxy's files and sockets. Nothing is opened here."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from nodegate.model.runtime_maps import STANDBY

ROUTES = "routes"
METHODS = "methods"

MAPS = (ROUTES, METHODS, STANDBY)
"""The maps that exist without a policy. Their files are `maps/NAME.map`."""

NODES = "nodes"
"""The map from server names to node ids (`backend.server_names`). It changes with the servers."""

HUNG_SERVERS = "silent"
"""The map of servers whose nodes hang (`retries.hedging`). It is empty when HAProxy starts."""

LOST_PREFERENCES = "unpreferred"
"""The name of the map of trusted nodes that have recently failed `prefer_trusted` calls, and so get fewer or none of
them (`runtime.preferences`). It is empty when HAProxy starts."""

GUARD = "guard"
"""The name of the map with the compiled policies that the guard loads."""

POOL_KEY = "="
"""Prefix of the keys in the `GUARD` map that give each pool's policy: `=POOL` maps to the policy's name."""

CERTIFICATE = "certificate.pem"


def certificate_name(number: int) -> str:
    """The file name of a listener's certificate; number 0 is the default one."""
    return f"certificate-{number}.pem" if number else CERTIFICATE


class _File:
    """A descriptor for the path of a file in `Paths.directory`, or in its parent if `beside` is set."""

    def __init__(self, name: str, *, beside: bool = False) -> None:
        self._name = name
        self._beside = beside

    def __get__(self, paths: Paths, _: type[Paths]) -> Path:
        return (paths.directory.parent if self._beside else paths.directory) / self._name


@dataclass(frozen=True, slots=True, kw_only=True)
class Paths:
    """The paths of the files and sockets that HAProxy, the relay and the daemon share."""

    directory: Path
    """HAProxy's part of the state directory."""
    ca_bundle: Path | None = None
    """The system's CA bundle, if it has one."""
    has_openssl: bool = True
    """Whether HAProxy uses an OpenSSL that the system updates. If not, it must not use TLS."""

    config = _File("haproxy.cfg")
    """The configuration that the next start or reload of HAProxy reads."""
    alias_key = _File("alias-secret")
    """The secret from which node aliases are derived."""
    members = _File("members-1.json")
    """The file that tells the relay which nodes of each pool are in service, and which are trusted."""
    filters = _File("filters-1.jsonl")
    """The filters that clients have installed, saved so that they survive a restart of the relay."""
    good_config = _File("haproxy.cfg.good")
    """The last configuration that HAProxy accepted."""
    stopped_config = _File("stopped.cfg")
    """The configuration at the last graceful stop. HAProxy starts with it if a full disk prevents writing a new one."""
    new_config = _File("haproxy.cfg.new")
    """A configuration that is still to be validated."""
    runtime_socket = _File("haproxy.sock")
    """The socket of the HAProxy worker's runtime API."""
    master_socket = _File("master.sock")
    """The socket of HAProxy's master CLI (`reload`, `show proc`)."""
    exporter_socket = _File("exporter.sock")
    """HTTP on a UNIX socket: `/metrics` for Prometheus, `/healthz`."""
    health_socket = _File("health.sock")
    """HTTP on a UNIX socket: health checks, each with a PROXY header."""
    challenges_socket = _File("challenges.sock")
    """HTTP on a UNIX socket: the frontend that asks the cluster's other gateways for the response to an ACME challenge,
    one challenge at a time."""
    calls_socket = _File("calls.sock")
    """HTTP on a UNIX socket: requests that the relay sends back on behalf of clients."""
    subscriptions_socket = _File("subscriptions.sock")
    """HTTP on a UNIX socket: the relay's listener."""
    new_subscriptions_socket = _File("subscriptions.new")
    """Where a new relay listens until it takes over `subscriptions_socket`."""
    requests_socket = _File("requests.sock")
    """HTTP on a UNIX socket: the listener that the relay shares with its workers."""
    new_requests_socket = _File("requests.new")
    """Where a new `requests_socket` is created, to replace the previous one atomically."""
    ready_socket = _File("ready.sock")
    """A link to `requests_socket`, for requests that HAProxy can also serve without the relay. The link is missing
    while the relay restarts, so that these requests go straight to a node instead of waiting."""
    restart_socket = _File("restart.sock")
    """HTTP on a UNIX socket: where requests that need the relay wait while it restarts."""
    reads_socket = _File("reads.sock")
    """HTTP on a UNIX socket: the relay's own requests to nodes."""
    evidence_socket = _File("evidence.sock")
    """HTTP on a UNIX socket: the persistent cache's own requests, each for one node."""
    grpc_socket = _File("grpc.sock")
    """HTTP on a UNIX socket: gRPC calls that the relay sends back."""
    grpc_streams_socket = _File("grpc-streams.sock")
    """HTTP on a UNIX socket: long-lived gRPC streams that the relay sends back to HAProxy."""
    providers_socket = _File("providers.sock")
    """HTTP on a UNIX socket: the frontend that rewrites requests for a provider's node."""
    providers_by_header_socket = _File("providers-by-header.sock")
    """HTTP on a UNIX socket: the frontend that rewrites requests for a provider's node, in pools that name the selected
    node in an internal header instead of Host."""
    usage_socket = _File("usage.sock")
    """HTTP on a UNIX socket: the daemon's listener for clients that read their key's usage."""
    peers_socket = _File("peers.sock")
    """The socket over which an old HAProxy worker hands its stick tables to the new one at a reload."""
    tables_socket = _File("tables.sock")
    """The socket to which the cluster's peers port passes other gateways' stick table updates."""
    forwarded_socket = _File("forwarded.sock")
    """HTTP on a UNIX socket, behind the peers port: requests that other gateways forward."""
    api_keys = _File("api-keys")
    """The stored API keys, for the guard (`keys.guard_files`)."""
    quotas = _File("quotas")
    """The remaining provider quotas, saved for a new HAProxy process that has not counted any calls yet."""
    listeners_socket = _File("listeners.sock")
    """The socket from which a new HAProxy takes over the listening sockets of one that has died."""
    certificate = _File(CERTIFICATE)
    """The last good copy of the listener's certificate and key."""
    log = _File("haproxy.log")
    """HAProxy's standard output and error."""
    relay_log = _File("subscriptions.log")
    """The relay's standard output and error."""
    access_log = _File("access.log", beside=True)
    """The access log, with one JSON line per request."""
    log_pipe = _File("access.pipe")
    """The named pipe between HAProxy and the writer of the access log."""
    lost_lines = _File("access.lost")
    """The number of access log lines lost to a full disk."""
    bans = _File("bans.json", beside=True)
    """The file with the active bans of clients."""

    def map_file(self, name: str) -> Path:
        return self.directory / map_reference(name)


def map_reference(name: str) -> str:
    """The map's path as the configuration and runtime commands refer to it: relative to the configuration."""
    return f"maps/{name}.map"
