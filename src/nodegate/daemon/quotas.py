"""Quota accounting for provider nodes, persisted across restarts of nodegate and HAProxy."""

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

from nodegate.base.files.private import read_private, set_aside, write_private
from nodegate.errors import BadDocument, Unavailable
from nodegate.haproxy.config.providers.quotas import calls_of
from nodegate.haproxy.runtime.provider_counters import ProviderCounters
from nodegate.health.node_index import NodeIndex
from nodegate.model import (
    CallCounts,
    Instant,
    Node,
    Observation,
    ProviderState,
    Running,
    SharedUsage,
    Usage,
)
from nodegate.model.runtime_maps import SECRETS, is_host_only
from nodegate.model.usage import DAY, own_calls_key
from nodegate.planner.quotas import granted
from nodegate.planner.usage_trend import UsageTrend

log = logging.getLogger("nodegate.daemon")

STORE_INTERVAL = 10.0
"""Seconds between two saves of providers' quota usage while only clients' calls add to it. After a restart of the
daemon, the unsaved calls are recovered from HAProxy's counters."""

MAX_UNSAVED_SHARE = 0.01
"""Spending this share of a quota triggers an immediate write. At most this much is forgotten if both the daemon and
HAProxy are killed."""

REFUSAL_WINDOW = 3.0
"""Seconds after the end of a provider's cooldown during which its node still counts as being over the provider's rate
limit."""


