"""`nodegate capture`: shows the requests to a node's API, and which of them get no response."""

from __future__ import annotations

import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.progress_bar import ProgressBar
from rich.text import Text
from typer import Argument, Option

from nodegate.base.text.formats import span
from nodegate.cli.shared.options import AsJson
from nodegate.cli.shared.output import Columns, Listing, clean, console, json_text, latency
from nodegate.errors import BadDocument, Malformed
from nodegate.host.capture.live import FileSource, FrameSource, InterfaceSource
from nodegate.host.capture.packets import KNOWN_LINKS

if TYPE_CHECKING:
    from nodegate.host.capture.analysis import Analysis
    from nodegate.host.capture.report import Report, RequestRow, Row

REFRESH_INTERVAL = 0.5


def capture(
    file: Annotated[str | None, Argument(help="A pcap or pcapng file, or - for standard input.")] = None,
    *,
    interface: Annotated[
        str | None,
        Option(
            "--interface",
            "-i",
            metavar="IFACE",
            help="Capture live on this network interface, or on all with `any`.",
        ),
    ] = None,
    port: Annotated[
        list[int] | None,
        Option("--port", "-p", min=1, max=65535, help="Port of the node's API (default: 14265). Repeatable."),
    ] = None,
    seconds: Annotated[
        float | None, Option("--for", min=0.1, help="Length of a live capture (default: until Ctrl-C).")
    ] = None,
    after: Annotated[
        float, Option(min=0, help="Time after which a request without a response is reported.")
    ] = 1.0,
    top: Annotated[int, Option(min=1, max=100, help="Number of entries in each list.")] = 10,
    json_: AsJson = False,
) -> None:
    """Show which requests reach a node's API and which get no response, from a capture file or live.

    The exit code is 1 if any request never got a response. Only --interface needs root.
    """
    if (file is None) == (interface is None):
        raise BadDocument.at(
            "command line", "name one of them: what to read, or where to listen", key="FILE, - or --interface"
        )
    ports = tuple(dict.fromkeys(port or [14265]))
    if len(ports) > 50:
        raise BadDocument.at("command line", "50 ports at most", key="--port")
    from nodegate.host.capture.analysis import Analysis
    from nodegate.host.capture.report import report_of

    analysis = Analysis(ports, keep=max(top, 100))
    source: FileSource | InterfaceSource
    if interface is None:
        source = FileSource(file or "-")
    else:
        source = InterfaceSource(interface, ports, seconds)

    def report() -> Report:
        return report_of(analysis, after=after, top=top, dropped=source.dropped, damage=source.damage)

    _run(analysis, source, report, seconds=seconds, quiet=json_)
    analysis.finish()
    if analysis.unreadable:
        kinds = ", ".join(map(str, sorted(analysis.unknown_links)))
        raise Malformed(
            f"{file or interface}: no frame can be read: link type {kinds}; known are {KNOWN_LINKS}"
        )
    found = report()
    if json_:
        print(json_text(found.document()))
    else:
        show(found)
    if found.unanswered:
        raise typer.Exit(1)


def _run(
    analysis: Analysis,
    source: FrameSource,
    report: Callable[[], Report],
    *,
    seconds: float | None,
    quiet: bool,
) -> None:
    """Read until end of input, `seconds` or Ctrl-C. A terminal shows live progress."""
    view = None
    if not quiet and sys.stderr.isatty():
        view = Live(console=Console(stderr=True), transient=True, auto_refresh=False)
    end = None
    if seconds is not None:
        end = time.monotonic() + seconds
    due = 0.0
    with view or nullcontext(), _until_interrupt(source):
        for frames in source.frames(REFRESH_INTERVAL):
            analysis.add(frames)
            now = time.monotonic()
            if not source.total and not frames and 0 <= (wall := time.time()) - analysis.now < 3600:
                # Advance the analysis's clock, so that unanswered requests keep ageing while no packets arrive. The
                # one-hour limit above keeps the clock from jumping when an old recording is piped in.
                analysis.now = wall
            if view is not None and now >= due:
                bar = None
                if source.total:
                    bar = ProgressBar(total=source.total, completed=source.done, width=60)
                view.update(bar or overview(report()), refresh=True)
                due = now + REFRESH_INTERVAL
            if end is not None and now >= end:
                break


@contextmanager
def _until_interrupt(source: FrameSource) -> Iterator[None]:
    """The first Ctrl-C stops the capture without losing frames; the second ends the program."""
    before = signal.getsignal(signal.SIGINT)

    def stop(*_: object) -> None:
        signal.signal(signal.SIGINT, before)
        source.stop()

    signal.signal(signal.SIGINT, stop)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, before)


