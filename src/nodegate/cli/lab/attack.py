"""`nodegate lab attack` and `lab load`: attack simulations and load tests against a lab node or a gateway."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Annotated, Any

import typer
import uvloop
from rich.console import Console
from rich.table import Table
from typer import Argument, Option

from nodegate.base.process.event_loop import EventLoop
from nodegate.cli.shared.options import AsJson
from nodegate.errors import BadDocument
from nodegate.kinds import typical_request
from nodegate.lab.attacks.catalogue import ATTACKS, Attack
from nodegate.lab.attacks.holds import HOLDS
from nodegate.lab.attacks.report import AttackReport, Campaign
from nodegate.lab.attacks.runner import DEFAULT_SECONDS, HOLD_SECONDS, AttackOptions, run
from nodegate.lab.load import Load, LoadOptions, LoadReport
from nodegate.model import Seconds


def attack(
    *,
    url: Annotated[
        str | None, Argument(help="URL of a lab node or a gateway; only loopback addresses are allowed.")
    ] = None,
    only: Annotated[
        list[str] | None,
        Option(metavar="ATTACK", help="Run only this attack (default: all but the holds). Repeatable."),
    ] = None,
    holds: Annotated[
        bool,
        Option(
            "--holds", help="Run or list the attacks hold-*, which try to fill a gateway from 16 addresses."
        ),
    ] = False,
    seconds: Annotated[
        float | None,
        Option("--for", min=0.5, max=60, help="Length of each attack (default: 4; for holds, 30)."),
    ] = None,
    connections: Annotated[
        int, Option("--connections", "-c", min=1, max=500, help="Concurrent attack connections.")
    ] = 100,
    list_: Annotated[bool, Option("--list", help="List the attacks and exit.")] = False,
    json_: AsJson = False,
) -> None:
    """Attack a lab, and measure the effect on other clients.

    The exit code is 1 if an attack got through or did harm. Calls that wallets also send cannot be blocked
    outright: `stall-unlisted` counts as limited if 90% of its calls were refused and only lookups were delayed.
    """
    if list_:
        _print_catalogue(HOLDS if holds else ATTACKS, json_=json_)
        return
    if url is None:
        raise BadDocument.at("command line", "the target is missing", key="URL")

    names = only or ()
    if seconds is None:
        has_holds = holds or any(each.name in names for each in HOLDS)
        seconds = HOLD_SECONDS if has_holds else DEFAULT_SECONDS
    options = AttackOptions(
        url=url, names=names, holds=holds, seconds=Seconds(seconds), connections=connections
    )
    on_report = (lambda report: None) if json_ else _print_progress
    campaign = uvloop.run(run(options, on_report=on_report), loop_factory=EventLoop)
    if json_:
        print(json.dumps(campaign.document()))
    else:
        _print_summary(campaign)
    if not campaign.tolerated:
        raise typer.Exit(1)


def _print_catalogue(attacks: Sequence[Attack], *, json_: bool) -> None:
    if json_:
        rows = [
            {"name": each.name, "words": each.description, "forbidden": each.forbidden} for each in attacks
        ]
        print(json.dumps({"attacks": rows}))
        return
    width = max(len(each.name) for each in attacks)
    for each in attacks:
        print(f"{each.name:<{width}}  {each.description}")


def _print_progress(report: AttackReport) -> None:
    Console(stderr=True).print(
        f"[dim]· {report.attack.name}: {format_outcome(report)}[/dim]", highlight=False
    )


def _print_summary(campaign: Campaign) -> None:
    groups = list(campaign.quiet)
    table = Table(box=None, header_style="bold", pad_edge=False)
    for name in ("attack", "sent", "refused", "through", "cut off", *(f"p99 {name}" for name in groups)):
        table.add_column(name, justify="left" if name == "attack" else "right")
    table.add_row("(none)", "", "", "", "", *map(_format_latency, campaign.quiet.values()))
    for report in campaign.reports:
        sent = report.sent
        counts = (sent.sent, sent.refused, report.got_through, sent.cut)
        table.add_row(
            report.attack.name,
            *map(str, counts),
            *map(_format_latency, report.during.values()),
            style="" if report.harmless else "yellow",
        )
    console = Console()
    console.print(table)
    for report in campaign.reports:
        console.print(f"{report.attack.name}: {format_outcome(report)}", highlight=False)
    harm = sum(1 for report in campaign.reports if not report.tolerated)
    limited = [report.attack.name for report in campaign.reports if report.limited]
    if not harm:
        summary = "no attack did harm"
    else:
        summary = f"{harm} of {len(campaign.reports)} attacks did harm"
    if limited:
        summary += f"; limited: {', '.join(limited)}"
    console.print(f"{campaign.url}: {summary}", highlight=False)


def _format_latency(report: LoadReport) -> str:
    if report.p99 is None:
        latency = "none"
    else:
        latency = f"{report.p99 * 1000:.1f} ms"
    if not report.failed:
        return latency
    return f"{latency}, {report.failures} lost"


def format_outcome(report: AttackReport) -> str:
    sent = report.sent
    parts = []
    if report.got_through:
        parts.append("a forbidden request reached a node")
    if report.limited:
        return f"limited: only {', '.join(report.harmed)} were delayed, on the nodes that it reached"
    if report.harmed:
        parts.append(f"honest clients were harmed ({', '.join(report.harmed)})")
    if report.already_harmed:
        groups = ", ".join(sorted(report.already_harmed))
        parts.append(f"inconclusive: {groups} had not recovered from the previous attack")
    if parts:
        return "; ".join(parts)
    if sent.by_rule:
        return "refused by " + ", ".join(sorted(sent.by_rule, key=lambda rule: -sent.by_rule[rule]))
    if sent.refused or sent.cut or sent.unconnected:
        return "refused"
    return f"tolerated, {sent.max_open} concurrent connections"


def load(
    *,
    url: Annotated[str, Argument(help="Target URL; only loopback addresses are allowed.")],
    connections: Annotated[int, Option("--connections", "-c", help="Number of keep-alive connections.")] = 10,
    seconds: Annotated[
        float, Option("--seconds", "-s", min=0.1, max=3600, help="Length of the test.")
    ] = 10.0,
    rate: Annotated[
        float | None, Option(metavar="N", help="Requests per second (default: as many as possible).")
    ] = None,
    kind: Annotated[
        str, Option("--kind", "-k", help="Send a typical request for this kind of node.")
    ] = "iri",
    body: Annotated[str | None, Option(help="Send this request body instead.")] = None,
    timeout: Annotated[float, Option(min=0.01, help="Response timeout.")] = 10.0,
    json_: AsJson = False,
) -> None:
    """Send a stream of requests, and measure throughput and latency.

    The exit code is 1 if any request failed.
    """
    request = typical_request(kind)
    options = LoadOptions(
        url=url + request.path,
        method=request.method,
        headers=request.headers,
        bodies=(request.body if body is None else body.encode(),),
        connections=connections,
        rate=rate,
        duration=Seconds(seconds),
        timeout=Seconds(timeout),
    )

    async def run() -> dict[str, Any]:
        stream = Load(options)
        await stream.start()
        return (await stream.wait()).document()

    document = uvloop.run(run(), loop_factory=EventLoop)
    if json_:
        print(json.dumps(document))
    else:
        print(f"{document['ok']} ok ({document['per_second']}/s), {document['failed']} failed")
        if document["ok"]:
            latency = "  ".join(f"{name} {value} ms" for name, value in document["latency_ms"].items())
            print(f"latency: {latency}")
        for reason, count in document["failures"].items():
            print(f"failed ({reason}): {count}")
        for name, count in document["by_node"].items():
            print(f"node {name}: {count}")
    if document["failed"]:
        raise typer.Exit(1)
