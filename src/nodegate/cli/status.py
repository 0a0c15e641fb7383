"""`nodegate status`, `gateways`, `plan`, `routes` and `token`: the gateway's current state, and its tokens."""

from __future__ import annotations

import json
import os
import sys
from typing import Annotated

import typer
from typer import Option

from nodegate.base.files.private import renew_token
from nodegate.base.net.addresses import host_port
from nodegate.base.text.formats import plural, span
from nodegate.cli.shared import output
from nodegate.cli.shared.audit import record_change
from nodegate.cli.shared.connection import find_daemon, has_daemon, read_state_file
from nodegate.cli.shared.fleet import pool_notes, pools_listing
from nodegate.cli.shared.options import JsonOptions, State
from nodegate.cli.shared.output import Columns, Listing
from nodegate.daemon.state import StateDir, default_state_dir
from nodegate.errors import NodegateError
from nodegate.monitoring.telemetry.events import Kind
from nodegate.views.cluster import GatewayRow, GatewaysDocument
from nodegate.views.models import MembershipRow, PlanDocument, StatusDocument

EXIT_UNHEALTHY = 1
"""Exit code when the gateway is starting or impaired."""

POOL_TIMEOUT = 5.0
"""Seconds to wait for each pool that the gateway has joined."""


def status(*, options: JsonOptions) -> None:
    """Show the state of the gateway, its registry, HAProxy and pools.

    The exit code is 1 if the gateway is starting or has a problem.
    """
    document = options.call(StatusDocument, "GET", "status")
    document = document.model_copy(update={"memberships": tuple(map(_with_status, document.memberships))})
    if not options.printed(document):
        _show(document)
    if document.state != "ok":
        raise typer.Exit(EXIT_UNHEALTHY)


def _with_status(membership: MembershipRow) -> MembershipRow:
    from nodegate.nodes.joining.pool_page import PoolPage

    try:
        member = PoolPage(membership.page, POOL_TIMEOUT).member(membership.key)
        text = member.status if member.status == "up" else f"{member.status}: {member.text}"
    except NodegateError as error:
        text = f"unknown: {error}"
    return membership.model_copy(update={"status": text})


def _memberships(document: StatusDocument) -> Listing:
    return Listing(
        ("MEMBER OF", "POOL", "CAPACITY", "CALLS TODAY", "STATUS"),
        (
            (each.page, ", ".join(each.pools), f"{each.capacity:,}/s", f"{each.calls_today:,}", each.status)
            for each in document.memberships
        ),
        below=("STATUS",),
    )


def _status_facts(document: StatusDocument) -> dict[str, object]:
    facts: dict[str, object] = {
        "nodegate": f"{document.state}, version {document.version}, up {span(document.uptime_seconds)}",
        "registry": document.registry.text,
        **{source.url: source.text for source in document.sources},
        "HAProxy": document.haproxy.text,
        "reconciled": f"{span(document.pass_age_seconds)} ago, took {document.pass_ms:.1f} ms",
        "pending": f"{plural(document.changes, 'change')}, {document.withheld} withheld",
    }
    if document.failed_attempts is not None:
        facts["failed attempts"] = document.failed_attempts.text
    if document.rescued is not None and document.rescued.text:
        facts["retried"] = document.rescued.text
    if document.subscriptions is not None:
        facts["subscriptions"] = document.subscriptions.text
    if document.access_log is not None:
        facts["access log"] = document.access_log.text
    if document.cluster is not None:
        facts["gateways"] = document.cluster.text
    return facts


def _show(document: StatusDocument) -> None:
    screen = output.console()
    screen.print(output.facts_table(_status_facts(document)))
    if document.pools:
        screen.print()
        output.show(pools_listing(document.pools))
    if document.memberships:
        screen.print()
        output.show(_memberships(document))
    for fault in document.faults:
        screen.print(output.cell(f"! {fault}"), style="bold red")
    for note in (*document.notes, *document.missing_guarantees, *pool_notes(document.pools)):
        screen.print(output.cell(f"note: {note}"), style="yellow")


EXIT_GATEWAY_DOWN = 2
"""Exit code if a gateway is down; monitoring systems read 2 as critical."""