MAX_BODY_CHARS = 60
"""Length to which tables truncate a request body; the JSON output has longer excerpts."""
MAX_COMMAND_ROWS = 40
"""Maximum number of rows in the table of API commands; the JSON output lists them all."""


def show(report: Report) -> None:
    screen = console()
    screen.print(overview(report))
    for title, singles in (("Slowest responses", report.slowest), ("Oldest unanswered", report.oldest)):
        if singles:
            screen.print(f"\n{title}", style="italic")
            screen.print(_requests_listing(singles))
    if any(row.unanswered for row in report.clients):
        screen.print("\nClients", style="italic")
        rows = ((row.client, f"{row.requests:,}", f"{row.unanswered:,}") for row in report.clients)
        numbers = ("REQUESTS", "UNANSWERED")
        screen.print(Listing(("CLIENT", *numbers), rows, right=numbers))


def overview(report: Report) -> RenderableType:
    """Render a capture report: a summary line, a table of API commands, findings and notes. The live view shows this
    too."""
    parts: list[RenderableType] = [_summary(report)]
    if report.commands:
        parts.append(commands_listing(report.commands[:MAX_COMMAND_ROWS]))
        if (more := len(report.commands) - MAX_COMMAND_ROWS) > 0:
            parts.append(Text(f"… {more} more (--json)"))
    parts += [Text.assemble(("! ", "bold red"), finding.text) for finding in report.findings[:10]]
    parts += [Text.assemble(("note: ", "yellow"), note) for note in report.notes]
    return Group(*parts)


def _summary(report: Report) -> Text:
    rate = ""
    if report.seconds >= 1:
        rate = f" ({report.requests / report.seconds:,.0f}/s)"
    text = Text(
        f"{report.requests:,} requests{rate} in {span(report.seconds)}: {report.answered:,} answered, "
    )
    style = "bold red" if report.unanswered else "green"
    text.append(f"{report.unanswered:,} unanswered", style=style)
    if report.pending:
        text.append(f", {report.pending:,} pending")
    if report.unfinished:
        text.append(f", {report.unfinished:,} incomplete")
    if report.unpaired:
        text.append(f"; {report.unpaired:,} responses inferred from ACKs", style="dim")
    return text


def commands_listing(rows: Sequence[Row]) -> Listing:
    """A table with one row per captured API command. A command's name is red if any of its requests got no response."""
    name: Columns[Row] = {"COMMAND": lambda row: Text(clean(row.command), "red" if row.unanswered else "")}
    spare = ("OUT", "IN", "P90", "CLIENTS", "MAX", "ERRORS", "P50")
    return Listing.of(rows, name | COLUMNS, right=tuple(COLUMNS), spare=spare)


def _requests_listing(singles: Sequence[RequestRow]) -> Listing:
    return Listing(
        ("SECONDS", "COMMAND", "CLIENT", "STATE", "BODY"),
        (
            (
                f"{each.seconds:,.3f}",
                each.command,
                each.client,
                each.status or each.state,
                each.body if len(each.body) <= MAX_BODY_CHARS else f"{each.body[: MAX_BODY_CHARS - 1]}…",
            )
            for each in singles
        ),
        right=("SECONDS",),
        below=("BODY",),
    )


def _time(seconds: float | None) -> str | None:
    if seconds is not None and seconds >= 1:
        return f"{seconds:.1f} s"
    return latency(seconds and seconds * 1000)


def _bytes(total: int, count: int) -> str:
    if not count:
        return "-"
    mean = total / count
    if mean < 1000:
        return f"{mean:.0f} B"
    return f"{mean / 1000:.1f} kB"


COLUMNS: Columns[Row] = {
    "CALLS": lambda row: f"{row.calls:,}",
    "ANSWERED": lambda row: f"{row.answered:,}",
    "UNANSWERED": lambda row: f"{row.unanswered:,}",
    "ERRORS": lambda row: f"{row.failed:,}",
    "P50": lambda row: _time(row.p50),
    "P90": lambda row: _time(row.p90),
    "P99": lambda row: _time(row.p99),
    "MAX": lambda row: _time(row.longest),
    "IN": lambda row: _bytes(row.request_bytes, row.calls),
    "OUT": lambda row: _bytes(row.answer_bytes, row.answered),
    "CLIENTS": lambda row: f"{row.clients:,}{'+' if row.more_clients else ''}",
}
