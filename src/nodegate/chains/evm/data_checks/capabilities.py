"""Schedules and runs the capability probes of a pool's EVM nodes.

These probes find what nodes do not report: how far back they have logs, and whether they honour the block parameter.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import inf

from nodegate.chains.evm import capabilities as reads
from nodegate.chains.evm.data_checks.block_parameter import ParameterProbe, recent_block
from nodegate.chains.evm.data_checks.log_retention import LogLimit, LogSearch
from nodegate.health.consensus.schedule import (
    CALLS_PER_ROUND,
    MAX_BUDGET_ADVANCE,
    MAX_ROUND_NODES,
    ROUND_INTERVAL,
    Candidate,
    metered_interval,
)
from nodegate.kinds.data_checks import CheckedPool, DataChecks, NodeTest, StoredEntry
from nodegate.model import (
    LOG_WINDOW_BLOCKS,
    BlockParameter,
    Consensus,
    Instant,
    LogAbsence,
    LogWitness,
    Node,
    Seconds,
)

PROBE_INTERVAL = Seconds(8.0)
"""Seconds between two capability probes of a node. The interval grows in proportion in pools with more than
`MAX_ROUND_NODES` nodes."""

IDLE_DELAY = Seconds(300.0)
"""Seconds by which the daemon postpones capability probes in an idle pool."""

SEARCH_INTERVAL = Seconds(600.0)
"""Seconds until the search for a node's oldest logs is repeated if it found none. It is repeated sooner if the chain
has doubled its length."""

MAX_STEPS = 100
"""The most blocks that one probe queries in search of a node's oldest logs. The next probe continues the search."""
MAX_METERED_STEPS = 4
"""The most blocks that one probe queries in search of a node's oldest logs, if the node's provider limits or charges
for calls."""

BALANCE_CALLS = 5
"""The estimated number of calls in one test of whether a node honours the block parameter."""
CALLS_PER_STEP = 3
"""The estimated number of calls for each block in the search for a node's oldest logs."""
METERED_SLOWDOWN = 2
"""The factor by which probes of log retention and of the block parameter are slowed down on a provider with a quota. At
2, they use half as many calls as the comparisons of the provider's data with other nodes' do."""

DECLARED_LIMIT = "first_receipt"
"""The node option with which an operator declares the node's oldest block with logs, so that no search is needed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeCapabilities:
    """The progress and results of one node's capability probes: its log retention, and its use of the block
    parameter."""

    logs: LogSearch = field(default_factory=LogSearch)
    parameter: ParameterProbe = field(default_factory=ParameterProbe)
    due_at: float = -inf
    """The time at which the node's next capability probe is due."""
    searched_at: float = -inf
    """The time at which a search for the node's oldest logs last ended. It determines when a search that found no logs
    is repeated, and is updated at most once per `SEARCH_INTERVAL`."""

    @classmethod
    def of(cls, limit: LogLimit | None, block_parameter: BlockParameter | None) -> NodeCapabilities:
        """Build a node's probe state from its known log retention limit and handling of the block parameter. The next
        probe, which verifies them, is due at once."""
        return cls(logs=LogSearch(limit=limit), parameter=ParameterProbe(result=block_parameter))

    @property
    def conclusion(self) -> tuple[LogLimit | None, BlockParameter | None]:
        return self.logs.limit, self.parameter.result


_UNPROBED = NodeCapabilities()
"""The state of a node before its first capability probe. One instance is shared, because planning a probe looks up
every node of the pool, and there may be thousands."""


class Limitation(StoredEntry):
    """The stored finding for a node that lacks old logs or ignores the block parameter. It keeps such reads away from
    the node after the daemon restarts."""

    logs: LogLimit | None
    block_parameter: BlockParameter | None


