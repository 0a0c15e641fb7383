"""Reads the daemon's state once for all open pages, and not at all while none is open."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any, TypeVar

from nodegate.components import GatewayContext
from nodegate.errors import NodegateError
from nodegate.haproxy.runtime.tables import Tables
from nodegate.model import Instant, Snapshot
from nodegate.monitoring.alerting.condition import Fault
from nodegate.monitoring.alerting.defaults import rules_of
from nodegate.monitoring.telemetry.events import Event
from nodegate.views.cache import CacheSummary
from nodegate.views.events import AlertRow, AlertsDocument
from nodegate.views.models import PoolRow, StatusDocument
from nodegate.views.nodes import node_rows
from nodegate.views.registrations import RegistrationsDocument
from nodegate.web.api.cache import read_summary
from nodegate.web.api.clients import Open, Recent, notable_clients, read_open, read_recent
from nodegate.web.dashboard.sessions import Sessions
from nodegate.web.dashboard.summaries import Row, merge_alerts, urgent_pools, with_traffic

log = logging.getLogger("nodegate.dashboard")
T = TypeVar("T")

UPDATE_INTERVAL = 2.0
"""Seconds between two updates of the pages."""
DATA_TTL = 2 * UPDATE_INTERVAL
"""Seconds for which data is reused for a newly opened page: with 10,000 nodes a read takes a quarter of a second."""
UPDATES_PER_TABLE_READ = 3
"""HAProxy's client tables, alerts, cache statistics and registrations are read only once in this many page updates."""
CACHE_TIMEOUT = 2.0
"""Seconds to wait for the caches' figures: a slow Valkey must not hold up the pages, which keep the last figures."""
WAITING = "waiting"
"""The state of registrations that need an operator."""


@dataclass(frozen=True, slots=True, kw_only=True)
class LiveData:
    """The daemon's state at one moment, as the dashboard's pages display it.

    - `rows`: all nodes by id, each with the fields of NodeRow, its error rate and its share of requests.
    - `pools`: the pools with their nodes, the most urgent first.
    - `events`: newest first, with each alert merged into the event that caused it.
    - `tables`: HAProxy's counters and bans; None while it is unreachable, with the reason in `tables_error`.
    - `open`: each client's open WebSockets, subscriptions and filters; None if unknown.
    - `recent`: each client's recent usage.
    - `alerts`: None if they cannot be read.
    - `registrations`: None without a portal, or if they cannot be read, with the reason in `registrations_error`.
    """

    at: Instant
    snapshot: Snapshot
    status: StatusDocument
    faults: tuple[Fault, ...]
    rows: Mapping[str, dict[str, Any]]
    pools: Sequence[tuple[PoolRow, Sequence[Row]]]
    events: Sequence[Event]
    tables: Tables | None
    open: Open | None
    recent: Recent
    alerts: AlertsDocument | None
    caches: CacheSummary = field(default_factory=CacheSummary)
    registrations: RegistrationsDocument | None = None
    registrations_error: str = ""
    tables_error: str = ""
    number: int = 0

    @property
    def waiting(self) -> int:
        """Registrations that need an operator."""
        if self.registrations is None:
            return 0
        rows = self.registrations.registrations
        return sum(row.state == WAITING for row in rows)

    @property
    def firing(self) -> tuple[AlertRow, ...]:
        """The firing alerts that need attention: not informational, silenced, or muted by another with the same cause."""
        rows = () if self.alerts is None else self.alerts.alerts
        firing = (row for row in rows if row.state == "firing" and row.severity != "info")
        return tuple(row for row in firing if not row.muted and not row.silenced_until)


Show = Callable[[LiveData], None]


@dataclass(slots=True)
class _Page:
    show: Show
    is_connected: Callable[[], bool]
    top_clients: int
    was_connected: bool = False


