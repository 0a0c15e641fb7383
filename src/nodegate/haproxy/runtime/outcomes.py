"""Collects the guard's counts of call outcomes (`guard/failover/binding.zig`) from the running HAProxy."""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from nodegate.base.files.private import read_private, write_private
from nodegate.errors import Unavailable
from nodegate.haproxy.protocol.error_counts import (
    ErrorCount,
    ErrorCounts,
    ServerKey,
    with_blameless,
    with_totals,
)
from nodegate.haproxy.protocol.wire import SHOW_INFO
from nodegate.haproxy.runtime.lifecycle import read_info
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import Instant, Routing, Running
from nodegate.model.call_stats import CallCount, CallOutcome, RescueCount, RetryReason
from nodegate.model.lanes import pool_and_lane
from nodegate.model.node_errors import UnmatchedError, UnmatchedErrors, with_occurrences
from nodegate.model.preferences import FailedCall, OverdueCall, PreferredOutcome, ServedCalls

TAKE_COUNTS = "nodegate outcomes"

_OUTCOMES = {
    prefix + outcome: (outcome, bool(prefix)) for outcome in CallOutcome for prefix in ("", "confirmed-")
}
_RESCUES = {f"rescued-{reason}": reason for reason in RetryReason}
_NO_ERRORS = ErrorCount()

Row = tuple[str, str, str, str]
"""The key of one of the guard's counters: backend, server, outcome, and a detail such as the method's name."""

NodeIds = Mapping[tuple[str, str], str]
"""The nodes' ids, by backend and server name in HAProxy."""


class Collected(NamedTuple):
    """The call statistics that the guard has counted since the daemon last fetched them."""

    calls: tuple[CallCount, ...]
    """The number of calls by node, method and outcome."""
    disagreements: Mapping[tuple[str, str], int]
    """The number of quorum reads in which nodes have disagreed, by pool and by outcome: either a minority was outvoted,
    or no quorum was reached."""
    rescues: tuple[RescueCount, ...] = ()
    """The numbers of requests that succeeded only on a retry, by the first attempt's node and the retry's reason."""
    preferred: tuple[PreferredOutcome, ...] = ()
    """The outcomes of `prefer_trusted` calls at trusted nodes."""


class OutcomeCounters:
    """Collects the guard's counts of call outcomes, and subtracts from HAProxy's error counters the retries that were
    no node's fault.

    - `file`: stores the corrected error counts across restarts of the daemon. They could not be recomputed, because the
      guard resets its counts at each read, while HAProxy's counters keep growing."""

    def __init__(self, runtime: RuntimeSocket, file: Path) -> None:
        self._runtime = runtime
        self._file = file
        self._errors = self._saved = _load(file)
        self._rows = Counter[Row]()
        """The counts that have been read from the guard, but not yet returned by `take`."""
        # This lock serialises reads of HAProxy's counters, so that older values are never applied after newer ones.
        self._lock = asyncio.Lock()
        self.unmatched: UnmatchedErrors = {}
        """The nodes' errors that are not among the known errors in the policy, most frequent first."""

    def inherit(self, previous: OutcomeCounters) -> None:
        """Continue with the counts from before a reload of the settings."""
        self._errors = previous._errors
        self._rows = previous._rows

    async def take(self, routing: Routing) -> Collected:
        """Return the call outcomes that the guard has counted since the last call, for the servers in `routing`. Raises
        Unavailable."""
        async with self._lock:
            await self._poll()
        await self._save()
        rows, self._rows = self._rows, Counter()
        servers = routing.servers.values() if rows else ()
        node_ids = {(each.backend, each.host or each.name): each.node_id for each in servers}
        collected, unmatched = _collect(rows, node_ids)
        if unmatched:
            self.unmatched = with_occurrences(self.unmatched, unmatched, Instant(time.time()))
        return collected

    async def without_blameless(self, read: Callable[[], Awaitable[Running]]) -> Running:
        """Read HAProxy's state with `read`, and subtract from each server's errors the retries that were not its fault.
        Raises Unavailable."""
        async with self._lock:
            running = await read()
            keys = self._with_errors(running)
            last = {server: self._errors.get(server, _NO_ERRORS).total for server in keys}
            if any(running.traffic[key].errors != last[server] for server, key in keys.items()):
                # The guard's count of retries that were no node's fault is fetched after HAProxy's error counters. That
                # way, every such retry in the error counters can be subtracted.
                await self._poll()
                keys = self._with_errors(running)
            totals = {server: running.traffic[key].errors for server, key in keys.items()}
            self._errors = with_totals(self._errors, totals)
        corrected = {
            keys[server]: replace(running.traffic[keys[server]], errors=count.errors)
            for server, count in self._errors.items()
            if count.errors != count.total
        }
        if not corrected:
            return running
        return replace(running, traffic={**running.traffic, **corrected})

    def _with_errors(self, running: Running) -> dict[ServerKey, tuple[str, str]]:
        """Return the servers that have errors or had some, as a mapping from (worker's pid, backend, name in HAProxy)
        to the server's key in `running`."""
        servers = running.routing.servers
        keys = {key for key, traffic in running.traffic.items() if traffic.errors}
        if names := {name for _, _, name in self._errors}:
            keys.update(key for key, server in servers.items() if (server.host or server.name) in names)
        return {(running.pid, key[0], servers[key].host or servers[key].name): key for key in keys}

    async def _poll(self) -> None:
        """Fetch the guard's new counts, which are lines of `COUNT BACKEND SERVER OUTCOME SUBJECT`. SUBJECT is a detail
        such as the method's name. An HAProxy without the guard replies with its help text, which is ignored."""
        info, reply = await self._runtime.send([SHOW_INFO, TAKE_COUNTS])
        pid = read_info(info).pid
        blameless = Counter[ServerKey]()
        for line in reply.splitlines():
            match line.split(" ", 4):
                case [count, backend, server, "redispatched", _] if count.isdecimal():
                    blameless[pid, backend, server] += int(count)
                case [count, backend, server, name, subject] if count.isdecimal():
                    self._rows[backend, server, name, subject] += int(count)
        self._errors = with_blameless(self._errors, blameless)

    async def _save(self) -> None:
        counts = {key: each for key, each in self._errors.items() if each.credit or each.errors != each.total}
        if counts != self._saved:
            text = json.dumps([(*key, *each) for key, each in counts.items()])
            # A failed write is ignored, because only the next daemon's statistics depend on this file.
            with suppress(Unavailable):
                await asyncio.to_thread(write_private, self._file, text)
                self._saved = counts


