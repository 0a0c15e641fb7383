"""Gathers what it takes to judge the results of one pool."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from typing import NamedTuple

from nodegate.common.model import Heights
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.relay.guards import Guards
from nodegate.relay.jsonrpc import json_field
from nodegate.relay.members import MembersFile
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.results.gaps import Query


class Pools(Guards):
    """The pools' policies, with what this process knows about their nodes."""

    def __init__(self, paths: Paths) -> None:
        super().__init__(paths.map_file(GUARD))
        self.members = MembersFile(paths.members)
        self.doubts: defaultdict[str, Doubts] = defaultdict(Doubts)


class Results(NamedTuple):
    """One of the `pools`. Its `heights` are read only for a method that has rules."""

    pools: Pools
    pool: str
    heights: Callable[[], Heights]

    @property
    def doubts(self) -> Doubts:
        return self.pools.doubts[self.pool]

    def query(self, call: bytes, decision: Decision | None, *, only_partial: bool = False) -> Query | None:
        """None unless the method's results depend on what a node keeps, or with `only_partial`, may lack a part."""
        if not (by_method := self.pools.result_rules(self.pool)):
            return None
        method = decision.call.method if decision else str(json_field(call, "method"))
        rules = by_method.get(method)
        if rules is None or not (rules.is_partial or rules.history or rules.state_index):
            return None
        if only_partial and not rules.is_partial:
            return None
        return Query(
            method,
            rules,
            json_field(call, "params"),
            self.heights(),
            self.pools.members.of(self.pool).holdings,
        )
