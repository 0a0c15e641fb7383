"""Which tiers of a pool serve: nodes of a worse one get requests only while better ones have too few healthy nodes, or
while requests have to wait for these, or are refused by their providers.

A tier that does not serve is on standby: its nodes are HAProxy's backups, which get requests as soon as no other server
can, also without nodegate. When better nodes recover, they have to be healthy for a while before they serve again, so that
clients do not go to and fro.

Backups that serve stay backups, also when no better node is left in the pool: HAProxy would have to drain them first.

HAProxy lets a request wait when all nodes that could take it have as many as they get at once. So a lane whose nodes are all
full at each look has a queue. The next tier serves then, too, until the better nodes could carry the load alone for a
while: with the first free place the queue would be back.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from nodegate.common.model import (
    Instant,
    Intent,
    Routing,
    Server,
    ServerState,
    Standing,
    Status,
    Verdict,
    by_pool,
)
from nodegate.common.model.lanes import backend_name, pool_and_lane
from nodegate.common.model.runtime_maps import STANDBY
from nodegate.common.settings import PoolSettings
from nodegate.core.facts import PassFacts
from nodegate.core.planner.plan import pool_of

SPARE = 0.7
"""Share of the better nodes' places that all requests may take for a worse tier to be no longer needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Crowding:
    """How many tiers help out in a pool, since when requests have waited without a break, and since when the worst of
    those tiers has not been needed."""

    helping: int = 0
    waits_since: Instant | None = None
    calm_since: Instant | None = None


def crowding(before: Mapping[str, Crowding], facts: PassFacts) -> dict[str, Crowding]:
    """The pools that have a bound on the time for which requests may wait, as they are now, and all while providers of some
    nodes refuse requests."""
    settings, refusing = facts.settings, facts.granted.refusing
    tiers = {
        pool: {node.id: node.tier for node in nodes}
        for pool, nodes in by_pool(facts.inventory.nodes).items()
        if settings.pool(pool).tier_max_wait is not None or refusing or before.get(pool, Crowding()).helping
    }
    lanes: dict[str, dict[str, list[Server]]] = {pool: {} for pool in tiers}
    for server in facts.running.servers.values() if tiers else ():
        pool, lane = pool_and_lane(server.backend)
        if server.node_id in tiers.get(pool, {}) and server.is_up and not server.backup and server.weight > 0:
            lanes[pool].setdefault(lane, []).append(server)
    return {
        pool: _next(before.get(pool, Crowding()), each.values(), tiers[pool], settings.pool(pool), facts)
        for pool, each in lanes.items()
    }


def _next(
    before: Crowding,
    lanes: Collection[Sequence[Server]],
    tiers: Mapping[str, int],
    settings: PoolSettings,
    facts: PassFacts,
) -> Crowding:
    """The pool's next state. `lanes` are its servers by the backend that they share, `tiers` are by node id."""
    now, refusing = facts.now, facts.granted.refusing
    others = len(set(tiers.values())) - 1
    patience = 0.0 if refusing & tiers.keys() else settings.tier_max_wait
    waits = (
        patience is not None
        and before.helping < others
        and any(
            all(_is_full(server) or server.node_id in refusing for server in servers) for servers in lanes
        )
    )
    waits_since = (now if before.waits_since is None else before.waits_since) if waits else None
    calm = (
        before.helping > 0
        and not refusing & tiers.keys()
        and all(_has_room(servers, tiers) for servers in lanes)
    )
    calm_since = (now if before.calm_since is None else before.calm_since) if calm else None
    if waits_since is not None and now - waits_since >= (patience or 0.0):
        return Crowding(helping=before.helping + 1)
    if calm_since is not None and now - calm_since >= settings.tier_recovery:
        return Crowding(helping=before.helping - 1)
    return Crowding(helping=before.helping, waits_since=waits_since, calm_since=calm_since)


def _is_full(server: Server) -> bool:
    return server.maxconn is not None and server.sessions >= server.maxconn


def _has_room(servers: Sequence[Server], tiers: Mapping[str, int]) -> bool:
    """Whether the nodes of one lane could do without those of the worst tier among them."""
    worst = max(tiers[server.node_id] for server in servers)
    better = [server for server in servers if tiers[server.node_id] < worst] or servers
    places = sum(math.inf if server.maxconn is None else server.maxconn for server in better)
    return sum(server.sessions for server in servers) <= SPARE * places


@dataclass(frozen=True, slots=True, kw_only=True)
class _Member:
    """A node that is meant to serve. `is_proven` when it has been healthy for long enough to take over."""

    tier: int
    verdict: Verdict
    server: Server | None
    is_proven: bool

    @property
    def is_healthy(self) -> bool:
        return self.verdict.status.is_healthy and self.verdict.rests_until is None

    @property
    def is_down(self) -> bool:
        """Or rests: it gets no requests either."""
        return self.verdict.status is Status.DOWN or self.verdict.rests_until is not None

    @property
    def is_backup(self) -> bool:
        return self.server is not None and self.server.backup


@dataclass(frozen=True, slots=True, kw_only=True)
class _Tiers:
    """The tiers of one pool: the best one, the worst one that is to serve, those with healthy nodes, and those whose nodes
    HAProxy can send requests to, as usual servers that stay so or as backups. Those behind `needed` only help out with the load."""

    first: int
    needed: int
    serving: int
    healthy: frozenset[int]
    usual: frozenset[int]
    backups: frozenset[int]

    @property
    def first_stands_in(self) -> bool:
        """Whether the best tier serves as backups: a better one is gone from the pool."""
        return self.first in self.backups and not self.usual


