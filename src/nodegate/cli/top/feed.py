"""Reads the data for all panes from the admin API."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar

from prometheus_client.parser import text_string_to_metric_families

from nodegate.cli.shared.client import AdminClient
from nodegate.errors import Malformed, NodegateError
from nodegate.views.events import EventRow, EventsDocument
from nodegate.views.models import NodeRow, StatusDocument
from nodegate.views.policy import BanRow, ClientRow, ClientsDocument

K = TypeVar("K")

MAX_EVENTS = 500
MAX_CLIENTS = 200
FAMILIES = ("requests", "errors", "failures")
_PREFIX = "nodegate_method_"


@dataclass(frozen=True, slots=True, kw_only=True)
class MethodRow:
    """Request statistics for one API method of one kind of node. The counts are HAProxy's running totals. `rate` is the
    requests per second since the previous poll, and None at the first poll."""

    kind: str
    method: str
    requests: int
    errors: int
    failures: int
    rate: float | None


@dataclass(frozen=True, slots=True, kw_only=True)
class TopData:
    """The data from one poll, for all panes of `nodegate top`. `rates` has the requests per second by node id. `errors`
    has, by pane, the reason why its data is missing or stale."""

    status: StatusDocument
    nodes: tuple[NodeRow, ...] = ()
    rates: Mapping[str, float] = field(default_factory=dict)
    methods: tuple[MethodRow, ...] = ()
    clients: tuple[ClientRow, ...] = ()
    events: tuple[EventRow, ...] = ()
    errors: Mapping[str, str] = field(default_factory=dict)

    def client(self, key: str | None) -> ClientRow | None:
        return next((row for row in self.clients if client_key(row) == key), None)


def client_key(row: ClientRow) -> str:
    return f"{row.client} {row.kind} {row.key or ''}"


class Feed:
    """Reads snapshots from the admin API. Keeps the previous counters, to compute rates, and the newest events."""

    def __init__(self, daemon: AdminClient, now: Callable[[], float]) -> None:
        self._daemon = daemon
        self._now = now
        self._at: float | None = None
        self._node_counts: Mapping[str, int] = {}
        self._method_counts: Mapping[tuple[str, str], int] = {}
        self._events: deque[EventRow] = deque(maxlen=MAX_EVENTS)
        self._last: int | None = None

    def read(self) -> TopData:
        """Poll the admin API; this blocks. Raises NodegateError if the gateway's status or nodes cannot be read. A
        failure to read methods, clients or events is recorded in the result's `errors` instead."""
        status = self._daemon.status()
        nodes = self._daemon.nodes().nodes
        at = self._now()
        seconds = None
        if self._at is not None:
            seconds = at - self._at
        errors: dict[str, str] = {}
        methods: tuple[MethodRow, ...] = ()
        clients: tuple[ClientRow, ...] = ()
        with _record_error("methods", errors):
            methods = self._read_methods(seconds)
        with _record_error("clients", errors):
            clients = self._read_clients()
        with _record_error("events", errors):
            self._read_events()
        counts = {row.id: row.requests for row in nodes if row.requests is not None}
        rates = _rates(self._node_counts, counts, seconds)
        self._at = at
        self._node_counts = counts
        self._method_counts = {(row.kind, row.method): row.requests for row in methods}
        return TopData(
            status=status,
            nodes=nodes,
            rates=rates,
            methods=methods,
            clients=clients,
            events=tuple(self._events),
            errors=errors,
        )

    def _read_methods(self, seconds: float | None) -> tuple[MethodRow, ...]:
        counted = parsed_methods(self._daemon.text("/metrics"))
        rates = _rates(self._method_counts, {key: each["requests"] for key, each in counted.items()}, seconds)
        return tuple(
            MethodRow(kind=key[0], method=key[1], rate=rates.get(key), **each)
            for key, each in counted.items()
        )

    def _read_clients(self) -> tuple[ClientRow, ...]:
        document = self._daemon.call(ClientsDocument, "GET", "clients", top=MAX_CLIENTS, by="cost")
        shown = {row.client for row in document.clients}
        return (*document.clients, *(_banned_client(ban) for ban in document.bans if ban.client not in shown))

    def _read_events(self) -> None:
        document = self._daemon.call(EventsDocument, "GET", "events", after=self._last, limit=MAX_EVENTS)
        if self._last is not None and document.last < self._last:
            # The event ids went backwards, so this is a new log: the daemon was started with another state directory.
            self._events.clear()
        self._events.extend(document.events)
        self._last = document.last


@contextmanager
def _record_error(pane: str, errors: dict[str, str]) -> Iterator[None]:
    try:
        yield
    except NodegateError as error:
        errors[pane] = str(error)


def _banned_client(ban: BanRow) -> ClientRow:
    """Build a row with zero counters for a banned client that is missing from the admin API's list of top clients."""
    counts = dict.fromkeys(("requests", "rate_10s", "concurrent", "cost_10s", "cost_1m", "refusals_1m"), 0)
    return ClientRow(client=ban.client, kind="", key=None, banned_until=ban.until, **counts)


def parsed_methods(text: str) -> dict[tuple[str, str], dict[str, int]]:
    """Counts by kind and method, from the metrics' text. Raises Malformed."""
    # Parse only the few dozen lines about methods: for a large fleet, the whole text has thousands.
    lines = [line for line in text.splitlines() if line.startswith(_PREFIX)]
    found: dict[tuple[str, str], dict[str, int]] = {}
    try:
        for family in text_string_to_metric_families("\n".join([*lines, ""])):
            for sample in family.samples:
                what = sample.name.removeprefix(_PREFIX).removesuffix("_total")
                if what in FAMILIES:
                    key = sample.labels["kind"], sample.labels["method"]
                    found.setdefault(key, dict.fromkeys(FAMILIES, 0))[what] = int(sample.value)
    except (ValueError, KeyError, IndexError, OverflowError) as error:
        raise Malformed(f"the gateway's metrics cannot be read: {error}") from error
    return found


def _rates(before: Mapping[K, int], now: Mapping[K, int], seconds: float | None) -> dict[K, float]:
    """Changes per second. A counter that went down was restarted from zero, so its whole value is new."""
    if not seconds:
        return {}
    return {
        key: (value - before[key] if value >= before[key] else value) / seconds
        for key, value in now.items()
        if key in before
    }
