"""The pools under a policy, and what the gateway has to know of each policy."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import blake2b

from nodegate.common.model.lanes import (
    ONCE_LANE,
    Lanes,
    LaneShape,
)
from nodegate.haproxy.config.backend import error_responses
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.config.paths import map_reference

OWN = ":"
"""Stands in a policy's name between the kind and the pool that has a document of its own."""

LONGEST_POOL = 24
"""Characters of a pool's name in that of a policy, which stands in the key of each account."""

GUARD = "guard"

LIMITS = "limits"


TEXTS = "texts"
SHARED_MAPS = (GUARD, LIMITS, TEXTS)
"""Maps of all policies together; those of one policy are named by `own_map`."""

OWN_MAPS = ("networks", "proxies", "cors")

PROXY = "1"
"""What the map of trusted proxies says of one. Other values are of addresses that HAProxy would mistake for one."""

WHOLE_REQUEST = 14_336
"""Bytes of head and body together up to which HAProxy surely has all of a request, in buffers of the usual size: a batch of some 60
calls. Longer ones go through the service beside it (`nodegate.haproxy.config.relay.large_bodies`), because larger buffers would cost
every request."""

LONGEST_PAST = 98_304
"""Bytes of the longest answer that takes the place of a node's 404: a block of HORNET as JSON."""

MOST_TRANSACTIONS = WHOLE_REQUEST // 2676
"""Transactions of IRI in an answer in which HAProxy can replace those that a node does not have."""

UNLIMITED = 2_000_000_000
"""No limit, in numbers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Enforcement:
    """What the gateway has to know of one compiled policy.

    `name` tells the policies of a gateway apart: the kind for the one that all pools of the kind have by default, and
    `own_name` for a pool's own. Counters, limits and the guard's programs go by it.
    A request that the guard refused costs `refused_units`;
    refusals by the rules in `suspect` count towards a ban. `maps` are named as in HAProxy. `proxied` says whether any proxy is trusted, `buffer` is the least tune.bufsize in bytes. All but the maps is part of the skeleton.
    """

    name: str
    style: error_responses.Style
    version: str
    lanes: Mapping[str, LaneShape]
    refused_units: int
    suspect: tuple[str, ...]
    maps: Mapping[str, Mapping[str, str]]
    buffer: int
    proxied: bool = False
    cached: frozenset[str] = frozenset()
    """The lanes of methods whose answers are given again."""
    subscriptions: bool = False
    """The gateway itself has the subscriptions and filters, and ends the WebSockets that they come through."""

    @property
    def kind(self) -> str:
        """The kind of nodes that it is for."""
        return self.name.partition(OWN)[0]


@dataclass(frozen=True, slots=True, kw_only=True)
class Guarded:
    """The pools under a policy: `names` has by pool the name of its policy (pools it lacks are not guarded), `policies` are by
    name."""

    names: Mapping[str, str] = field(default_factory=dict)
    policies: Mapping[str, Enforcement] = field(default_factory=dict)
    crowded: frozenset[str] = frozenset()
    """Pools of so many nodes that all classes share the pool's one backend."""
    plain: frozenset[str] = frozenset()
    """Pools without a policy whose requests have no methods but HTTP's, or some of whose nodes refuse requests that others take;
    what must not be sent twice has a lane there."""
    sharing: Sharing = field(default_factory=Sharing)
    """With which other gateways bans and counters are shared."""

    @property
    def used(self) -> tuple[Enforcement, ...]:
        """The policies of at least one pool, in order of name."""
        return tuple(self.policies[name] for name in sorted(set(self.names.values())))

    def of(self, pool: str) -> Enforcement | None:
        """The policy of a pool, None when it has none."""
        name = self.names.get(pool)
        return None if name is None else self.policies[name]

    def lanes(self, pool: str) -> Mapping[str, LaneShape]:
        """The lanes of a pool beside its own backend or with it: those of its policy, none in a crowded pool."""
        if pool in self.plain:
            return {ONCE_LANE: LaneShape(concurrency=None, queue_timeout=None, once=True)}
        policy = self.of(pool)
        return {} if policy is None or pool in self.crowded else policy.lanes

    @property
    def lanes_by_pool(self) -> Lanes:
        return {pool: self.lanes(pool) for pool in (*self.names, *self.plain)}

    def gives_again(self, pool: str, lane: str) -> bool:
        """Whether a lane has methods whose answers are given again. In a crowded pool all methods share one."""
        policy = self.of(pool)
        if policy is None:
            return False
        return lane in policy.cached or (pool in self.crowded and bool(policy.cached))

    def maps(self) -> dict[str, dict[str, str]]:
        """All maps that the rules refer to, by name."""
        if not self.used:
            return {}
        maps: dict[str, dict[str, str]] = {name: {} for name in SHARED_MAPS}
        for policy in self.used:
            maps |= {own_map(name, policy.name): {} for name in OWN_MAPS}
            for name, entries in policy.maps.items():
                maps[name] = {**maps.get(name, {}), **entries}
        bounds = [int(policy.maps[LIMITS]["connections"]) for policy in self.used]
        maps[LIMITS]["connections"] = str(max(bounds))
        return {name: dict(sorted(entries.items())) for name, entries in maps.items()}


def why_reload(before: Guarded, after: Guarded) -> str:
    """What of a changed policy no running HAProxy can take on, in words."""
    reasons = []
    for policy in after.used:
        old = before.policies.get(policy.name)
        if old is None:
            reasons.append(f"{policy.name} had no policy so far")
            continue
        if lanes := sorted(set(policy.lanes) ^ set(old.lanes)):
            reasons.append(f"the lanes of {policy.name} change: {', '.join(lanes)}")
        elif _waits(policy) != _waits(old):
            reasons.append(f"the time to wait for a place in a lane of {policy.name} changes")
        elif _once(policy) != _once(old):
            reasons.append(f"a lane of {policy.name} gets its first idempotent method or loses its last one")
        if policy.buffer != old.buffer:
            reasons.append(f"the largest head of a request changes for {policy.name}")
        if policy.subscriptions != old.subscriptions:
            reasons.append(f"{policy.name} gets its first subscriptions or loses its last ones")
        if policy.cached != old.cached:
            reasons.append(f"a lane of {policy.name} gets its first cached method or loses its last one")
        if policy.proxied != old.proxied:
            reasons.append(f"{policy.name} gets its first trusted proxy or loses its last one")
    return "; ".join(reasons) or "the shape of the gateway changes"


def _waits(policy: Enforcement) -> dict[str, float | None]:
    return {name: lane.queue_timeout for name, lane in policy.lanes.items()}


def _once(policy: Enforcement) -> set[str]:
    return {name for name, lane in policy.lanes.items() if lane.once}


def own_name(kind: str, pool: str) -> str:
    """The name of the policy that comes from the own document of `pool`."""
    if len(pool) > LONGEST_POOL:
        digest = blake2b(pool.encode(), digest_size=4).hexdigest()
        pool = f"{pool[: LONGEST_POOL - len(digest) - 1]}-{digest}"
    return f"{kind}{OWN}{pool}"


def is_own(policy: str) -> bool:
    """Whether the policy of this name is a pool's own."""
    return OWN in policy


def own_map(name: str, policy: str) -> str:
    """The map `name` of one policy."""
    return f"{name}-{policy}"


def limit(key: str, spent: str = "", *, default: int = UNLIMITED) -> str:
    """A number from the map of limits, less what is spent of it."""
    less = f",sub({spent})" if spent else ""
    return f"{key},map_str_int({map_reference(LIMITS)},{default}){less}"
