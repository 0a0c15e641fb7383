"""The root model of nodegate.toml, and its shorter tables.

Field docstrings are copied into the manual: give the unit, the meaning of "none", and the reason for the default.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from nodegate.common.settings.alerts import AlertsSettings
from nodegate.common.settings.cache import CacheSettings
from nodegate.common.settings.checks import (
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
from nodegate.common.settings.fabio import FabioSettings
from nodegate.common.settings.mail import MailSettings
from nodegate.common.settings.nodes import NodeSettings
from nodegate.common.settings.pools import PoolSettings
from nodegate.common.settings.registry import RegistrySettings, SourceSettings

DAY = 86_400.0


class PortalSettings(Section):
    """`[portal]`: the node registration portal's listener, admission rules and rate limits."""

    listen: Address | None = None
    """Listen address of the portal, plain HTTP; none: disabled"""
    public_url: Url | None = None
    """Public URL of the portal, such as https://nodes.example.org, for links in mails. Required with listen"""
    path: PathPrefix = ""
    """Path on the addresses in gateway.listen that is also routed to the portal, such as /join; empty: none"""
    trusted_proxies: tuple[Network, ...] = ("127.0.0.0/8", "::1/128")
    """Networks of the proxies whose X-Forwarded-For is trusted; the gateway's own HAProxy connects from the loopback"""
    title: str = Field("Node registration", min_length=1, max_length=60)
    """Name of the fleet, as pages and mails show it"""
    contact: str = Field("", max_length=200)
    """Where owners ask for help, shown as text on pages and in mails"""
    pools: tuple[Name, ...] = Field(("main",), min_length=1)
    """Pools that nodes may join; the kind of each must be declared"""
    approval: bool = False
    """Confirmed nodes wait until an operator approves them"""
    networks: tuple[Network, ...] = ()
    """Private networks in which nodes may be, such as your own 10.0.0.0/8"""
    nodes_per_address: int = Field(1, ge=1, le=1000)
    """Nodes that may be registered at one IP address (IPv6: at one /64)"""
    nodes_per_owner: int = Field(5, ge=1, le=1000)
    """Nodes that may be registered with one e-mail address"""
    weight: int = Field(100, ge=1, le=256)
    """Weight of a node after its probation"""
    probation: float = Field(3 * DAY, ge=0)
    """Seconds a node must have been up, in total, before it gets its full weight; 0: at once"""
    first_weight: float = Field(0.1, gt=0, le=1)
    """Share of the weight that a node has at first"""
    tell_after: float = Field(1800.0, ge=1)
    """Seconds a node must have been out before its owner gets a mail"""
    remove_after: float | None = Field(14 * DAY, ge=60)
    """Seconds a node must have been out before it is removed; none: never"""
    link_life: float = Field(DAY, ge=60)
    """Seconds for which a link in a mail is valid"""
    session_life: float = Field(DAY / 2, ge=60)
    """Seconds an owner's browser session lasts after a link was used"""
    client_checks: int = Field(10, ge=1)
    """Node checks per hour, per client (IPv6: per /64) and per checked IP address"""
    domain_registrations: int = Field(50, ge=1)
    """Registrations per day from e-mail addresses of one domain"""
    recipient_mails: int = Field(6, ge=1)
    """Mails per hour that the portal's forms may trigger to one e-mail address"""
    badges: Literal["registered", "all", "off"] = "registered"
    """Nodes with a public status badge: registered ones, all, or none"""


HostOrIp = Annotated[str, AfterValidator(checked_host_or_ip)]


