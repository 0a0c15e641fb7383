"""`nodegate neighbours`: lists a node's neighbours, changes them persistently, and detects dead ones."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, TypeVar

import typer
from typer import Argument, Option

from nodegate.base.files.text import UnusableFile, read_text
from nodegate.cli.neighbours import table
from nodegate.cli.shared import output
from nodegate.cli.shared.options import AsJson, DaemonOptions, errors_at, parse_span
from nodegate.errors import NodegateError, Refused, Unavailable
from nodegate.host.neighbours import store
from nodegate.host.neighbours.files import KEYS, Edit, apply_edit
from nodegate.host.neighbours.watch import WatchOptions
from nodegate.kinds import conventions_of
from nodegate.model import Seconds
from nodegate.nodes.neighbours.clients import Node, NotApplied, node
from nodegate.nodes.neighbours.tracks import list_document
from nodegate.nodes.neighbours.values import NodeKind, validate_token, validate_uris
from nodegate.settings.checks import checked_address, checked_url

T = TypeVar("T")

neighbours = typer.Typer(no_args_is_help=True, help="Manage the peers (neighbours) of an IRI or HORNET node.")

JWT_VARIABLE = "NODEGATE_JWT"


def _kind(text: str) -> NodeKind:
    try:
        return NodeKind(text)
    except ValueError as error:
        known = " and ".join(NodeKind)
        raise typer.BadParameter(conventions_of(text).peers or f"{text!r} is none of {known}") from error


File = Annotated[
    Path | None,
    Option(
        "--file",
        metavar="FILE",
        help="Also update the node's environment file, configuration file or peering.json.",
    ),
]


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeOptions:
    node: Annotated[
        str,
        Option(envvar="NODEGATE_NODE", metavar="URL", help="URL of the node's own API, not of the gateway."),
    ] = "http://127.0.0.1:14265"
    kind: Annotated[
        NodeKind,
        Option(
            "--kind",
            "-k",
            parser=_kind,
            metavar="iri|hornet",
            help="Node software; use iri for HORNET 0.x.",
        ),
    ] = NodeKind.IRI
    jwt_file: Annotated[
        Path | None,
        Option(metavar="FILE", help=f"File with the token for HORNET's API (default: ${JWT_VARIABLE})."),
    ] = None
    timeout: Annotated[float, Option(min=0.1, help="Response timeout.")] = 10.0

    def open(self) -> Node:
        """Create a client for the node. Raises BadDocument for an invalid URL or token, and Refused or Unavailable if
        the token file cannot be read."""
        with errors_at("--node"):
            validated = checked_url(self.node if "://" in self.node else f"http://{self.node}")
        return node(self.kind, validated, jwt=_token(self.jwt_file), timeout=self.timeout)

    def do(self, act: Callable[[Node], Coroutine[Any, Any, T]]) -> T:
        return asyncio.run(act(self.open()))


@dataclass(frozen=True, slots=True, kw_only=True)
class FileOptions:
    """Options for editing the neighbour list in the node's configuration file. The file can be changed together with
    the running node, or on its own."""

    file: File = None
    only_file: Annotated[
        bool, Option("--only-file", help="Change only the file; the node need not be running.")
    ] = False
    key: Annotated[
        str | None,
        Option(metavar="NAME", help="Name of the setting in the file (default: IRI_NEIGHBORS or NEIGHBORS)."),
    ] = None


Uris = Annotated[
    list[str],
    Argument(
        metavar="ADDRESS", help="Peer addresses: tcp://HOST:PORT for IRI, or a multiaddress for HORNET."
    ),
]


@neighbours.command("list")
def list_neighbours(*, node: NodeOptions, as_json: AsJson = False) -> None:
    """List a node's neighbours with their counters since they connected."""
    found = node.do(lambda there: there.neighbours())
    if as_json:
        output.print_json(list_document(node.node, found))
    elif found:
        output.console().print(table.list_table(found))
        for guest in (one for one in found if one.is_guest):
            output.note(f"{guest.name} was {guest.remark}")
    else:
        output.note("the node has no neighbours; add one with `nodegate neighbours add ADDRESS`")


@neighbours.command("add")
def add_neighbours(
    *,
    uris: Uris,
    alias: Annotated[str, Option(metavar="NAME", help="Name for the peer (HORNET only).")] = "",
    file: FileOptions,
    node: NodeOptions,
    as_json: AsJson = False,
) -> None:
    """Add neighbours; with --file they survive a restart of the node."""
    validated = validate_uris(node.kind, uris, to_add=True)
    edit = Edit(add=validated, alias=alias)

    async def add(there: Node) -> int:
        additions = await there.add(validated, alias)
        for each in additions:
            if each.replaced:
                output.note(f"{each.replaced.name} has moved from {each.replaced.address}")
            if not each.listed.resolved:
                output.note(f"the node lists {each.uri}, but {each.listed.remark}")
        return sum(each.is_new for each in additions)

    _change("added", node, file, edit, add, as_json=as_json)