class Hub:
    """Reads the daemon's state periodically, and sends it to all open dashboard pages that have subscribed. `now` is
    the clock for session timeouts, in seconds."""

    def __init__(self, context: GatewayContext, sessions: Sessions, now: Callable[[], float]) -> None:
        self.context = context
        self.sessions = sessions
        self.now = now
        self._pages: dict[str, _Page] = {}
        self._has_pages = asyncio.Event()
        self._data: LiveData | None = None
        self._number = 0
        # Refreshes are numbered and can overlap. This is the last one whose HAProxy tables, alerts and registrations
        # were kept, so that an older one cannot overwrite them.
        self._tables_number = 0

    def subscribe(
        self, name: str, show: Show, is_connected: Callable[[], bool], top_clients: int = 0
    ) -> None:
        """Register a page under `name`, so that `show` is called with new data at each update. Updates are skipped
        while `is_connected` returns False. `top_clients` is how many of the busiest API clients the page lists."""
        self._pages[name] = _Page(show, is_connected, top_clients)
        self._has_pages.set()

    def unsubscribe(self, name: str) -> None:
        self._pages.pop(name, None)
        if not self._pages:
            self._has_pages.clear()
            self._data = None  # free the data, which takes megabytes in a large fleet

    async def latest(self) -> LiveData:
        """Return the daemon's state for a page that is being built. The last data is reused if it is recent."""
        data = self._data
        # The age is negative if the clock was set back.
        if data is not None and 0 <= self.context.clock.now() - data.at < DATA_TTL:
            return data
        return await self.refresh()

    async def refresh(self, *, whole: bool = False, top_clients: int = 0) -> LiveData:
        """Read the daemon's state again, and return it.

        - `whole`: also read HAProxy's tables, alerts, caches and registrations, which most refreshes skip.
        - `top_clients`: read at least this many of the busiest API clients, for a page that has not subscribed yet.
        """
        context = self.context
        before = self._data
        snapshot = context.snapshot()
        self._number += 1
        number = self._number
        status = context.status()
        fresh: dict[str, Any] = {
            "at": context.clock.now(),
            "snapshot": snapshot,
            "status": status,
            "faults": context.condition().found,
            "events": self.merged(context.history.events()),
            "number": number,
        }
        if before is None or before.snapshot is not snapshot:
            fresh["rows"] = with_traffic(node_rows(snapshot), context.history.traffic.recent(snapshot))
        else:
            fresh["rows"] = before.rows
        fresh["pools"] = urgent_pools(status.pools, fresh["rows"].values())
        infrequent: dict[str, Any] = {}
        if before is None or whole or self._number % UPDATES_PER_TABLE_READ == 0:
            infrequent = await self._read_clients(top_clients)
            infrequent["alerts"], error = await _read(context.alerting.document())
            if error:
                log.warning("the dashboard cannot show alerts: %s", error)
            with suppress(TimeoutError):
                infrequent["caches"] = await asyncio.wait_for(read_summary(context), CACHE_TIMEOUT)
            if context.registrations is not None:
                found = await _read(context.registrations.listed())
                infrequent["registrations"], infrequent["registrations_error"] = found
        # Refreshes can overlap. Do not overwrite data from one that started later, because it may show an operator's
        # recent action.
        latest = self._data
        if latest is None:
            latest = before
        elif latest.number > number:
            fresh = {}
        if latest is not None and self._tables_number > number:
            infrequent = {}
        elif infrequent:
            self._tables_number = number
        if latest is None:
            self._data = LiveData(**fresh, **infrequent)
        else:
            self._data = replace(latest, **fresh, **infrequent)
        return self._data

    async def _read_clients(self, top: int) -> dict[str, Any]:
        """Read the data about clients. Ranking all clients is expensive, so it is done only while a page lists them."""
        top = max([top, *(page.top_clients for page in self._pages.values())])
        open_ = await read_open(self.context)
        recent = await read_recent(self.context)
        also = notable_clients(open_, recent, top)
        tables, error = await _read(self.context.firewall.tables(top=top, also=also))
        return {"tables": tables, "tables_error": error, "open": open_, "recent": recent}

    def merged(self, events: Sequence[Event]) -> list[Event]:
        """Prepare events for display: newest first, with each alert merged into the event that caused it."""
        return merge_alerts(events, rules_of(self.context.settings.alerts))[::-1]

    async def run(self) -> None:
        while True:
            await self._has_pages.wait()
            await asyncio.sleep(UPDATE_INTERVAL)
            try:
                await self.update_pages()
            except NodegateError as error:
                log.warning("the dashboard cannot be updated: %s", error)
            except Exception:  # a bug in one update must not end all others
                log.exception("the dashboard cannot be updated because of an internal error")

    async def update_pages(self) -> None:
        """Read the daemon's state once, and show it on every connected page. A page that fails is logged and dropped.

        Nothing is read if all pages have lost their connections. The state is still read for a new page that is about
        to connect.
        """
        connected = {name: page for name, page in self._pages.items() if page.is_connected()}
        for page in connected.values():
            page.was_connected = True
        if not connected and all(page.was_connected for page in self._pages.values()):
            return
        data = await self.refresh()
        for name, page in connected.items():
            try:
                page.show(self._data or data)  # an action may have refreshed the data meanwhile
            except Exception:
                log.exception("a page of the dashboard failed because of an internal error")
                self.unsubscribe(name)
            await asyncio.sleep(0)  # updating twenty pages without a pause would delay probes


async def _read(document: Awaitable[T]) -> tuple[T | None, str]:
    """Await `document`, and return (its result, ""), or (None, the error message) if it raises a NodegateError."""
    try:
        return await document, ""
    except NodegateError as error:
        return None, str(error)
