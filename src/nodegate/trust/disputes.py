"""Settles the disputes (differing results of nodes) that the relay's cache reports, and repeats each disputed call
until the nodes agree again."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path

from msgspec import structs

from nodegate.model import Consensus
from nodegate.model.lanes import HISTORY_FEATURES
from nodegate.policy.values import Policy
from nodegate.relay.cache.backend import node_id_of
from nodegate.relay.cache.compression import MAX_VALUE_BYTES
from nodegate.relay.cache.nodes import Nodes
from nodegate.relay.cache.proofs import Ruling, proofs_by_method
from nodegate.relay.cache.reports import Dispute, Verdict
from nodegate.relay.cache.state import PoolState
from nodegate.trust import rulings

log = logging.getLogger("nodegate.cache")

MAX_OPEN = 64
"""The maximum number of disagreements between nodes that are tracked at once, in all pools together. Further ones are
ignored."""

JURY_NODES = 3

MIN_REVIEW_INTERVAL = 10.0
MAX_REVIEW_INTERVAL = 300.0
"""The maximum seconds until a call on which nodes disagreed is repeated. Between the minimum and this, the interval is
a quarter of the disagreement's age."""

MAX_UNCONFIRMED = 3600.0
"""Seconds after which a disagreement between nodes is dropped if they no longer return results for the call, as after
pruning."""


