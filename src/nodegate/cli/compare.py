"""`nodegate compare`: checks that the gateway's clients get whatever the best node of a pool returns."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, contextmanager
from dataclasses import asdict, dataclass, replace
from itertools import groupby
from typing import Annotated
from urllib.parse import urlsplit

import typer
from rich.console import Console
from rich.progress import Progress
from typer import Argument, Option

from nodegate.cli.common.kinds import use_gateway_kinds
from nodegate.cli.common.options import JsonOptions, node_ids, pools
from nodegate.cli.common.plain import clean, note
from nodegate.cli.policy.sources import resolve_policy
from nodegate.common.addresses import is_loopback
from nodegate.common.errors import BadDocument, Malformed, NotFound, Unavailable
from nodegate.common.model import Node, Secret, Status
from nodegate.common.settings import load_settings
from nodegate.common.settings.checks import checked_node_url
from nodegate.common.systemfile.text import UnusableFile
from nodegate.core.policy.values import KEY_HEADER
from nodegate.core.views.models import NodeDetail, NodeRow, PoolRow
from nodegate.core.views.nodes import record_of
from nodegate.nodes.kinds import adapter_of, conventions_of
from nodegate.nodes.kinds.detect import typed_node
from nodegate.nodes.kinds.differences import compact
from nodegate.nodes.kinds.reads import reads_of
from nodegate.nodes.probe.exchange import Exchanger
from nodegate.nodes.probe.target import Target, Upstream, upstreams_of
from nodegate.nodes.registry.keys import read_key
from nodegate.tools.compare.callers import MAX_RESPONSE_BYTES, Caller, Pace, clients_by_node
from nodegate.tools.compare.calls import calls_of, heights_to_try
from nodegate.tools.compare.outcomes import Reference
from nodegate.tools.compare.run import Finding, Report, Run
from nodegate.tools.compare.transports import Protocol

MAX_NODES = 10
"""The most nodes that are compared unless the operator names them. Each one adds four calls for every read."""

OTHER = "the other gateway"
THIS_MACHINE = "this machine"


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
    chosen = [each for each in status.pools if each.name in named and pool in (None, each.name)]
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
        url = wanted.url or status.endpoints.get(each.name)
        report = asyncio.run(_compare_pool(each, members, url, upstreams.get(each.name), wanted, options))
        reports.append(report)
        if not options.as_json:
            print(clean("\n".join(_lines(report))), flush=True)
    is_ok = any(each.calls for each in reports) and not any(each.findings or each.unknown for each in reports)
    options.printed({"ok": is_ok, "pools": list(map(asdict, reports))})
    if not is_ok:
        raise typer.Exit(1)


async def _compare_pool(
    pool: PoolRow,
    rows: Sequence[NodeRow],
    url: str | None,
    upstream: Upstream | None,
    wanted: CompareOptions,
    options: JsonOptions,
) -> Report:
    kind = rows[0].kind
    report = Report(pool=pool.name, kind=kind)
    try:
        policy = resolve_policy(kind, None, options, pool.name).policy
    except NotFound:  # the pool has no policy, so the shipped one only describes its calls
        policy = resolve_policy(kind, "shipped", options).policy.model_copy(update={"default": "allow"})
    reads = reads_of(kind)
    protocol = Protocol(policy=policy, traffic=adapter_of(kind).traffic, headers=conventions_of(kind).headers)
    simple = calls_of(reads, policy, [{}])
    details = [options.client().node(row.id) for row in _chosen_nodes(rows, wanted, report.notes)]
    targets = dict(_targets(details, upstream, report.notes))
    if not targets or not simple or url is None:
        lacking = "no node to ask" if not targets else "no route" if simple else "no known read"
        report.notes.append(f"nothing was compared, because the pool has {lacking}")
        return report
    report.nodes = [node.name for node in targets]
    other = None
    if wanted.other:
        other = Reference(OTHER, pruned=max(node.pruned for node in targets) + 1)
        targets[other] = Target.of(_typed(wanted.other, "--with"))
    async with AsyncExitStack() as stack:
        exchanger = await stack.enter_async_context(Exchanger(max_bytes=MAX_RESPONSE_BYTES))
        gateway = Caller(protocol, Pace(wanted.rate), exchanger, _gateway_target(url, wanted, options))
        homes = [row for row in details if row.id in report.nodes and row.serving and not row.standby]
        names = {name: row.id for row in homes for name in (row.id, row.alias) if name}
        clients = await clients_by_node(gateway, simple[0], names, len(rows), stack)
        if missing := [row.id for row in homes if row.id not in clients]:
            report.notes.append(
                f"no client of {', '.join(missing)} was tried: that needs the gateway's machine, and no secret key"
            )
        if not clients:
            if error := (await gateway.ask(simple[:1]))[simple[0]].error:
                raise Unavailable(
                    f"the pool {pool.name} does not serve at {url}: {error}; see --url and --key"
                )
            clients = {THIS_MACHINE: gateway}
        report.clients = list(clients)
        nodes = {node: replace(gateway, target=target) for node, target in targets.items()}
        run = Run(
            report=report,
            reads=reads,
            policy=policy,
            chain=pool.chain or "",
            nodes=nodes,
            clients=clients,
            other=other,
        )
        head = pool.height or 0
        with _progress(pool.name) as progress:
            await run.complete(
                head, heights_to_try(head, (n for row in details for n in _limits(row))), progress
            )
    return report


def _limits(row: NodeRow) -> list[int]:
    """The heights at which the parts of a node's history begin."""
    firsts = (row.first_block, row.first_object, row.first_indexed, row.first_state, row.first_blob)
    return [each for each in (*firsts, row.first_receipt, row.first_log, row.pruned) if each]


