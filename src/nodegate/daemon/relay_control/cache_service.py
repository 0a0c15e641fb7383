"""The daemon's part of the cache: publishes the pools' state, deletes untrustworthy entries, and enforces the size
limit."""

from __future__ import annotations

import asyncio
import logging
import math
import socket
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from nodegate.base.pace import Sleep
from nodegate.daemon.relay_control import cache_sources
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.health.facts import ReconcileFacts
from nodegate.model import Heights, Instant, Node
from nodegate.monitoring.telemetry.events import Event, Kind, event
from nodegate.policy.active import ActivePolicy
from nodegate.relay.cache import reports
from nodegate.relay.cache.backend import Backend, Selection, Usage, node_id_of
from nodegate.relay.cache.state import (
    CacheState,
    Location,
    PoolState,
    StateFile,
    cache_directory,
)
from nodegate.relay.cache.store import open_backend
from nodegate.relay.cache.writer import mark_deletion
from nodegate.relay.known_calls import LOGS
from nodegate.settings.cache import CacheSettings
from nodegate.trust.disputes import Disputes
from nodegate.views.cache import PersistentFigures

log = logging.getLogger("nodegate.cache")

EVENT_INTERVAL = 60.0
"""The minimum seconds between two events about the same mismatch between a cached result and a node's result."""

MAINTENANCE_INTERVAL = 2.0
"""Seconds between two rounds of cache maintenance."""


