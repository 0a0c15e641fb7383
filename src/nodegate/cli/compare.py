"""`nodegate compare`: checks that the gateway's clients get whatever the best node of a pool returns."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from itertools import groupby
from typing import Annotated
from urllib.parse import urlsplit

import typer
from rich.console import Console
from rich.progress import Progress
from typer import Argument, Option

from nodegate.base.net.addresses import WILDCARDS, is_loopback
from nodegate.cli.policy.sources import SHIPPED, resolve_policy
from nodegate.cli.shared.kinds import use_gateway_kinds
from nodegate.cli.shared.options import JsonOptions, errors_at, node_ids, pools
from nodegate.cli.shared.plain import clean, note
from nodegate.compare.pool import Pool, chosen_nodes
from nodegate.compare.run import OTHER, Finding, Report
from nodegate.errors import BadDocument, NotFound
from nodegate.kinds.detect import typed_node
from nodegate.kinds.differences import compact
from nodegate.model import Node
from nodegate.model.companions import companion_name
from nodegate.nodes.probe.target import Target, upstreams_of
from nodegate.policy.values import KEY_HEADER, Policy
from nodegate.settings.checks import checked_node_url
from nodegate.settings.load import load_settings


@dataclass(frozen=True, slots=True, kw_only=True)
class CompareOptions:
    node: Annotated[
        list[str] | None,
        Option(metavar="ID", autocompletion=node_ids, help="Compare only with this node. Repeatable."),
    ] = None
    other: Annotated[
        str | None, Option("--with", metavar="URL", help="Also compare with another gateway for this pool.")
    ] = None
    url: Annotated[
        str | None, Option(help="URL at which clients reach the pool (default: the gateway's listener).")
    ] = None
    key: Annotated[
        str | None, Option(envvar="NODEGATE_API_KEY", help="API key, for a pool that requires one.")
    ] = None
    rate: Annotated[float, Option(min=0.1, metavar="N", help="Calls per second, to all together.")] = 50.0
    providers: Annotated[
        bool, Option("--providers", help="Also call providers that limit or charge for calls.")
    ] = False


def compare(
    pool: Annotated[
        str | None, Argument(autocompletion=pools, help="Pool to compare (default: all).")
    ] = None,
    *,
    wanted: CompareOptions,
    options: JsonOptions,
) -> None:
    """Check that clients get what the best node returns.

    Sends every read, with real inputs from the chain, to the nodes and through the gateway. It sends no write. The exit
    code is 1 if the gateway refused a call, failed it or returned less, or if the policy does not know a node's method.
    """
    config = use_gateway_kinds(options.state)
    status = options.client().status()
    rows = options.client().nodes().nodes
    if unknown := set(wanted.node or ()) - {row.id for row in rows}:
        raise NotFound(f"there is no node {min(unknown)}; see `nodegate nodes list`")
    named = {row.pool for row in rows if not wanted.node or row.id in wanted.node}
    # A URL is for one API, so only without one does a pool's name cover its gRPC too.
    names = {pool} if wanted.other or wanted.url else {pool, companion_name(pool or "")}
    chosen = [each for each in status.pools if each.name in named and (pool is None or each.name in names)]
    if not chosen:
        raise NotFound(f"no such pool has nodes to compare; these have: {', '.join(sorted(named)) or 'none'}")
    if len(chosen) > 1 and (wanted.other or wanted.url):
        raise typer.BadParameter(
            f"name one of the pools {', '.join(each.name for each in chosen)}", param_hint="POOL"
        )
    upstreams = upstreams_of(load_settings(config, os.environ)) if config and not options.admin else {}
    reports = []
    for each in chosen:
        members = [row for row in rows if row.pool == each.name]
        report = Report(pool=each.name, kind=members[0].kind)
        if wanted.node:
            members = [row for row in members if row.id in wanted.node]
        else:
            members = chosen_nodes(members, report.notes, providers=wanted.providers)
        if url := wanted.url or status.endpoints.get(each.name):
            described = Pool(
                row=each,
                policy=_policy(report, options),
                nodes=[options.client().node(row.id) for row in members],
                upstream=upstreams.get(each.name),
                gateway=_gateway_target(url, wanted, options),
                other=Target.of(_typed(wanted.other, "--with")) if wanted.other else None,
            )
            with _progress(each.name) as progress:
                asyncio.run(described.compare(report, wanted.rate, progress))
        since = {row.id: row.since for row in options.client().nodes(pool=each.name).nodes}
        if changed := ", ".join(row.id for row in members if since.get(row.id) != row.since):
            report.notes.append(f"the status of {changed} changed meanwhile, which can cause findings")
        reports.append(report)
        if not options.as_json:
            print(clean("\n".join(_lines(report))), flush=True)
    is_ok = all(each.served and not each.findings and not each.unknown for each in reports)
    options.printed({"ok": is_ok, "pools": list(map(asdict, reports))})
    if not is_ok:
        raise typer.Exit(1)


def _policy(report: Report, options: JsonOptions) -> Policy:
    try:
        return resolve_policy(report.kind, None, options, report.pool).policy
    except NotFound:
        # The pool has no policy, so the shipped one only describes its calls. Its nodes may take no batch or WebSocket.
        shipped = resolve_policy(report.kind, SHIPPED, options).policy
        body = shipped.body.model_copy(update={"max_batch": 0})
        head = shipped.head.model_copy(update={"websocket": False})
        return shipped.model_copy(update={"default": "allow", "body": body, "head": head})


def _typed(url: str, option: str) -> Node:
    with errors_at(option):
        node = typed_node(url)
        return replace(node, url=checked_node_url(node.url))


def _gateway_target(url: str, wanted: CompareOptions, options: JsonOptions) -> Target:
    """Where the pool's clients connect. A gateway on this machine is reached by the loopback, whatever its host name."""
    target = Target.of(_typed(url, "--url") if wanted.url else Node(id="", kind="", url=url))
    if key := (wanted.key or "").strip():
        if not (key.isascii() and key.isprintable()):
            raise BadDocument.at("--key", "has characters that no API key has")
        target = replace(target, headers={**target.headers, KEY_HEADER: key})
    if wanted.url or (target.literal and target.host not in WILDCARDS):
        return target
    machine = urlsplit(options.target().url).hostname or ""
    if is_loopback(machine):
        return replace(target, pinned="127.0.0.1", tls=False)
    return (
        target.at(url.replace(urlsplit(url).netloc, f"{machine}:{target.port}")) if target.literal else target
    )