class Disputes:
    """Tracks the calls for which nodes return different results, each with a verdict on which nodes are wrong.

    The argument `socket` leads to HAProxy's frontend `evidence`, through which the calls are repeated. `verdicts` are
    the ones saved before the daemon's restart."""

    def __init__(self, socket: Path, verdicts: Iterable[Verdict]) -> None:
        self._socket = socket
        proofs_by_method()  # loads their code now, because an upgrade may replace the files later
        self._open = {each.dispute.key: each for each in verdicts}

    @property
    def verdicts(self) -> tuple[Verdict, ...]:
        return tuple(self._open.values())

    def retain(self, pools: Mapping[str, PoolState], labels: Collection[str]) -> None:
        """Drop the tracked disagreements that are obsolete: their pool is gone or on another chain, or one of their
        nodes was removed or replaced. `labels` identifies the current nodes."""
        for key, verdict in list(self._open.items()):
            dispute = verdict.dispute
            is_on_chain = dispute.pool in pools and pools[dispute.pool].identity == dispute.identity
            if not is_on_chain or not all(label in labels for label in verdict.parties):
                del self._open[key]

    def apply(self, pool: str, policy: Policy, consensus: Consensus) -> Consensus:
        """Add the pool's tracked disagreements between nodes to its `consensus`. They become warnings for an alert
        (`doubts`), and types of old data that must not be routed to a node that is wrong (`gaps`)."""
        doubts = dict(consensus.doubts)
        gaps: dict[str, frozenset[str]] = {}
        # Put disagreements with a node proven wrong first, because the alert quotes only the first one.
        for verdict in sorted(self._open.values(), key=lambda each: not each.wrong):
            if verdict.dispute.pool != pool:
                continue
            for node in map(node_id_of, verdict.wrong or verdict.dispute.nodes):
                doubts[node] = (*doubts.get(node, ()), verdict.text)
            method = policy.methods.get(verdict.dispute.query.method)
            features = {HISTORY_FEATURES[lane] for lane in method.history_lanes} if method else set()
            for node in map(node_id_of, verdict.wrong):
                gaps[node] = gaps.get(node, frozenset()) | features
        return replace(consensus, doubts=doubts, gaps=gaps)

    def restrict(self, state: PoolState) -> PoolState:
        """Return the pool's cache `state` with each node marked with the methods for which it was proven wrong. For
        these methods, the cache neither stores the node's results nor accepts it as a confirmation."""
        if not self._open:
            return state
        sources = {
            node: structs.replace(source, wrong_methods=self._wrong_methods(source.label))
            for node, source in state.sources.items()
        }
        return structs.replace(state, sources=sources)

    async def settle(
        self, reported: Iterable[Dispute], pools: Mapping[str, PoolState], now: float
    ) -> list[Verdict]:
        """Judge the newly `reported` disagreements between nodes, and recheck the tracked ones that are due. Returns
        the verdicts in which a node has newly been proven wrong."""
        decided = {key for key, each in self._open.items() if each.wrong}
        for verdict in self.verdicts:
            if _is_due(verdict, now):
                await self._review(verdict, pools, now)
        for dispute in reported:
            is_known = any(dispute.query.method in self._wrong_methods(label) for label in dispute.nodes)
            if is_known or len(self._open) >= MAX_OPEN:
                continue
            new = Verdict(dispute=dispute, since=now, seen_at=now, reviewed_at=now)
            _, ruling = await self._ask(new, pools)
            if ruling is not None and (ruling.wrong or dispute.key not in self._open):
                self._open[dispute.key] = _ruled(new, ruling)
        return [each for key, each in self._open.items() if each.wrong and key not in decided]

    def _wrong_methods(self, label: str) -> frozenset[str]:
        return frozenset(each.dispute.query.method for each in self._open.values() if label in each.wrong)

    async def _review(self, verdict: Verdict, pools: Mapping[str, PoolState], now: float) -> None:
        key = verdict.dispute.key
        has_results, ruling = await self._ask(verdict, pools)
        if ruling is not None:
            self._open[key] = _ruled(structs.replace(verdict, seen_at=now, reviewed_at=now), ruling)
        elif has_results or now - verdict.seen_at > MAX_UNCONFIRMED:
            self._open.pop(key, None)
            log.info("pool %s: nodes no longer differ in %s", verdict.dispute.pool, verdict.dispute.subject)
        else:
            self._open[key] = structs.replace(verdict, reviewed_at=now)

    async def _ask(self, verdict: Verdict, pools: Mapping[str, PoolState]) -> tuple[bool, Ruling | None]:
        """Repeat a disputed call on the nodes that disagreed, plus tie-breakers. Returns whether all nodes that
        disagreed gave a result, and which nodes are wrong (None unless the results differ)."""
        dispute = verdict.dispute
        state = pools.get(dispute.pool)
        if state is None:
            return False, None
        client = Nodes(self._socket)
        nodes = {
            state.sources[node].label: partial(
                client.fetch, dispute.pool, state, node, spare_bytes=MAX_VALUE_BYTES
            )
            for node in _jury(verdict, state)
        }
        try:
            responses = await asyncio.gather(*(fetch(dispute.query) for fetch in nodes.values()))
            results = {label: each for label, each in zip(nodes, responses, strict=True) if each is not None}
            if not verdict.parties <= results.keys():
                return False, None
            return True, await rulings.settle(
                dispute.query, dispute.span.last, results, nodes, state.differences
            )
        finally:
            await client.close()


def _jury(verdict: Verdict, state: PoolState) -> list[str]:
    """The ids of the nodes on which to repeat a disputed call. The nodes that disagreed come first, then random
    tie-breakers that are not providers'. Only nodes that still claim to have the data qualify."""
    dispute = verdict.dispute
    able = [node for node in state.sources if state.retains(node, dispute.query.method, dispute.span)]
    parties = [node for node in able if state.sources[node].label in verdict.parties]
    others = [node for node in able if node not in parties and not state.sources[node].is_provider]
    random.shuffle(others)
    return [*parties, *others][:JURY_NODES]


def _is_due(verdict: Verdict, now: float) -> bool:
    interval = min(max(MIN_REVIEW_INTERVAL, (now - verdict.since) / 4), MAX_REVIEW_INTERVAL)
    return abs(now - verdict.reviewed_at) >= interval  # the clock may have been set back


def _ruled(verdict: Verdict, ruling: Ruling) -> Verdict:
    """Update a dispute's stored `verdict` with the `ruling` from repeating its call. An undecided ruling changes
    nothing, so a node still counts as wrong after the tie-breaking node has gone."""
    if not ruling.wrong:
        return verdict
    return structs.replace(verdict, wrong=ruling.wrong, evidence=ruling.evidence)
