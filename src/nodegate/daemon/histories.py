"""Stores across restarts how much history each node keeps, and which nodes are behind.

After a power cut, the gateway is usually back before its best node. It must still know what the other nodes lack."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Literal

import msgspec

from nodegate.base.files.private import read_private, set_aside, write_private
from nodegate.daemon.consensus import url_digest
from nodegate.errors import Unavailable
from nodegate.health.facts import ReconcileFacts
from nodegate.model import Instant, Node, NodeHealth, Reading, Routing, Status
from nodegate.model.lanes import HISTORY_FEATURES, HISTORY_LANE, Lanes, backend_name
from nodegate.model.reach import Reach
from nodegate.model.runtime_maps import HOLDINGS
from nodegate.planner.holdings import is_up

log = logging.getLogger("nodegate.daemon")

MAX_NODES = 10_000
"""The maximum number of stored nodes; the oldest records are dropped first. A removed node's record stays, because its
discovery source may only be late."""

SAVE_INTERVAL = 600.0
"""Seconds between two writes while nothing changes but the heights at which nodes prune."""


class _History(msgspec.Struct, frozen=True, omit_defaults=True):
    """How much old blockchain data a node keeps: the fields of its probe result (`Reading`) that are saved across
    restarts."""

    height: int | None = None
    features: tuple[str, ...] | None = None
    pruned: int | None = None
    first_block: int | None = None
    first_receipt: int | None = None
    first_indexed: int | None = None
    first_object: int | None = None
    has_state_index: bool | None = None
    may_have_more: bool = False
    state: Reach | None = None
    transactions: Reach | None = None
    blobs: Reach | None = None

    @property
    def outline(self) -> tuple[object, ...]:
        """A summary of which types of old data the node keeps, without the exact heights that routine pruning advances.
        When the summary changes, the node's record is saved at once."""
        starts = (self.pruned, self.first_block, self.first_receipt, self.first_indexed, self.first_object)
        reaches = (self.state, self.transactions, self.blobs)
        searches = (each and (each.is_known, each.lost is None, each.is_final) for each in reaches)
        return (*map(bool, starts), *searches, self.has_state_index, self.may_have_more)


class _Record(msgspec.Struct, frozen=True):
    url_digest: str
    history: _History


class _Lag(msgspec.Struct, frozen=True):
    """A node's `NodeHealth.missed`."""

    url_digest: str
    missed: float


class _Document(msgspec.Struct, omit_defaults=True):
    version: Literal[1]
    nodes: dict[str, _Record]
    lags: dict[str, _Lag] = {}


def _lacks_blobs(reading: Reading | None) -> bool:
    return reading is not None and reading.blobs is not None and reading.blobs.lost is not None


