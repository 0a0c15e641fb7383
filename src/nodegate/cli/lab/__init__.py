"""`nodegate lab`: simulated nodes, fault injection, and the lab as a scaling provider (see docs/guides/autoscaling.md)."""

from __future__ import annotations

import asyncio
import json
import signal
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer
import uvloop
from typer import Argument, Option

from nodegate.base.process.event_loop import EventLoop
from nodegate.base.process.limits import raise_open_file_limit
from nodegate.cli.lab.attack import attack, load
from nodegate.cli.shared import output
from nodegate.cli.shared.options import AsJson, gateway_variable
from nodegate.errors import BadDocument, Conflict, NotFound, Unavailable
from nodegate.lab.evm.habits import HABITS
from nodegate.lab.faults import FaultName, parse_fault
from nodegate.lab.process import RemoteLab
from nodegate.lab.rebased import indexer
from nodegate.model import Seconds

if TYPE_CHECKING:
    from nodegate.lab.lab import Lab

T = TypeVar("T")

lab = typer.Typer(
    no_args_is_help=True,
    help="Run simulated nodes on the loopback interface, inject faults, and generate load.",
)
provider = typer.Typer(no_args_is_help=True, help="Scaling provider: start and stop lab nodes for a pool.")
lab.add_typer(provider, name="provider")

DEFAULT_CONTROL = "http://127.0.0.1:14279"


@dataclass(frozen=True, slots=True, kw_only=True)
class RunningLab:
    control: Annotated[
        str, Option(envvar="NODEGATE_LAB", metavar="URL", help="URL of the lab's control port.")
    ] = DEFAULT_CONTROL

    def call(self, operation: Callable[[RemoteLab], Coroutine[Any, Any, T]]) -> T:
        """Run the async `operation` with a client of the lab's control API, and return its result. Raises Unavailable
        if the lab is unreachable, and otherwise the error that the lab returns."""

        return asyncio.run(operation(RemoteLab(self.control)))


lab.command()(attack)


@lab.command()
def hornet(
    *,
    peers: Annotated[int, Option(min=0, max=200, help="Number of peers.")] = 3,
    silent: Annotated[int, Option(min=0, max=200, help="Number of peers that send nothing.")] = 0,
    generation: Annotated[int, Option(min=1, max=2, help="Major version of HORNET to simulate: 1 or 2.")] = 1,
    jwt: Annotated[str | None, Option(metavar="TOKEN", help="Token to require (default: none).")] = None,
    port: Annotated[int, Option(min=0, max=65535, help="Port to listen on; 0 picks a free one.")] = 0,
    json_: AsJson = False,
) -> None:
    """Run a simulated HORNET peers API on the loopback until Ctrl-C or SIGTERM."""
    from nodegate.lab.hornet.peers_api import HornetNode

    async def run() -> None:
        shutdown = shutdown_event()
        node = HornetNode(peers, generation=2 if generation == 2 else 1, jwt=jwt)
        url = await node.start(port)
        node.silence([peer.id for peer in node.peers[len(node.peers) - min(silent, len(node.peers)) :]])
        message = f"HORNET {generation} at {url}; press Ctrl-C to stop."
        if json_:
            print(json.dumps({"url": url}), flush=True)
        else:
            print(message, flush=True)
        try:
            await shutdown.wait()
        finally:
            await node.stop()

    asyncio.run(run())


lab.command()(load)


