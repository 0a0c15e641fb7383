"""The whole nodegate.toml, and those of its tables that are short.

A field's docstring stands in the manual as it is: the unit, what "none" means, and why the default.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from nodegate.common.settings.alerts import AlertsSettings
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
    """`[portal]`: where it listens, whom it takes, and how much it lets be asked."""

    listen: Address | None = None
    """Address of the portal's own listener, plain HTTP; none: there is no portal"""
    public_url: Url | None = None
    """Address at which owners reach it, such as https://nodes.example.org, for links in mails. Required with listen"""
    path: PathPrefix = ""
    """Path on the addresses in gateway.listen that leads to the portal too, such as /join; empty: none"""
    trusted_proxies: tuple[Network, ...] = ("127.0.0.0/8", "::1/128")
    """Networks of the proxies whose X-Forwarded-For is believed; the gateway's own HAProxy asks from the loopback"""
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
    """Seconds a link in a mail is good for"""
    session_life: float = Field(DAY / 2, ge=60)
    """Seconds an owner's page stays open in a browser after a link was used"""
    client_checks: int = Field(10, ge=1)
    """Node checks per hour for one client (IPv6: one /64), and of one IP address"""
    domain_registrations: int = Field(50, ge=1)
    """Registrations per day from e-mail addresses of one domain"""
    recipient_mails: int = Field(6, ge=1)
    """Mails per hour to one e-mail address that somebody asked for on a page"""
    badges: Literal["registered", "all", "off"] = "registered"
    """Whose status anyone may see as a badge: that of registered nodes, of all, of none"""


Place = Annotated[str, AfterValidator(checked_host_or_ip)]


