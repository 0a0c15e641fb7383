"""`nodegate demo`: a demonstration that takes under a minute, on one machine, without root."""

from __future__ import annotations

import asyncio
import shlex
import sys
from contextlib import suppress
from typing import Annotated, Any, Literal, Self

import typer
from rich.console import Console, Group
from rich.live import Live
from rich.text import Text
from typer import Option

from nodegate.cli.demo.chapters import ACCOUNT, CHAPTERS, WITH_PROVIDER
from nodegate.cli.demo.environment import DemoEvent, Stage, demo_directory, staged
from nodegate.cli.lab import shutdown_event
from nodegate.cli.shared.fleet import methods_listing, nodes_listing
from nodegate.cli.shared.options import AsJson
from nodegate.cli.shared.output import print_json
from nodegate.errors import BadDocument, NodegateError
from nodegate.lab.load import LoadReport
from nodegate.views.costs import CostsDocument, NodeCosts
from nodegate.views.models import NodeRow

Story = Literal["nodes", "providers"]
REFRESH_INTERVAL = 0.25


def demo(
    once: Annotated[
        bool, Option("--once", help="Exit at the end, instead of leaving the gateway running.")
    ] = False,
    kind: Annotated[
        str | None,
        Option("--kind", "-k", help="Kind of node to simulate, such as evm (default: iri)."),
    ] = None,
    story: Annotated[
        Story, Option(help="Scenario to show: failing nodes, or failover to a paid provider.")
    ] = "nodes",
    as_json: AsJson = False,
) -> None:
    """Run five simulated nodes behind a gateway under client load, and show how failures are handled.

    One node crashes, one falls behind, one reports a false height, one is added and one is drained. Then nodegate
    itself is killed, and autoscaling replaces a lost node. With IRI nodes, a volunteer also joins, lies and is
    caught, and the attack of 2018 is refused. With --kind evm, one node forks and one loses its logs, while three
    clients subscribe to new blocks. With --story providers, self-hosted EVM nodes fail one by one, a provider takes
    over, and a table shows the cost.

    The exit code is 0 only if no client request failed and no block was missed. In a terminal, the gateway then
    keeps running for your own experiments, unless you give --once.
    """
    if story == "providers" and kind not in {None, "evm"}:
        raise BadDocument.at("command line", "--story providers needs nodes of kind evm", key="--kind")
    node_kind = "evm" if story == "providers" else kind or "iri"
    once = once or as_json or not sys.stdout.isatty()
    if not asyncio.run(_play(story, node_kind, once=once, as_json=as_json)):
        raise typer.Exit(1)


async def _play(story: Story, kind: str, *, once: bool, as_json: bool) -> bool:
    show: _Screen | _Lines
    if sys.stdout.isatty() and not as_json:
        show = _Screen()
    else:
        show = _Lines(quiet=as_json)
    paid = story == "providers"
    show.line(f"starting {'four' if paid else 'five'} simulated nodes and a gateway …")
    nodes = 4 if paid else 5
    account = ACCOUNT if paid else None
    with demo_directory() as directory:
        events: list[DemoEvent] = []

        def on_event(event: DemoEvent) -> None:
            events.append(event)
            show.event(event)

        async with staged(
            directory, kind, on_event, nodes=nodes, account=account, default_ports=not once
        ) as stage:
            fault = ""
            with show:
                watching = asyncio.create_task(_watch(stage, show))
                try:
                    for chapter in WITH_PROVIDER if paid else CHAPTERS:
                        await chapter(stage)
                except (NodegateError, KeyError) as error:
                    fault = f"the demo stopped: {error}"
                watching.cancel()
                with suppress(asyncio.CancelledError):
                    await watching
            document = _document(stage, events, fault)
            if stage.provider is not None:
                costs = await stage.gateway.call_api(
                    lambda client: client.call(CostsDocument, "GET", "costs")
                )
                document["costs"] = costs.model_dump(mode="json")["nodes"]
            show.end(document)
            if not once:
                await _keep_running(stage, show)
    if as_json:
        print_json(document)
    return bool(document["ok"])


