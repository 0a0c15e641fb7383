"""Compiled policies, and the pools that they apply to."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from hashlib import blake2b

from nodegate.haproxy.config.firewall.identity import PolicyIdentity
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.contract import errors
from nodegate.haproxy.contract.paths import GUARD, POOL_KEY, map_reference
from nodegate.model.lanes import (
    ONCE_LANE,
    LaneConfig,
    Lanes,
)

POOL_SEPARATOR = ":"
"""Separates the kind from the pool in the name of a pool-specific policy."""

MAX_POOL_CHARS = 24
"""The most characters of a pool's name within a policy's name. The policy's name is part of every client's stick table
key, whose length is limited."""


LIMITS = "limits"


MESSAGES = "texts"
SHARED_MAPS = (GUARD, LIMITS, MESSAGES)
"""The names of the HAProxy maps that all policies share. Other maps exist once per policy."""

POLICY_MAPS = ("networks", "proxies", "cors")

CLOSED_NETWORKS = ("denied", "closed")
"""The values in a policy's `networks` map for addresses that are on its denylist, or not on its allowlist."""

PROXY = "1"
"""The value that marks a trusted proxy in a policy's `proxies` map. The map also has entries with another value, which
keep IPv6 addresses that embed a proxy's IPv4 address from matching."""

MAX_BUFFERED_BYTES = 14_336
"""The largest request (headers and body) that is sure to fit into a default buffer: a batch of about 60 calls. Larger
ones go through the relay (`relay.large_bodies`), because larger buffers would slow down every request."""

MAX_HISTORY_BYTES = 98_304
"""The size limit, in bytes, for a response that the relay hands to HAProxy after a retry for pruned data.

When a pruned node of a REST API returns 404, the relay asks a node with a longer history. A response up to this size
replaces the 404 directly; a larger one has to be fetched from that node again. The size fits a block of IOTA's HORNET
node as JSON.
"""

MAX_TRANSACTIONS = MAX_BUFFERED_BYTES // 2676
"""The most transactions that a call to IOTA's IRI node may ask for, if HAProxy is to fetch those that the node lacks
from other nodes. At 2,676 bytes each, this many fit into one HAProxy buffer."""

UNLIMITED = 2_000_000_000


@dataclass(frozen=True, slots=True, kw_only=True)
class EnforcedPolicy:
    """A compiled policy, as HAProxy enforces it. A change to any field but `maps` and `identity` may need a reload of
    HAProxy."""

    name: str
    """The name that identifies the policy's counters, limits and compiled rules in the guard: the kind, or `KIND:POOL`
    for a pool's own policy."""
    style: errors.Style
    version: str
    lanes: Mapping[str, LaneConfig]
    refused_units: int
    """Compute units that a client is charged for a request which the guard refuses."""
    suspect: tuple[str, ...]
    """The rules whose refusals count towards a ban."""
    malformed: tuple[str, ...]
    """The rules for malformed requests, whose refusals do not count towards a ban if most of the client's requests are
    valid."""
    maps: Mapping[str, Mapping[str, str]]
    """The policy's entries for HAProxy's maps, by map name. They can change without a reload."""
    buffer: int
    """The smallest `tune.bufsize` that the policy needs, in bytes."""
    identity: PolicyIdentity = field(default_factory=PolicyIdentity)
    paths: tuple[str, ...] = ()
    """The URL paths that the policy allows (`head.paths`)."""
    is_rest: bool = False
    proxied: bool = False
    """Whether the policy trusts any proxy to report the client's address."""
    cached: frozenset[str] = frozenset()
    """The lanes that have cached methods."""
    basic_auth: bool = False
    """Whether nodes have passwords of their own, so that HAProxy removes clients' Authorization headers."""
    sized_responses: bool = False
    """Whether responses must spell the header `Content-Length` with capitals, for clients that parse HTTP by hand
    (policy key `head.sized_responses`). HAProxy normally writes header names in lower case."""
    subscriptions: bool = False
    """The gateway serves subscriptions and filters itself, and terminates their WebSockets."""
    monotonic: bool = False
    """Whether the policy says how to ask a node for its head. Pools other than EVM need that for monotonic reads, by
    which a client never sees an older block than before."""
    logs_method: str | None = None
    """The method for EVM logs, if the policy has one."""
    hash_lookups: tuple[str, ...] = ()
    """The methods that look something up by hash. If a pruned node finds nothing, the call is retried on a node with
    the longest history."""
    outage_lookups: tuple[str, ...] = ()
    """The methods that are routed like `hash_lookups`, but only while the nodes with the longest history are down."""
    has_writing_queries: bool = False
    """Whether the API has a method that serves both reads and transactions, such as a GraphQL endpoint. The guard then
    recognises a transaction by keywords in the body, and HAProxy sends it to a trusted node if one is available."""

    @property
    def kind(self) -> str:
        return self.name.partition(POOL_SEPARATOR)[0]

    @property
    def map_entry(self) -> str:
        """The value under the policy's name in the guard's map: `VERSION COUNT`. VERSION is a digest of the compiled
        policy, and COUNT the number of further entries that hold its parts."""
        return self.maps[GUARD][self.name]


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardedPools:
    """The pools that have a policy, and their compiled policies."""

    names: Mapping[str, str] = field(default_factory=dict)
    """The name of each pool's policy, by pool."""
    policies: Mapping[str, EnforcedPolicy] = field(default_factory=dict)
    """The compiled policies, by policy name."""
    crowded: frozenset[str] = frozenset()
    """The pools that have too many nodes for separate lanes, so that all their methods share one backend."""
    plain: frozenset[str] = frozenset()
    """The pools that have no policy, but still have a separate lane for non-idempotent requests. These are REST pools,
    pools whose providers have rate limits, and pools with `Traffic.rewrites_host`."""
    closed: frozenset[str] = frozenset()
    """The pools whose policy cannot be loaded. They count as unavailable, so that clients use another gateway."""
    sharing: Sharing = field(default_factory=Sharing)
    """The peers with which bans and counters are shared."""

    @property
    def used(self) -> tuple[EnforcedPolicy, ...]:
        """The policies that at least one pool uses, sorted by name."""
        return tuple(self.policies[name] for name in sorted(set(self.names.values())))

    def of(self, pool: str) -> EnforcedPolicy | None:
        """The policy of a pool, None when it has none."""
        name = self.names.get(pool)
        if name is None:
            return None
        return self.policies[name]

    def lanes(self, pool: str) -> Mapping[str, LaneConfig]:
        """Return the lane configurations of a pool, by lane name. The result is empty if all the pool's requests share
        one backend, as in a pool with very many nodes."""
        if pool in self.plain:
            return {ONCE_LANE: LaneConfig(concurrency=None, queue_timeout=None, once=True)}
        policy = self.of(pool)
        if policy is None or pool in self.crowded:
            return {}
        return policy.lanes

    @property
    def lanes_by_pool(self) -> Lanes:
        return {pool: self.lanes(pool) for pool in (*self.names, *self.plain)}

    def is_cached(self, pool: str, lane: str) -> bool:
        """Whether a lane has cached methods. In a pool with too many nodes for lanes, any cached method counts."""
        policy = self.of(pool)
        if policy is None:
            return False
        return lane in policy.cached or (pool in self.crowded and bool(policy.cached))

    @property
    def max_connections(self) -> int:
        """The highest of the policies' limits on an address's connections."""
        return max((int(policy.maps[LIMITS]["connections"]) for policy in self.used), default=UNLIMITED)

    def maps(self) -> dict[str, dict[str, str]]:
        if not self.used:
            return {}
        maps: dict[str, dict[str, str]] = {name: {} for name in SHARED_MAPS}
        for policy in self.used:
            maps |= {policy_map(name, policy.name): {} for name in POLICY_MAPS}
            for name, entries in policy.maps.items():
                maps[name] = {**maps.get(name, {}), **entries}
            maps[GUARD] |= policy.identity.map_entries(policy.name, policy.map_entry, self.sharing.comparison)
        maps[GUARD] |= {POOL_KEY + pool: name for pool, name in self.names.items()}
        maps[LIMITS]["connections"] = str(self.max_connections)
        maps[LIMITS]["concurrent"] = str(max(int(policy.maps[LIMITS]["concurrent"]) for policy in self.used))
        return {name: dict(sorted(entries.items())) for name, entries in maps.items()}