def gateways(*, options: JsonOptions) -> None:
    """Show the gateways of the cluster.

    The exit code is 2 if a gateway is down or the cluster has a problem.
    """
    document = options.call(GatewaysDocument, "GET", "gateways")
    if options.as_json:
        output.print_json(document)
    elif document.me is None:
        output.note("this gateway is not part of a cluster; see docs/guides/high-availability.md")
    else:
        screen = output.console()
        output.show(_gateways(document))
        for row in document.gateways:
            for node, text in (row.disagrees or {}).items():
                screen.print(output.cell(f"{row.name} disagrees on {node}: {text}"), style="yellow")
        for fault in faults_of(document):
            screen.print(output.cell(f"! {fault}"), style="bold red")
    if faults_of(document) or not all(row.alive for row in document.gateways):
        raise typer.Exit(EXIT_GATEWAY_DOWN)


def faults_of(document: GatewaysDocument) -> list[str]:
    """All problems; those of other gateways are prefixed with their name."""
    others = [f"{row.name}: {row.fault}" for row in document.gateways if row.fault and not row.this]
    return [*document.faults, *others]


def _gateways(document: GatewaysDocument) -> Listing:
    """One row per gateway; a star marks this one."""
    columns: Columns[GatewayRow] = {
        "GATEWAY": lambda row: f"{row.name}{' *' if row.this else ''}",
        "CLIENTS": lambda row: host_port(row.address or "-", row.port),
        "ADMIN": lambda row: row.admin,
        "VERSION": lambda row: row.version,
        "STATE": lambda row: "alive" if row.alive else "dead",
        "SINCE": lambda row: row.since,
        "POLICIES": _policies,
        "WHY": lambda row: row.why,
    }
    spare = ("VERSION", "SINCE", "ADMIN")
    return Listing.of(document.gateways, columns, below=("WHY", "POLICIES"), spare=spare)


def _policies(row: GatewayRow) -> str:
    """The abbreviated policy versions of the gateway in `row`. A `!` marks a version that differs from the version on
    the gateway that was asked."""
    marks = {True: "!", False: ""}
    versions = [f"{kind} {version[:8]}{marks[kind in row.differs]}" for kind, version in row.policies.items()]
    return ", ".join(versions) or "-"


def plan(*, options: JsonOptions) -> None:
    """Show pending HAProxy changes with their reasons, and those that safety checks block (withhold)."""
    document = options.call(PlanDocument, "GET", "plan")
    if options.printed(document):
        return
    screen = output.console()
    for number, change in enumerate(document.changes, start=1):
        screen.print(output.cell(f"{number}. {change.what}: {change.why}"))
    for item in document.withheld:
        screen.print(output.cell(f"withheld by {item.rule}: {item.change.what}: {item.why}"), style="yellow")
    for text in document.refused:
        screen.print(output.cell(f"refused by HAProxy: {text}"), style="bold red")
    if not (document.changes or document.withheld or document.refused):
        output.note("nothing to change: HAProxy is up to date")


def routes(*, options: JsonOptions) -> None:
    """List the routes of Consul services, one per line, like Fabio's `/api/routes?raw`.

    With --json, the format is that of Fabio's `/api/routes`: one object per target, or null if there are none.
    """
    text = options.client().text("/api/routes", **({} if options.as_json else {"raw": ""}))
    if options.as_json:
        sys.stdout.write(json.dumps(json.loads(text), ensure_ascii=False) + "\n")
    else:
        sys.stdout.write(text)


def token(
    *,
    metrics: Annotated[
        bool, Option("--metrics", help="Print the metrics-only token, for Prometheus.")
    ] = False,
    new: Annotated[
        bool,
        Option(
            "--new", help="Rotate the token first. The old token and its sessions become invalid immediately."
        ),
    ] = False,
    state: State = None,
) -> None:
    """Print the admin API token of the gateway on this machine, for use with curl or from another machine."""
    directory = StateDir(state or default_state_dir(os.environ))
    path = directory.metrics_token if metrics else directory.token
    if new:
        if not has_daemon(state) and not path.exists():
            # This read fails on purpose, with the usual error for a directory without a gateway.
            read_state_file(directory.admin, directory)
        print(renew_token(path))
        name = "metrics" if metrics else "admin"
        text = f"the {name} token was rotated"
        record_change(directory.path, Kind.TOKEN_CHANGED, f"token/{name}", text, action="rotated")
    elif metrics:
        print(read_state_file(path, directory))
    else:
        print(find_daemon(state, None, None).token)