class HistoryMemory:
    """Saves across restarts how much old data each node keeps, for the pools whose nodes differ in that. The attribute
    `faults` says why the file cannot be written."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._records: dict[str, _Record] = {}
        self._lags: dict[str, _Lag] = {}
        self._unclaimed_lags: dict[str, _Lag] = {}  # those of nodes that have not been listed since the start
        self._awaited: set[str] = set()
        self._saved_at = -math.inf
        self.faults: tuple[str, ...] = ()

    def load(self) -> None:
        """Read from disk how much old data each node keeps; blocks. An unreadable file is renamed and ignored."""
        try:
            if (text := read_private(self._file)) is not None:
                document = msgspec.json.decode(text, type=_Document)
                self._records, self._lags = document.nodes, document.lags
                self._unclaimed_lags = dict(document.lags)
        except (Unavailable, ValueError) as error:
            log.error(
                "%s cannot be read (%s); what a node keeps is unknown until it responds", self._file, error
            )
            with suppress(OSError):
                set_aside(self._file)

    def with_lags(self, facts: ReconcileFacts) -> ReconcileFacts:
        """Give each node that was behind before the start a first health that says so."""
        behind = {
            node.id: NodeHealth(
                node_id=node.id,
                status=Status.UNKNOWN,
                since=facts.now,
                reasons=("not probed yet",),
                missed=Instant(lag.missed),
            )
            for node in (facts.inventory.nodes if self._unclaimed_lags else ())
            if (lag := self._unclaimed_lags.pop(node.id, None)) and lag.url_digest == url_digest(node)
        }
        if not behind:
            return facts
        return replace(facts, health=replace(facts.health, nodes={**behind, **facts.health.nodes}))

    def recall(self, facts: ReconcileFacts) -> Mapping[str, Reading]:
        """Stand-in probe results that say how much old data a node keeps, by node id. They are the saved ones, for the
        nodes that have not responded or served since the start.

        When a pool first goes into service, nearby nodes may respond before a distant archive node. So until its first
        probe ends, an operator's own node without a saved result counts as keeping an unknown amount. A node that joins
        later does not affect the pool before its first probe."""
        for pool, nodes in facts.index.pools.items():
            if not any((backend_name(pool), node.id) in facts.running.servers for node in nodes):
                self._awaited.update(
                    node.id for node in nodes if not node.is_third_party and not node.is_provider
                )
        if self._awaited:
            self._awaited &= {node.id for node in facts.inventory.nodes} - facts.observations.keys()
        return dict.fromkeys(self._awaited, Reading(history_failed=True)) | {
            node.id: Reading(**msgspec.structs.asdict(record.history))
            for node in (facts.inventory.nodes if self._records else ())
            if (record := self._records.get(node.id))
            if facts.last_reading_of(node.id) is None
            or (backend_name(node.pool), node.id) not in facts.running.servers
            if record.url_digest == url_digest(node)
        }

    async def save(self, facts: ReconcileFacts, lanes: Lanes, routing: Routing) -> None:
        """Save how much old data each node keeps, if the saved records are out of date. After a failure, the next call
        retries."""
        is_due = not 0 <= facts.now - self._saved_at < SAVE_INTERVAL
        changed = {}
        for node in self._nodes_to_store(facts, lanes, routing):
            if is_up(routing, node.pool, node.id) and (reading := facts.reading_of(node.id)):
                history = msgspec.convert(reading, _History, from_attributes=True)
                known = self._records.get(node.id)
                if is_due or known is None or known.history.outline != history.outline:
                    changed[node.id] = _Record(url_digest(node), history)
        lags = self._unclaimed_lags | dict(self._current_lags(facts))
        if changed or lags != self._lags:
            await self._write(dict(list((self._records | changed).items())[-MAX_NODES:]), lags)
            if changed and is_due and not self.faults:
                self._saved_at = facts.now

    def _current_lags(self, facts: ReconcileFacts) -> Iterator[tuple[str, _Lag]]:
        """Yield the nodes that are behind. A saved record stays until its node has passed it, which saves a write for
        each new block."""
        for node in facts.inventory.nodes:
            if (health := facts.health.nodes.get(node.id)) and health.missed is not None:
                lag = _Lag(url_digest(node), health.missed)
                saved = self._lags.get(node.id, lag)
                holds = saved.url_digest == lag.url_digest and saved.missed > (health.head_time or 0)
                yield node.id, saved if holds else lag

    def _nodes_to_store(self, facts: ReconcileFacts, lanes: Lanes, routing: Routing) -> Iterator[Node]:
        """Yield the nodes whose extent of old data must be saved: those in pools whose nodes keep different amounts,
        and those that have a saved record already."""
        for pool, own in lanes.items():
            nodes = facts.index.pools.get(pool, ())
            backends = [
                backend_name(pool, lane)
                for lane in (HISTORY_LANE, *HISTORY_FEATURES)
                if lane in own and own[lane].feature
            ]
            is_unequal = pool in routing.maps.get(HOLDINGS, ()) or any(
                (backend, node.id) in routing.servers for backend in backends for node in nodes
            )
            if backends:
                is_unequal = is_unequal or any(_lacks_blobs(facts.reading_of(node.id)) for node in nodes)
                yield from (node for node in nodes if is_unequal or node.id in self._records)

    async def _write(self, records: dict[str, _Record], lags: dict[str, _Lag]) -> None:
        try:
            await asyncio.to_thread(
                write_private, self._file, msgspec.json.encode(_Document(1, records, lags))
            )
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._records, self._lags = records, lags
            self.faults = ()
