"""Failover tiers: a worse tier gets requests only while the better ones have too few healthy nodes, have a queue, or
are throttled by their providers.

A tier that does not serve is on standby. Its nodes are HAProxy backups, which take over as soon as no other server can,
even without nodegate. Recovered nodes must stay healthy for a while before they serve again, so that clients do not
flap. A serving node keeps HAProxy's `backup` flag even if all better nodes are removed, because its server would have
to be drained to clear the flag.

Overflow: HAProxy queues a request when all eligible nodes are at their concurrency limit, so a lane whose nodes are
full in every reconciliation has a queue. The next tier then serves too, until the better nodes could have carried the
load alone for a while; stopping at the first free slot would bring the queue back.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    Instant,
    Intent,
    NodeHealth,
    Routing,
    Server,
    ServerState,
    Standing,
    Status,
)
from nodegate.model.lanes import backend_name, pool_and_lane
from nodegate.model.runtime_maps import STANDBY
from nodegate.planner.plan import pool_of
from nodegate.settings.pools import PoolSettings

MAX_UTILISATION = 0.7
"""A backup tier stops taking overflow when all requests would use at most this share of the better tiers' capacity."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Overflow:
    """How far a pool's load has overflowed into its backup tiers."""

    helping: int = 0
    """The number of backup tiers that serve because the better tiers are full or throttled."""
    full_since: Instant | None = None
    """Since when requests have queued continuously; None if they do not."""
    calm_since: Instant | None = None
    """Since when the last tier that takes overflow has been unnecessary; None while it is needed."""


def update_overflow(before: Mapping[str, Overflow], facts: ReconcileFacts) -> dict[str, Overflow]:
    """Decide for each pool how many backup tiers help to carry its load. Backups help after requests have queued for
    the pool's `tier_max_wait`, or at once if providers throttle the nodes that serve."""
    settings = facts.settings
    refusing = facts.granted.refusing
    tiers = {
        pool: {node.id: node.tier for node in nodes}
        for pool, nodes in facts.index.pools.items()
        if settings.pool(pool).tier_max_wait is not None or refusing or before.get(pool, Overflow()).helping
    }
    if not tiers:
        return {}
    lanes: dict[str, dict[str, list[Server]]] = {pool: {} for pool in tiers}
    for server in facts.running.servers.values():
        pool, _ = pool_and_lane(server.backend)
        if server.node_id in tiers.get(pool, {}) and server.is_up and not server.backup and server.weight > 0:
            lanes[pool].setdefault(server.backend, []).append(server)
    return {
        pool: _next_overflow(
            before.get(pool, Overflow()), each.values(), tiers[pool], settings.pool(pool), facts
        )
        for pool, each in lanes.items()
    }


def _next_overflow(
    before: Overflow,
    lanes: Collection[Sequence[Server]],
    tiers: Mapping[str, int],
    settings: PoolSettings,
    facts: ReconcileFacts,
) -> Overflow:
    """Return a pool's next overflow state: one more tier serves after requests have queued, one fewer after a calm
    period.

    - `lanes`: the pool's serving servers, grouped by backend.
    - `tiers`: each node's tier, by id.
    """
    now = facts.now
    refusing = facts.granted.refusing
    others = len(set(tiers.values())) - 1
    max_wait = 0.0 if refusing & tiers.keys() else settings.tier_max_wait
    has_full_lane = any(
        all(_is_full(server) or server.node_id in refusing for server in servers) for servers in lanes
    )
    full_since = None
    if max_wait is not None and before.helping < others and has_full_lane:
        full_since = now if before.full_since is None else before.full_since
        if now - full_since >= max_wait:
            return Overflow(helping=before.helping + 1)
    may_recover = before.helping > 0 and not refusing & tiers.keys()
    calm_since = None
    if may_recover and all(_has_capacity(servers, tiers) for servers in lanes):
        calm_since = now if before.calm_since is None else before.calm_since
        if now - calm_since >= settings.tier_recovery:
            return Overflow(helping=before.helping - 1)
    return Overflow(helping=before.helping, full_since=full_since, calm_since=calm_since)


def _is_full(server: Server) -> bool:
    return server.maxconn is not None and server.sessions >= server.maxconn


