"""`[pools.NAME]`: a pool's routes, load balancing, health criteria and autoscaling."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from nodegate.common.settings.checks import HostName, Kind, PathPrefix, PolicyChoice, Section

CommandArgument = Annotated[str, Field(min_length=1, pattern=r"^[^\x00]*$")]
Command = Annotated[tuple[CommandArgument, ...], Field(min_length=1)]


class ScalingSettings(Section):
    """`[pools.NAME.scaling]`: autoscaling through start and stop commands."""

    size: int = Field(ge=1, le=10_000)
    """Healthy nodes to keep, whatever the load"""
    start: Command
    """Program and arguments that start one node; no shell"""
    stop: Command
    """Program and arguments that stop one node; no shell"""
    max_started: int = Field(5, ge=1, le=10_000)
    """Maximum nodes started by nodegate that may exist at once, including broken ones; caps the cost of a malfunction"""
    load_per_node: float | None = Field(None, gt=0)
    """Target requests per second per node; above it, nodes are added. None: load is ignored"""
    max_size: int | None = Field(None, ge=1, le=10_000)
    """Maximum healthy nodes when scaling for load; none: no limit"""
    cooldown: float = Field(60.0, ge=0, le=86_400)
    """Seconds between two actions; doubles after each failed one, up to an hour"""
    timeout: float = Field(300.0, ge=0.1, le=3600)
    """Seconds a command may take; a cloud needs a minute or two for a machine"""
    join_timeout: float = Field(900.0, gt=0, le=604_800)
    """Seconds a started node has to become healthy; a full node has to sync first"""
    replace_after: float = Field(300.0, ge=0, le=604_800)
    """Seconds a node started by nodegate must have been out before it is replaced"""
    idle_for: float = Field(600.0, ge=0, le=604_800)
    """Seconds a node must have been superfluous before it is stopped"""
    dry_run: bool = False
    """Log and show decisions, but run no commands"""

    @model_validator(mode="after")
    def _sizes_fit(self) -> Self:
        if self.max_size is not None and self.max_size < self.size:
            raise ValueError(f"max_size = {self.max_size} is less than size = {self.size}")
        return self


class PoolSettings(Section):
    """`[pools.NAME]`: a set of interchangeable nodes. A pool that is only named by nodes has the defaults."""

    kind: Kind | None = None
    """Kind of the nodes; none: that of the pool's first node"""
    hosts: tuple[HostName, ...] = ()
    """Host names routed to this pool"""
    paths: tuple[PathPrefix, ...] | None = None
    """Path prefixes routed to this pool; none: /NAME, and everything that matches nothing else for the pool `main`"""
    policy: PolicyChoice | None = None
    """Firewall policy: `"default"` (the shipped [policy](policies.md) with the changes of `nodegate policy apply`), `"off"`, or the path of a policy file. None: `"default"`, but `"off"` for http"""
    strip_path: bool = True
    """Strip the matched prefix before forwarding the request"""
    upstream_path: PathPrefix = ""
    """Usual path of the API on the pool's nodes, such as /api; empty: that of most nodes' URLs. Requests to other nodes are rewritten, which costs some CPU"""
    upstream_host: HostName | None = None
    """One Host header for all nodes; none: each gets the host and port of its own URL, with [these exceptions](configuration.md#the-host-header-that-nodes-get)"""
    preserve_host: bool = False
    """Send nodes the client's Host header instead of their own name"""
    balance: Literal["leastconn", "roundrobin", "source", "first"] = "leastconn"
    """Load-balancing algorithm; leastconn: the node with the fewest requests in flight"""
    affinity: bool | None = None
    """Sticky sessions: keep each client on one node, so that it never sees the chain [go back](health.md#one-view-of-the-chain). None: true, but false for http and where `balance` is set to something else"""
    websocket: bool = True
    """Let WebSocket upgrades through"""
    degraded_weight: float = Field(0.1, ge=0, le=1)
    """Share of its weight that a degraded node keeps"""
    tier_min_healthy: int = Field(1, ge=1)
    """Minimum healthy nodes in the preferred [tiers](nodes.md#own-nodes-first-others-on-standby); with fewer, the next tier serves too"""
    tier_recovery: float = Field(30.0, ge=0)
    """Seconds that nodes must have been healthy before traffic fails back from a backup tier"""
    tier_max_wait: float | None = Field(None, ge=0)
    """Seconds for which requests may queue for preferred tiers before the next one serves too; none: no limit"""
    recent_state: int = Field(128, ge=1)
    """Number of recent blocks whose state every node has; calls for [older state](node-kinds.md#old-state-and-traces) go to archive nodes"""
    checks: Literal["all", "forks", "none"] = "all"
    """How nodes are [compared](consensus.md): `forks` leaves out the spot checks of logs, receipts and state"""
    finality_depth: int = Field(128, ge=1, le=1_000_000)
    """Blocks below the head that count as finalized, on a chain whose nodes have no `finalized` tag"""
    maxconn: int | None = Field(None, ge=1)
    """Maximum concurrent requests per node, unless the node has its own `maxconn`; none: no limit"""
    connect_timeout: float = Field(2.0, gt=0, le=60)
    """Seconds to connect to a node"""
    server_timeout: float = Field(30.0, gt=0, le=3600)
    """Seconds a node may be silent before the request ends in 504; a policy has its own for each method"""
    queue_timeout: float = Field(5.0, gt=0, le=600)
    """Seconds a request waits for a free node"""
    tunnel_timeout: float = Field(3600.0, gt=0, le=2_000_000)
    """Seconds a WebSocket may be idle; HAProxy's timers are limited to 24 days"""
    drain_timeout: float = Field(30.0, ge=0, le=2_000_000)
    """Seconds that WebSockets, gRPC streams and event streams may stay on a node that is [drained or removed](nodes.md); then they are closed, so that clients reconnect to another one"""
    retries: int = Field(5, ge=0, le=10)
    """Retries on other nodes when a node refuses the connection; for idempotent requests also when it is lost before the response"""
    tls_ca: Path | None = None
    """CA bundle (PEM) to verify the nodes' certificates; none: the system's"""
    chain: str | None = None
    """Chain that every node must be on; none: the one that the pool [remembers](health.md#one-chain-per-pool), at first that of most nodes"""
    max_lag: int | None = Field(None, ge=0)
    """Blocks (or slots, checkpoints, milestones) a node may be behind; none: the kind's default"""
    min_peers: int | None = Field(None, ge=0)
    """Peers a node must have; none: the kind's default"""
    min_version: str | None = None
    """Oldest version that may serve; none: any"""
    app: str | None = None
    """Name the software must report; none: the kind's default"""
    max_latency: float | None = Field(None, gt=0)
    """Maximum probe latency in seconds; a slower node is degraded. None: the kind's default"""
    max_head_age: float | None = Field(None, gt=0)
    """Maximum age of the latest block in seconds; none: the kind's default"""
    max_stall: float | None = Field(None, gt=0)
    """Seconds a node's height may stall while the pool advances; none: derived from the pool's block time"""
    scaling: ScalingSettings | None = None


def routes_of(name: str, pool: PoolSettings) -> tuple[str, ...]:
    """The `host/path` prefixes that lead to a pool, host empty for any; the bare "/" is the catch-all."""
    paths = (
        pool.paths if pool.paths is not None else (("",) if name == "main" or pool.hosts else (f"/{name}",))
    )
    return tuple(f"{host}{path or '/'}" for host in (pool.hosts or ("",)) for path in paths)