class Quotas:
    """Tracks how much of its quota each provider's node has used. The attribute `shared` is a callback that returns the
    whole cluster's usage."""

    def __init__(self, file: Path, counters: ProviderCounters) -> None:
        self._file = file
        self._counters = counters
        self._day = self._previous_day = -1
        self._previous_usage: Mapping[str, Usage] = {}
        self._ledger: UsageLedger | None = None
        self._stored: tuple[UsageLedger, Mapping[str, int]] | None = None
        self._stored_at = Instant(-inf)
        self._storing: asyncio.Task[None] | None = None
        self._probes: Counter[str] = Counter()
        self._trend = UsageTrend()
        self.faults: tuple[str, ...] = ()
        self.shared: Callable[[], SharedUsage] = SharedUsage

    @property
    def own(self) -> Mapping[str, Usage]:
        """This gateway's usage, by node."""
        if self._ledger is None:
            return {}
        return self._ledger.usage

    def observed(self, observation: Observation) -> None:
        self.count_calls(observation.node_id, observation.calls)

    def count_calls(self, node_id: str, calls: int = 1) -> None:
        """Count calls that the daemon has sent to a node directly."""
        self._probes[node_id] += calls

    async def update(self, index: NodeIndex, running: Running, now: Instant) -> ProviderState:
        """Update the quota usage from HAProxy's counters, and return how many calls each provider's node may still get.
        Raises Unavailable if HAProxy does not respond."""
        nodes = [node for node in index.providers if node.provider is not None]
        if not nodes and all(map(is_host_only, running.routing.maps.get(SECRETS, {}).values())):
            self._probes.clear()
            return ProviderState()
        if self._ledger is None:
            self._ledger = await asyncio.to_thread(self._load)
        counters, left = await self._counters.read()
        cooldowns = {name: Instant(now + seconds) for name, seconds in left.items()}
        self._ledger = self._after_date_change(self._ledger, now).settled(counters, now)
        if any(self._probes[node.id] for node in nodes):
            # Save the usage at once: the daemon's own calls cannot be recovered from HAProxy's counters after a crash.
            self._stored_at = Instant(-inf)
        for node in nodes:
            for key in (node.id, own_calls_key(node.id)):
                self._ledger = self._ledger.plus(key, self._probes[node.id], now)
        self._probes.clear()
        suffix = f"|{running.pid}"
        counted = {
            key.removesuffix(suffix): count.taken for key, count in counters.items() if key.endswith(suffix)
        }
        found = granted(index.nodes, self.own, self.shared(), counted, cooldowns, now)
        unsent = {
            node.id: found.limits[node.id] - counted.get(node.id, 0)
            for node in nodes
            if node.id in found.limits
        }
        stored_unsent = self._stored[1] if self._stored else {}
        if any(_has_spent_much(node, stored_unsent, unsent) for node in nodes):
            self._stored_at = Instant(-inf)
        self._store(self._ledger, unsent, now)
        keys = (key for node in nodes for key in (node.id, own_calls_key(node.id)))
        return replace(
            found,
            rates=self._trend.rates({key: found.usage.get(key, Usage()) for key in keys}, now),
            refusing=frozenset(name for name, seconds in left.items() if seconds > -REFUSAL_WINDOW),
        )

    def _after_date_change(self, ledger: UsageLedger, now: Instant) -> UsageLedger:
        """Undo a reset of the quota usage that a wrong system date has caused. When the clock jumps to another day and
        then returns, the usage from before the jump is restored."""
        day = int(now // DAY)
        if day == self._day:
            return ledger
        usage = dict(ledger.usage)
        if day == self._previous_day:
            for name, earlier in self._previous_usage.items():
                meanwhile = usage.get(name, Usage())
                if meanwhile.day not in {day, earlier.day}:
                    usage[name] = earlier.plus(meanwhile.today, now)
        else:
            self._previous_usage = ledger.usage
            self._previous_day = self._day
        self._day = day
        return replace(ledger, usage=usage)

    def _load(self) -> UsageLedger:
        try:
            text = read_private(self._file)
            if text is None:
                return UsageLedger()
            return read_usage(text, file=str(self._file))
        except (BadDocument, Unavailable) as error:
            log.error("previous provider usage is unknown: %s", error)
            if isinstance(error, BadDocument):
                with suppress(OSError):
                    set_aside(self._file)
        return UsageLedger()

    def _store(self, ledger: UsageLedger, left: Mapping[str, int], now: Instant) -> None:
        """Save the quota usage (`ledger`) and each node's remaining calls (`left`), if a save is due. The write runs in
        the background, so that a slow disk cannot delay reconciliation."""
        is_busy = self._storing is not None and not self._storing.done()
        if is_busy or (ledger, left) == self._stored or abs(now - self._stored_at) < STORE_INTERVAL:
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
            self._stored = (ledger, left)
            self.faults = ()


def _has_spent_much(node: Node, before: Mapping[str, int], left: Mapping[str, int]) -> bool:
    """Whether the node has used at least `MAX_UNSAVED_SHARE` of its smallest quota since the last save. `before` and
    `left` have the remaining calls by node id, then and now."""
    if node.provider is None or node.id not in left:
        return False
    grants = (node.provider.requests_per_day, node.provider.requests_per_month)
    return before.get(node.id, 0) - left[node.id] >= MAX_UNSAVED_SHARE * min(
        limit for limit in grants if limit is not None
    )


HANDOVER_TIMEOUT = 600.0
"""Seconds for which a call counter that has vanished from HAProxy is remembered. After a reload, the new HAProxy
process may still receive it from the old one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UsageLedger:
    """The saved record of how much of their quotas the providers' nodes have used.

    - `usage`: the calls made, by node id.
    - `counted`: HAProxy's call counters as last read, by node and process (`NODE|PID`).
    - `missing_since`: since when a counter has been absent. After a reload, the new HAProxy process receives the old
      one's counters with a delay."""

    usage: Mapping[str, Usage] = field(default_factory=dict)
    counted: Mapping[str, CallCounts] = field(default_factory=dict)
    missing_since: Mapping[str, Instant] = field(default_factory=dict)
    format: Literal[1] = 1

    def settled(self, counters: Mapping[str, CallCounts], now: Instant) -> UsageLedger:
        """Return the ledger with the calls added that HAProxy's `counters` show since their last read. A counter that
        has decreased is assumed to have restarted from zero."""
        ledger = self
        for key, count in counters.items():
            before = self.counted.get(key, CallCounts())
            if count.calls < before.calls:
                before = CallCounts()
            for name, calls in calls_of(key):
                ledger = ledger.plus(name, calls * (count.taken - before.taken), now)
        usage = {name: each for name, each in ledger.usage.items() if each.at(now).this_month}
        missing = {
            key: since
            for key in self.counted
            if key not in counters
            and key.count("|") == 1  # per-method counters are not handed over to the next process
            and now - (since := self.missing_since.get(key, now)) < HANDOVER_TIMEOUT
        }
        counted = {key: self.counted[key] for key in missing} | dict(counters)
        return replace(ledger, usage=usage, counted=counted, missing_since=missing)

    def plus(self, node_id: str, calls: int, now: Instant) -> UsageLedger:
        if not calls:
            return self
        usage = self.usage.get(node_id, Usage()).plus(calls, now)
        return replace(self, usage={**self.usage, node_id: usage})


_LEDGER = TypeAdapter(UsageLedger)


def write_usage(ledger: UsageLedger) -> str:
    return _LEDGER.dump_json(ledger).decode() + "\n"


def read_usage(text: str, *, file: str) -> UsageLedger:
    """Parse the saved JSON record of providers' quota usage. Raises BadDocument, naming `file`, if it is invalid."""
    try:
        return _LEDGER.validate_json(text)
    except ValidationError as error:
        raise BadDocument.at(file, f"not what nodegate wrote: {str(error).splitlines()[0]}") from error