@neighbours.command("remove")
def remove_neighbours(
    *,
    uris: Annotated[
        list[str],
        Argument(
            metavar="ADDRESS", help="Peer addresses, as `list` shows them. For HORNET, the peer ID is enough."
        ),
    ],
    file: FileOptions,
    node: NodeOptions,
    as_json: AsJson = False,
) -> None:
    """Remove neighbours; with --file they do not come back when the node restarts."""
    validated = validate_uris(node.kind, uris, to_add=False)

    async def remove(there: Node) -> int:
        removal = await there.remove(validated)
        for guest in removal.guests:
            output.note(f"{guest.name} was not added here, and can connect again")
        return removal.count

    _change("removed", node, file, Edit(remove=validated), remove, as_json=as_json)


@neighbours.command("watch")
def watch_neighbours(
    *,
    interval: Annotated[float, Option("--interval", "-i", min=0.1, help="Time between updates.")] = 10.0,
    grace: Annotated[
        str,
        Option(
            metavar="DURATION",
            help="A neighbour that is silent or behind the others for this long is dead, such as 90s, 30m or 2h.",
        ),
    ] = "30m",
    remove_dead: Annotated[
        bool, Option("--remove-dead", help="Remove dead neighbours, unless all are dead.")
    ] = False,
    keep: Annotated[int, Option(min=0, help="Never leave fewer neighbours than this.")] = 2,
    file: File = None,
    serve: Annotated[
        str | None, Option(metavar="HOST:PORT", help="Serve Prometheus metrics at this address.")
    ] = None,
    tell: Annotated[
        str | None,
        Option(
            metavar="ID", help="Report dead neighbours to the gateway, as events of the node with this ID."
        ),
    ] = None,
    span: Annotated[
        str | None,
        Option("--for", metavar="DURATION", help="Stop after this time (default: run until Ctrl-C)."),
    ] = None,
    node: NodeOptions,
    as_json: Annotated[bool, Option("--json", help="Print JSON, one line per update.")] = False,
    options: DaemonOptions,
) -> None:
    """Watch each neighbour's counters live.

    With --for, the exit code is 1 if a neighbour is dead at the end, or if the node is cut off.
    """
    from nodegate.cli.neighbours import watch

    if file is not None and not remove_dead:
        raise typer.BadParameter("--file is for --remove-dead: a watch changes nothing else")
    silence = Seconds(parse_span(grace, "--grace"))
    watch_options = WatchOptions(
        interval=Seconds(interval), grace=silence, remove_dead=remove_dead, keep=keep, file=file
    )
    if serve is not None:
        with errors_at("--serve"):
            checked_address(serve)
    seconds = None
    if span is not None:
        seconds = parse_span(span)
    reporter = None
    if tell is not None:
        reporter = watch.GatewayReporter(options.target(), tell)
    if watch.run(
        node.open(), watch_options, serve=serve, seconds=seconds, as_json=as_json, reporter=reporter
    ):
        raise typer.Exit(1)


def _token(file: Path | None) -> str | None:
    """Read the JWT from `file`, or else from the environment; None if there is none. Raises Refused, Unavailable or
    BadDocument."""
    try:
        if file is None:
            text = os.environ.get(JWT_VARIABLE, "")
        else:
            text = read_text(file)
    except UnusableFile as error:
        if isinstance(error.__cause__, PermissionError):
            raise Refused(f"{file} may not be read by this user") from error
        raise Unavailable(f"{file}: {error}") from error
    if file is None and not text.strip():
        return None
    with errors_at("--jwt-file" if file else JWT_VARIABLE):
        return validate_token(text)


def _change(
    done: str,
    node: NodeOptions,
    file: FileOptions,
    edit: Edit,
    act: Callable[[Node], Coroutine[Any, Any, int]],
    *,
    as_json: bool,
) -> None:
    """Add or remove neighbours, and print the result. `act` changes the running node, and `edit` its configuration
    file. The file's new text is computed first, so that an invalid file leaves both unchanged."""
    path = file.file
    keys = (file.key,) if file.key else KEYS
    if path is None and (file.only_file or file.key):
        raise typer.BadParameter("name the file with --file")
    pending = (
        None
        if path is None
        else store.prepare(path, lambda text: apply_edit(str(path), text, edit, keys=keys))
    )
    try:
        count = None if file.only_file else node.do(act)
    except NotApplied as error:
        if pending is None:
            raise
        # Save a removal to the file even though the running node did not apply it, so that the neighbour is gone after
        # the node's next restart.
        outcome = "is changed" if edit.remove and store.commit(pending) else "is unchanged"
        raise NotApplied(f"{error}. {pending.path} {outcome}") from error
    backup = None
    if pending is not None:
        try:
            backup = store.commit(pending)
        except NodegateError as error:
            if count is None:
                raise
            raise type(error)(f"{done} in the running node, but not in the file: {error}") from error
    if as_json:
        document = {done: count, "file": pending and str(pending.path), "file_changed": backup is not None}
        output.print_json(document | {"backup": backup and str(backup)})
        return
    if count is not None:
        others = "were there" if done == "added" else "were not"
        requested = len(edit.add or edit.remove)
        output.note(
            f"{done} {count}" + ("" if count == requested else f" of {requested}; the others {others}")
        )
    if pending is not None:
        output.note(
            f"{pending.path} is changed; backup: {backup}" if backup else f"{pending.path} needs no change"
        )
