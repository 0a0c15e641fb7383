"""Keeps network-wide problems from counting against individual beacon nodes.

A beacon node's lag is the distance from its head to the current slot by the clock, and its finalized epoch must be
close to its head. So empty slots, or a network that does not finalize, make every node look faulty. A node counts as
faulty only if it does worse than others in its pool.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from nodegate.health.quorum import Quorum
from nodegate.health.rules import EXPECTED, Finding
from nodegate.model import Observation, Reading, Status

MAX_EMPTY_SLOTS = 32
"""Consecutive slots without a block (one epoch) after which beacon nodes are degraded even if they all agree. By then,
they are more likely to be cut off from the network together."""


class Network(NamedTuple):
    """The progress of a beacon chain, as a pool's nodes report it."""

    head: int
    """The latest head slot that a trusted node, or enough third parties, have reached, even if they are gone."""
    finalized: int | None
    """The latest finalized epoch that the pool's nodes confirm. Nodes whose finality is far behind their head are
    ignored, so it is None while the network does not finalize."""


def network_of(quorum: Quorum, observations: Mapping[str, Observation]) -> Network | None:
    """Return the beacon chain's head and finalized epoch according to the pool's voters; None for kinds without slots.

    Nodes that claim a head in a future slot are ignored.
    """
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
    return Network(max(head or 0, quorum.view.peak or 0), trust.greatest_confirmed(epochs))


def without_network_faults(
    findings: Sequence[Finding], reading: Reading, network: Network, max_lag: int | None
) -> list[Finding]:
    """Return a beacon node's findings without the lag and the missing finality that its whole pool shares.

    A shared lag of more than `MAX_EMPTY_SLOTS` still degrades the node.
    """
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
        elif finding.rule != EXPECTED or others_finalize:
            kept.append(finding)
    return kept
