"""Keeps count of what nodes behind providers are asked, over restarts of nodegate and of HAProxy."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from pathlib import Path
from typing import Literal

from pydantic import TypeAdapter, ValidationError

from nodegate.common.errors import BadDocument, Unavailable
from nodegate.common.model import (
    Counted,
    Granted,
    Instant,
    Inventory,
    Node,
    Observation,
    Running,
    SharedUsage,
    Usage,
)
from nodegate.common.model.runtime_maps import SECRETS
from nodegate.common.systemfile.private import read_private, set_aside, write_private
from nodegate.core.planner.quotas import granted
from nodegate.haproxy.config.providers.quotas import calls_of
from nodegate.haproxy.runtime.provider_counters import ProviderCounters

log = logging.getLogger("nodegate.daemon")

STORE_EVERY = 10.0
"""Seconds between two writes while only clients have asked: HAProxy's count since is added after a restart."""

NOTABLE = 0.01
"""The share of a quota that is written down at once: no more of it is forgotten when both programs are killed."""

LATELY = 3.0
"""Seconds for which a refusal counts as a sign that a node gets more than its provider grants."""


class Quotas:
    """The usage of all nodes with a provider. `shared` tells what the gateways of a cluster know of each other's."""

    def __init__(self, file: Path, counters: ProviderCounters) -> None:
        self._file = file
        self._counters = counters
        self._ledger: UsageLedger | None = None
        self._stored: tuple[UsageLedger, Mapping[str, int]] | None = None
        self._stored_at = Instant(-inf)
        self._storing: asyncio.Task[None] | None = None
        self._probes: Counter[str] = Counter()
        self.faults: tuple[str, ...] = ()
        self.shared: Callable[[], SharedUsage] = SharedUsage

    @property
    def own(self) -> Mapping[str, Usage]:
        """What this gateway has asked, by node."""
        return {} if self._ledger is None else self._ledger.usage

    def observed(self, observation: Observation) -> None:
        self._probes[observation.node_id] += observation.calls

    async def look(self, inventory: Inventory, running: Running, now: Instant) -> Granted:
        """What the nodes may get now. Raises Unavailable when HAProxy does not answer."""
        nodes = [node for node in inventory.nodes if node.provider is not None]
        if not nodes and not running.routing.maps.get(SECRETS):
            self._probes.clear()
            return Granted()
        if self._ledger is None:
            self._ledger = await asyncio.to_thread(self._load)
        counters, left = await self._counters.read()
        rests = {name: Instant(now + seconds) for name, seconds in left.items()}
        self._ledger = self._ledger.settled(counters, now)
        if any(self._probes[node.id] for node in nodes):
            self._stored_at = Instant(-inf)  # HAProxy's counters would not tell of them after a restart
        for node in nodes:
            self._ledger = self._ledger.plus(node.id, self._probes.pop(node.id, 0), now)
        self._probes.clear()
        mine = f"|{running.pid}"
        counted = {
            key.removesuffix(mine): count.taken for key, count in counters.items() if key.endswith(mine)
        }
        found = granted(inventory.nodes, self.own, self.shared(), counted, rests, now)
        unsent = {
            node.id: found.limits[node.id] - counted.get(node.id, 0)
            for node in nodes
            if node.id in found.limits
        }
        if any(_has_spent_much(node, self._stored[1] if self._stored else {}, unsent) for node in nodes):
            self._stored_at = Instant(-inf)
        self._store(self._ledger, unsent, now)
        return replace(found, refusing=frozenset(name for name, seconds in left.items() if seconds > -LATELY))

    def _load(self) -> UsageLedger:
        try:
            text = read_private(self._file)
            return UsageLedger() if text is None else read_usage(text, file=str(self._file))
        except (BadDocument, Unavailable) as error:
            log.error("what providers were asked before is not known: %s", error)
            if isinstance(error, BadDocument):
                with suppress(OSError):
                    set_aside(self._file)
        return UsageLedger()

    def _store(self, ledger: UsageLedger, left: Mapping[str, int], now: Instant) -> None:
        """Write the ledger, and what is `left` of quotas, beside the passes, for which a slow disk is no reason to wait."""
        is_busy = self._storing is not None and not self._storing.done()
        if is_busy or (ledger, left) == self._stored or abs(now - self._stored_at) < STORE_EVERY:
            return
        self._stored_at = now
        self._storing = asyncio.create_task(self._write(ledger, left))

    async def _write(self, ledger: UsageLedger, left: Mapping[str, int]) -> None:
        try:
            await asyncio.to_thread(write_private, self._file, write_usage(ledger))
            await asyncio.to_thread(self._counters.keep, left)
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._stored, self.faults = (ledger, left), ()


def _has_spent_much(node: Node, before: Mapping[str, int], left: Mapping[str, int]) -> bool:
    """Whether a notable share of the node's smallest quota is gone since `before`."""
    if node.provider is None or node.id not in left:
        return False
    grants = (node.provider.requests_per_day, node.provider.requests_per_month)
    return before.get(node.id, 0) - left[node.id] >= NOTABLE * min(
        most for most in grants if most is not None
    )


HANDOVER = 600.0
"""Seconds for which a counter that is missing may come back."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageLedger:
    """`usage` is by node; `counted` are HAProxy's counters as last read, by node and process (`NODE|PID`). `missing_since` has
    those that the last look did not find: right after a reload the new process has not heard of the old one's yet."""

    usage: Mapping[str, Usage] = field(default_factory=dict)
    counted: Mapping[str, Counted] = field(default_factory=dict)
    missing_since: Mapping[str, Instant] = field(default_factory=dict)
    format: Literal[1] = 1

    def settled(self, counters: Mapping[str, Counted], now: Instant) -> UsageLedger:
        """The ledger after a look at the counters. One that is lower than before has begun anew."""
        ledger = self
        for key, count in counters.items():
            before = self.counted.get(key, Counted())
            if count.calls < before.calls:
                before = Counted()
            for name, calls in calls_of(key):
                ledger = ledger.plus(name, calls * (count.taken - before.taken), now)
        usage = {name: each for name, each in ledger.usage.items() if each.at(now).this_month}
        missing = {
            key: since
            for key in self.counted
            if key not in counters
            and key.count("|") == 1  # calls by method do not go over to the next process
            and now - (since := self.missing_since.get(key, now)) < HANDOVER
        }
        counted = {key: self.counted[key] for key in missing} | dict(counters)
        return replace(ledger, usage=usage, counted=counted, missing_since=missing)

    def plus(self, node_id: str, calls: int, now: Instant) -> UsageLedger:
        """The ledger after so many further calls."""
        if not calls:
            return self
        usage = self.usage.get(node_id, Usage()).plus(calls, now)
        return replace(self, usage={**self.usage, node_id: usage})


_LEDGER = TypeAdapter(UsageLedger)


def write_usage(ledger: UsageLedger) -> str:
    """The ledger as the text of a file."""
    return _LEDGER.dump_json(ledger).decode() + "\n"


def read_usage(text: str, *, file: str) -> UsageLedger:
    """The ledger that `write_usage` wrote. Raises BadDocument for anything else."""
    try:
        return _LEDGER.validate_json(text)
    except ValidationError as error:
        raise BadDocument.at(file, f"not what nodegate wrote: {str(error).splitlines()[0]}") from error
