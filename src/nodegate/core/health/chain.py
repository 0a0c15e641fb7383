"""The chain of a pool: the one that is set, else the one that it remembers, else the one that its nodes elect.

An election takes place once. Afterwards no majority changes the chain, because a transaction that was sent to another network
cannot be taken back. docs/health.md has the rules for operators.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from nodegate.common.model import Criteria, Intent, Node, Observation, Reading, Verdict
from nodegate.core.facts import PassFacts
from nodegate.core.health.formats import listed, quoted
from nodegate.core.health.rules import CHAIN, Finding, down

MAX_SHOWN_CHARS = 100
"""Operators copy a chain's name from a reason into the settings, and IRI's have 81 characters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PoolChain:
    """The `name` of a pool's chain. Without one, the election is `pending`, or some chains are `tied`, or no node reports any."""

    pool: str
    name: str | None = None
    pending: bool = False
    tied: tuple[str, ...] = ()

    def objection(self, chain: str | None) -> Finding | None:
        """Why a node on `chain` must not serve in the pool; None if it may."""
        if chain is None or chain == self.name or (self.name is None and not self.tied):
            return None
        if self.name is None:
            conflict = f"the pool's nodes are evenly split between {listed(map(shown_chain, self.tied))}"
        else:
            conflict = f"the pool is on {shown_chain(self.name)}"
        remedy = f"give the node another pool, or set chain = {shown_chain(chain)} in [pools.{self.pool}] and restart"
        return down(CHAIN, f"on chain {shown_chain(chain)}, but {conflict}: {remedy}")


def reported_chain(observation: Observation | None, old: Verdict | None) -> str | None:
    """The last chain that a node reported. A probe that fails, or does not learn the chain, changes nothing."""
    outcome = None if observation is None else observation.outcome
    if isinstance(outcome, Reading) and outcome.chain is not None:
        return outcome.chain
    return None if old is None else old.chain


def chain_of(pool: str, nodes: Sequence[Node], facts: PassFacts) -> PoolChain:
    """The chain of `pool`. The one with the most nodes is elected as soon as the nodes that were not probed yet cannot change
    that. Of chains with equally many, the one in the better tier wins."""
    known = facts.criteria.get(pool, Criteria()).chain or facts.chains.get(pool)
    if known is not None:
        return PoolChain(pool=pool, name=known)
    tiers: dict[str, list[int]] = {}
    unheard = 0
    for node in nodes:
        if node.intent is Intent.REMOVE:
            continue
        observation = facts.observations.get(node.id)
        if (chain := reported_chain(observation, facts.judgement.verdicts.get(node.id))) is not None:
            tiers.setdefault(chain, []).append(node.tier)
        elif observation is None and facts.ages.get(node.id) != math.inf:
            unheard += 1
    if not tiers:
        return PoolChain(pool=pool)
    most, second, *_ = sorted((0, *map(len, tiers.values())), reverse=True)
    if not facts.may_elect or (unheard and most <= second + unheard):
        return PoolChain(pool=pool, pending=True)
    best_tiers = {chain: min(each) for chain, each in tiers.items() if len(each) == most}
    leaders = sorted(chain for chain, tier in best_tiers.items() if tier == min(best_tiers.values()))
    if len(leaders) > 1:
        return PoolChain(pool=pool, tied=tuple(leaders))
    return PoolChain(pool=pool, name=leaders[0])


def shown_chain(chain: str) -> str:
    """A chain's name in quotes, as TOML takes it."""
    return quoted(chain, max_chars=MAX_SHOWN_CHARS)