@lab.command()
def nodes(
    *,
    kind: Annotated[str, Option(help="Kind of node, such as iri or evm.")] = "iri",
    count: Annotated[int, Option(min=1, max=100_000, help="Number of nodes.")] = 5,
    base_port: Annotated[
        int,
        Option(min=0, max=65535, help="Port of the first node; the others follow it. 0 picks free ports."),
    ] = 0,
    control: Annotated[
        int | None,
        Option(
            min=0,
            max=65535,
            metavar="PORT",
            help="Port of the control API; 0 picks a free one (default: 14279 if it is free).",
        ),
    ] = None,
    addresses: Annotated[
        bool, Option("--addresses", help="Give each node its own address 127.x.y.z, with the same port.")
    ] = False,
    seed: Annotated[str, Option(help="Random seed for hashes and delays.")] = "nodegate",
    interval: Annotated[float, Option(help="Block time, or time between milestones.")] = 2.0,
    release: Annotated[str, Option(help="The IRI release to imitate: 1.8.6 or 1.4.1.7.")] = "1.8.6",
    pow_: Annotated[bool, Option("--pow", help="Allow attachToTangle for all clients.")] = False,
    trust_loopback: Annotated[
        bool, Option("--trust-loopback", help="Allow local clients all commands, as real nodes do.")
    ] = False,
    neighbors: Annotated[int, Option(min=0, max=5, help="Number of peers of each node.")] = 3,
    stall: Annotated[
        float,
        Option(
            min=0,
            max=3600,
            help="How long a tip selection with an old reference blocks an IRI node; 0 refuses such calls.",
        ),
    ] = 20.0,
    habit: Annotated[
        list[str] | None,
        Option(
            help="Quirk of the nodes, such as batch-403 or indexer. Several are assigned to the nodes round robin."
        ),
    ] = None,
    plugin: Annotated[
        list[str] | None,
        Option(
            metavar="ROUTE=URL",
            help="Make HORNET nodes forward /api/ROUTE to URL, such as mqtt/v1=http://127.0.0.1:1888. Repeatable.",
        ),
    ] = None,
    json_: AsJson = False,
) -> None:
    """Run simulated nodes on the loopback until Ctrl-C or SIGTERM."""
    from nodegate.lab.lab import KINDS, Lab, LabOptions

    chosen = next((known for known in KINDS if known == kind), None)
    if chosen is None:
        raise BadDocument.at("command line", f"{kind!r} is not one of {', '.join(KINDS)}", key="--kind")
    if base_port and not addresses and base_port + count - 1 > 65535:
        raise BadDocument.at(
            "command line", f"{count} ports from {base_port} on go beyond 65535", key="--base-port"
        )
    options = LabOptions(
        seed=seed,
        interval=Seconds(interval),
        release=release,
        pow=pow_,
        trust_loopback=trust_loopback,
        neighbors=neighbors,
        stall=Seconds(stall),
        plugins=dict(map(_parse_plugin, plugin or ())),
    )

    async def run() -> None:
        raise_open_file_limit()
        async with Lab(options) as running:
            shutdown = shutdown_event()
            await running.start(count, chosen, base_port=base_port, addresses=addresses, habits=habit or ())
            await _serve(running, control, json_=json_, shutdown=shutdown)

    uvloop.run(run(), loop_factory=EventLoop)


@lab.command()
def fault(
    *,
    node: Annotated[str, Argument(help="ID of the node.")],
    name: Annotated[str, Argument(help="Name of the fault; `nodegate lab faults` lists them.")],
    with_: Annotated[
        list[str] | None,
        Option(
            "--with", metavar="NAME=VALUE", help="Parameter of the fault, such as milestones=20. Repeatable."
        ),
    ] = None,
    where: RunningLab,
    json_: AsJson = False,
) -> None:
    """Inject a fault into a node, replacing its current one."""
    parameters = dict(_parse_parameter(text) for text in with_ or ())
    _show(where.call(lambda lab: lab.fault(node, name, **parameters)), json_=json_)


@lab.command()
def heal(
    *, node: Annotated[str, Argument(help="ID of the node.")], where: RunningLab, json_: AsJson = False
) -> None:
    """Remove a node's fault."""
    _show(where.call(lambda lab: lab.heal(node)), json_=json_)


@lab.command("list")
def list_(*, where: RunningLab, json_: AsJson = False) -> None:
    """Show a lab's nodes with their faults and request counts."""
    found = where.call(lambda lab: lab.nodes())
    if json_:
        print(json.dumps({"nodes": found}))
        return
    rows = (
        (
            each["id"],
            each["url"],
            _format_fault(each["fault"]),
            each["height"],
            sum(each["requests"].values()),
            each["open"],
        )
        for each in found
    )
    _table(("node", "url", "fault", "height", "requests", "open"), rows, below="fault")


@lab.command()
def faults() -> None:
    """List the faults and their parameters with defaults."""
    defaults = {name: parse_fault({"fault": name}).document() for name in FaultName}
    rows = [
        [
            name,
            name.description,
            " ".join(f"{key}={value}" for key, value in defaults[name].items() if key != "fault"),
        ]
        for name in FaultName
    ]
    _table(("fault", "what happens", "parameters"), rows, below="what happens")


