"""`nodegate alerts`: lists, tests and silences alerts."""

from __future__ import annotations

from collections.abc import Iterator
from fnmatch import fnmatchcase
from typing import TYPE_CHECKING, Annotated

import typer
from rich.text import Text
from typer import Argument, Option

from nodegate.base.text.suggestions import did_you_mean
from nodegate.cli.nodes.naming import no_such_nodes
from nodegate.cli.shared import output
from nodegate.cli.shared.options import DaemonOptions, JsonOptions, parse_span
from nodegate.cli.shared.output import SEVERITIES, Columns, Listing, ago
from nodegate.views.events import AlertRow, AlertsDocument, ChannelRow, RuleRow, SilenceRow, TestsDocument

if TYPE_CHECKING:
    from nodegate.cli.shared.client import AdminClient

alerts = typer.Typer(no_args_is_help=True, help="List, test and silence alerts.")

EXIT_NOT_DELIVERED = 1
SINGLETON_SUBJECTS = ("gateway", "haproxy", "registry")
"""Alert subjects without a name part (unlike `node/eu-1`), because there is only one of each."""


@alerts.command("list")
def show(
    *,
    rules: Annotated[bool, Option("--rules", help="Also show the active rules.")] = False,
    options: JsonOptions,
) -> None:
    """Show alerts, silences and channels.

    The exit code is 0 even if alerts are firing.
    """
    document = options.call(AlertsDocument, "GET", "alerts")
    if options.printed(document):
        return
    for each in _listings(document, rules):
        output.show(each)
        print()
    if not document.alerts:
        output.note("no alerts are firing")
    if not document.channels:
        output.note("no channel is set: alerts are only listed here; see [alerts.channels.NAME]")


@alerts.command("test")
def try_channels(
    *,
    channel: Annotated[
        str | None, Argument(metavar="CHANNEL", help="Channel to test (default: all).")
    ] = None,
    options: JsonOptions,
) -> None:
    """Send a test alert.

    The exit code is 1 if a channel fails.
    """
    document = options.call(TestsDocument, "POST", "alerts", "test", document={"channel": channel})
    if not options.printed(document):
        for row in document.results:
            if row.ok:
                output.note(f"{row.channel}: delivered")
            else:
                output.note(f"{row.channel}: NOT delivered: {row.text}")
        if not document.results:
            output.note("no channel is set; see [alerts.channels.NAME]")
    if any(not row.ok for row in document.results):
        raise typer.Exit(EXIT_NOT_DELIVERED)


@alerts.command("silence")
def silence(
    *,
    rule: Annotated[
        str, Argument(metavar="RULE", help="Name of an alert rule, or a pattern such as 'node-*' or '*'.")
    ],
    subject: Annotated[
        str, Option(metavar="PATTERN", help="Subjects to silence, such as node/eu-1 or 'node/eu-*'.")
    ] = "*",
    node: Annotated[str | None, Option(metavar="ID", help="Short for --subject node/ID.")] = None,
    span: Annotated[
        str, Option("--for", metavar="DURATION", help="Length of the silence, such as 30m, 2h or 1d.")
    ] = "2h",
    reason: Annotated[str, Option(metavar="TEXT", help="Reason, shown by `nodegate alerts list`.")] = "",
    options: JsonOptions,
) -> None:
    """Silence alerts temporarily.

    Silenced alerts are still listed, and are sent if they are still firing when the silence ends.
    """
    if node is not None and subject != "*":
        raise typer.BadParameter("give --node or --subject, not both")
    daemon = options.client()
    _warn(daemon, rule, node, subject)
    if node is not None:
        subject = f"node/{node}"
    payload = {"rule": rule, "subject": subject, "seconds": parse_span(span), "reason": reason}
    row = daemon.call(SilenceRow, "POST", "alerts", "silences", document=payload)
    options.report(row, f"silence {row.id}: {row.rule} of {row.subject} until {row.until}")


@alerts.command("unsilence")
def unsilence(
    *,
    silence_id: Annotated[
        int, Argument(metavar="ID", help="ID of the silence, as shown by `nodegate alerts list`.")
    ],
    options: DaemonOptions,
) -> None:
    """End a silence early."""
    options.client().send("DELETE", "alerts", "silences", str(silence_id))
    output.note(f"silence {silence_id} ended")