class ClusterSettings(Section):
    """How this gateway finds the others, and what it shares with them. Needs a registry that they have in common."""

    enabled: bool = True
    """Be one of several gateways on a common registry, and share policies and bans with the others"""
    service: Name = "nodegate"
    """Service under which the gateways register; Consul DNS answers SERVICE.service.consul with the living ones"""
    name: Name | None = None
    """This gateway's name, which no other may have; none: host name and a digest of the state directory"""
    address: Place | None = None
    """Address at which clients and the other gateways reach this one; none: that of the Consul agent, or the one at which the others find it"""
    check: Literal["http", "ttl"] | None = None
    """How Consul checks this gateway. http: it asks /readyz; ttl: nodegate reports to it. None: http where the agent can reach the admin address"""
    check_interval: float = Field(1.0, ge=1, le=60)
    """Seconds between two checks of Consul; how fast its DNS drops a dead gateway"""
    forget_after: float = Field(3600.0, ge=60, le=2_592_000)
    """Seconds after which a gateway that is gone is forgotten; until then it may come back without a reload of HAProxy"""
    peers: Address | None = None
    """Address where HAProxy takes bans and counters from the other gateways; none: limits and automatic bans are each gateway's own"""
    peers_certificate: Path | None = None
    """PEM file with certificate and key for the connections between HAProxies; none: in clear"""
    peers_ca: Path | None = None
    """PEM file of the authority that signed the gateways' certificates"""
    share_limits: bool = True
    """With `peers`: a client's budget and rates count over all gateways together; false: only bans are shared"""
    share_alerts: bool = True
    """One gateway sends an alert that all of them have, and silences hold on all; false: each gateway sends its own"""
    lease: str | None = Field(None, pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$")
    """Lease of Kubernetes as NAMESPACE/NAME: the gateway that holds it sends alerts and scales pools; none: the gateways agree on that by themselves"""
    exchange: Address | None = None
    """Address where this gateway shares the results of its probes, so that not every gateway has to ask every node; none: it probes all nodes itself"""
    secret_file: Path | None = None
    """File with the secret that signs the exchange, the same on all gateways; none: the first gateway makes one and keeps it in Consul"""
    word_intervals: float = Field(2.0, ge=1, le=10)
    """Probe intervals for which another gateway's probe of a node counts; after that this gateway asks by itself"""

    @model_validator(mode="after")
    def _certificate_and_authority(self) -> Self:
        if (self.peers_certificate is None) != (self.peers_ca is None):
            raise ValueError("peers_certificate and peers_ca belong together: set both or none")
        return self


class GatewaySettings(Section):
    """`[gateway]`: where clients come in, and what HAProxy is."""

    listen: tuple[ClientAddress, ...] = Field(("127.0.0.1:14267",), min_length=1)
    """Addresses for clients; 14267 is where the IRI playbook put its public API"""
    admin: AdminAddress = "127.0.0.1:9780"
    """Address of the admin API; keep it off the internet"""
    tls_certificate: Path | None = None
    """PEM file with certificate chain and key; none: plain HTTP. A changed file takes effect without a reload"""
    acme: Address | None = None
    """Address where HAProxy answers an ACME server such as Let's Encrypt, over plain HTTP: `"*:80"`. The file of `tls_certificate` may be missing then, until there is [a certificate](first-node.md#certificate). None: nowhere"""
    health: Address | None = None
    """Address where HAProxy answers health checks of [keepalived](shared-address.md), cloud load balancers and DNS, over plain HTTP: whether it has ready nodes. None: nowhere"""
    node_header: Header = "X-Nodegate-Node"
    """Response header that names the serving node; empty: none"""
    node_alias: bool = True
    """Call a node whose id tells an address by an [alias](nodes.md#what-clients-see) in that header; false: by its id"""
    request_id_header: Header = "X-Request-Id"
    """Header that carries the request id to node and client; empty: none"""
    maxconn: int = Field(4000, ge=1, le=1_000_000)
    """Connections served at once, over all listeners; more wait in the kernel's queue. Above three quarters of it, connections close after their answer"""
    haproxy: Path | None = None
    """HAProxy binary, 2.8 or newer; none: [the system's if it is 2.8 to 3.2](operating.md#which-haproxy), else the one that comes with nodegate"""
    guard_binding: Literal["auto", "lua"] = "auto"
    """How HAProxy calls the [guard](decisions/0006-guard.md). `auto`: directly if a self-test passes, else through Lua. `lua`: always through Lua, which uses only HAProxy's documented interface and costs more CPU"""
    start_haproxy: bool = True
    """Start HAProxy when it does not run. False: a service manager starts and stops it, with `nodegate haproxy` ([operating](operating.md#as-services))"""
    client_timeout: float = Field(30.0, gt=0, le=3600)
    """Seconds a client may be silent in the middle of a request; enough for slow phones, too few for slowloris"""
    max_body: int = Field(16_384, ge=1024, le=4_194_304)
    """Bytes of a request's body that HAProxy keeps, to send it to a second node if the first fails. Larger bodies are sent once. Pools with a policy do not need it"""
    access_log: bool = True
    """Write one JSON line per request to `access.log` in the state directory"""
    access_log_bytes: int = Field(50_000_000, ge=10_000)
    """Size at which a new access log is begun; three older ones are kept"""
    log_bodies: int = Field(0, ge=0, le=2048)
    """Bytes of each request body to log, with long runs of trytes shortened; 0: none"""

    @property
    def places(self) -> tuple[str, ...]:
        """All addresses that HAProxy has for others: clients, who asks for its health, and ACME servers."""
        return tuple(dict.fromkeys((*self.listen, *filter(None, (self.health, self.acme)))))


class ProbeSettings(Section):
    """`[probe]`: how nodes are asked."""

    interval: float = Field(2.0, ge=0.1, le=3600)
    """Seconds between two probes of one node. Unless you set it, more than 1,000 nodes are asked less often: 500 a second in all"""
    timeout: float = Field(3.0, ge=0.05, le=300)
    """Seconds for one whole probe, all its questions together"""
    max_bytes: int = Field(1_048_576, ge=1024)
    """Bytes that are read of one answer; a getNodeInfo has about 1,000"""
    concurrency: int = Field(512, ge=1, le=10_000)
    """Probes in flight at once"""
    jitter: float = Field(0.1, ge=0, le=0.5)
    """Share of the interval by which probes are spread, so that nodes are not all asked at once"""
    backoff_after: float = Field(120.0, ge=0)
    """Seconds a node has been failing before it is asked less often"""
    backoff_max: float = Field(30.0, ge=0.1)
    """Longest interval in seconds for nodes that keep failing; a repaired node may wait that long"""


class HealthSettings(Section):
    """`[health]`: when a node changes its status."""

    rise: int = Field(2, ge=1, le=100)
    """Good probes in a row that bring a node back; for a new node the first one is enough"""
    fall: int = Field(3, ge=1, le=100)
    """Failed probes in a row that take a node out; more than one, so that a lost packet does not"""
    max_age: float = Field(60.0, gt=0)
    """Seconds after which the last probe is too old and the status becomes unknown"""


class SafetySettings(Section):
    """`[safety]`: what stands between plan and apply."""

    panic_threshold: float = Field(0.5, ge=0, le=1)
    """Share of a pool that may be taken out because of bad health; beyond it the least bad keep serving"""
    max_inventory_age: float = Field(300.0, gt=0)
    """Seconds for which the last read of the registry may remove nodes; with an older one, none is removed"""


class DashboardSettings(Section):
    """Who may look at the gateway with a browser, and for how long."""

    enabled: bool = True
    """Serve the dashboard under /ui on the admin address; with fewer than 2,000 nodes, nothing of it is loaded before somebody opens it"""
    public_url: Url | None = None
    """Address at which people open the dashboard, such as https://gateway.example.org, for the links in alerts; none: `http://` and `gateway.admin`"""
    trusted_proxies: tuple[Network, ...] = ("127.0.0.0/8", "::1/128")
    """Networks of the proxies whose X-Forwarded-For and X-Forwarded-Proto are believed"""
    session_idle: float = Field(3600.0, ge=10, le=604_800)
    """Seconds without a click after which you have to log in again. An open page without clicks, such as a wall display, times out, too"""
    session_max: float = Field(43_200.0, ge=10, le=604_800)
    """Seconds after which you have to log in again in any case"""


class RemoteFirewallSettings(Section):
    """`[remote_firewall]`: where it listens, which nodes it obeys, and how far."""

    listen: Address | None = None
    """Address at which nodes hand in clients, plain HTTP; none: nowhere"""
    networks: tuple[Network, ...] = ()
    """Networks of your own nodes that connect from other addresses than those at which they serve"""
    registered_nodes: bool = False
    """Obey nodes that owners registered, too. Each of them could lock clients out of the whole fleet"""
    max_ttl: float = Field(86_400.0, ge=1, le=86_400 * 24)
    """Seconds for which a node may block a client at once; it may do so again"""
    max_blocks: int = Field(1000, ge=1, le=50_000)
    """Clients that one node may have blocked at a time"""


class Settings(Section):
    """The whole document."""

    gateway: GatewaySettings = Field(default_factory=GatewaySettings)
    probe: ProbeSettings = Field(default_factory=ProbeSettings)
    health: HealthSettings = Field(default_factory=HealthSettings)
    safety: SafetySettings = Field(default_factory=SafetySettings)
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
        """The settings of pool `name`, the defaults if the document does not speak of it."""
        return self.pools.get(name) or _DEFAULT_POOL


_DEFAULT_POOL = PoolSettings()
"""Made once: every pass asks for it several times for each pool."""