def reload_reason(before: GuardedPools, after: GuardedPools) -> str:
    """Explain to an operator why a change of policies needs a reload of HAProxy."""
    reasons = []
    for policy in after.used:
        old = before.policies.get(policy.name)
        if old is None:
            reasons.append(f"{policy.name} had no policy before")
            continue
        if lanes := sorted(set(policy.lanes) ^ set(old.lanes)):
            reasons.append(f"the lanes of {policy.name} change: {', '.join(lanes)}")
        elif _queue_timeouts(policy) != _queue_timeouts(old):
            reasons.append(f"the queue timeout of a lane of {policy.name} changes")
        elif _once_lanes(policy) != _once_lanes(old):
            reasons.append(f"a lane of {policy.name} gets its first idempotent method or loses its last one")
        if policy.buffer != old.buffer:
            reasons.append(f"the maximum header size changes for {policy.name}")
        if policy.subscriptions != old.subscriptions:
            reasons.append(f"{policy.name} gets its first subscriptions or loses its last ones")
        if policy.cached != old.cached:
            reasons.append(f"a lane of {policy.name} gets its first cached method or loses its last one")
        if policy.proxied != old.proxied:
            reasons.append(f"{policy.name} gets its first trusted proxy or loses its last one")
    return "; ".join(reasons) or "the static config changes"


def _queue_timeouts(policy: EnforcedPolicy) -> dict[str, float | None]:
    return {name: lane.queue_timeout for name, lane in policy.lanes.items()}


def _once_lanes(policy: EnforcedPolicy) -> set[str]:
    return {name for name, lane in policy.lanes.items() if lane.once}


def pool_policy_name(kind: str, pool: str) -> str:
    if len(pool) > MAX_POOL_CHARS:
        digest = blake2b(pool.encode(), digest_size=4).hexdigest()
        pool = f"{pool[: MAX_POOL_CHARS - len(digest) - 1]}-{digest}"
    return f"{kind}{POOL_SEPARATOR}{pool}"


def is_pool_policy(policy: str) -> bool:
    return POOL_SEPARATOR in policy


def policy_map(name: str, policy: str) -> str:
    return f"{name}-{policy}"


def limit(key: str, spent: str = "", *, default: int = UNLIMITED) -> str:
    """Return the sample expression that looks the sample `key` up in the map of limits, and subtracts the variable
    `spent` if one is given."""
    sample = f"{key},map_str_int({map_reference(LIMITS)},{default})"
    if spent:
        sample += f",sub({spent})"
    return sample
