"""The daemon's part of the cache: publishes the pools' state, deletes untrustworthy entries, and enforces the size limit."""

from __future__ import annotations

import asyncio
import logging
import math
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from msgspec.structs import replace as replace_fields

from nodegate.common.errors import Unavailable
from nodegate.common.model import WRONG_DATA_RULES, Heights, Node, Reading
from nodegate.common.settings import CacheSettings
from nodegate.core.facts import ReconcileFacts
from nodegate.core.policy.active import ActivePolicy
from nodegate.core.views.cache import PersistentFigures
from nodegate.relay.cache.backend import Backend, Selection, Usage
from nodegate.relay.cache.state import CacheState, Location, PoolState, StateFile, cache_directory
from nodegate.relay.cache.store import open_backend

log = logging.getLogger("nodegate.cache")

DISQUALIFYING_RULES = WRONG_DATA_RULES | {"chain"}
"""A node that fails one of these health rules has returned wrong data. All its entries are deleted."""

SUSPECT_SECONDS = 30.0
"""A fault may precede the first failed check. So the entries that a node supplied this long before are withheld."""

ACQUITTAL_TIMEOUT = 60.0
"""Seconds for the node to pass its checks again, as it does after a reorg. Otherwise those entries are deleted."""

MAINTENANCE_INTERVAL = 2.0
"""Seconds."""