def _has_capacity(servers: Sequence[Server], tiers: Mapping[str, int]) -> bool:
    """True if a lane could do without its least preferred tier: its requests in flight would fit, with a margin, within
    the concurrency limits of the other tiers' servers."""
    worst = max(tiers[server.node_id] for server in servers)
    better = [server for server in servers if tiers[server.node_id] < worst] or servers
    capacity = sum(math.inf if server.maxconn is None else server.maxconn for server in better)
    return sum(server.sessions for server in servers) <= MAX_UTILISATION * capacity


@dataclass(frozen=True, slots=True, kw_only=True)
class _Member:
    """A node whose intent is to serve, with what failover between tiers needs to know about it."""

    tier: int
    health: NodeHealth
    server: Server | None
    is_proven: bool
    """Whether the node's health status has been unchanged for the pool's `tier_recovery` seconds. A recovered node
    takes its traffic back from a backup tier only after that time."""

    @property
    def is_healthy(self) -> bool:
        return self.health.status.is_healthy and self.health.rests_until is None

    @property
    def is_down(self) -> bool:
        """Whether the node can take no requests, because it is down or in a provider's cooldown."""
        return self.health.status is Status.DOWN or self.health.rests_until is not None

    @property
    def is_backup(self) -> bool:
        return self.server is not None and self.server.backup


@dataclass(frozen=True, slots=True, kw_only=True)
class _Tiers:
    """Which of a pool's tiers should serve, and which do now. All values are tier numbers."""

    first: int
    """The pool's most preferred tier."""
    needed: int
    """The highest tier that must serve for the pool to have enough healthy nodes."""
    serving: int
    """The highest tier that should serve, including tiers that only take overflow."""
    healthy: frozenset[int]
    """The tiers that have a healthy node."""
    primaries: frozenset[int]
    """The tiers that should keep serving, and have a working server without HAProxy's backup flag."""
    backups: frozenset[int]
    """The tiers that have a working server with HAProxy's backup flag."""

    @property
    def first_is_backup(self) -> bool:
        """True if the pool's most preferred tier serves through servers with HAProxy's backup flag. That happens to
        tier 2 when all nodes of tier 1 are removed."""
        return self.first in self.backups and not self.primaries


def with_tiers(facts: ReconcileFacts, overflow: Mapping[str, Overflow]) -> ReconcileFacts:
    """Mark each node as serving, on standby, replacing a better tier or replaced by a worse one, in pools that have or
    had several tiers. Healthy nodes whose role needs explaining also get a reason for the operator.

    - `overflow`: by pool, how many backup tiers help to carry the load.
    """
    inventory = facts.inventory
    running = facts.main
    settings = facts.settings
    pools: dict[str, list[_Member]] = {node.pool: [] for node in facts.index.backups}
    pools |= {pool_of(server.backend): [] for server in running.servers.values() if server.backup}
    if not pools:
        return facts
    for node in inventory.nodes:
        if node.transactions_only:
            continue
        health = facts.health.nodes.get(node.id)
        if node.pool in pools and node.intent is Intent.SERVE and node.weight and health is not None:
            proven = facts.now - health.since >= settings.pool(node.pool).tier_recovery
            server = running.servers.get((backend_name(node.pool), node.id))
            pools[node.pool].append(_Member(tier=node.tier, health=health, server=server, is_proven=proven))
    return facts.with_health(
        {
            health.node_id: health
            for pool, members in pools.items()
            if members
            for health in _with_standings(
                members, settings.pool(pool), overflow.get(pool, Overflow()).helping
            )
        }
    )


def with_standby(wanted: Routing, running: Routing) -> Routing:
    """Fill the HAProxy map that lists the pools with backup servers, if the configuration uses it. A pool is listed if
    it has a backup server in either the desired or the running routing."""
    if STANDBY not in wanted.maps:
        return wanted
    servers = (*wanted.servers.values(), *running.servers.values())
    pools = sorted({pool_of(server.backend) for server in servers if server.backup})
    return replace(wanted, maps={**wanted.maps, STANDBY: dict.fromkeys(pools, "1")})