def with_tiers(facts: PassFacts, crowded: Mapping[str, Crowding]) -> PassFacts:
    """`facts` with the standing of the nodes in pools that have several tiers, or had, and the reason where it is not the
    usual one. `crowded` are pools by name whose better nodes may need help."""
    inventory, running, settings = facts.inventory, facts.main, facts.settings
    pools: dict[str, list[_Member]] = {node.pool: [] for node in inventory.nodes if node.tier > 1}
    pools |= {pool_of(backend): [] for (backend, _), server in running.servers.items() if server.backup}
    for node in inventory.nodes if pools else ():
        verdict = facts.judgement.verdicts.get(node.id)
        if node.pool in pools and node.intent is Intent.SERVE and node.weight and verdict is not None:
            proven = facts.now - verdict.since >= settings.pool(node.pool).tier_recovery
            server = running.servers.get((backend_name(node.pool), node.id))
            pools[node.pool].append(_Member(tier=node.tier, verdict=verdict, server=server, is_proven=proven))
    return facts.with_verdicts(
        {
            verdict.node_id: verdict
            for pool, members in pools.items()
            if members
            for verdict in _placed(members, settings.pool(pool), crowded.get(pool, Crowding()).helping)
        }
    )


def with_standby(wanted: Routing, running: Routing) -> Routing:
    """`wanted` with the map of the pools that have backups, or still had some in `running`, if any pool needs it."""
    if STANDBY not in wanted.maps:
        return wanted
    servers = (*wanted.servers.values(), *running.servers.values())
    pools = sorted({pool_of(server.backend) for server in servers if server.backup})
    return replace(wanted, maps={**wanted.maps, STANDBY: dict.fromkeys(pools, "1")})


def _placed(members: Sequence[_Member], settings: PoolSettings, helping: int) -> Iterator[Verdict]:
    """The verdicts of one pool's nodes, with their standing. So many tiers are `helping` out with the load."""
    answering = [
        (member.server, member.tier)
        for member in members
        if member.server is not None and member.server.is_up and not member.is_down
    ]
    usual = frozenset(tier for server, tier in answering if not server.backup)
    backups = frozenset(tier for server, tier in answering if server.backup)
    first = min(member.tier for member in members)
    # HAProxy uses backups only where it has nothing else, and then the best ones.
    present = max(usual) if usual else min(backups, default=first)
    needed = _worst_to_serve(members, present, settings.tier_min_healthy)
    each = sorted({member.tier for member in members})
    serving = max(needed, each[min(helping, len(each) - 1)])
    tiers = _Tiers(
        first=first,
        needed=needed,
        serving=serving,
        healthy=frozenset(member.tier for member in members if member.is_healthy),
        usual=frozenset(tier for tier in usual if tier <= serving),
        backups=backups,
    )
    for member in members:
        standing = _standing(member, tiers)
        reason = _reason(member, standing, tiers, settings)
        reasons = (*member.verdict.reasons, reason) if reason else member.verdict.reasons
        yield replace(member.verdict, standing=standing, reasons=reasons)


def _worst_to_serve(members: Sequence[_Member], present: int, needed: int) -> int:
    """The first tier that has `needed` healthy nodes together with all better ones, else the last one. `present` is the worst
    that serves now: to leave it out again, the better ones must have been healthy for a while."""
    tiers = sorted({member.tier for member in members})

    def enough(able: Iterable[_Member]) -> int:
        found = [member.tier for member in able]
        return next((tier for tier in tiers if sum(each <= tier for each in found) >= needed), tiers[-1])

    # A node that nothing is known of is no reason to use another tier.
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
        stands_in = tiers.first_stands_in or (member.is_backup and not tiers.usual)
        return Standing.REPLACES if stands_in else Standing.SERVES
    if member.tier <= tiers.serving:
        return Standing.SERVES if tiers.usual else Standing.REPLACES
    if any(tier < member.tier for tier in tiers.healthy if tier > tiers.first or tiers.first_stands_in):
        return Standing.WAITS
    return Standing.STANDBY if tiers.usual else Standing.REPLACES


def _is_replaced(member: _Member, tiers: _Tiers) -> bool:
    """Whether others serve in the node's place, who would get no more requests if HAProxy had it back."""
    if member.is_down and not member.is_backup and tiers.backups and not tiers.usual:
        return True
    out = member.server is not None and member.server.state is ServerState.MAINT
    worse = min(tiers.usual | tiers.backups, default=member.tier) > member.tier
    return worse and (member.is_down or (out and not member.is_proven))


def _reason(member: _Member, standing: Standing, tiers: _Tiers, settings: PoolSettings) -> str | None:
    """What an operator should know of a healthy node's standing."""
    if not member.is_healthy:
        return None
    if standing is Standing.REPLACED:
        return f"serves again when it has been healthy for {settings.tier_recovery:g} s"
    if standing in {Standing.STANDBY, Standing.WAITS}:
        return "on standby for better tiers"
    if tiers.needed < member.tier <= tiers.serving:
        return "serves because requests had to wait for better tiers"
    if tiers.first < member.tier <= tiers.serving:
        return "serves until better tiers have enough healthy nodes again"
    return None
