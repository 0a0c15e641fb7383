"""Decides which nodes are believed, and which have a vote when nodes disagree. See docs/concepts/trust.md.

A *claim* is anything that a node reports, such as its height or a block.

- A *trusted* node is one that the operator has chosen: an own node or a provider's. Its claims need no confirmation.
- A third party's claim affects only the clients that its node serves, until a hash proves it or other nodes confirm it.
- Third parties have one vote per owner, only after their probation, and only where the trusted nodes do not decide.
- A drained node neither votes nor confirms."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import TypeVar

from nodegate.base.net.addresses import limit_key_of, url_host_port
from nodegate.model.inventory import OWNER_LABEL, PROBATION_LABEL, PROBATION_PASSED, Intent, Node

MIN_OWNERS = 2
"""The number of independent owners that must agree to confirm a claim."""

Value = TypeVar("Value", bound=Hashable)
Item = TypeVar("Item")


def owner_of(node: Node) -> str:
    """The identity of a third party's owner. Without an owner label, nodes at the same address have the same owner."""
    if OWNER_LABEL in node.labels:
        return node.labels[OWNER_LABEL]
    if node.address is not None:
        return limit_key_of(node.address)
    return url_host_port(node.url)[0]


def is_on_probation(node: Node) -> bool:
    return node.is_third_party and node.labels.get(PROBATION_LABEL) != PROBATION_PASSED


@dataclass(frozen=True, slots=True, kw_only=True)
class Trust:
    """Which nodes of one pool are trusted, and which third parties have a vote. The defaults describe a pool without
    third parties, in which every node is trusted."""

    trusted: frozenset[str] = frozenset()
    owners: Mapping[str, str] = field(default_factory=dict)
    """The owner of each third party's node, by node id."""
    voters: frozenset[str] = frozenset()
    """The ids of the third parties' nodes that have a vote."""
    min_owners: int = MIN_OWNERS
    """The number of different owners whose voting nodes must report the same thing for it to count as confirmed."""

    @classmethod
    def of(cls, nodes: Collection[Node]) -> Trust:
        """Determine which of a pool's `nodes` are trusted, and which have a vote.

        Third parties normally vote only after their probation. In a pool without trusted nodes, all of them vote until
        enough owners have passed it, because nobody else could. Node health is ignored, so that an outage gives nobody
        a vote."""
        owners = {node.id: owner_of(node) for node in nodes if node.is_third_party}
        if not owners:
            return cls()
        serving = [node for node in nodes if node.intent is Intent.SERVE and not node.transactions_only]
        trusted = frozenset(node.id for node in serving if node.id not in owners)
        established = frozenset(
            node.id for node in serving if node.id in owners and not is_on_probation(node)
        )
        if trusted or len({owners[name] for name in established}) >= MIN_OWNERS:
            return cls(trusted=trusted, owners=owners, voters=established)
        voters = frozenset(node.id for node in serving)
        has_one_owner = len({owners[name] for name in voters}) == 1
        return cls(owners=owners, voters=voters, min_owners=1 if has_one_owner else MIN_OWNERS)

    def is_trusted(self, node_id: str) -> bool:
        return not self.owners or node_id in self.trusted

    def has_vote(self, node_id: str) -> bool:
        return self.is_trusted(node_id) or node_id in self.voters

    def confirms(self, node_ids: Collection[str]) -> bool:
        """Whether something that all these nodes report may be passed to any client: one of them is trusted, or they
        belong to enough voting owners. If other nodes report something else, use `elect` instead."""
        return any(map(self.is_trusted, node_ids)) or len(self.by_owner(node_ids)) >= self.min_owners

    def by_owner(self, node_ids: Iterable[str]) -> dict[str, list[str]]:
        """The voting third parties among these nodes, grouped by owner."""
        groups: dict[str, list[str]] = {}
        for name in node_ids:
            if name in self.voters:
                groups.setdefault(self.owners[name], []).append(name)
        return groups

    def delegates(self, items: Mapping[str, Item], key: Callable[[Item], float]) -> dict[str, Item]:
        """Reduce `items`, which are by node id, to one for each voting owner, so that an owner with many nodes counts
        once. Each owner keeps its median item, ordered by `key`. Empty if there are fewer than `min_owners` owners."""
        groups = self.by_owner(items)
        if len(groups) < self.min_owners:
            return {}
        ordered = (sorted(names, key=lambda name: key(items[name])) for names in groups.values())
        medians = (names[len(names) // 2] for names in ordered)
        return {name: items[name] for name in medians}

    def deciding(self, items: Mapping[str, Item], key: Callable[[Item], float]) -> dict[str, Item]:
        """Select the `items`, which are by node id, that count towards a pool's median. These are the trusted nodes'
        items. If there are none, each voting owner contributes its median item, ordered by `key`."""
        trusted = {name: item for name, item in items.items() if self.is_trusted(name)}
        return trusted or self.delegates(items, key)

    def greatest_confirmed(self, claims: Mapping[str, int]) -> int | None:
        """The greatest number in `claims`, which are by node id, that can be believed; None if there is none. A number
        is believed if a trusted node reports it, or if `min_owners` voting owners report at least as much."""
        by_owner = sorted(
            (max(claims[name] for name in names) for names in self.by_owner(claims).values()), reverse=True
        )
        trusted = [claim for name, claim in claims.items() if self.is_trusted(name)]
        return max((*trusted, *by_owner[self.min_owners - 1 :]), default=None)

    def elect(self, values: Mapping[str, Value], asked: Collection[str] | None = None) -> Value | None:
        """Hold a vote among the nodes' `values`, which are by node id, and return the winner; None if no value wins.
        Third parties can break a tie between trusted nodes, but never overrule them.

        `asked` has the ids of all nodes that were asked, including those that returned no value."""
        if asked is None:
            asked = values
        trusted = [name for name in asked if self.is_trusted(name)]
        trusted_values = [values[name] for name in trusted if name in values]
        if (winner := _majority(trusted_values, len(trusted))) is not None:
            return winner
        winner = self._elect_by_owner(values, asked)
        if trusted_values and winner not in trusted_values:
            return None
        return winner

    def _elect_by_owner(self, values: Mapping[str, Value], asked: Collection[str]) -> Value | None:
        groups = self.by_owner(asked).values()
        choices = (
            _majority([values[name] for name in names if name in values], len(names)) for names in groups
        )
        votes = [choice for choice in choices if choice is not None]
        if len(votes) < self.min_owners:
            return None
        return _majority(votes, len(groups))


def _majority(votes: Collection[Value], electors: int) -> Value | None:
    """The winner among `votes`; None if there is none. A value wins if all cast votes are for it, or if it has more
    than half of the `electors`, the number of possible votes."""
    for value, count in Counter(votes).most_common(1):
        if count == len(votes) or 2 * count > electors:
            return value
    return None
