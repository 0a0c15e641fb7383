"""Pool rules: health checks that compare a node's height with the height that a majority of its pool has reached.

A vote of at least three nodes can mark a node DOWN. A smaller one can only mark it DEGRADED, unless the age of the
node's latest block proves that it is behind. The proof stands when the other nodes die or are drained.
"""

from __future__ import annotations

from collections.abc import Sequence

from nodegate.health.formats import format_heights, format_number, format_seconds
from nodegate.health.quorum import DEFAULT_LEADER_STALL, FULL_QUORUM, STALL_HEIGHTS, STALL_STEPS, Quorum
from nodegate.health.rules import Finding, degraded, down, lagging
from nodegate.health.samples import BLOCK_TIMESTAMP_TOLERANCE, Sample, is_outdated
from nodegate.model import Instant, NodeHealth, Status

MAX_LEAD_HEIGHTS = 10
"""Extra blocks by which a node may be ahead of the tip known to its pool's majority, because the best-connected node
sees new blocks first. A small lead is harmless: it changes neither the pool's height nor any node's lag."""

MAX_REWIND_HEIGHTS = 64
"""Blocks by which a node may seem ahead of its pool just after the chain was rewound. This applies only if the node's
last probe predates the rewind, and so may show an outdated height."""

HALT_STEPS = 10
"""The number of block times without progress on any node after which the chain counts as halted.

A single node counts as stalled after half that time, because other nodes' progress proves its fault. A halt has no such
proof, so it must be unlikely to be chance: with exponentially distributed block times, one gap in 20,000 is this long.
"""


def pool_findings(sample: Sample | None, quorum: Quorum, old: NodeHealth | None) -> tuple[Finding, ...]:
    """Compare a node's height with its pool's, and return findings if the node is behind, ahead or stalled. `old` is
    its previous health."""
    if sample is None or quorum.view.height is None:
        return ()
    has_vote = sample.node_id in quorum.votes
    # Marking a node down for its height normally takes a vote of three nodes. For a third party that has no vote
    # itself, a single voter is enough.
    is_overruled = bool(quorum.votes) and not has_vote and sample.node_id in quorum.view.trust.owners
    is_out = old is not None and old.is_unfit and old.status is Status.DOWN
    certain = (
        is_overruled
        or is_out
        or _is_full_quorum(len(quorum.votes), has_vote)
        or is_outdated(sample.head_time, _at_pool_height(sample, quorum), _lag_seconds(quorum))
    )
    findings: tuple[Finding | None, ...]
    if has_vote and len(quorum.votes) == FULL_QUORUM - 1 and quorum.leader is None:
        findings = (_disagreement(sample, quorum), _behind(sample, quorum, certain=True) if is_out else None)
    else:
        informed = is_overruled or _is_full_quorum(quorum.informed, has_vote)
        findings = (
            _behind(sample, quorum, certain=certain),
            _ahead(sample, quorum, certain=informed),
        )
    findings = (*findings, _stalled(sample, quorum, certain=certain), _still_behind(sample, quorum, old))
    return tuple(finding for finding in findings if finding is not None)


def missed_block(
    sample: Sample | None, findings: Sequence[Finding], quorum: Quorum, old: NodeHealth | None
) -> Instant | None:
    """Return the node's new `NodeHealth.missed`, given its findings from `pool_findings`."""
    missed = old.missed if old else None
    if sample is None or sample.head_time is None:
        return missed
    if any(each.severity is Status.DOWN and each.rule in {"lag", "stall"} for each in findings):
        ahead = _at_pool_height(sample, quorum)
        missed = min((min(each.head_time, each.at) for each in ahead if each.head_time), default=missed)
    return missed if missed is not None and sample.head_time < missed else None


def _at_pool_height(sample: Sample, quorum: Quorum) -> list[Sample]:
    """The voters that have reached the pool's height, and are ahead of the node."""
    height = max(sample.height + 1, quorum.view.height or 0)
    return [vote for vote in quorum.votes.values() if vote.height >= height]


def _lag_seconds(quorum: Quorum) -> float:
    """The difference between two blocks' timestamps that confirms a lag beyond the limit."""
    allowed = (quorum.criteria.max_lag or 0) * (quorum.step or 0)
    return min(max(allowed, quorum.criteria.min_stall), BLOCK_TIMESTAMP_TOLERANCE)


def _still_behind(sample: Sample, quorum: Quorum, old: NodeHealth | None) -> Finding | None:
    """Keep a lagging node down after the nodes that were ahead of it have died or were drained.

    This compares timestamps, because the others' heights may have been false, or the chain may have been rewound."""
    if old is None or old.missed is None or sample.head_time is None or sample.head_time >= old.missed:
        return None
    if any((vote.head_time or 0) >= old.missed for vote in quorum.votes.values()):
        return None
    gap = format_seconds(old.missed - sample.head_time)
    return down(
        "lag",
        f"latest block is {gap} older than one that the pool has had; to accept that, remove and add the node",
    )


