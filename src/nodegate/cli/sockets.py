"""`nodegate sockets`: connections and descriptors of a node as a gauge, a check, and metrics."""

from __future__ import annotations

import json
import sys
import threading
import time
from pathlib import Path
from typing import Annotated

import typer
from rich.console import Group
from rich.live import Live
from rich.table import Table
from rich.text import Text
from typer import Option

from nodegate.cli.shared.options import errors_at
from nodegate.cli.shared.output import console
from nodegate.errors import BadDocument
from nodegate.host.exporter import registry_of, serving
from nodegate.host.sockets.gauge import (
    Bounds,
    Gauge,
    Reading,
    Thresholds,
    write_textfile,
)

COLOURS = {0: "green", 1: "yellow", 2: "bold red", 3: "dim"}


def sockets(
    *,
    port: Annotated[
        list[int] | None,
        Option("--port", "-p", min=1, max=65535, help="Port of the node's API (default: 14265). Repeatable."),
    ] = None,
    pid: Annotated[
        int | None,
        Option(
            min=1,
            metavar="PID",
            help="Process ID of the node (default: the process that listens on the port).",
        ),
    ] = None,
    watch: Annotated[bool, Option("--watch", "-w", help="Refresh until Ctrl-C.")] = False,
    interval: Annotated[float, Option(min=0.1, help="Time between updates.")] = 2.0,
    owed_after: Annotated[
        float, Option(min=0.01, help="Time after which a connection counts as awaiting a response.")
    ] = 10.0,
    close_wait: Annotated[
        str | None,
        Option(metavar="WARN,CRIT", help="Thresholds for connections in CLOSE_WAIT (default: 50,200)."),
    ] = None,
    owed: Annotated[
        str | None,
        Option(metavar="WARN,CRIT", help="Thresholds for connections awaiting a response (default: 50,200)."),
    ] = None,
    files: Annotated[
        str | None,
        Option(
            metavar="WARN,CRIT",
            help="Thresholds for the share of file descriptors in use (default: 0.8,0.95).",
        ),
    ] = None,
    prometheus: Annotated[bool, Option("--prometheus", help="Print metrics for Prometheus.")] = False,
    textfile: Annotated[
        Path | None, Option(metavar="FILE", help="Write metrics for node_exporter's textfile collector.")
    ] = None,
    serve: Annotated[
        str | None,
        Option(
            metavar="HOST:PORT", help="Serve metrics at this address until Ctrl-C, such as 127.0.0.1:9313."
        ),
    ] = None,
    json_: Annotated[bool, Option("--json", help="Print JSON; with --watch, one line per update.")] = False,
) -> None:
    """Count a node's connections and file descriptors, to find leaks and stuck requests.

    The exit codes suit Nagios: 0 OK, 1 warning, 2 critical, 3 unknown. Root is not needed, but give --pid if the
    node runs as another user.
    """

    given = {"close_wait": close_wait, "owed": owed, "files": files}
    bounds = {name: _bounds(name, text) for name, text in given.items() if text is not None}
    metrics = prometheus or textfile is not None
    gauge = Gauge(
        tuple(dict.fromkeys(port or [14265])), pid=pid, owed_after=owed_after, thresholds=Thresholds(**bounds)
    )
    try:
        if serve is not None:
            _serve(gauge, serve)
            return
        if watch and sys.stdout.isatty() and not (metrics or json_):
            with Live(auto_refresh=False, screen=False) as view:
                while True:
                    view.update(_table(gauge.read()), refresh=True)
                    time.sleep(interval)
        while True:
            if metrics:
                level = _write_metrics(gauge, textfile)
            else:
                level = _show(gauge.read(), json_=json_)
            if not watch:
                raise typer.Exit(level)
            time.sleep(interval)
    except KeyboardInterrupt:
        return
    finally:
        gauge.close()


def _bounds(name: str, text: str) -> Bounds:
    try:
        warning, critical = (float(part) for part in text.split(","))
        if not 0 <= warning <= critical:
            raise ValueError
    except ValueError:
        message = f"{text!r}: two numbers such as 50,200, the first not above the second"
        raise BadDocument.at("command line", message, key=f"--{name.replace('_', '-')}") from None
    return warning, critical


def _write_metrics(gauge: Gauge, textfile: Path | None) -> int:
    from prometheus_client import generate_latest

    if textfile is None:
        print(generate_latest(registry_of(gauge)).decode(), end="", flush=True)
    else:
        write_textfile(gauge, textfile)
    return 0


def _serve(gauge: Gauge, address: str) -> None:
    from nodegate.settings.checks import checked_address

    with errors_at("command line", "--serve"):
        checked_address(address)
    with serving(gauge, address, fault="cannot listen on") as url:
        print(f"nodegate: metrics at {url}", file=sys.stderr, flush=True)
        threading.Event().wait()


def _show(readings: tuple[Reading, ...], *, json_: bool) -> int:
    """Print the readings, and return the exit code for the worst of them."""
    if json_:
        document = {"at": time.time(), "ports": [reading.document() for reading in readings]}
        print(json.dumps(document), flush=True)
    else:
        console().print(_table(readings))
    return max(reading.level for reading in readings)


def _table(readings: tuple[Reading, ...]) -> Group:
    table = Table(box=None, pad_edge=False, padding=(0, 1, 0, 0), header_style="bold")
    for name in ("PORT", "ESTAB", "CLOSE_WAIT", "OWED", "UNREAD", "BACKLOG", "FILES"):
        table.add_column(name, justify="right", no_wrap=True)
    table.add_column("PROCESS", overflow="fold")  # the only column that wraps on a narrow terminal
    table.add_column("STATE", no_wrap=True)
    notes = []
    for reading in readings:
        counted = reading.sockets
        process = reading.process
        if process.files is None:
            files = "-"
        else:
            files = f"{process.files}/{process.files_limit or '?'}"
        owner = "-" if process.pid is None else f"{process.name} ({process.pid})"
        table.add_row(
            str(reading.port),
            f"{counted.established:,}",
            f"{counted.close_wait:,}",
            f"{counted.owed:,}",
            f"{counted.unread:,}",
            f"{counted.backlog}/{counted.backlog_limit}",
            files,
            owner,
            Text(reading.level.name.lower(), style=COLOURS[reading.level]),
        )
        notes += [
            Text(f"! {reading.port}: {reason}", style=COLOURS[reading.level]) for reason in reading.reasons
        ]
        if process.why:
            notes.append(Text(f"note: {reading.port}: {process.why}", style="dim"))
    return Group(table, *notes)
