"""Lanes and the backends that serve them. A lane is a bulkhead: a queue of its own, and a subset of a pool's nodes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from nodegate.common.model.probing import Traffic

MAIN_LANE = "read"
"""The lane whose backend is the pool's own; without a policy it is the only one."""

UPGRADE_LANE = "upgrade"
"""The lane of WebSockets, which have no cost."""

ONCE_LANE = "once"
"""The lane of requests that must not be sent twice, in pools that know no methods."""

HISTORY_LANE = "history"
"""The lane of the nodes with the longest history, for what a client's own node has pruned."""

LONGEST_HISTORY = "longest history"
"""What a node must have to be in it. No node tells this: it is seen in comparison with the others."""

ARCHIVE_LANE = "archive"
"""The lane of calls that read the state of old blocks, which not every node of their pool has."""

BLOCKS_LANE = "blocks"
"""The lane of calls for old blocks, where some nodes no longer have these."""

RECEIPTS_LANE = "receipts"
"""The lane of calls for old receipts, logs and transactions, which some nodes forget before the blocks."""

OLD_STATE, OLD_BLOCKS, OLD_RECEIPTS = "old state", "old blocks", "old receipts"

PAST = {ARCHIVE_LANE: OLD_STATE, BLOCKS_LANE: OLD_BLOCKS, RECEIPTS_LANE: OLD_RECEIPTS}
"""What a node must have to be in these lanes. What each node has is seen by probes, and compared with the others."""

SUBSCRIPTIONS_LANE = "subscriptions"
"""The lane of calls that no node answers, but the gateway's own service (`nodegate.haproxy.config.relay.subscriptions`)."""

ISSUER_LANE = "issuer"
"""The lane of requests with a token, which go to the node that issued it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LaneShape:
    """A bulkhead as a backend of its own: requests at once per node (None: as many as the node takes) and
    seconds to wait for a place (None: as the pool has it). To `stateless` calls all nodes are alike, whatever they
    know; none of those that come `once` may be sent to a second one. Only nodes with the `feature` are in it. That a node has nothing for
    its `historic` methods has to be confirmed by the nodes with the longest history."""

    concurrency: int | None
    queue_timeout: float | None
    stateless: bool = False
    once: bool = False
    feature: str | None = None
    historic: tuple[str, ...] = ()


Lanes = Mapping[str, Mapping[str, LaneShape]]
"""By pool and lane."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Topology:
    """What the planner has to know of HAProxy's static configuration. `skeleton` is the configuration's hash."""

    skeleton: str
    maps: Mapping[str, Mapping[str, str]]
    traffic: Mapping[str, Traffic]
    lanes: Lanes
    policy_names: Mapping[str, str]
    """By pool; pools without a policy are absent."""
    service_pools: frozenset[str]
    """The pools that routes of services lead to."""
    named: frozenset[str]
    """The pools whose nodes get their own names as Host header."""


BACKEND_PREFIX = "pool_"


def backend_name(pool: str, lane: str = MAIN_LANE) -> str:
    """The backend of a pool's lane: `pool_POOL`, and `pool_POOL:LANE` for other lanes than the main one.
    A pool's name has no colon, so no two of them can share a backend."""
    return BACKEND_PREFIX + pool + ("" if lane == MAIN_LANE else f":{lane}")


def pool_and_lane(backend: str) -> tuple[str, str]:
    """The pool and the lane of a backend that `backend_name` named."""
    pool, colon, lane = backend.removeprefix(BACKEND_PREFIX).partition(":")
    return pool, lane if colon else MAIN_LANE