def _warn(daemon: AdminClient, rule: str, node: str | None, subject: str) -> None:
    """Warn if a silence matches nothing, since the alerts that it was meant for would still be sent."""
    document = daemon.call(AlertsDocument, "GET", "alerts")
    rules = [row.name for row in document.rules]
    if not any(fnmatchcase(name, rule) for name in rules):
        output.note(f"there is no rule {rule!r}{did_you_mean(rule, rules)}")
    rows = daemon.nodes().nodes
    if node is not None and node not in {row.id for row in rows}:
        output.note(str(no_such_nodes([node], rows)))
    known = {name for row in rows for name in (f"node/{row.id}", f"pool/{row.pool}")}
    known |= {*SINGLETON_SUBJECTS, *(row.subject for row in document.alerts)}
    category, slash, _ = subject.partition("/")
    # Warn only about subjects whose names are all known here: nodes, pools and those without a slash, such as
    # `haproxy`. A client, gateway or channel is known only while it has an alert.
    if (not slash or category in {"node", "pool"}) and not any(fnmatchcase(name, subject) for name in known):
        output.note(f"no alert can be about {subject!r}{did_you_mean(subject, sorted(known))}")


def _state(row: AlertRow) -> str:
    if row.silenced_until:
        return "silenced"
    if row.muted:
        return "muted"
    return row.state


def _severity(row: AlertRow | ChannelRow | RuleRow) -> Text:
    return Text(row.severity, SEVERITIES.get(row.severity, ""))


_ALERTS: Columns[AlertRow] = {
    "SEVERITY": _severity,
    "STATE": _state,
    "RULE": lambda row: row.rule,
    "SUBJECT": lambda row: row.subject,
    "SINCE": lambda row: ago(row.since),
    "TEXT": lambda row: row.text,
}
_SILENCES: Columns[SilenceRow] = {
    "SILENCE": lambda row: f"{row.id} on {row.gateway}" if row.gateway else row.id,
    "RULE": lambda row: row.rule,
    "SUBJECT": lambda row: row.subject,
    "UNTIL": lambda row: row.until,
    "REASON": lambda row: row.reason,
}
_CHANNELS: Columns[ChannelRow] = {
    "CHANNEL": lambda row: row.name,
    "KIND": lambda row: row.kind,
    "FROM": _severity,
    "WAITING": lambda row: row.waiting,
    "SENT": lambda row: row.delivered,
    "DROPPED": lambda row: row.dropped,
    "FAILING FOR": lambda row: ago(row.failing_since),
    "ERROR": lambda row: row.error,
}
_RULES: Columns[RuleRow] = {
    "RULE": lambda row: row.name,
    "SEVERITY": _severity,
    "ON": lambda row: ", ".join(row.on),
    "VALUE": lambda row: _condition(row.above, row.below),
    "HOLD S": lambda row: f"{row.hold_seconds:g}",
    "REPEAT S": lambda row: f"{row.repeat_seconds:g}",
    "NODE KINDS": lambda row: ", ".join(row.node_kinds),
    "CHANNELS": lambda row: ", ".join(row.channels) or "all",
}


def _listings(document: AlertsDocument, rules: bool) -> Iterator[Listing]:
    if document.alerts:
        yield Listing.of(document.alerts, _ALERTS, below=("TEXT",), spare=("STATE", "SINCE"))
    if document.silences:
        yield Listing.of(document.silences, _SILENCES, below=("REASON",))
    if document.channels:
        yield Listing.of(document.channels, _CHANNELS, below=("ERROR",), spare=("DROPPED",))
    if rules:
        yield Listing.of(document.rules, _RULES, below=("ON",), spare=("NODE KINDS", "CHANNELS", "REPEAT S"))


def _condition(above: float | None, below: float | None) -> str:
    parts = []
    if above is not None:
        parts.append(f"> {above:g}")
    if below is not None:
        parts.append(f"< {below:g}")
    return " and ".join(parts)