class ClusterSettings(Section):
    """High availability: how gateways find each other and what they share. Requires a shared registry."""

    enabled: bool = True
    """Join the other gateways on a shared registry, and share policies and bans with them"""
    service: Name = "nodegate"
    """Service under which the gateways register; Consul DNS resolves SERVICE.service.consul to the live ones"""
    name: Name | None = None
    """This gateway's unique name; none: host name and a hash of the state directory"""
    address: HostOrIp | None = None
    """Address at which clients and the other gateways reach this one; none: that of the Consul agent, or the one at which the others find it"""
    check: Literal["http", "ttl"] | None = None
    """How Consul checks this gateway. http: it polls /readyz; ttl: nodegate reports to it. None: http if the agent can reach the admin address"""
    check_interval: float = Field(1.0, ge=1, le=60)
    """Seconds between Consul's checks; determines how fast its DNS drops a dead gateway"""
    forget_after: float = Field(3600.0, ge=60, le=2_592_000)
    """Seconds after which a gateway that is gone is forgotten; until then it may come back without a reload of HAProxy"""
    peers: Address | None = None
    """Address on which HAProxy receives bans and counters from the other gateways; none: limits and automatic bans are per gateway"""
    peers_certificate: Path | None = None
    """PEM file with certificate and key for the connections between HAProxies; none: one derived from the cluster's secret"""
    peers_ca: Path | None = None
    """CA bundle (PEM) to verify the gateways' certificates"""
    share_limits: bool = True
    """With `peers`: a client's budget and rate limits apply across all gateways; false: only bans are shared"""
    share_alerts: bool = True
    """Deduplicate alerts: one gateway sends an alert that all of them have, and silences apply to all; false: each gateway sends its own"""
    lease: str | None = Field(None, pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$")
    """Kubernetes Lease as NAMESPACE/NAME: the gateway that holds it sends alerts and scales pools; none: the gateways agree on a leader themselves"""
    exchange: Address | None = None
    """Address on which this gateway shares its probe results, so that not every gateway has to probe every node; none: it probes all nodes itself"""
    secret_file: Path | None = None
    """File with the secret that signs the exchange and secures `peers`, the same on all gateways; none: the first gateway generates one and stores it in Consul"""
    word_intervals: float = Field(2.0, ge=1, le=10)
    """Maximum age of another gateway's probe result, in probe intervals; after that this gateway probes the node itself"""

    @model_validator(mode="after")
    def _certificate_and_ca(self) -> Self:
        if (self.peers_certificate is None) != (self.peers_ca is None):
            raise ValueError("peers_certificate and peers_ca: set both or none")
        return self


class CertificateSettings(Section):
    """`[[gateway.certificates]]`: a further certificate, for clients that ask for one of its names (SNI)."""

    certificate: Path
    """PEM file with the certificate chain"""
    key: Path | None = None
    """PEM file with the private key; none: it is in the certificate's file"""

    @property
    def files(self) -> tuple[Path, ...]:
        return (self.certificate, self.key) if self.key else (self.certificate,)


class GatewaySettings(Section):
    """`[gateway]`: listeners and HAProxy."""

    listen: tuple[ClientAddress, ...] = Field(("127.0.0.1:14267",), min_length=1)
    """Addresses for clients; 14267 is where the IRI playbook put its public API. They use HTTPS if `tls_certificate` is set and `tls_listen` is not"""
    tls_listen: tuple[ClientAddress, ...] = ()
    """Addresses for [HTTPS](https.md), beside plain HTTP on those of `listen`"""
    admin: AdminAddress = "127.0.0.1:9780"
    """Address of the admin API; keep it off the internet"""
    tls_certificate: Path | None = None
    """PEM file with the default certificate chain; none: plain HTTP. A changed file takes effect without a reload"""
    tls_key: Path | None = None
    """PEM file with its private key; none: the key is in the file of `tls_certificate`"""
    certificates: tuple[CertificateSettings, ...] = Field((), max_length=24)
    trusted_proxies: tuple[Network, ...] = ()
    """Networks of the [proxies in front](proxies.md), whose `client_header` names the client"""
    client_header: str = Field("X-Forwarded-For", pattern=r"^[A-Za-z0-9-]+$")
    """Header with the client's address, such as CF-Connecting-IP or X-Real-IP. A list is read from the right, past at most four trusted proxies"""
    proxy_protocol: tuple[Network, ...] = ()
    """Networks of the load balancers that begin each connection with a PROXY protocol header, version 1 or 2"""
    acme: Address | None = None
    """Address on which HAProxy answers ACME challenges, such as Let's Encrypt's, over plain HTTP: `"*:80"`. The file of `tls_certificate` may be missing then, until there is [a certificate](first-node.md#certificate). None: disabled"""
    health: Address | None = None
    """Address on which HAProxy reports whether it has ready nodes, over plain HTTP, for health checks by [keepalived](shared-address.md), cloud load balancers and DNS. None: disabled"""
    node_header: Header = "X-Nodegate-Node"
    """Response header that names the serving node; empty: none"""
    node_alias: bool = True
    """Show an [alias](nodes.md#what-clients-see) in that header for a node whose id reveals an address; false: show the id"""
    request_id_header: Header = "X-Request-Id"
    """Header that carries the request id to node and client; empty: none"""
    maxconn: int = Field(4000, ge=1, le=1_000_000)
    """Maximum concurrent connections over all listeners; more wait in the kernel's queue. Above three quarters of it, connections close after their response"""
    haproxy: Path | None = None
    """HAProxy binary, 2.8 or newer; none: [the system's if it is 2.8 to 3.2](operating.md#which-haproxy), else the one that comes with nodegate"""
    guard_binding: Literal["auto", "lua"] = "auto"
    """How HAProxy calls the [guard](decisions/0006-guard.md). `auto`: directly if a self-test passes, else through Lua. `lua`: always through Lua, which uses only HAProxy's documented interface and costs more CPU"""
    start_haproxy: bool = True
    """Start HAProxy when it does not run. False: a service manager starts and stops it, with `nodegate haproxy` ([operating](operating.md#as-services))"""
    client_timeout: float = Field(30.0, gt=0, le=3600)
    """Seconds a client may be silent in the middle of a request; enough for slow phones, too few for slowloris"""
    max_body: int = Field(16_384, ge=1024, le=4_194_304)
    """Bytes of a request body that HAProxy buffers to retry it on another node. Larger bodies are not retried. Pools with a policy do not need it"""
    access_log: bool = True
    """Write one JSON line per request to `access.log` in the state directory"""
    access_log_bytes: int = Field(50_000_000, ge=10_000)
    """Size at which the access log is rotated; three older ones are kept"""
    log_bodies: int = Field(0, ge=0, le=2048)
    """Bytes of each request body to log, with long runs of trytes shortened; 0: none"""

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
        return (self.tls_listen or self.listen) if self.tls_certificate else ()

    @property
    def all_certificates(self) -> tuple[CertificateSettings, ...]:
        """The default certificate, then those that SNI selects."""
        if self.tls_certificate is None:
            return ()
        return (CertificateSettings(certificate=self.tls_certificate, key=self.tls_key), *self.certificates)


class ProbeSettings(Section):
    """`[probe]`: health probes."""

    interval: float = Field(2.0, ge=0.1, le=3600)
    """Seconds between two probes of one node. Unless you set it, fleets of more than 1,000 nodes are probed less often: 500 probes per second in total"""
    timeout: float = Field(3.0, ge=0.05, le=300)
    """Timeout in seconds for one probe, including all its requests"""
    max_bytes: int = Field(1_048_576, ge=1024)
    """Maximum bytes read of one response; a getNodeInfo has about 1,000"""
    concurrency: int = Field(512, ge=1, le=10_000)
    """Probes in flight at once"""
    jitter: float = Field(0.1, ge=0, le=0.5)
    """Share of the interval by which probes are spread, so that nodes are not all probed at once"""
    backoff_after: float = Field(120.0, ge=0)
    """Seconds a node must have been failing before it is probed less often"""
    backoff_max: float = Field(30.0, ge=0.1)
    """Longest interval in seconds for nodes that keep failing; a repaired node may wait that long"""


class HealthSettings(Section):
    """`[health]`: when a node changes its status."""

    rise: int = Field(2, ge=1, le=100)
    """Good probes in a row that bring a node back; for a new node the first one is enough"""
    fall: int = Field(3, ge=1, le=100)
    """Failed probes in a row that take a node out; more than one, so that a lost packet does not"""
    max_age: float = Field(60.0, gt=0)
    """Seconds after which the last probe result is stale and the status becomes unknown"""


class SafetySettings(Section):
    """`[safety]`: safety checks on a plan before it is applied."""

    panic_threshold: float = Field(0.5, ge=0, le=1)
    """Share of a pool that may be taken out because of bad health; beyond it the least bad keep serving"""
    max_inventory_age: float = Field(300.0, gt=0)
    """Maximum age in seconds of the last registry read for nodes to be removed; with an older one, none is removed"""


class DashboardSettings(Section):
    """Dashboard access and sessions."""

    enabled: bool = True
    """Serve the dashboard under /ui on the admin address; with fewer than 2,000 nodes, it is loaded only when first opened"""
    public_url: Url | None = None
    """Public URL of the dashboard, such as https://gateway.example.org, for the links in alerts; none: `http://` and `gateway.admin`"""
    trusted_proxies: tuple[Network, ...] = ("127.0.0.0/8", "::1/128")
    """Networks of the proxies whose X-Forwarded-For and X-Forwarded-Proto are trusted"""
    session_idle: float = Field(3600.0, ge=10, le=604_800)
    """Seconds without a click after which you have to log in again. An open page without clicks, such as a wall display, times out, too"""
    session_max: float = Field(43_200.0, ge=10, le=604_800)
    """Seconds after which you have to log in again in any case"""


class RemoteFirewallSettings(Section):
    """`[remote_firewall]`: the listener for nodes' block requests, which nodes are trusted, and their limits."""

    listen: Address | None = None
    """Address on which nodes report clients to block, plain HTTP; none: disabled"""
    networks: tuple[Network, ...] = ()
    """Networks of your own nodes that connect from other addresses than those at which they serve"""
    registered_nodes: bool = False
    """Also accept blocks from nodes that owners registered. Each of them could lock clients out of the whole fleet"""
    max_ttl: float = Field(86_400.0, ge=1, le=86_400 * 24)
    """Maximum duration of one block in seconds; a node may renew it"""
    max_blocks: int = Field(1000, ge=1, le=50_000)
    """Clients that one node may have blocked at a time"""


class Settings(Section):
    """The whole document."""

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
    remote_firewall: RemoteFirewallSettings = Field(default_factory=RemoteFirewallSettings)
    registry: RegistrySettings = Field(default_factory=RegistrySettings)
    fabio: FabioSettings = Field(default_factory=FabioSettings)
    pools: Mapping[Name, PoolSettings] = Field(default_factory=dict)
    nodes: tuple[NodeSettings, ...] = ()
    sources: tuple[SourceSettings, ...] = ()

    def pool(self, name: str) -> PoolSettings:
        """The settings of pool `name`, or the defaults if it is not configured."""
        return self.pools.get(name) or _DEFAULT_POOL


_DEFAULT_POOL = PoolSettings()
"""Created once: every reconciliation needs it several times per pool."""
