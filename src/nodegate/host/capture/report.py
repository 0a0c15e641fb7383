"""The capture report, shared by the tables and the JSON output."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any

from nodegate.host.capture.analysis import Analysis
from nodegate.host.capture.causes import CaptureFinding, findings_of
from nodegate.host.capture.commands import excerpt
from nodegate.host.capture.packets import format_address
from nodegate.host.capture.tally import MAX_CLIENTS, Ended, Tally


@dataclass(frozen=True, slots=True, kw_only=True)
class Row:
    """Statistics of one command. Sizes are body bytes. Latencies are seconds from the request's last byte to the
    response's headers, or None without responses. `unpaired` calls were answered, but the start of the response was
    not captured, so they have no latency. `pending` calls are too recent to count as unanswered."""

    command: str
    calls: int
    answered: int
    unpaired: int
    failed: int
    unanswered: int
    pending: int
    request_bytes: int
    request_bytes_max: int
    answer_bytes: int
    answer_bytes_max: int
    p50: float | None
    p90: float | None
    p99: float | None
    longest: float | None
    clients: int
    more_clients: bool = False


TALLY_FIELDS = (
    "calls", "answered", "unpaired", "failed", "unanswered", "pending", "request_bytes", "request_bytes_max", "answer_bytes",
    "answer_bytes_max", "more_clients",
)  # fmt: skip
"""Row fields copied unchanged from the tally."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestRow:
    """One request. `at` is seconds since the epoch; `seconds` is its latency or its wait so far."""

    command: str
    client: str
    at: float
    seconds: float
    status: int
    state: str
    bytes: int
    body: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRow:
    client: str
    requests: int
    unanswered: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The full report. `requests` counts HTTP requests, so a batch counts once."""

    ports: tuple[int, ...]
    first: float | None
    last: float | None
    seconds: float
    packets: int
    segments: int
    dropped: int
    requests: int
    answered: int
    unpaired: int
    unanswered: int
    pending: int
    unfinished: int
    answers_alone: int
    forgotten: int
    commands: tuple[Row, ...]
    clients: tuple[ClientRow, ...]
    slowest: tuple[RequestRow, ...]
    oldest: tuple[RequestRow, ...]
    findings: tuple[CaptureFinding, ...]
    notes: tuple[str, ...]

    def document(self) -> dict[str, Any]:
        return asdict(self)


def report_of(
    analysis: Analysis, *, after: float, top: int, dropped: int = 0, damage: str | None = None
) -> Report:
    """Build the current report. Requests pending for `after` seconds or longer count as unanswered, and lists have
    `top` entries. `dropped` and `damage` come from the capture source."""
    stats = analysis.book.copy()
    now = analysis.now
    for request in (request for conversation in analysis.open.values() for request in conversation.waiting()):
        stats.record_pending(request, max(0.0, now - request.began), after)
    unanswered = stats.clients_unanswered
    busiest = sorted(stats.clients.items(), key=lambda item: (-unanswered[item[0]], -item[1]))[:top]
    rows = (_row(name, tally) for name, tally in stats.commands.items())
    return Report(
        ports=tuple(sorted(analysis.ports)),
        first=analysis.first,
        last=now if analysis.first is not None else None,
        seconds=0.0 if analysis.first is None else now - analysis.first,
        packets=analysis.packets,
        segments=analysis.segments,
        dropped=dropped,
        requests=stats.requests,
        answered=stats.requests - stats.unanswered - stats.pending - stats.forgotten,
        unpaired=stats.unpaired,
        unanswered=stats.unanswered,
        pending=stats.pending,
        unfinished=stats.unfinished,
        answers_alone=stats.answers_alone,
        forgotten=stats.forgotten,
        commands=tuple(sorted(rows, key=lambda row: (-row.unanswered, -row.calls, row.command))),
        clients=tuple(
            ClientRow(client=format_address(client), requests=count, unanswered=unanswered[client])
            for client, count in busiest
        ),
        slowest=tuple(_single(item) for item in sorted(stats.slowest, reverse=True)[:top]),
        oldest=tuple(_single(item) for item in sorted(stats.given_up, reverse=True)[:top]),
        findings=findings_of(list(stats.silent.values()), stats.commands),
        notes=_notes(analysis, dropped, damage),
    )


def _row(command: str, tally: Tally) -> Row:
    latencies = tally.latencies
    return Row(
        command=command,
        p50=latencies.percentile(0.5),
        p90=latencies.percentile(0.9),
        p99=latencies.percentile(0.99),
        longest=latencies.largest if latencies.total else None,
        clients=len(tally.clients),
        **{name: getattr(tally, name) for name in TALLY_FIELDS},
    )


def _single(item: Ended) -> RequestRow:
    request = item.request
    names = dict.fromkeys(request.commands)
    command = ", ".join(list(names)[:5])
    if len(names) > 5:
        command += ", …"
    return RequestRow(
        command=command,
        client=format_address(request.client),
        at=request.began,
        seconds=item.seconds,
        status=request.status,
        state=item.state,
        bytes=request.size,
        body=excerpt(request.excerpt),
    )


def _notes(analysis: Analysis, dropped: int, damage: str | None) -> tuple[str, ...]:
    stats = analysis.book
    busiest = ", ".join(f"{port} ({count:,})" for port, count in analysis.other_ports.most_common(3))
    ports = " or ".join(map(str, sorted(analysis.ports)))
    links = ", ".join(f"{link} ({count:,} packets)" for link, count in analysis.unknown_links.most_common(3))
    hint = f"; the busiest ports are {busiest}" if busiest else ""
    notes = (
        (damage is not None, f"the capture {damage}; what comes after that is not counted"),
        (dropped > 0, f"{dropped:,} packets were lost while capturing: the counts are too low"),
        (
            analysis.cut > 0,
            f"{analysis.cut:,} packets were cut when they were captured: use `tcpdump -s 0`, or commands stay unknown",
        ),
        (analysis.fragments > 0, f"{analysis.fragments:,} IP fragments are not counted"),
        (bool(links), f"packets of unknown link types were skipped: {links}"),
        (
            analysis.packets > 0 and not analysis.segments,
            f"none of {analysis.packets:,} packets is of TCP port {ports}{hint}",
        ),
        (
            analysis.segments > 0 and not stats.requests,
            f"{analysis.segments:,} packets of port {ports}, and no HTTP/1 request in them: TLS? Capture after TLS termination",
        ),
        (
            stats.more_clients,
            f"more than {MAX_CLIENTS:,} clients: the list of clients lacks those that came later",
        ),
        (stats.forgotten > 0, f"{stats.forgotten:,} requests were forgotten: too many connections at once"),
    )
    return tuple(text for holds, text in notes if holds)
