"""The root model of nodegate.toml, and its shorter tables.

The docstrings of all tables and fields in this package are the text of docs/reference/settings.md. Give the unit, what
happens if the key is unset, and the reason for the default. Links are relative to docs/.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from nodegate.settings.alerts import AlertsSettings
from nodegate.settings.cache import CacheSettings
from nodegate.settings.checks import (
    Address,
    AdminAddress,
    ClientAddress,
    Header,
    Name,
    Network,
    PathPrefix,
    Section,
    Url,
    checked_host_or_ip,
)
from nodegate.settings.fabio import FabioSettings
from nodegate.settings.mail import MailSettings
from nodegate.settings.nodes import NodeSettings
from nodegate.settings.pools import PoolSettings
from nodegate.settings.registry import RegistrySettings, SourceSettings

DAY = 86_400.0


class PortalSettings(Section):
    """The [registration page](guides/community-pool.md#2-open-the-registration-page), on which node owners add their own nodes."""

    listen: Address | None = None
    """Address on which the page is served over plain HTTP. If unset, the page is disabled."""
    public_url: Url | None = None
    """URL at which owners reach the page, such as `https://nodes.example.org`, for the links in emails. Required
    with `listen`."""
    path: PathPrefix = ""
    """Path, such as `/join`, under which the gateway's client addresses also serve the page. If empty, they do not."""
    trusted_proxies: tuple[Network, ...] = ("127.0.0.0/8", "::1/128")
    """Networks of the proxies whose `X-Forwarded-For` header is accepted. The gateway's own HAProxy connects from the
    loopback address."""
    title: str = Field("Node registration", min_length=1, max_length=60)
    """Title of the pages and emails, such as the name of your fleet."""
    contact: str = Field("", max_length=200)
    """Where owners can get help. Pages and emails show it as plain text."""
    pools: tuple[Name, ...] = Field(("main",), min_length=1)
    """Pools that registered nodes may join. Each needs a declared `kind`, so that owners cannot choose it."""
    approval: bool = True
    """Require an operator's approval before a node that its owner has registered and confirmed may serve."""
    networks: tuple[Network, ...] = ()
    """Private networks in which registered nodes are allowed, such as your own `10.0.0.0/8`."""
    nodes_per_address: int = Field(1, ge=1, le=1000)
    """Maximum number of registered nodes per IP address (per /64 for IPv6)."""
    nodes_per_owner: int = Field(5, ge=1, le=1000)
    """Maximum number of registered nodes per email address."""
    weight: int = Field(100, ge=1, le=256)
    """Weight of a registered node after its probation."""
    probation: float = Field(3 * DAY, ge=0)
    """Seconds that a node must have been up in total before it gets its full weight; 0 gives it at once. The default
    is three days."""
    first_weight: float = Field(0.1, gt=0, le=1)
    """Fraction of `weight` with which a node starts its probation."""
    tell_after: float = Field(1800.0, ge=1)
    """Seconds that a node must have been out of service before its owner is notified by email."""
    remove_after: float | None = Field(14 * DAY, ge=60)
    """Seconds that a node must have been out of service before it is removed. The default is 14 days."""
    link_life: float = Field(DAY, ge=60)
    """Seconds for which a link in an email stays valid."""
    session_life: float = Field(DAY / 2, ge=60)
    """Seconds for which an owner stays logged in after following a link."""
    client_checks: int = Field(10, ge=1)
    """Maximum number of node checks per hour, both per client (per /64 for IPv6) and per checked IP address."""
    domain_registrations: int = Field(50, ge=1)
    """Maximum number of registrations per day from the email addresses of one domain."""
    recipient_mails: int = Field(6, ge=1)
    """Maximum number of emails per hour that the page's forms may trigger for one address."""
    badges: Literal["registered", "all", "off"] = "registered"
    """Which nodes have a public status badge: the registered ones, all, or none."""


HostOrIp = Annotated[str, AfterValidator(checked_host_or_ip)]


class ClusterSettings(Section):
    """How several gateways form a [cluster](guides/high-availability.md), and what they share. It takes effect only
    with a shared [registry](#registry)."""

    enabled: bool = True
    """Join the other gateways that use the same registry, and share policies and bans with them."""
    service: Name = "nodegate"
    """Name of the service under which the gateways register. Consul DNS resolves `SERVICE.service.consul` to the
    live ones."""
    name: Name | None = None
    """Unique name of this gateway. If unset, it is made from the host name and a hash of the state directory."""
    address: HostOrIp | None = None
    """Host name or IP address at which clients and other gateways reach this one. If unset, it is the address of the
    Consul agent. A Kubernetes registry needs it for `peers` and `exchange`."""
    check: Literal["http", "ttl"] | None = None
    """How Consul checks this gateway: with `http` it polls `/readyz`, and with `ttl` nodegate reports to it. If
    unset, `http` is used if the agent can reach the admin address."""
    check_interval: float = Field(1.0, ge=1, le=60)
    """Seconds between Consul's checks. It determines how quickly Consul DNS drops a dead gateway."""
    forget_after: float = Field(3600.0, ge=60, le=2_592_000)
    """Seconds after which an absent gateway is forgotten. Until then, it can rejoin without a reload of HAProxy."""
    join_wait: float = Field(7.0, ge=0, le=600)
    """Seconds that a new gateway waits, without serving clients, for another gateway to confirm that Consul or
    Kubernetes has [lost no data](concepts/clustering.md#new-gateways). The first gateway of a cluster always waits this
    long."""
    peers: Address | None = None
    """Address on which HAProxy receives bans and rate limit counters from the other gateways. If unset, rate limits
    and automatic bans apply per gateway."""
    peers_certificate: Path | None = None
    """PEM file with the certificate and key for the connections between the HAProxy processes. If unset, they are
    derived from the cluster's secret."""
    peers_ca: Path | None = None
    """CA bundle (PEM) that verifies the other gateways' certificates. Set it together with `peers_certificate`."""
    share_limits: bool = True
    """Apply each client's budget and rate limits across all gateways; this needs `peers`. If false, only bans are
    shared."""
    forward_clients: bool = True
    """Forward a client that reaches several gateways to its [home gateway](concepts/clustering.md#home-gateways), so
    that its filters work and it never sees the chain go backwards. This needs `peers`. Set it to false if the CA in
    `peers_ca` also issues certificates to machines other than the gateways."""
    share_alerts: bool = True
    """Deduplicate alerts: only one gateway sends an alert that several have, and silences apply to all. If false,
    each gateway sends its own."""
    lease: str | None = Field(None, pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$")
    """Kubernetes Lease for leader election, as `NAMESPACE/NAME`. The gateway that holds it sends alerts and runs
    autoscaling. If unset, the gateways agree on a leader among themselves."""
    exchange: Address | None = None
    """Address on which this gateway shares its probe results, so that not every gateway has to probe every node.
    If unset, this gateway probes all nodes itself."""
    secret_file: Path | None = None
    """File with the secret that authenticates `exchange` and secures `peers`. It must be the same on all gateways.
    If unset, the first gateway generates a secret and stores it in the registry."""
    word_intervals: float = Field(2.0, ge=1, le=10)
    """Maximum age of a probe result from another gateway, in probe intervals. Once it is older, this gateway probes
    the node itself."""

    @model_validator(mode="after")
    def _certificate_and_ca(self) -> Self:
        if (self.peers_certificate is None) != (self.peers_ca is None):
            raise ValueError("peers_certificate and peers_ca: set both or none")
        return self


class CertificateSettings(Section):
    """Additional certificates, at most 24. A client gets the certificate that matches the name it requests (SNI),
    wildcards included, and otherwise `gateway.tls_certificate`."""

    certificate: Path
    """PEM file with the certificate chain."""
    key: Path | None = None
    """PEM file with the private key. If unset, the key is read from `certificate`."""

    @property
    def files(self) -> tuple[Path, ...]:
        if self.key:
            return (self.certificate, self.key)
        return (self.certificate,)


class GatewaySettings(Section):
    """Listen addresses, TLS, HAProxy and the access log.

    Addresses are written as `HOST:PORT`. IPv6 addresses go in brackets. The host `[::]` means all IPv6 and IPv4 addresses
    of this machine, and `*` [only those of IPv4](concepts/security.md#ipv4-and-ipv6).
    """

    listen: tuple[ClientAddress, ...] = Field(("127.0.0.1:14267",), min_length=1)
    """Addresses on which clients connect. They serve HTTPS if `tls_certificate` is set and `tls_listen` is not. The
    default port is the one that the IRI playbook used for its public API."""
    tls_listen: tuple[ClientAddress, ...] = ()
    """Addresses that serve [HTTPS](guides/https.md), while those in `listen` serve plain HTTP."""
    admin: AdminAddress = "127.0.0.1:9780"
    """Address of the admin API, the dashboard and the metrics. It has no TLS, so keep it off the internet."""
    tls_certificate: Path | None = None
    """PEM file with the default certificate chain. A renewed file takes effect without a reload. If unset, the
    gateway serves plain HTTP."""
    tls_key: Path | None = None
    """PEM file with the certificate's private key. If unset, the key is read from `tls_certificate`."""
    certificates: tuple[CertificateSettings, ...] = Field((), max_length=24)
    trusted_proxies: tuple[Network, ...] = ()
    """Networks of the [proxies in front of the gateway](guides/behind-a-proxy.md). For their requests, the client's
    address is read from `client_header`, and nodes get their `X-Forwarded-Proto`."""
    client_header: str = Field("X-Forwarded-For", pattern=r"^[A-Za-z0-9-]+$")
    """Header in which the `trusted_proxies` send the client's address, such as `CF-Connecting-IP` or `X-Real-IP`. A
    list of addresses is read from the right, skipping at most four trusted proxies."""
    proxy_protocol: tuple[Network, ...] = ()
    """Networks of the load balancers that begin each connection with a PROXY protocol header (version 1 or 2)."""
    key_required: bool = False
    """Refuse requests without an [API key](guides/api-keys.md#require-keys) in every pool, whatever its policy says. A
    pool without a policy cannot check keys, and refuses all requests."""
    keyless_pools: tuple[Name, ...] = ()
    """Pools that are exempt from `key_required`. Their policies may still require a key. This file must name each of
    them, in `[pools]`, `[[nodes]]` or `[[sources]]`, so that a typo is an error."""
    acme: Address | None = None
    """Address on which HAProxy serves ACME HTTP challenges, usually `"[::]:80"`. While it is set, `tls_certificate` may
    be missing until the first [certificate](guides/https.md) is issued. If unset, no challenges are served."""
    acme_peers: tuple[Address, ...] = Field((), max_length=16)
    """IP addresses and ports of the `acme` listeners of the other gateways that share this one's DNS name. An ACME
    challenge that this host has not asked for is [passed on to
    them](guides/https.md#several-gateways-with-one-name)."""
    health: Address | None = None
    """Address of a plain HTTP health check endpoint that reports whether HAProxy has nodes to send requests to, for
    [keepalived](guides/high-availability.md#virtual-ip), cloud load balancers and DNS. If unset, there is no such endpoint."""
    node_header: Header = "X-Nodegate-Node"
    """Response header that names the node that served the request. An empty string disables it."""
    node_alias: bool = True
    """Show an alias in `node_header` if the node's id would reveal its address. If false, the id is always shown."""
    request_id_header: Header = "X-Request-Id"
    """Header that carries the request id to the node and back to the client. An empty string disables it."""
    threads: int | None = Field(None, ge=1, le=64)
    """Number of HAProxy's threads. If unset, it [fits the CPU and memory](guides/sizing.md) that HAProxy is granted."""
    maxconn: int = Field(4000, ge=1, le=1_000_000)
    """Maximum number of concurrent client connections on all listeners. Further ones wait in the kernel's queue.
    Above three quarters of the limit, connections are closed after each response, to make room for other clients."""
    haproxy: Path | None = None
    """HAProxy binary to run, of [a long-term line](guides/install.md#which-haproxy). If unset, nodegate uses the system's
    HAProxy if that is fit, and otherwise the bundled one."""
    start_haproxy: bool = True
    """Start HAProxy if it is not running. Set it to false if a service manager runs `nodegate haproxy` as [a
    separate service](guides/install.md#run-as-a-systemd-service)."""
    watchdog_timeout: float = Field(60.0, ge=5, le=86_400)
    """Seconds for which the daemon may [hang](troubleshooting.md#the-daemon-hangs) before it restarts itself. Raise it
    before you attach a debugger."""
    client_timeout: float = Field(30.0, gt=0, le=3600)
    """Seconds that a client may stay silent in the middle of a request. The default is long enough for slow mobile
    networks, and short enough to limit Slowloris attacks. A gRPC pool [extends it for
    streams](concepts/subscriptions.md#iotas-checkpoint-streams)."""
    keep_alive_timeout: float = Field(75.0, gt=0, le=86_400)
    """Seconds that a client's connection stays open between requests. It must exceed the idle timeout of a [load
    balancer in front](guides/behind-a-proxy.md#idle-connections), which is 60 seconds on AWS."""
    max_body: int = Field(16_384, ge=1024, le=4_194_304)
    """Bytes of a request body that HAProxy buffers in order to retry the request on another node. A larger request
    might not be retried. Only pools without a policy need this setting."""
    access_log: bool = True
    """Write one JSON line per request to `access.log` in the state directory."""
    access_log_bytes: int = Field(50_000_000, ge=10_000)
    """Size in bytes at which the access log is rotated. Three older files are kept."""
    log_bodies: int = Field(0, ge=0, le=2048)
    """Bytes of each request body to include in the access log; 0 logs none. Long runs of IOTA trytes are shortened."""

    def requires_key(self, pool: str) -> bool:
        """Whether `key_required` applies to the pool."""
        return self.key_required and pool not in self.keyless_pools

    @property
    def listen_addresses(self) -> tuple[str, ...]:
        """All of HAProxy's public listen addresses: for clients, health checks and ACME."""
        return tuple(dict.fromkeys((*self.client_addresses, *filter(None, (self.health, self.acme)))))

    @property
    def client_addresses(self) -> tuple[str, ...]:
        return (*self.listen, *self.tls_listen)

    @property
    def https_addresses(self) -> tuple[str, ...]:
        """The client addresses that use TLS."""
        if not self.tls_certificate:
            return ()
        return self.tls_listen or self.listen

    @property
    def all_certificates(self) -> tuple[CertificateSettings, ...]:
        """The default certificate, then those that SNI selects."""
        if self.tls_certificate is None:
            return ()
        return (CertificateSettings(certificate=self.tls_certificate, key=self.tls_key), *self.certificates)


class ProbeSettings(Section):
    """How often and how long nodes are probed. Probes are the active [health checks](concepts/health-checks.md)."""

    interval: float = Field(2.0, ge=0.1, le=3600)
    """Seconds between two probes of a node. If you leave it at its default, a fleet of more than 1,000 nodes is
    probed less often, at 500 probes per second in total."""
    timeout: float = Field(3.0, ge=0.05, le=300)
    """Seconds that one probe may take, including all of its requests. The time spent on connection handshakes extends
    this limit, at most to twice its value, if the node then responds."""
    max_bytes: int = Field(1_048_576, ge=1024)
    """Maximum size of a probe response in bytes. A typical one has about 1,000."""
    concurrency: int = Field(512, ge=1, le=10_000)
    """Maximum number of probes in flight."""
    jitter: float = Field(0.1, ge=0, le=0.5)
    """Random variation of the interval, as a fraction of it, so that nodes are not all probed at the same moment."""
    backoff_after: float = Field(120.0, ge=0)
    """Seconds that a node must have been failing before it is probed less often."""
    backoff_max: float = Field(30.0, ge=0.1)
    """Longest probe interval, in seconds, for a node that keeps failing. A repaired node may wait this long for its
    next probe."""


class HealthSettings(Section):
    """How many probes it takes to change a node's [status](concepts/health-checks.md)."""

    rise: int = Field(2, ge=1, le=100)
    """Consecutive successful probes that bring a node back. A new node needs only one."""
    fall: int = Field(3, ge=1, le=100)
    """Consecutive failed probes that mark a node as down. The default is above 1 so that a lost packet does not
    remove a node."""
    max_age: float = Field(60.0, gt=0)
    """Seconds after which the last probe result is stale, and the node's status becomes `unknown`."""


class SafetySettings(Section):
    """[Safety checks](concepts/health-checks.md#safety-checks) that block ("withhold") changes which would take too
    many nodes out of service."""

    panic_threshold: float = Field(0.5, ge=0, le=1)
    """Largest fraction of a pool that may be taken out of service for failed probes. Nodes that lag or have wrong
    data are always taken out."""
    max_inventory_age: float = Field(300.0, gt=0)
    """Nodes are removed only if the registry was read within this many seconds, so that an outdated list removes
    none."""


class DashboardSettings(Section):
    """Access to the [dashboard](guides/dashboard.md), and its login sessions."""

    enabled: bool = True
    """Serve the dashboard under `/ui` on the admin address. With fewer than 2,000 nodes, it is not loaded until
    someone opens it."""
    public_url: Url | None = None
    """URL at which operators reach the dashboard, such as `https://gateway.example.org`, for the links in alerts. If
    unset, links point to `gateway.admin` over HTTP."""
    trusted_proxies: tuple[Network, ...] = ("127.0.0.0/8", "::1/128")
    """Networks of the proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` headers are accepted."""
    session_idle: float = Field(3600.0, ge=10, le=604_800)
    """Seconds without a click after which a session expires. This also applies to a page that is left open, such as
    a wall display."""
    session_max: float = Field(43_200.0, ge=10, le=604_800)
    """Seconds after which a session expires, however active it is."""


class Settings(Section):
    """All settings of a nodegate.toml."""

    gateway: GatewaySettings = Field(default_factory=GatewaySettings)
    probe: ProbeSettings = Field(default_factory=ProbeSettings)
    health: HealthSettings = Field(default_factory=HealthSettings)
    safety: SafetySettings = Field(default_factory=SafetySettings)
    cache: CacheSettings = Field(default_factory=CacheSettings)
    cluster: ClusterSettings = Field(default_factory=ClusterSettings)
    dashboard: DashboardSettings = Field(default_factory=DashboardSettings)
    mail: MailSettings = Field(default_factory=MailSettings)
    alerts: AlertsSettings = Field(default_factory=AlertsSettings)
    portal: PortalSettings = Field(default_factory=PortalSettings)
    registry: RegistrySettings = Field(default_factory=RegistrySettings)
    fabio: FabioSettings = Field(default_factory=FabioSettings)
    pools: Mapping[Name, PoolSettings] = Field(default_factory=dict)
    nodes: tuple[NodeSettings, ...] = ()
    sources: tuple[SourceSettings, ...] = ()

    def pool(self, name: str) -> PoolSettings:
        """The settings of pool `name`, or the defaults if it is not configured."""
        return self.pools.get(name) or _DEFAULT_POOL


_DEFAULT_POOL = PoolSettings()
"""The settings of a pool that is not configured. They are created once, because every reconciliation needs them several
times per pool."""