@lab.command()
def habits() -> None:
    """List the quirks (habits) that simulated nodes can have without being unhealthy. All but one are for EVM nodes."""
    rows = [[name, habit.description] for name, habit in HABITS.items()]
    _table(("habit", "what such a node does"), [*rows, [indexer.HABIT, indexer.DESCRIPTION]])


def shutdown_event() -> asyncio.Event:
    """Return an event that SIGINT and SIGTERM set. Call this before starting anything, so that an early signal still
    leads to a clean shutdown."""
    shutdown = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, shutdown.set)
    return shutdown


async def _serve(running: Lab, port: int | None, *, json_: bool, shutdown: asyncio.Event) -> None:
    from nodegate.lab.control import DEFAULT_PORT, Control, ready_document

    control = Control(running)
    if port is not None:
        url = await control.start(port)
    else:
        try:
            url = await control.start(DEFAULT_PORT)
        except Unavailable:
            url = await (control := Control(running)).start(0)
    try:
        if json_:
            print(json.dumps(ready_document(running, url)), flush=True)
        else:
            _print_banner(running, url)
        await shutdown.wait()
    finally:
        await control.stop()


def _print_banner(running: Lab, control: str) -> None:
    shown = running.nodes[:20]
    _table(("node", "url", "kind"), [[node.id, node.url, node.kind] for node in shown])
    if len(running.nodes) > len(shown):
        print(f"… and {len(running.nodes) - len(shown)} more, up to {running.nodes[-1].url}")
    first = running.nodes[0]
    last = running.nodes[min(1, len(running.nodes) - 1)]
    where = "" if control == DEFAULT_CONTROL else f" --control {control}"
    print(f"\nControl port: {control}. Try:")
    print(f"  nodegate check {first.url} --kind {first.kind}")
    print(f"  nodegate lab fault {last.id} lag --with milestones=20{where}")
    print(f"  nodegate lab heal {last.id}{where}")
    print(f"  nodegate lab list{where}")
    print("Press Ctrl-C to stop.", flush=True)


def _parse_parameter(text: str) -> tuple[str, float | int | str]:
    """Parse `KEY=VALUE`, converting numeric values."""
    key, equals, value = text.partition("=")
    if not equals or not key.isidentifier():
        raise BadDocument.at(
            "command line", f"{text!r} is not KEY=VALUE, such as milestones=20", key="--with"
        )
    for read in (int, float):
        with suppress(ValueError):
            return key, read(value)
    return key, value


def _parse_plugin(text: str) -> tuple[str, str]:
    route, _, url = text.partition("=")
    if not route.strip("/") or not url.startswith("http://"):
        message = f"{text!r} is not ROUTE=URL, such as mqtt/v1=http://127.0.0.1:1888"
        raise BadDocument.at("command line", message, key="--plugin")
    return route.strip("/"), url


def _show(node: dict[str, Any], *, json_: bool) -> None:
    if json_:
        print(json.dumps(node))
    else:
        print(f"{node['id']} at {node['url']}: {_format_fault(node['fault']) or 'no fault'}")


def _format_fault(document: dict[str, Any] | None) -> str:
    if document is None:
        return ""
    parameters = ", ".join(f"{key}={value}" for key, value in document.items() if key != "fault")
    if parameters:
        return f"{document['fault']} ({parameters})"
    return str(document["fault"])


def _table(columns: Sequence[str], rows: Iterable[Sequence[object]], *, below: str = "") -> None:
    output.show(output.Listing(columns, rows, below=(below,)))


@provider.command()
def start(*, where: RunningLab) -> None:
    """Start the node given by NODEGATE_NODE and NODEGATE_KIND; print its URL as JSON."""
    name = gateway_variable("NODEGATE_NODE")
    kind = gateway_variable("NODEGATE_KIND")
    try:
        url = where.call(lambda lab: lab.add(kind, name=name)).url
    except Conflict:
        # The node already exists, because this command is being retried after a lost response.
        url = where.call(lambda lab: lab.node(name))["url"]
    print(json.dumps({"url": url}))


@provider.command()
def stop(*, where: RunningLab) -> None:
    """Stop the node given by NODEGATE_NODE; succeeds if it is already gone."""
    name = gateway_variable("NODEGATE_NODE")
    with suppress(NotFound):
        where.call(lambda lab: lab.remove(name))
    print("{}")
