"""`[pools.NAME]`: a pool's routes, load balancing, health criteria and autoscaling."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, Field, model_validator

from nodegate.settings.checks import HostName, Kind, PathPrefix, PolicyChoice, Section

CommandArgument = Annotated[str, Field(min_length=1, pattern=r"^[^\x00]*$")]
Command = Annotated[tuple[CommandArgument, ...], Field(min_length=1)]
HeaderName = Annotated[str, Field(pattern=r"^[A-Za-z0-9][A-Za-z0-9_-]{0,63}$"), AfterValidator(str.lower)]


class ScalingSettings(Section):
    """[Autoscaling](guides/autoscaling.md) of a pool, through commands that start and stop nodes."""

    size: int = Field(ge=1, le=10_000)
    """Minimum number of healthy nodes, whatever the load."""
    start: Command
    """Program and arguments that start one node. They are run without a shell."""
    stop: Command
    """Program and arguments that stop one node. They are run without a shell."""
    max_started: int = Field(5, ge=1, le=10_000)
    """Maximum number of nodes started by nodegate that may exist at once, including broken ones. It caps the cost of
    a malfunction."""
    load_per_node: float | None = Field(None, gt=0)
    """Target load in requests per second per node; above it, nodes are added. If unset, load is ignored."""
    max_size: int | None = Field(None, ge=1, le=10_000)
    """Maximum number of healthy nodes when scaling for load. If unset, only `max_started` limits it."""
    cooldown: float = Field(60.0, ge=0, le=86_400)
    """Seconds between two actions. It doubles after each failed action, up to an hour."""
    timeout: float = Field(300.0, ge=0.1, le=3600)
    """Seconds that a command may take. A cloud provider typically needs a minute or two to create a machine."""
    join_timeout: float = Field(900.0, gt=0, le=604_800)
    """Seconds within which a started node must become healthy. Allow for the time that it needs to sync."""
    replace_after: float = Field(300.0, ge=0, le=604_800)
    """Seconds that a node started by nodegate must have been out of service before it is replaced."""
    idle_for: float = Field(600.0, ge=0, le=604_800)
    """Seconds that a node must have been surplus before it is stopped."""
    dry_run: bool = False
    """Log and show the decisions, but run no commands."""

    @model_validator(mode="after")
    def _sizes_fit(self) -> Self:
        if self.max_size is not None and self.max_size < self.size:
            raise ValueError(f"max_size = {self.max_size} is less than size = {self.size}")
        return self


class PoolSettings(Section):
    """A pool is a group of interchangeable nodes of one kind. A pool that has nodes but no table uses the defaults.

    A name has 1 to 63 letters, digits, `.`, `_` or `-`, and begins with a letter or digit. No two pools may have the
    same route, which is a host name and a path prefix.
    """

    kind: Kind | None = None
    """[Kind](reference/node-kinds.md) of the pool's nodes. If unset, it is that of the first node."""
    hosts: tuple[HostName, ...] = ()
    """Host names that are routed to this pool."""
    paths: tuple[PathPrefix, ...] | None = None
    """Path prefixes that are routed to this pool. If unset, a pool with `hosts` gets all paths, the pool `main` gets
    every request that matches no other pool, and any other pool gets `/NAME`."""
    policy: PolicyChoice | None = None
    """Firewall [policy](concepts/firewall.md): `"default"` is the shipped policy plus the changes made with
    `nodegate policy apply`, `"off"` disables the firewall, and anything else is the path of a policy file. If unset,
    it is `"off"` for the kind `http` and `"default"` for all others."""
    strip_path: bool = True
    """Remove the matched path prefix before forwarding a request."""
    upstream_path: PathPrefix = ""
    """Path of the API on most of the pool's nodes, such as `/api`. If empty, it is the most common path in their
    URLs. Requests to nodes with another path are rewritten, which costs some CPU."""
    upstream_host: HostName | None = None
    """`Host` header to send to all nodes. If unset, each node gets [the host and port of its own
    URL](reference/configuration.md#the-host-header)."""
    preserve_host: bool = False
    """Forward the client's `Host` header instead of sending the node's own name."""
    balance: Literal["leastconn", "roundrobin", "source", "first"] = "leastconn"
    """[Load-balancing](concepts/failover.md) algorithm. `leastconn` picks the node with the fewest requests in
    flight, `roundrobin` takes turns, `source` hashes the client's address, and `first` fills each node up to its
    `maxconn` before it uses the next."""
    affinity: bool | None = None
    """[Sticky sessions](concepts/failover.md#sticky-sessions): keep each client on one node, so that it never
    sees the chain go backwards. If unset, they are on, except for the kind `http` and when `balance` is not
    `leastconn`."""
    prefer_near: bool = False
    """Send clients to the [nodes nearest to this gateway](guides/geodns.md#prefer-near-nodes) while those
    have capacity. Without sticky sessions, `roundrobin` then replaces `leastconn`."""
    websocket: bool = True
    """Allow WebSocket upgrades."""
    check_log_index: bool | None = None
    """Send `eth_getLogs` for new blocks only to nodes that have [indexed them](concepts/consistency.md#complete-logs). The check
    takes about three calls per node and block, so if unset it is on, except for providers that count calls."""
    cache_changing_state: bool = False
    """On IOTA Rebased, serve the system state and coins' metadata [from the
    cache](concepts/caching.md#results-of-an-epoch), up to five seconds old instead of half a second. They may then be
    older than what their client has seen, but never from an earlier epoch."""
    grpc: bool = False
    """On IOTA Rebased, also serve the nodes' [gRPC API](guides/iota-grpc.md) at the pool's address. `nodegate init` and
    `nodegate setup` turn this on if the nodes offer gRPC."""
    degraded_weight: float = Field(0.1, ge=0, le=1)
    """Fraction of its weight that a degraded node keeps."""
    probation_share: float = Field(0.25, gt=0, le=1)
    """Largest fraction of the pool's weight that third parties on [probation](concepts/trust.md#probation) have
    together."""
    credential_headers: tuple[HeaderName, ...] = Field((), max_length=16)
    """Request headers, besides `Authorization`, in which clients send [credentials for your
    nodes](concepts/trust.md#request-headers), such as `["Cookie"]`. A request with one bypasses the caches, and goes to
    trusted nodes while one serves. A third party never gets these headers."""
    tier_min_healthy: int = Field(1, ge=1)
    """Minimum number of healthy nodes in the preferred [tiers](guides/fallback-provider.md#failover-tiers). With
    fewer, the next tier serves too."""
    tier_recovery: float = Field(30.0, ge=0)
    """Seconds that nodes must have been healthy before traffic fails back to them from a backup tier."""
    tier_max_wait: float | None = Field(None, ge=0)
    """Seconds that requests may queue for the preferred tiers before the next tier serves too. If unset, queuing
    never activates a backup tier."""
    recent_state: int = Field(128, ge=1)
    """Number of recent blocks for which every node has the state. Calls for [older state](reference/node-kinds.md)
    go to archive nodes."""
    checks: Literal["all", "forks", "none"] = "all"
    """How the nodes' data is [compared](concepts/health-checks.md#fork-detection): `all` runs fork detection and spot checks of
    logs, receipts and state, `forks` omits the spot checks, and `none` disables both."""
    finality_depth: int = Field(128, ge=1, le=1_000_000)
    """Number of blocks below the head from which a block counts as finalized, on chains whose nodes have no
    `finalized` tag. A [kind file](reference/kind-files.md#finality) may have another default."""
    maxconn: int | None = Field(None, ge=1)
    """Maximum number of concurrent requests per node, for nodes without a `maxconn` of their own. If unset, there is
    no limit."""
    connect_timeout: float = Field(2.0, gt=0, le=60)
    """Seconds allowed for connecting to a node."""
    server_timeout: float = Field(30.0, gt=0, le=3600)
    """Seconds that a node may stay silent before the request fails with status 504. In a pool with a policy, each
    method's `timeout` applies instead."""
    queue_timeout: float = Field(5.0, gt=0, le=600)
    """Seconds that a request may wait for a node with free capacity. In a pool with a policy, the `queue_timeout` of
    each method's class applies instead."""
    tunnel_timeout: float = Field(3600.0, gt=0, le=2_000_000)
    """Seconds that a WebSocket may be idle. The upper bound comes from HAProxy's timers, which end at 24 days."""
    drain_timeout: float = Field(30.0, ge=0, le=2_000_000)
    """Seconds that WebSockets, gRPC streams and event streams may stay on a node that is [drained or
    removed](guides/nodes.md). They then move to another node, or are closed so that their clients reconnect."""
    retries: int = Field(5, ge=0, le=10)
    """Number of retries on other nodes when a node refuses the connection. Idempotent requests are also retried when
    the connection is lost before the response."""
    tls_ca: Path | None = None
    """CA bundle (PEM) that verifies the nodes' certificates. If unset, the system's bundle is used."""
    chain: str | None = None
    """Chain that every node must be on, such as an EVM chain id. If unset, the pool adopts the chain of most of its
    nodes, and remembers it."""
    max_lag: int | None = Field(None, ge=0)
    """Number of blocks (or slots, checkpoints or milestones) that a node may be behind. If unset, the kind's default
    applies, which [may follow the block time](concepts/health-checks.md#limits-that-follow-the-block-time)."""
    min_peers: int | None = Field(None, ge=0)
    """Number of peers that a node must have. If unset, the kind's default applies."""
    min_version: str | None = None
    """Oldest version of the node software that may serve. If unset, any version may."""
    app: str | None = None
    """Name that the node software must report. If unset, the kind's default applies."""
    max_latency: float | None = Field(None, gt=0)
    """Probe latency in seconds above which a node is degraded. If unset, the kind's default applies."""
    max_head_age: float | None = Field(None, gt=0)
    """Maximum age of a node's latest block in seconds. If unset, the kind's default applies."""
    max_stall: float | None = Field(None, gt=0)
    """Seconds for which a node's height may stall while the pool advances. If unset, it is derived from the pool's
    block time."""
    scaling: ScalingSettings | None = None


def routes_of(name: str, pool: PoolSettings) -> tuple[str, ...]:
    """The routes that lead to a pool, each as a `host/path` prefix. An empty host matches any host, so "/" matches
    every request."""
    if pool.paths is not None:
        paths = pool.paths
    elif name == "main" or pool.hosts:
        paths = ("",)
    else:
        paths = (f"/{name}",)
    return tuple(f"{host}{path or '/'}" for host in (pool.hosts or ("",)) for path in paths)