def _with_standings(members: Sequence[_Member], settings: PoolSettings, helping: int) -> Iterator[NodeHealth]:
    """Yield the health of one pool's nodes, each with its failover role. `helping` is the number of tiers that take
    overflow."""
    responding = [
        (member.server, member.tier)
        for member in members
        if member.server is not None and member.server.is_up and not member.is_down
    ]
    primaries = frozenset(tier for server, tier in responding if not server.backup)
    backups = frozenset(tier for server, tier in responding if server.backup)
    first = min(member.tier for member in members)
    # Find the highest tier that gets requests now. HAProxy uses backup servers only if no other server works, and then
    # only those of the most preferred backup tier.
    present = max(primaries, default=min(backups, default=first))
    needed = _worst_to_serve(members, present, settings.tier_min_healthy)
    each = sorted({member.tier for member in members})
    serving = max(needed, each[min(helping, len(each) - 1)])
    tiers = _Tiers(
        first=first,
        needed=needed,
        serving=serving,
        healthy=frozenset(member.tier for member in members if member.is_healthy),
        primaries=frozenset(tier for tier in primaries if tier <= serving),
        backups=backups,
    )
    for member in members:
        standing = _standing(member, tiers)
        reasons = member.health.reasons
        if reason := _reason(member, standing, tiers, settings):
            reasons = (*reasons, reason)
        yield replace(member.health, standing=standing, reasons=reasons)


def _worst_to_serve(members: Sequence[_Member], present: int, needed: int) -> int:
    """Return the highest tier number that must serve. Tiers are added in order of preference until together they have
    `needed` nodes that are not down; if they never do, all tiers serve.

    - `present`: the highest tier that serves now. It is dropped only after the better ones have been healthy for a
      while.
    - `needed`: the number of healthy nodes that the pool needs.
    """
    tiers = sorted({member.tier for member in members})

    def enough(candidates: Iterable[_Member]) -> int:
        member_tiers = [member.tier for member in candidates]
        return next(
            (tier for tier in tiers if sum(each <= tier for each in member_tiers) >= needed), tiers[-1]
        )

    # A node with unknown status is no reason to fail over.
    wanted = enough(member for member in members if not member.is_down)
    if wanted >= present:
        return wanted
    return min(present, enough(member for member in members if member.is_healthy and member.is_proven))


def _standing(member: _Member, tiers: _Tiers) -> Standing:
    if _is_replaced(member, tiers):
        return Standing.REPLACED
    if not member.is_healthy:
        return Standing.SERVES
    if member.tier == tiers.first:
        stands_in = tiers.first_is_backup or (member.is_backup and not tiers.primaries)
        return Standing.REPLACES if stands_in else Standing.SERVES
    if member.tier <= tiers.serving:
        return Standing.SERVES if tiers.primaries else Standing.REPLACES
    if any(tier < member.tier for tier in tiers.healthy if tier > tiers.first or tiers.first_is_backup):
        return Standing.WAITS
    return Standing.STANDBY if tiers.primaries else Standing.REPLACES


def _is_replaced(member: _Member, tiers: _Tiers) -> bool:
    """True if the node must stay out of service while a backup tier serves in its place: the node is down, or has
    recovered too recently. Enabling its server would take the traffic from the backups too early."""
    if member.is_down and not member.is_backup and tiers.backups and not tiers.primaries:
        return True
    out = member.server is not None and member.server.state is ServerState.MAINT
    worse = min(tiers.primaries | tiers.backups, default=member.tier) > member.tier
    return worse and (member.is_down or (out and not member.is_proven))


def _reason(member: _Member, standing: Standing, tiers: _Tiers, settings: PoolSettings) -> str | None:
    if not member.is_healthy:
        return None
    if standing is Standing.REPLACED:
        return f"serves again when it has been healthy for {settings.tier_recovery:g} s"
    if standing in {Standing.STANDBY, Standing.WAITS}:
        return "on standby for preferred tiers"
    if tiers.needed < member.tier <= tiers.serving:
        return "serving overflow from preferred tiers"
    if tiers.first < member.tier <= tiers.serving:
        return "serving until preferred tiers have enough healthy nodes"
    return None
