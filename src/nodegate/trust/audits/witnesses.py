"""Chooses the nodes that repeat an audited call, the witnesses."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import islice
from random import Random
from statistics import fmean

from nodegate.model.holdings import Availability, Need, availability
from nodegate.relay.members import Members
from nodegate.trust.audits.messages import BLOCKS, AuditedPool
from nodegate.trust.audits.pruning import is_before_history

MAX_TRUSTED_WITNESSES = 3

MAX_OWNER_WITNESSES = 15
"""The most third parties on which one audit repeats a call, so that they can vote on its result. With this many, a
few colluding owners cannot be the majority, either by chance or by claiming the longest history."""

MAX_SEARCHED = 3
"""The most trusted nodes, and the most third parties, that an audit searches for data that its first witness lacks."""


@dataclass(frozen=True, kw_only=True)
class Witnesses:
    """The nodes that can audit the node `suspect`. They are healthy, and are trusted or belong to other owners who have
    a vote."""

    suspect: str
    pool: AuditedPool
    members: Members
    random: Random

    def first(self) -> list[str]:
        """Choose the nodes with which an audit begins: trusted ones or, if none is available, those of other owners."""
        nodes = self._shuffled(self._trusted())
        # Providers come last, because they may bill the call.
        nodes.sort(key=lambda node: self.pool.coverage(node).is_provider)
        return nodes[:MAX_TRUSTED_WITNESSES] or self.third_parties()

    def third_parties(self) -> list[str]:
        """Choose one node each from a random set of other owners. Owners on probation are left out, unless the pool has
        too few others."""
        groups = self.by_owner()
        chosen = self.random.sample(groups, min(len(groups), MAX_OWNER_WITNESSES))
        return [self.random.choice(nodes) for nodes in chosen]

    def further(self, asked: str, need: Need | None) -> list[str]:
        """Choose the nodes to search for data that the node `asked` lacks: a few trusted ones, then a few of other
        owners. They must have the history in `need` or, if that is None, more history than `asked`."""

        def may_have_data(node: str) -> bool:
            return self.has_data(node, need) if need else not self.keeps_all_of(asked, node)

        trusted = self._trusted_beside(asked)
        owners = self._owners_beside(asked)
        chosen = [
            *islice(filter(may_have_data, trusted), MAX_SEARCHED),
            *islice(filter(may_have_data, owners), MAX_SEARCHED),
        ]
        if chosen or need:
            return chosen
        # No node is known to keep more history than the one already asked. Try one more anyway, because the probes do
        # not reveal every gap, such as an index that is disabled or lagging.
        return [*trusted, *owners][:1]

    def panel_of(self, witness: str) -> list[str]:
        """List the nodes that vote on an audited result, beginning with `witness`. If that node is trusted, the others
        are too. Otherwise each belongs to a different owner."""
        if self.members.trust.is_trusted(witness):
            return [witness, *self._trusted_beside(witness)][:MAX_TRUSTED_WITNESSES]
        return [witness, *self._owners_beside(witness)][:MAX_OWNER_WITNESSES]

    def by_owner(self) -> list[list[str]]:
        """Group the available nodes by owner, leaving out the audited node's owner."""
        trust = self.members.trust
        groups = trust.by_owner(filter(self._is_available, trust.owners))
        groups.pop(trust.owners[self.suspect], None)
        return list(groups.values())

    def has_data(self, witness: str, need: Need) -> bool:
        """Whether the node `witness` keeps as much of the history in `need` as any other node. Nodes of the audited
        node's owner are left out of the comparison, so that this owner cannot escape blame by claiming to run the only
        archive."""
        servers = self.members.servers
        owners = self.members.trust.owners
        suspects = {servers.get(node) for node, owner in owners.items() if owner == owners[self.suspect]}
        holdings = {server: own for server, own in self.members.holdings.items() if server not in suspects}
        return availability(need, [servers[witness]], holdings) is Availability.HAS

    def is_outdone(self, witness: str) -> bool:
        """Whether another owner's node claims to keep far older blocks than the node `witness`. The claim may be
        unconfirmed: routing would ignore it, but an audit can test it by asking that node."""
        starts = (self.pool.coverage(node).starts.get(BLOCKS) for node in self._owners_beside(witness))
        coverage = self.pool.coverage(witness)
        return any(start is not None and is_before_history(start, coverage) for start in starts)

    def keeps_all_of(self, node: str, other: str) -> bool:
        return self.pool.coverage(node).keeps_all_of(self.pool.coverage(other))

    def has_trusted_equal(self, nodes: Collection[str]) -> bool:
        """Whether a trusted node keeps all the history that these nodes keep."""
        return any(all(self.keeps_all_of(trusted, node) for node in nodes) for trusted in self._trusted())

    def _is_available(self, node: str) -> bool:
        return node in self.members.servers and node in self.pool.nodes

    def _trusted(self) -> list[str]:
        return list(filter(self._is_available, self.members.trust.trusted))

    def _trusted_beside(self, witness: str) -> list[str]:
        return self._by_history(node for node in self._trusted() if node != witness)

    def _owners_beside(self, witness: str) -> list[str]:
        """List one node per owner: the one with the longest history. The owners of the audited node and of the node
        `witness` are left out."""
        groups = (nodes for nodes in self.by_owner() if witness not in nodes)
        return self._by_history(self._by_history(nodes)[0] for nodes in groups)

    def _by_history(self, nodes: Iterable[str]) -> list[str]:
        """Sort nodes by the length of their history, the longest first and unknown ones last. Ties are random."""

        def start_of(node: str) -> float:
            starts = self.pool.coverage(node).starts
            return fmean(starts.values()) if starts else math.inf

        return sorted(self._shuffled(nodes), key=start_of)

    def _shuffled(self, nodes: Iterable[str]) -> list[str]:
        shuffled = sorted(nodes)
        self.random.shuffle(shuffled)
        return shuffled