def _chosen_nodes(rows: Sequence[NodeRow], wanted: CompareOptions, notes: list[str]) -> list[NodeRow]:
    if wanted.node:
        return [row for row in rows if row.id in wanted.node]
    up = [row for row in rows if row.serving and row.status is not Status.DOWN]
    if metered := [row.id for row in up if not wanted.providers and record_of(row).paid_plan]:
        notes.append(f"spared, because they count calls: {', '.join(metered)}; --providers includes them")
    ranked = sorted((row for row in up if row.id not in metered), key=lambda row: sum(_limits(row)))
    if len(ranked) > MAX_NODES:
        notes.append(f"{MAX_NODES} of {len(ranked)} nodes were compared; --node chooses others")
        # Nodes with the longest and the shortest histories differ most.
        del ranked[MAX_NODES // 2 : -MAX_NODES // 2]
    return ranked


def _targets(
    rows: Sequence[NodeDetail], upstream: Upstream | None, notes: list[str]
) -> Iterator[tuple[Reference, Target]]:
    for row in rows:
        # The address that probes have verified, because a volunteer's name may since lead to any machine.
        node = replace(record_of(row), address=row.address or row.pinned_address)
        try:
            target = Target.of(
                replace(node, secret=Secret(value=read_key(node.key or "", os.environ))), upstream
            )
        except (UnusableFile, Malformed) as error:
            notes.append(f"{row.id} was left out: {error}")
            continue
        app = row.observed.app if row.observed else None
        yield Reference(row.id, app, not node.is_third_party, sum(_limits(row))), target


def _typed(url: str, option: str) -> Node:
    try:
        node = typed_node(url)
        return replace(node, url=checked_node_url(node.url))
    except ValueError as error:
        raise BadDocument.at(option, str(error)) from error


def _gateway_target(url: str, wanted: CompareOptions, options: JsonOptions) -> Target:
    """Where the pool's clients connect. A gateway on this machine is reached by the loopback, whatever its host name."""
    target = Target.of(_typed(url, "--url") if wanted.url else Node(id="", kind="", url=url))
    if wanted.key:
        target = replace(target, headers={**target.headers, KEY_HEADER: wanted.key})
    if wanted.url or (target.literal and target.host not in ("0.0.0.0", "::")):  # noqa: S104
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
    yield (
        f"{report.pool} ({report.kind}): {report.calls:,} calls of {len(report.served)} methods, sent {report.requests:,} "
        f"times through the gateway, and compared with {', '.join(report.nodes) or 'no node'}"
    )
    yield from _finding_lines(report.findings, "the gateway")
    if report.unknown:
        yield f"  unknown to the policy: {', '.join(report.unknown)}"
    if report.calls and not report.findings and not report.unknown:
        yield "  no findings"
    yield from _finding_lines(report.other_gateway, OTHER)
    for reason in dict.fromkeys(report.denied.values()):
        methods = [method for method, why in report.denied.items() if why == reason]
        yield f"  denied on purpose: {', '.join(methods)}. {reason}"
    if report.not_compared:
        yield f"  not compared, for lack of an input that a node accepts: {', '.join(report.not_compared)}"
    yield from (f"  {each}" for each in report.notes)


def _finding_lines(findings: Sequence[Finding], gateway: str) -> Iterator[str]:
    calls: Mapping[str, list[Finding]] = {
        call: list(each)
        for call, each in groupby(findings, lambda each: f"{each.method} {compact(each.params)}")
    }
    if calls:
        yield f"  {gateway} did worse than the best node in {len(calls)} calls:"
    for call, same in calls.items():
        first = same[0]
        clients = ", ".join(dict.fromkeys(each.client for each in same))
        transports = ", ".join(dict.fromkeys(each.transport for each in same))
        yield f"    {call}"
        yield f"      {first.problem}{f' by the rule {first.rule}' if first.rule else ''}: {first.detail}"
        yield f"      for clients of {clients} ({transports}); {first.best} does better"
