"""Gives access to what is needed to judge a pool's results: its policy's rules, its heights, and its nodes' data."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from nodegate.common.model import Heights
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.haproxy.contract.result_rules import ResultRules
from nodegate.relay.guards import Guards
from nodegate.relay.members import MembersFile
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.results.gaps import Query


class Pools(Guards):
    """The guards with all pools' policies, and what this relay process knows about the pools' nodes."""

    def __init__(self, paths: Paths) -> None:
        super().__init__(paths.map_file(GUARD))
        self.members = MembersFile(paths.members)
        self.doubts: defaultdict[str, Doubts] = defaultdict(Doubts)


class Results(NamedTuple):
    """The inputs for judging whether the results of one pool's nodes are complete."""

    pools: Pools
    pool: str
    heights: Callable[[], Heights]
    """Returns the pool's block heights. It is a function, because most calls do not need them parsed."""

    @property
    def doubts(self) -> Doubts:
        return self.pools.doubts[self.pool]

    @property
    def rules(self) -> Mapping[str, ResultRules]:
        """The policy's rules for judging results, by method. Most methods have none."""
        return self.pools.result_rules(self.pool)

    def query(self, method: str, params: Any) -> Query | None:
        """Prepare a call for the judging of its results. Return None unless they depend on what a node keeps."""
        rules = self.rules.get(method)
        if rules is None or not (rules.is_partial or rules.history or rules.state_index):
            return None
        return Query(method, rules, params, self.heights(), self.pools.members.of(self.pool).holdings)
