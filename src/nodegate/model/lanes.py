"""Lanes and their backends. A lane is a bulkhead: a separate queue, and a subset of a pool's nodes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from nodegate.model.probing import Traffic

MAIN_LANE = "read"
"""The lane that uses the pool's main backend; without a policy it is the only one."""

HEAVY_LANE = "heavy"
"""The lane of the policy class for calls that keep a node busy."""

UPGRADE_LANE = "upgrade"
"""The lane of WebSocket upgrade requests, to which the policy assigns no cost."""

ONCE_LANE = "once"
"""The lane of requests that must not be retried. It is used in pools whose requests have no method names, such as plain
HTTP."""

HISTORY_LANE = "history"
"""The lane of the least-pruned nodes, for data that a client's sticky node has pruned."""

LONGEST_HISTORY = "longest history"
"""The name of the node feature that marks the least-pruned nodes of a pool, which form `HISTORY_LANE`. Nodes do not
report this feature: the gateway assigns it by comparing them."""

ARCHIVE_LANE = "archive"
"""The lane of calls that read historical state, which only archive nodes have."""

BLOCKS_LANE = "blocks"
"""The lane of calls for old blocks, which some nodes have pruned."""

RECEIPTS_LANE = "receipts"
"""The lane of calls for old receipts, logs and transactions, which some nodes prune earlier than blocks."""

OLD_STATE = "old state"
OLD_BLOCKS = "old blocks"
OLD_RECEIPTS = "old receipts"

HISTORY_FEATURES = {ARCHIVE_LANE: OLD_STATE, BLOCKS_LANE: OLD_BLOCKS, RECEIPTS_LANE: OLD_RECEIPTS}
"""Maps each lane for old data to the feature that a node needs to serve in it. The gateway assigns these features by
probing and comparing the nodes."""

SUBSCRIPTIONS_LANE = "subscriptions"
"""The lane of calls that the relay serves instead of a node (`nodegate.haproxy.config.relay.subscriptions`)."""

EVENTS_LANE = "events"
"""The lane of the method `events`: server-sent events, whose responses never end."""

ISSUER_LANE = "issuer"
"""The lane of requests that carry a JWT issued by a node. They go to the issuing node, because no other node accepts
the token."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneConfig:
    """The configuration of a lane's backend."""

    concurrency: int | None
    """The lane's limit on concurrent requests per node; None for the node's own limit."""
    queue_timeout: float | None
    """Seconds that a request may wait in the lane's queue; None for the pool's timeout."""
    stateless: bool = False
    """Whether any node can serve the lane's calls, whatever its chain state."""
    ordered: bool = True
    """Whether a client's calls wait for its sticky node however long the queue is, so that transactions stay in
    order."""
    once: bool = False
    """Whether the lane's calls must not be retried."""
    feature: str | None = None
    """Only nodes with this feature serve in the lane. If no node has it, all nodes serve, unless `feature_only` is
    set."""
    feature_only: bool = False
    history: str | None = None
    """A type of old data. Of the nodes that are otherwise eligible, only those that keep the most of it serve in the
    lane."""
    finds_transactions: bool = False
    """Whether the lane needs nodes that find old transactions by hash. Of the nodes with the most old state, only those
    with the longest transaction index then serve in it."""
    historic: tuple[str, ...] = ()
    """The methods that are retried on the least-pruned nodes after a "not found"."""
    partial: tuple[str, ...] = ()
    """The methods for old data (a subset of `historic`) for which a pruned node may return an incomplete result instead
    of an error. Only the relay can detect that."""
    paged: tuple[str, ...] = ()
    """The methods whose result is one page of a list that a pruned node may return incomplete. They are a subset of
    `partial`."""
    dated: tuple[tuple[str, str], ...] = ()
    """Pairs of a method from `partial` and the name of a field in its result. A result without that field may be
    incomplete, because the node has pruned the data."""
    requested: tuple[tuple[str, str, str], ...] = ()
    """Triples of a method, an option, and the field that the option requests, for calls that bypass the relay."""
    state_indexed: tuple[str, ...] = ()
    """The methods, among those in `historic`, that read the node's indexes of current state, such as the list of an
    owner's coins."""
    oldest_first: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Pairs of a method and words that mark a query for old data. A request whose body contains one of its method's
    words goes to the least-pruned nodes first."""
    methods: tuple[str, ...] = ()
    """The methods that the lane serves; empty if it serves any method."""
    retry_statuses: tuple[tuple[str, tuple[int, ...]], ...] = ()
    """Methods, each with the HTTP statuses after which it is retried on the other nodes."""
    blob_lists: tuple[str, ...] = ()
    """Methods whose result may lack some of a block's blobs."""
    streams: bool = False
    """Responses may be open-ended streams, such as server-sent events."""
    transactions: tuple[str, ...] = ()
    """The methods that send transactions and that the policy marks with `resend`. They are retried although they are
    not idempotent, even in a lane that otherwise never retries."""


Lanes = Mapping[str, Mapping[str, LaneConfig]]
"""Lane configurations by pool and lane."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Topology:
    """The parts of HAProxy's static config that the planner needs."""

    config_hash: str
    maps: Mapping[str, Mapping[str, str]]
    traffic: Mapping[str, Traffic]
    lanes: Lanes
    policy_names: Mapping[str, str]
    """The name of each pool's policy. Pools without a policy are absent."""
    service_pools: frozenset[str]
    """The pools that service routes lead to."""
    named: frozenset[str]
    """The pools in which each node gets its own host name in the Host header of requests."""
    basic_auth_pools: frozenset[str]
    """The pools whose policy says that all nodes need a password."""
    with_trusted_backends: frozenset[str] = frozenset()
    """The pools whose lanes each have a second backend, with only their trusted nodes."""


BACKEND_PREFIX = "pool_"

TRUSTED_SUFFIX = "::trusted"
"""The name suffix of a lane's second backend, which has only the trusted nodes
(`haproxy.config.backend.credentials`)."""


@lru_cache(maxsize=16_384)
def backend_name(pool: str, lane: str = MAIN_LANE) -> str:
    """The name of a lane's backend: `pool_POOL` for the main lane, else `pool_POOL:LANE`. Pool names have no colon, so
    these cannot collide."""
    if lane == MAIN_LANE:
        return BACKEND_PREFIX + pool
    return f"{BACKEND_PREFIX}{pool}:{lane}"


@lru_cache(maxsize=16_384)
def pool_and_lane(backend: str) -> tuple[str, str]:
    """The inverse of `backend_name`. Both backends of a lane have the same result."""
    pool, colon, lane = backend.removeprefix(BACKEND_PREFIX).removesuffix(TRUSTED_SUFFIX).partition(":")
    if colon:
        return pool, lane
    return pool, MAIN_LANE