def _document(stage: Stage, events: list[DemoEvent], fault: str) -> dict[str, Any]:
    requests = stage.load.report().document()
    heads = {}
    if stage.subscribers is not None:
        heads = {"heads": stage.subscribers.document()}
    return {
        **heads,
        "ok": not fault and requests["failed"] == 0 and requests["ok"] > 0,
        "fault": fault or None,
        "requests": requests,
        "events": [event.document() for event in events],
    }


async def _watch(stage: Stage, show: _Lines) -> None:
    while isinstance(show, _Screen):
        rows: tuple[NodeRow, ...] = ()
        with suppress(NodegateError):
            rows = tuple((await stage.gateway.nodes()).values())
        show.state(rows, stage.load.report())
        await asyncio.sleep(REFRESH_INTERVAL)


async def _keep_running(stage: Stage, show: _Lines) -> None:
    state = stage.gateway.state
    control = stage.lab.remote.control
    show.line("The gateway and its clients keep running. Try these commands in another terminal:\n")
    show.line(f"  nodegate nodes list --watch --state {state}")
    show.line(f"  nodegate lab fault {stage.names[1]} hang --control {control}")
    command = "scale status" if stage.provider is None else "nodes costs"
    show.line(f"  nodegate {command} --state {state}")
    show.line(f"  {_curl(stage)}\n")
    show.line("Press Ctrl-C to stop and clean up.")
    await shutdown_event().wait()
    show.line("stopping …")


def _curl(stage: Stage) -> str:
    request = stage.request
    headers = [argument for pair in request.headers.items() for argument in ("-H", ": ".join(pair))]
    command = ["curl", "-i", stage.gateway.url + request.path, *headers]
    if request.http2:  # gRPC: an empty message, and a binary response
        return f"printf '\\0\\0\\0\\0\\0' | {shlex.join([*command, '--data-binary', '@-', '--output', '-'])}"
    if request.body:
        return shlex.join([*command, "-d", request.body.decode()])
    return shlex.join(command)


class _Lines:
    """Output for pipes and log files: one line per event. `quiet` prints nothing, for --json."""

    def __init__(self, *, quiet: bool = False) -> None:
        self.console = Console(highlight=False, soft_wrap=True, quiet=quiet)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return None

    def line(self, text: str) -> None:
        self.console.print(Text(text))

    def event(self, event: DemoEvent) -> None:
        took = ""
        if event.took is not None:
            took = f"  ({event.took:.1f} s)"
        head = (f"{event.at:5.1f} s  ", "dim"), (f"{event.chapter}: ", "bold")
        self.console.print(Text.assemble(*head, event.text, (took, "cyan")))

    def end(self, document: dict[str, Any]) -> None:
        requests = document["requests"]
        latency = requests["latency_ms"]
        summary = f"{requests['ok']:,} client requests succeeded, {requests['failed']} failed"
        self.console.print()
        style = "bold green" if document["ok"] else "bold red"
        self.console.print(Text(summary, style=style))
        by_node = ", ".join(f"{name} {count}" for name, count in requests["by_node"].items())
        self.line(f"latency p50 {latency['p50']} ms, p99 {latency['p99']} ms; by node: {by_node}")
        if "costs" in document:
            costs = tuple(NodeCosts.model_validate(node) for node in document["costs"])
            self.console.print(methods_listing(costs))
        if document["fault"]:
            self.console.print(Text(str(document["fault"]), style="bold red"))
        for sample in requests["samples"]:
            self.console.print(Text(f"  {sample}", style="red"))


class _Screen(_Lines):
    def __init__(self) -> None:
        super().__init__()
        self._rows: tuple[NodeRow, ...] = ()
        self._live = Live(console=self.console, refresh_per_second=8, transient=True)

    def __enter__(self) -> Self:
        self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()
        if self._rows:
            self.console.print(nodes_listing(self._rows))

    def state(self, rows: tuple[NodeRow, ...], report: LoadReport) -> None:
        """Show the current nodes and request statistics."""
        self._rows = rows or self._rows
        slow = ""
        if report.p99 is not None:
            slow = f", p99 {report.p99 * 1000:.1f} ms"
        summary = f"\n{report.ok:,} client requests succeeded, {report.failures} failed{slow}\n"
        text = Text(summary, style="red" if report.failures else "green")
        self._live.update(Group(text, nodes_listing(self._rows)))
