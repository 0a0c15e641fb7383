"""Provides the context for checking whether a node's result is complete: the policy's rules for each method, the pool's
block heights, and how much history each node keeps."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.model import Heights
from nodegate.relay.guards import Guards
from nodegate.relay.members import MembersFile
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.results.gaps import Query


class Pools(Guards):
    """The relay's state for each pool: the guard with the pool's policy, the list of nodes, and a memo of the empty
    results that have turned out not to be caused by pruning."""

    def __init__(self, paths: Paths) -> None:
        super().__init__(paths.map_file(GUARD))
        self.members = MembersFile(paths.members)
        self.doubts: defaultdict[str, Doubts] = defaultdict(Doubts)


class Results(NamedTuple):
    """One pool's context for checking whether a result is complete: the policy's rules for each method, the block
    heights, and how much history each node keeps."""

    pools: Pools
    pool: str
    heights: Callable[[], Heights]
    """Returns the pool's block heights. It is a function, because most calls do not need them parsed."""

    @property
    def doubts(self) -> Doubts:
        return self.pools.doubts[self.pool]

    @property
    def rules(self) -> Mapping[str, ResultRules]:
        """The policy's rules for recognising an incomplete result, by method. Most methods have none."""
        return self.pools.result_rules(self.pool)

    def query(self, method: str, params: Any) -> Query | None:
        """Return a `Query`, which checks nodes' results for this call for missing data. Return None if the method's
        results need no such check."""
        rules = self.rules.get(method)
        if rules is None or not (rules.is_partial or rules.history or rules.state_index):
            return None
        return Query(method, rules, params, self.heights(), self.pools.members.of(self.pool).holdings)
