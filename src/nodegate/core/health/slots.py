"""Rules for beacon nodes that depend on the pool. A beacon node counts its lag from the clock, and its finality from its
head, so empty slots and a network that does not finalize make every node look faulty. Only a node that is worse than
another one is."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from nodegate.common.model import Observation, Reading, Status
from nodegate.core.health.quorum import Quorum
from nodegate.core.health.rules import Finding

MAX_EMPTY_SLOTS = 32
"""After a whole epoch without a block, nodes that agree are more likely cut off together. They become degraded."""


class Network(NamedTuple):
    """The latest head slot of a pool's nodes, and the latest epoch finalized by one whose finality is recent."""

    head: int
    finalized: int | None


def network_of(quorum: Quorum, observations: Mapping[str, Observation]) -> Network | None:
    """The network as the pool's voters see it, ignoring heads beyond the clock. None for kinds without slots."""
    if quorum.criteria.unit != "slot":
        return None
    votes = [
        vote for vote in quorum.votes.values() if quorum.ceiling is None or vote.height <= quorum.ceiling + 1
    ]
    readings = {vote.node_id: observations[vote.node_id].outcome for vote in votes}
    epochs = {
        name: each.epoch
        for name, each in readings.items()
        if isinstance(each, Reading) and each.expected and each.epoch
    }
    trust = quorum.view.trust
    head = trust.greatest_confirmed({vote.node_id: vote.height for vote in votes})
    return Network(head or 0, trust.greatest_confirmed(epochs))


def without_network_faults(
    findings: Sequence[Finding], reading: Reading, network: Network, max_lag: int | None
) -> list[Finding]:
    """A node's own findings, without those that the whole network shares."""
    is_level = network.head - (reading.height or 0) <= (max_lag or 0)
    others_finalize = network.finalized is not None and network.finalized > (reading.epoch or 0)
    kept = []
    for finding in findings:
        if finding.lag and is_level and not reading.syncing:
            if finding.lag > MAX_EMPTY_SLOTS:
                text = (
                    f"no block for {finding.lag:,} slots, like the whole pool: network halt or isolated nodes"
                )
                kept.append(replace(finding, severity=Status.DEGRADED, text=text, lag=0))
        elif finding.rule != "expected" or others_finalize:
            kept.append(finding)
    return kept