class CapabilityProbes(DataChecks[NodeCapabilities]):
    """Tests each EVM node of a pool for how far back it has logs, and for whether it honours the block parameter of
    state reads."""

    stored = ("limitations", Limitation)
    has_stray_blooms = False
    """True if the chain's logs blooms are unreliable: no node has returned logs for a block whose bloom shows some."""
    _idle_providers: Mapping[str, Node] = {}

    def report(self, pool: CheckedPool, consensus: Consensus) -> Consensus:
        # When an idle backup provider starts serving clients, make its tests due at once, unless they count against a
        # quota.
        for name, node in self._idle_providers.items():
            if name not in pool.idle_providers and name in self.findings and metered_interval(node) is None:
                self.findings = {**self.findings, name: replace(self.findings[name], due_at=-inf)}
        self._idle_providers = pool.idle_providers
        limits = {name: each.logs.limit for name, each in self.findings.items()}
        parameters = {name: each.parameter.result for name, each in self.findings.items()}
        return replace(
            consensus,
            first_logs={name: each.at(pool.view.height or 0) for name, each in limits.items() if each},
            block_parameter={name: each for name, each in parameters.items() if each},
        )

    def reset(self) -> None:
        """Discard the progress of every node's tests of log retention and of the block parameter, and make them due at
        once. Their last results apply until there are new ones."""
        self.findings = {name: NodeCapabilities.of(*each.conclusion) for name, each in self.findings.items()}

    def save(self, finding: NodeCapabilities) -> Mapping[str, object] | None:
        limit, parameter = finding.conclusion
        lacks_logs = limit is not None and limit.first > 0
        is_limited = lacks_logs or parameter not in {None, BlockParameter.HONOURED}
        return {"logs": limit, "block_parameter": parameter} if is_limited else None

    def restore(self, entry: Limitation) -> NodeCapabilities:
        return NodeCapabilities.of(entry.logs, entry.block_parameter)

    def due_tests(self, pool: CheckedPool, running: Collection[str]) -> Iterator[NodeTest[NodeCapabilities]]:
        """Yield the probes of log retention and of the block parameter that should start now.

        In a new pool only one node is probed at first, because finding its oldest logs takes a costly binary search.
        For the other nodes, it is then usually enough to check that they return those logs too.
        """
        due_by = pool.link.now() - (IDLE_DELAY if pool.is_idle else 0.0)
        members = [each for each in pool.candidates if _can_afford(each.node)]
        idle = [each for each in members if each.node.id not in running]
        due = [each for each in idle if self._of(each.node.id).due_at <= due_by]
        due.sort(key=lambda each: (metered_interval(each.node) is not None, self._of(each.node.id).due_at))
        limit = MAX_ROUND_NODES if self.findings else 1
        for member in due[: max(0, limit - (len(members) - len(idle)))]:
            yield member.node, partial(self._probe, pool, member)

    async def _probe(self, pool: CheckedPool, member: Candidate) -> tuple[NodeCapabilities, bool]:
        """Probe how far back a node has logs, and whether it honours the block parameter."""
        node = member.node
        old = self._of(node.id)
        recent = recent_block(member.height, pool.settings.recent_state)
        read_balances = partial(reads.balances, account=old.parameter.account, recent=recent)
        parameter = old.parameter.after(await pool.link.ask(node.id, read_balances, can_wait=True))
        logs = self._resume_search(pool, member)
        steps = 0
        # The number of search steps depends on the provider's full quota, not on the smaller one that applies while it
        # is an idle backup. The search then finishes before a failover needs its result. A longer pause afterwards
        # makes up for the calls.
        is_metered = metered_interval(pool.idle_providers.get(node.id, node)) is not None
        while (
            steps < (MAX_METERED_STEPS if is_metered else MAX_STEPS) and (target := logs.target) is not None
        ):
            steps += 1
            read_logs = partial(
                reads.logs, target=target, head=member.height, trust_blooms=not self.has_stray_blooms
            )
            found = await pool.link.ask(node.id, read_logs, can_wait=True)
            if found is None or found is LogAbsence.FAILED:
                break
            logs = logs.after(found)
        new = self._after(node, logs, parameter, steps, pool.link.now())
        return new, new.conclusion != old.conclusion

    def _resume_search(self, pool: CheckedPool, member: Candidate) -> LogSearch:
        """Plan how a node's next probe looks for its oldest logs: by continuing an unfinished binary search, by
        verifying a known retention limit, or by starting a new search."""
        own = self._of(member.node.id)
        search = own.logs
        floor = max(1, member.reading.first_block or 0, member.reading.first_receipt or 0)
        if DECLARED_LIMIT in member.node.options:
            return LogSearch(limit=LogLimit.at_floor(floor))
        if search.target is not None:
            return search
        if search.missing is not None:
            return search.watching(search.missing, search.witness, floor, member.height)
        # Find the oldest logs that this node or a trusted one has returned: a node that has pruned nothing must have
        # them. Other third parties' logs are not used, because they could be invented.
        ejected = pool.state.disputes.ejected
        trusted = [node for node, *_ in pool.candidates if not node.is_third_party and node.id not in ejected]
        searches = [search, *(self._of(node.id).logs for node in trusted)]
        oldest = _oldest([each.witness for each in searches if each.witness is not None], floor)
        has_searched = search.witness is not None or pool.link.now() - own.searched_at < SEARCH_INTERVAL
        has_complete_peer = floor == 1 and any(each.witness and each.limit == LogLimit() for each in searches)
        if oldest is not None and has_searched:
            return search.watching(None, oldest, floor, member.height)
        if oldest is not None and has_complete_peer:
            earlier = max(floor, oldest.block.height - LOG_WINDOW_BLOCKS)
            return search.watching(earlier, oldest, floor, member.height)
        if has_searched and search.witness is None and member.height < 2 * search.head:
            return search
        return search.restarted(floor, member.height)

    def _after(
        self, node: Node, logs: LogSearch, parameter: ParameterProbe, steps: int, now: Instant
    ) -> NodeCapabilities:
        """Return a node's state with the results of a probe, and the time of its next one.

        - `steps`: the number of blocks that the probe queried for logs, which count against a provider's quota.
        """
        old = self._of(node.id)
        if (interval := metered_interval(node)) is not None:
            calls = BALANCE_CALLS + CALLS_PER_STEP * steps
            pause = METERED_SLOWDOWN * interval * calls / CALLS_PER_ROUND
        elif parameter.suspect is not None and old.parameter.suspect is None:
            pause = ROUND_INTERVAL
        else:
            pause = PROBE_INTERVAL * max(1.0, len(self.findings) / MAX_ROUND_NODES)
        new = replace(old, logs=logs, parameter=parameter, due_at=now + pause)
        if now - old.searched_at >= SEARCH_INTERVAL and logs.target is None and steps:
            new = replace(new, searched_at=now)
        return new

    def _of(self, node_id: str) -> NodeCapabilities:
        return self.findings.get(node_id, _UNPROBED)


def _can_afford(node: Node) -> bool:
    """Whether a node's quota, if it has one, is large enough for capability probes."""
    return (metered_interval(node) or 0.0) * METERED_SLOWDOWN <= MAX_BUDGET_ADVANCE


def _oldest(witnesses: Sequence[LogWitness], floor: int) -> LogWitness | None:
    retained = [each for each in witnesses if each.block.height >= floor]
    return min(retained, key=lambda each: each.block.height, default=None)