@contextmanager
def _progress(pool: str) -> Iterator[Callable[[int, int], None]]:
    """Show a bar on a terminal, and otherwise a line for each hundred calls."""
    screen = Console(stderr=True)
    if not screen.is_terminal:
        yield lambda done, total: None if done % 100 else note(f"{pool}: {done} of {total} calls")
        return
    with Progress(console=screen, transient=True) as bar:
        task = bar.add_task(pool, total=None)
        yield lambda done, total: bar.update(task, completed=done, total=total)


def _lines(report: Report) -> Iterator[str]:
    summary = (
        f"{report.calls:,} calls of {len(report.served)} methods, sent {report.requests:,} times through the gateway "
        f"as a client of {', '.join(report.clients)}, and compared with {', '.join(report.nodes)}"
    )
    yield f"{report.pool} ({report.kind}): {summary if report.served else 'nothing could be compared'}"
    yield from _finding_lines(report.findings, "the gateway")
    if report.unknown:
        yield f"  unknown to the policy: {', '.join(report.unknown)}"
    if report.served and not report.findings and not report.unknown:
        yield "  no findings"
    yield from _finding_lines(report.other_gateway, OTHER)
    for reason in dict.fromkeys(report.denied.values()):
        methods = [method for method, why in report.denied.items() if why == reason]
        yield f"  denied on purpose: {', '.join(methods)}. {reason}"
    if report.not_compared:
        yield f"  not compared, for lack of an input that a node accepts: {', '.join(report.not_compared)}"
    yield from (f"  {each}" for each in report.notes)


def _finding_lines(findings: Sequence[Finding], gateway: str) -> Iterator[str]:
    by_call = groupby(findings, lambda each: f"{each.method} {compact(each.params)}")
    calls = {call: list(same) for call, same in by_call}
    if calls:
        yield f"  {gateway} did worse than the best node for these calls ({len(calls)}):"
    for call, same in calls.items():
        first = same[0]
        clients = ", ".join(dict.fromkeys(each.client for each in same))
        transports = ", ".join(dict.fromkeys(each.transport for each in same))
        yield f"    {call}"
        yield f"      {first.problem}{f' by the rule {first.rule}' if first.rule else ''}: {first.detail}"
        yield f"      for clients of {clients} ({transports}); {first.best} does better"
