"""Lanes and their backends. A lane is a bulkhead: a separate queue, and a subset of a pool's nodes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from nodegate.common.model.probing import Traffic

MAIN_LANE = "read"
"""The lane that uses the pool's main backend; without a policy it is the only one."""

HEAVY_LANE = "heavy"
"""The lane of the policy class for calls that keep a node busy."""

UPGRADE_LANE = "upgrade"
"""The lane of WebSockets, which have no cost."""

ONCE_LANE = "once"
"""The lane of requests that must not be retried, in pools without method names."""

HISTORY_LANE = "history"
"""The lane of the least-pruned nodes, for data that a client's sticky node has pruned."""

LONGEST_HISTORY = "longest history"
"""The feature that `HISTORY_LANE` requires. Nodes do not report it: it is derived by comparing them."""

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
"""The feature that each lane for old data requires. It is derived by probing and comparing the nodes."""

SUBSCRIPTIONS_LANE = "subscriptions"
"""The lane of calls that the relay serves instead of a node (`nodegate.haproxy.config.relay.subscriptions`)."""

EVENTS_LANE = "events"
"""The lane of the method `events`: server-sent events, whose responses never end."""

ISSUER_LANE = "issuer"
"""The lane of requests with a token, which go to the node that issued it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneConfig:
    """The configuration of a lane's backend.

    - `concurrency`: concurrent requests per node; None for the node's limit.
    - `queue_timeout`: in seconds; None for the pool's.
    - `stateless`: any node can serve the calls, whatever its chain state.
    - `once`: calls are never retried.
    - `feature`: only nodes with this feature are members. If none has it, all nodes are, unless `feature_only` is set.
    - `history`: of those nodes, only the ones with the most of this type of history are members.
    - `historic`: the methods whose "not found" is retried on the least-pruned nodes.
    - `methods`: the lane's methods; empty if it takes any."""

    concurrency: int | None
    queue_timeout: float | None
    stateless: bool = False
    ordered: bool = True
    """Whether a client's calls wait for its sticky node however long the queue is, so that transactions stay in
    order."""
    once: bool = False
    feature: str | None = None
    feature_only: bool = False
    history: str | None = None
    finds_transactions: bool = False
    """Whether the members are limited to the nodes with the longest transaction index, among those with the most old
    state."""
    historic: tuple[str, ...] = ()
    partial: tuple[str, ...] = ()
    """The `historic` methods whose results may have gaps that only the relay detects."""
    paged: tuple[str, ...] = ()
    """The `partial` methods that return one page of a list."""
    dated: tuple[tuple[str, str], ...] = ()
    """Pairs of a `partial` method and a field of its result. If the field is missing, the node may have pruned the
    data."""
    state_indexed: tuple[str, ...] = ()
    """The `historic` methods whose results come from the indexes of current state."""
    oldest_first: tuple[tuple[str, tuple[str, ...]], ...] = ()
    """Pairs of a method and the words in a request body that send the request to the least-pruned nodes."""
    methods: tuple[str, ...] = ()
    retry_statuses: tuple[tuple[str, tuple[int, ...]], ...] = ()
    """Methods, each with the HTTP statuses after which it is retried on the other nodes."""
    blob_lists: tuple[str, ...] = ()
    """Methods whose empty result may mean that the node lacks a block's blobs."""
    streams: bool = False
    """Responses may be open-ended streams, such as server-sent events."""
    transactions: tuple[str, ...] = ()
    """Methods that are retried although they are not idempotent (`resend`), also in a lane with `once`."""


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
    """The pools whose nodes get their own names as Host header."""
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