def _load(file: Path) -> ErrorCounts:
    """Return the error counts that a previous daemon has saved; none if the file is missing or damaged."""
    try:
        return {
            (pid, backend, server): ErrorCount(int(total), int(errors), int(credit))
            for pid, backend, server, total, errors, credit in json.loads(read_private(file) or "[]")
        }
    except (Unavailable, ValueError, TypeError):
        return {}


def _preferred_outcomes(rows: Mapping[Row, int], node_ids: NodeIds) -> Iterator[PreferredOutcome]:
    """Yield the outcomes of `prefer_trusted` calls among the guard's counters. The relay reports them
    (`relay/requests/sending/preference.py`)."""
    for (backend, server, name, subject), count in rows.items():
        if (node_id := node_ids.get((backend, server))) is None:
            continue
        if name == "preferred-served":
            yield ServedCalls(node_id=node_id, call_class=subject, count=count)
        elif name == "preferred-overdue":
            call_class, client = subject.split(" ")
            yield OverdueCall(node_id=node_id, call_class=call_class, client=client)
        elif name == "preferred-failed":
            call_class, reason, client, witness = subject.split(" ")
            yield FailedCall(
                node_id=node_id,
                call_class=call_class,
                reason=RetryReason(reason),
                client=client,
                witness=node_ids.get((backend, witness)),
            )


def _collect(rows: Mapping[Row, int], node_ids: NodeIds) -> tuple[Collected, Counter[UnmatchedError]]:
    calls = []
    rescues = []
    disagreements = Counter[tuple[str, str]]()
    unmatched = Counter[UnmatchedError]()
    for (backend, server, name, subject), count in rows.items():
        if name == "quorum":
            disagreements[pool_and_lane(backend)[0], subject] += count
        elif reason := _RESCUES.get(name):
            pool = pool_and_lane(backend)[0]
            rescues.append(
                RescueCount(pool=pool, node_id=node_ids.get((backend, server)), reason=reason, count=count)
            )
        elif name == "unmatched" and (node_id := node_ids.get((backend, server))):
            code, message, data = subject.split("|")
            error = UnmatchedError(
                node_id=node_id, code=int(code) if code else None, message=message, data=data
            )
            unmatched[error] += count
        elif name in _OUTCOMES and (node_id := node_ids.get((backend, server))):
            outcome, confirmed = _OUTCOMES[name]
            calls.append(
                CallCount(node_id=node_id, method=subject, outcome=outcome, count=count, confirmed=confirmed)
            )
    preferred = tuple(_preferred_outcomes(rows, node_ids))
    return Collected(tuple(calls), disagreements, tuple(rescues), preferred), unmatched
