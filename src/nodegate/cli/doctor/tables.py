"""The tables of `nodegate doctor`."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn
from rich.text import Text

from nodegate.cli.shared.output import cell, console, print_json, table
from nodegate.host.doctor.facts import Result, State
from nodegate.host.doctor.report import counts
from nodegate.host.doctor.run import Audit
from nodegate.host.doctor.run import Progress as ProgressCallback
from nodegate.host.rules import RULES, Severity

_STATES = {State.PASS: "green", State.FAIL: "bold red", State.UNKNOWN: "yellow"}
_ORDER = {State.FAIL: 0, State.UNKNOWN: 1, State.PASS: 2}
_WEIGHT = {Severity.CRITICAL: 0, Severity.WARNING: 1, Severity.INFO: 2}


def print_rules(*, as_json: bool) -> None:
    if as_json:
        names = ("id", "severity", "title", "why", "mend", "source")
        print_json({"rules": [{name: str(getattr(rule, name)) for name in names} for rule in RULES]})
        return
    rows = ((rule.id, rule.severity.value, rule.title) for rule in RULES)
    console().print(table(("RULE", "SEVERITY", "WHAT IS WANTED"), rows, fold="WHAT IS WANTED"))


def print_audits(audits: Sequence[Audit], *, hints: bool, everything: bool) -> None:
    """Print one table per host, with failures first and unknown results next, and a line of counts."""
    screen = console()
    for index, audit in enumerate(audits):
        if index:
            screen.print()
        title = Text(audit.host, style="bold")
        if audit.system:
            title.append(f"  {audit.system}", style="dim")
        screen.print(title)
        if audit.error is not None:
            screen.print(Text(f"not checked: {audit.error}", style="bold red"))
            continue
        _print_results(screen, audit, hints=hints, everything=everything)
        found = counts(audit)
        parts = [f"{found['fail']} fail", f"{found['unknown']} unknown", f"{found['pass']} pass"]
        if found["silenced"]:
            parts.append(f"{found['silenced']} silenced")
        screen.print(Text(f"{', '.join(parts)}  ({audit.seconds:.1f} s)", style="dim"))


def _print_results(screen: Console, audit: Audit, *, hints: bool, everything: bool) -> None:
    shown = [result for result in audit.results if everything or result.state is not State.PASS]
    shown.sort(
        key=lambda result: (result.silenced is not None, _ORDER[result.state], _WEIGHT[result.rule.severity])
    )
    if shown:
        rows = ((_state(each), each.rule.severity.value, each.rule.id, _found(each, hints)) for each in shown)
        screen.print(table(("STATE", "SEVERITY", "RULE", "FOUND"), rows, fold="FOUND"))


def _state(result: Result) -> Text:
    if result.silenced is not None:
        return Text("silenced", style="dim")
    return Text(result.state.value, style=_STATES[result.state])


def _found(result: Result, hints: bool) -> Text:
    text = cell(result.text)
    if result.silenced is not None:
        text.append(f"; {result.silenced}", style="dim")
    if hints and result.state is State.FAIL:
        text.append(f"\n{result.rule.why}\n", style="dim")
        text.append(result.rule.mend, style="cyan")
    return text


@contextmanager
def progress(hosts: Sequence[str]) -> Iterator[ProgressCallback]:
    """Show a progress bar on standard error, if it is a terminal."""
    if not sys.stderr.isatty():
        yield lambda host, state: None
        return
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True) as bar:
        task = bar.add_task("host check", total=len(hosts))

        def report(host: str, state: str) -> None:
            bar.update(task, description=f"{host} {state}", advance=0 if state == "asked" else 1)

        yield report