def is_level_with_pool(sample: Sample, quorum: Quorum) -> bool:
    """Whether a node's height is within the lag limit of the tip known to its pool's majority. If so, the node may
    serve even though it reports syncing, because it must be fetching something other than new blocks.

    Nodes are probed at different times, so the limit is widened by the blocks expected in between. While the block time
    is unknown, it is not widened, because a guess could admit a node that really is behind.
    """
    if quorum.ceiling is None or quorum.oldest is None:
        return False
    moved = 0 if quorum.step is None else quorum.drift(abs(sample.at - quorum.oldest))
    return abs(quorum.ceiling - sample.height) <= (quorum.criteria.max_lag or 0) + moved


def _is_full_quorum(voters: int, has_vote: bool) -> bool:
    """True if enough nodes are involved for a majority to show which is wrong. The node being checked counts too, even
    if it is not one of the `voters` (`has_vote` is False)."""
    return voters + (not has_vote) >= FULL_QUORUM


def _behind(sample: Sample, quorum: Quorum, *, certain: bool) -> Finding | None:
    """Return a finding if the node lags too far behind its pool, allowing for blocks added since the node's probe.

    - `certain`: whether the evidence suffices to mark the node down instead of degraded.
    """
    pool_height = quorum.view.height
    pool_height_at = quorum.view.height_at
    if quorum.criteria.max_lag is None or pool_height is None or pool_height_at is None:
        return None
    lag = pool_height - sample.height
    if lag <= quorum.criteria.max_lag + quorum.drift(pool_height_at - sample.at + sample.age):
        return None
    severity = Status.DOWN if certain else Status.DEGRADED
    return lagging(lag, quorum.criteria, " the pool", severity)


def _ahead(sample: Sample, quorum: Quorum, *, certain: bool) -> Finding | None:
    """Return a finding if the node claims a height far above the tip known to its pool's majority.

    The node is marked down if the pool has enough voters to overrule it (`certain`) and is advancing. Otherwise it is
    only degraded: if the pool has stalled, this node may be the only one that still follows the chain.
    """
    ceiling = quorum.ceiling
    at = sample.at
    if ceiling is None or quorum.oldest is None:
        return None
    lead = sample.height - ceiling
    if lead <= MAX_LEAD_HEIGHTS + (quorum.criteria.max_lag or 0) + quorum.drift(at - quorum.oldest):
        return None
    if lead <= MAX_REWIND_HEIGHTS and at < (quorum.view.reset_at or at):
        return None
    text = f"{format_heights(lead, quorum.criteria.unit)} ahead of the pool's tip {format_number(ceiling)}"
    limit = quorum.stall_limit(HALT_STEPS) or max(DEFAULT_LEADER_STALL, quorum.criteria.min_stall)
    moving = quorum.view.height_at is None or at - quorum.view.height_at <= limit
    if certain and moving:
        return down("ahead", text)
    return degraded("ahead", text)


def _disagreement(sample: Sample, quorum: Quorum) -> Finding | None:
    """Degrade a node whose height is far from that of the pool's only other voter, when either may be wrong.

    The comparison uses the chain tip that each node knows of. So a node at block 50 that reports syncing towards block
    100 agrees with a node at block 100.
    """
    mine = quorum.votes[sample.node_id]
    other = next(vote for vote in quorum.votes.values() if vote is not mine)
    if quorum.criteria.max_lag is None or mine.tip is None or other.tip is None:
        return None
    span = abs(mine.at - other.at) + (mine if mine.tip < other.tip else other).age
    if abs(mine.tip - other.tip) <= quorum.criteria.max_lag + quorum.drift(span):
        return None
    text = f"at {format_number(sample.height)}, but the only other node is at {format_number(other.height)}: either may be wrong"
    return degraded("disagreement", text)


def _stalled(sample: Sample, quorum: Quorum, *, certain: bool) -> Finding | None:
    """Return a finding if the node's height has not changed for too long, either alone or along with the whole
    pool's."""
    pool_height = quorum.view.height
    duration = sample.at - sample.since
    if pool_height is None:
        return None
    left_behind = pool_height - sample.height >= STALL_HEIGHTS
    limit = quorum.stall_limit(STALL_STEPS if left_behind else HALT_STEPS)
    stalled = f"stalled at {format_number(sample.height)}"
    if limit is None and left_behind and sample.node_id in quorum.frozen:
        return down("stall", f"{stalled} while the pool advanced to {format_number(pool_height)}")
    if limit is None or duration <= limit:
        return None
    stalled += f" for {format_seconds(duration)} (limit {format_seconds(limit)})"
    if not left_behind:
        return degraded("halt", f"{stalled} like the whole pool: network halt or frozen nodes")
    text = f"{stalled} while the pool advanced to {format_number(pool_height)}"
    if certain:
        return down("stall", text)
    return degraded("stall", text)
