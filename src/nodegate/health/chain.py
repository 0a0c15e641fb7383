"""Determines a pool's chain: the configured one, else the remembered one, else the one that its nodes elect.

The election happens once. No later majority changes the chain, because a transaction sent to another network cannot be
undone. docs/concepts/health-checks.md has the rules for operators.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from nodegate.health.facts import ReconcileFacts
from nodegate.health.formats import format_chain, listed
from nodegate.health.rules import CHAIN, Finding, down
from nodegate.model import Criteria, Intent, Node, NodeHealth, Observation, Reading
from nodegate.model.trust import Trust


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolChain:
    """The chain that a pool's nodes must be on, or the reason why none has been chosen."""

    pool: str
    name: str | None = None
    """The chain's identity; None if the election is pending or tied, or if no node reports a chain."""
    pending: bool = False
    """True while the election of the chain waits for nodes' first probes, or for the other gateways."""
    tied: tuple[str, ...] = ()
    """The chains between which the nodes' votes are evenly split; empty without a tie."""

    def mismatch(self, chain: str | None, names: Mapping[str, str]) -> Finding | None:
        """Return a finding that marks a node down for being on the wrong chain, or None if the node may serve.

        - `chain`: the chain that the node reports.
        - `names`: display names by chain identity.
        """
        if chain is None or chain == self.name or (self.name is None and not self.tied):
            return None
        if self.name is None:
            tied = listed(format_chain(each, names) for each in self.tied)
            conflict = f"the pool's nodes are evenly split between {tied}"
        else:
            conflict = f"the pool is on {format_chain(self.name, names)}"
        remedy = f"move the node to another pool, or set chain = {format_chain(chain)} in [pools.{self.pool}] and reload"
        return down(CHAIN, f"on chain {format_chain(chain, names)}, but {conflict}: {remedy}")


def reported_chain(observation: Observation | None, old: NodeHealth | None) -> str | None:
    """The last chain that a node reported. A probe that fails or returns no chain does not change it."""
    if observation is not None:
        outcome = observation.outcome
        if isinstance(outcome, Reading) and outcome.chain is not None:
            return outcome.chain
    if old is None:
        return None
    return old.chain


def chain_of(pool: str, nodes: Sequence[Node], facts: ReconcileFacts) -> PoolChain:
    """Return the chain that a pool's nodes must be on: the configured or remembered one, or else the one that most
    nodes report.

    The vote is decided as soon as the unprobed nodes cannot change its result. On a tie, the chain of the node with the
    lowest tier number wins. Third parties have one vote per owner, and only in a pool without trusted nodes.
    """
    known = facts.criteria.get(pool, Criteria()).chain or facts.chains.get(pool)
    if known is not None:
        return PoolChain(pool=pool, name=known)
    tiers: dict[str, list[int]] = {}
    unprobed = 0
    trust = Trust.of(nodes)
    counted: set[tuple[str, str]] = set()
    for node in nodes:
        if (
            node.intent is not Intent.SERVE
            or not trust.has_vote(node.id)
            or (trust.trusted and node.is_third_party)
        ):
            continue
        observation = facts.observations.get(node.id)
        if (chain := reported_chain(observation, facts.health.nodes.get(node.id))) is not None:
            vote = (trust.owners.get(node.id, node.id), chain)
            if vote not in counted:
                counted.add(vote)
                tiers.setdefault(chain, []).append(node.tier)
        elif observation is None and facts.ages.get(node.id) != math.inf:
            unprobed += 1
    if not tiers:
        return PoolChain(pool=pool)
    first, second, *_ = sorted((0, *map(len, tiers.values())), reverse=True)
    if not facts.may_elect or (unprobed and first <= second + unprobed):
        return PoolChain(pool=pool, pending=True)
    best_tiers = {chain: min(each) for chain, each in tiers.items() if len(each) == first}
    leaders = sorted(chain for chain, tier in best_tiers.items() if tier == min(best_tiers.values()))
    if len(leaders) > 1:
        return PoolChain(pool=pool, tied=tuple(leaders))
    return PoolChain(pool=pool, name=leaders[0])