class CacheService:
    """`policies` returns the active policies. `fault` says why the cache cannot be used, if so."""

    def __init__(
        self,
        settings: CacheSettings,
        state_directory: Path,
        policies: Callable[[], Sequence[ActivePolicy]],
    ) -> None:
        self._enabled = settings.enabled
        self._directory = cache_directory(state_directory)
        self._location = Location(
            url=settings.url.get_secret_value() if settings.url else None,
            max_bytes=settings.max_size_mb * 2**20,
            gateway=f"{socket.gethostname()}:{state_directory}",
        )
        self._backend: Backend = open_backend(self._directory, self._location)
        self._policies = policies
        self._file = StateFile(self._directory)
        previous = self._file.read(max_age=math.inf)  # with the deletions that an earlier run did not finish
        self._pools = dict(previous.pools) if previous else {}
        self._wrong: set[str] = set()
        self._obsolete: list[Selection] = []
        self._backend_fault = self._file_fault = ""

    @property
    def fault(self) -> str:
        return self._backend_fault or self._file_fault

    async def update(self, facts: ReconcileFacts, heights: Mapping[str, Heights]) -> dict[str, Heights]:
        """Publish the state after a reconciliation. Returns `heights` with the blocks that are cacheable."""
        methods = _cacheable_methods(self._policies()) if self._enabled else {}
        members: dict[str, list[Node]] = {pool: [] for pool, cacheable in methods.items() if cacheable}
        for node in facts.inventory.nodes:
            members.get(node.pool, []).append(node)
        health = facts.judgement.verdicts
        wrong = {
            node_id for node_id, each in health.items() if not DISQUALIFYING_RULES.isdisjoint(each.rules)
        }
        states = {
            pool: self._pool_state(pool, nodes, methods[pool], facts, wrong)
            for pool, nodes in members.items()
        }
        self._pools = {pool: state for pool, state in states.items() if state is not None}
        self._wrong = wrong
        await asyncio.to_thread(self._publish, CacheState(location=self._location, pools=dict(self._pools)))
        usable = {} if self.fault else self._pools
        return {
            pool: replace(each, cacheable=usable[pool].finalized if pool in usable else None)
            for pool, each in heights.items()
        }

    async def run(self) -> None:
        while True:
            if self._pools:
                await self.maintain()
            await asyncio.sleep(MAINTENANCE_INTERVAL)

    def close(self) -> None:
        self._backend.close()

    async def maintain(self) -> None:
        """Delete the entries of former chains and of faulty nodes, and shrink the cache if space has become short."""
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
        """See `nodegate.context.PersistentCache`."""
        if not self._enabled:
            return None
        usage, fault = Usage(sizes={}, counts={}, limit=self._location.max_bytes), self.fault
        if self._pools and not self._backend_fault:
            try:
                usage = await asyncio.to_thread(self._backend.usage)
            except Unavailable as error:
                fault = str(error)
        return PersistentFigures(
            shared=self._location.url is not None, fault=fault, limit=usage.limit, sizes=usage.sizes, counts=usage.counts,
            finalized={pool: state.finalized for pool, state in self._pools.items()},
        )  # fmt: skip

    async def purge(self, method: str | None, text: str | None) -> int:
        """See `nodegate.context.PersistentCache`."""
        if not self._pools:
            return 0
        return await asyncio.to_thread(self._backend.delete, Selection(method=method, text=text))

    def _pool_state(
        self, pool: str, nodes: list[Node], methods: dict[str, str], facts: ReconcileFacts, wrong: set[str]
    ) -> PoolState | None:
        """None until the pool's chain has been identified for the first time."""
        before, view = self._pools.get(pool), facts.judgement.pools.get(pool)
        consensus = view.consensus if view else None
        identity = (consensus and consensus.identity) or (before and before.identity)
        if not identity:
            return None
        if before and before.identity != identity:
            self._obsolete.append(Selection(pool=pool, identity=before.identity))
        verified = consensus.verified - wrong if consensus else frozenset()
        finalized = (
            consensus.finalized.height if consensus and consensus.identity and consensus.finalized else None
        )
        # Checks cannot keep a third party's node from lying about a single call, which all clients would then be served.
        own = [node.id for node in nodes if not node.is_third_party]
        heights = {
            node_id: facts.judgement.verdicts[node_id].height for node_id in own if node_id in verified
        }
        suspects = {
            node: since for node, since in (before.suspects if before else {}).items() if not since or node not in verified
        }  # fmt: skip
        for node_id in (before.sources.keys() if before else set()) - verified:
            observation = facts.observations.get(node_id)
            if observation is not None and isinstance(
                observation.outcome, Reading
            ):  # unreachable is not wrong
                suspects.setdefault(node_id, time.time() - SUSPECT_SECONDS)
        suspects |= {node.id: 0.0 for node in nodes if node.id in wrong and node.id not in self._wrong}
        return PoolState(
            identity=identity,
            finalized=finalized,
            methods=methods,
            sources={
                node: min(height, finalized or 0) for node, height in heights.items() if height is not None
            },
            first_blocks=_first_blocks(own, facts, before),
            suspects=suspects,
            paid=any(node.provider is not None and node.provider.counts_calls for node in nodes),
        )

    def _publish(self, state: CacheState) -> None:
        try:
            if state.pools:
                self._file.write(state)
            else:
                self._file.withdraw()
            self._file_fault = ""
        except OSError as error:
            self._file_fault = f"{self._directory} cannot be written: {error.strerror}"

    async def _delete_untrusted(self) -> None:
        while self._obsolete:
            count = await asyncio.to_thread(self._backend.delete, self._obsolete[0])
            log.info("pool %s has another chain: %d cache entries deleted", self._obsolete.pop(0).pool, count)
        deadline = time.time() - SUSPECT_SECONDS - ACQUITTAL_TIMEOUT
        due = [
            Selection(pool=pool, node=node, since=since)
            for pool, state in self._pools.items()
            for node, since in state.suspects.items()
            if since < deadline
        ]
        if due:
            await asyncio.sleep(MAINTENANCE_INTERVAL)  # for the relay's pending writes
        for selection in due:
            if count := await asyncio.to_thread(self._backend.delete, selection):
                log.info("%s has failed its checks: %d cache entries deleted", selection.node, count)
            with suppress(KeyError):  # the pool is gone
                state = self._pools[str(selection.pool)]
                rest = {node: since for node, since in state.suspects.items() if (node, since) != (selection.node, selection.since)}  # fmt: skip
                self._pools[str(selection.pool)] = replace_fields(state, suspects=rest)


def _first_blocks(node_ids: Sequence[str], facts: ReconcileFacts, before: PoolState | None) -> dict[str, int]:
    """`PoolState.first_blocks`. A node whose last probe has failed keeps its value."""
    first_blocks = {}
    for node_id in node_ids:
        first = before.first_blocks.get(node_id) if before else None
        observation = facts.observations.get(node_id)
        if observation is not None and isinstance(observation.outcome, Reading):
            first = observation.outcome.first_block
        if first:
            first_blocks[node_id] = first
    return first_blocks


def _cacheable_methods(policies: Sequence[ActivePolicy]) -> dict[str, dict[str, str]]:
    """`PoolState.methods` by pool."""
    methods: dict[str, dict[str, str]] = {}
    for each in policies:
        policy = each.loaded.policy
        paths = {name: path for name, method in policy.methods.items() if (path := policy.persisted(method))}
        methods |= dict.fromkeys(each.pools, paths)
    return methods