class CacheService:
    """The daemon's side of the persistent cache. `policies` returns the active policies, and `emit` records an event.
    `fault` says why the cache cannot be used, if so."""

    def __init__(
        self,
        settings: CacheSettings,
        state_directory: Path,
        policies: Callable[[], Sequence[ActivePolicy]],
        emit: Callable[[Event], None] = lambda _: None,
    ) -> None:
        self._settings = settings
        self._emit = emit
        self._directory = cache_directory(state_directory)
        self._location = Location(
            url=settings.url.get_secret_value() if settings.url else None,
            max_bytes=settings.max_size_mb * 2**20,
            gateway=f"{socket.gethostname()}:{state_directory}",
        )
        self._backend: Backend = open_backend(self._directory, self._location)
        self._policies = policies
        self._file = StateFile(self._directory)
        # Continue from the state saved before the restart. It shows which nodes have been removed since, and which
        # deletions of cache entries are unfinished.
        previous = self._file.read(max_age=math.inf) or CacheState(location=self._location, pools={})
        self._pools = dict(previous.pools)
        self._nodes = previous.nodes
        self._purging = previous.purging
        paths = Paths(directory=state_directory.absolute() / "haproxy")
        self._disputes = Disputes(paths.evidence_socket, previous.verdicts)
        self._wrong: frozenset[str] = frozenset()
        self._deletions: dict[Selection, str] = {}  # each with its reason
        self._mismatches: Counter[str] = Counter()  # by pool
        self._now = Instant(0.0)  # the time of the last reconciliation
        self._reported_at: dict[reports.Mismatch, float] = {}
        self._backend_fault = self._file_fault = ""

    @property
    def fault(self) -> str:
        return self._backend_fault or self._file_fault

    def with_verdicts(self, facts: ReconcileFacts) -> ReconcileFacts:
        """Return `facts` with the disagreements between nodes that the cache has found added to each pool, for alerts
        and routing."""
        if not self._disputes.verdicts:
            return facts
        views = dict(facts.health.pools)
        for each in self._policies():
            for pool in views.keys() & each.pools:
                consensus = self._disputes.apply(pool, each.loaded.policy, views[pool].consensus)
                views[pool] = replace(views[pool], consensus=consensus)
        return replace(facts, health=replace(facts.health, pools=views))

    async def update(self, facts: ReconcileFacts, heights: Mapping[str, Heights]) -> dict[str, Heights]:
        """After a reconciliation, write the file that tells the relay what it may cache. Returns the pools' `heights`,
        each with its highest cacheable block filled in."""
        policies = {
            pool: each.loaded.policy
            for each in self._policies()
            if self._settings.enabled and cache_sources.cacheable_methods(each.loaded.policy)
            for pool in each.pools
        }
        members = {pool: nodes for pool, nodes in facts.index.pools.items() if pool in policies}
        pools = {}
        for pool, policy in policies.items():
            before = self._pools.get(pool)
            identity = before.identity if before else None
            state = cache_sources.pool_state(
                pool,
                policy,
                members.get(pool, ()),
                facts,
                identity,
                trust_providers=self._settings.trust_single_node,
            )
            if state is not None:
                pools[pool] = self._disputes.restrict(state)
                self._plan_deletions(pool, before, state)
        self._pools = pools
        self._now = facts.now
        self._track_nodes([node for nodes in members.values() for node in nodes], facts)
        self._disputes.retain(pools, self._nodes)
        await asyncio.to_thread(self._publish, self._state())
        finalized: dict[str, int | None] = {}
        if not self.fault:
            finalized = self._finalized()
        return {pool: replace(each, cacheable=finalized.get(pool)) for pool, each in heights.items()}

    async def run(self, sleep: Sleep = asyncio.sleep) -> None:
        while True:
            if self._pools or (self._settings.enabled and self._purging):
                await self.maintain()
            await sleep(MAINTENANCE_INTERVAL)

    async def run_disputes(self, sleep: Sleep = asyncio.sleep) -> None:
        """Settle disputes until cancelled. This is a separate task from `run`, because a slow node must not delay
        deletions."""
        while True:
            await sleep(MAINTENANCE_INTERVAL)
            if self._pools and self._now:
                await self.settle()

    async def settle(self) -> None:
        """Judge the disagreements between nodes that the relay has reported. If a node is wrong, queue the deletion of
        its cache entries for that method.

        Entries that a second node has confirmed are deleted too, because that node may have had the same fault."""
        reported = await asyncio.to_thread(reports.take, self._directory, reports.Dispute)
        for verdict in await self._disputes.settle(reported, self._pools, self._now):
            dispute = verdict.dispute
            text = f"{', '.join(sorted(map(node_id_of, verdict.wrong)))}: {verdict.text}"
            log.warning("pool %s: %s", dispute.pool, text)
            self._deletions[
                Selection(pool=dispute.pool, method=dispute.query.method, nodes=verdict.wrong)
            ] = text

    def close(self) -> None:
        self._backend.close()

    async def maintain(self) -> None:
        """Do one round of cache maintenance: report the cached results that a recheck has contradicted, delete
        untrustworthy entries, and shrink the cache if space is short."""
        for mismatch in await asyncio.to_thread(reports.take, self._directory, reports.Mismatch):
            self._report(mismatch)
        try:
            await asyncio.to_thread(self._backend.shrink)
            if self._backend_fault:
                log.info("the persistent cache is available again")
            self._backend_fault = ""
            await self._delete_untrusted()
        except Unavailable as error:
            if not self._backend_fault:
                log.warning("the persistent cache is bypassed: %s", error)
            self._backend_fault = str(error)

    async def figures(self) -> PersistentFigures | None:
        """The cache's size, entry counts and fault; None if it is disabled. Implements
        `nodegate.components.PersistentCache`."""
        if not self._settings.enabled:
            return None
        usage = Usage(sizes={}, counts={}, limit=self._location.max_bytes)
        fault = self.fault
        if self._pools and not self._backend_fault:
            try:
                usage = await asyncio.to_thread(self._backend.usage)
            except Unavailable as error:
                fault = str(error)
        return PersistentFigures(
            shared=self._location.url is not None,
            fault=fault,
            limit=usage.limit,
            sizes=usage.sizes,
            counts=usage.counts,
            finalized=self._finalized(),
            mismatches={pool: self._mismatches[pool] for pool in self._pools},
        )

    async def purge(self, method: str | None, text: str | None, node: str | None = None) -> int:
        """Delete the matching entries, and return their number. Implements `nodegate.components.PersistentCache`."""
        if not self._pools:
            return 0
        nodes = None if node is None else frozenset({node})
        selection = Selection(method=method, text=text, nodes=nodes)
        return await asyncio.to_thread(self._delete_now, selection)

    def _finalized(self) -> dict[str, int | None]:
        return {
            pool: state.finalized.height if state.finalized else None for pool, state in self._pools.items()
        }

    def _track_nodes(self, cached: Sequence[Node], facts: ReconcileFacts) -> None:
        """Queue the deletion of the cache entries from nodes that were removed, or have just been proven wrong.
        `cached` has the nodes of all pools that use the cache."""
        if not self._settings.enabled:
            return
        inventory = facts.inventory
        self._nodes |= frozenset(map(cache_sources.label_of, cached))
        is_complete = inventory.nodes and all(source.read_at is not None for source in inventory.sources)
        if self._nodes and is_complete:
            removed = self._nodes - frozenset(map(cache_sources.label_of, inventory.nodes))
            self._nodes -= removed
            self._purging |= removed
        wrong = frozenset(
            cache_sources.label_of(node) for node in cached if cache_sources.has_wrong_data(node, facts)
        )
        self._purging |= wrong - self._wrong
        self._wrong = wrong

    def _plan_deletions(self, pool: str, before: PoolState | None, state: PoolState) -> None:
        if before is None:
            return
        if before.identity != state.identity:
            # The pool is on another chain now, so delete the old chain's entries. In a shared cache server, delete only
            # those from this gateway's nodes, because other gateways may still be on the old chain.
            nodes = self._nodes if self._location.url else None
            selection = Selection(pool=pool, identity=before.identity, nodes=nodes)
            self._deletions[selection] = f"pool {pool} has another chain"
        for node, source in state.sources.items():
            if source.first_logs and node in before.sources and before.sources[node].first_logs == 0:
                selection = Selection(pool=pool, method=LOGS, nodes=frozenset({source.label}))
                self._deletions[selection] = f"{node} lacks old logs"

    def _report(self, mismatch: reports.Mismatch) -> None:
        self._mismatches[mismatch.pool] += 1
        node = node_id_of(mismatch.node)
        outcome = "the entry was deleted"
        if mismatch.is_retraction:
            outcome = f"all entries of that method from {node} are deleted"
            selection = Selection(
                pool=mismatch.pool, method=mismatch.method, nodes=frozenset({mismatch.node})
            )
            self._deletions[selection] = mismatch.text
        now = self._now
        self._reported_at = {each: at for each, at in self._reported_at.items() if now - at < EVENT_INTERVAL}
        if mismatch not in self._reported_at:
            self._reported_at[mismatch] = now
            text = f"{mismatch.text}; {outcome}"
            subject = f"pool/{mismatch.pool}"
            self._emit(event(now, Kind.CACHE_MISMATCH, subject, text, method=mismatch.method, node=node))

    def _state(self) -> CacheState:
        return CacheState(
            location=self._location,
            pools=dict(self._pools),
            nodes=self._nodes,
            purging=self._purging,
            verdicts=self._disputes.verdicts,
            trust_single_node=self._settings.trust_single_node,
            combine_log_ranges=self._settings.combine_log_ranges,
        )

    def _publish(self, state: CacheState) -> None:
        try:
            if state.pools or state.nodes or state.purging:
                self._file.write(state)
            else:
                self._file.withdraw()
            self._file_fault = ""
        except OSError as error:
            self._file_fault = f"{self._directory} cannot be written: {error.strerror}"

    async def _delete_untrusted(self) -> None:
        for selection, reason in list(self._deletions.items()):
            await self._delete(selection, reason)
            del self._deletions[selection]
        if labels := self._purging:
            # Wait before deleting, so that entries that the relay is still checking are stored first, and get deleted
            # too.
            await asyncio.sleep(MAINTENANCE_INTERVAL)
            names = ", ".join(sorted(map(node_id_of, labels)))
            await self._delete(Selection(nodes=labels), f"removed, replaced or wrong: {names}")
            self._purging -= labels

    async def _delete(self, selection: Selection, reason: str) -> None:
        if count := await asyncio.to_thread(self._delete_now, selection):
            log.info("%d cache entries deleted (%s)", count, reason)

    def _delete_now(self, selection: Selection) -> int:
        mark_deletion(self._directory)
        return self._backend.delete(selection)
