"""`nodegate provision`: sets up and hardens the hosts that a fleet file describes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Literal

import typer
from pydantic import BeforeValidator
from rich.console import Console
from rich.progress import Progress, SpinnerColumn, TaskID, TextColumn, TimeElapsedColumn
from rich.text import Text
from typer import Argument, Option

from nodegate.base.files import write
from nodegate.base.text.formats import plural
from nodegate.cli.shared.options import AsJson
from nodegate.cli.shared.output import ask, clean, console, note, print_json, table
from nodegate.cli.shared.waiting import note_on_interrupt
from nodegate.errors import Conflict, NotFound
from nodegate.host.provision import document as fleet
from nodegate.host.provision import run
from nodegate.host.provision.downloads import pin_checksums
from nodegate.host.provision.events import HostOutcome, HostReport, exit_code
from nodegate.host.provision.kinds import RELEASED
from nodegate.host.provision.login import own_keys
from nodegate.host.provision.reading import read_fleet
from nodegate.host.provision.rebased import RELEASES, Release
from nodegate.views.state_index import snapshot_advice

STYLES = {"same": "green", "changed": "yellow"}


def provision(
    *,
    document: Annotated[Path, Argument(metavar="FILE", help="File that describes the hosts.")] = Path(
        "fleet.toml"
    ),
    init: Annotated[
        bool, Option("--init", help="Prompt for the details of one host, and write FILE.")
    ] = False,
    keep_node: Annotated[
        bool, Option("--keep-node", help="With --init: the host already runs a node, which stays as it is.")
    ] = False,
    pin: Annotated[
        bool,
        Option("--pin", help="Fetch the downloads whose sha256 is empty, and write their checksums to FILE."),
    ] = False,
    check: Annotated[bool, Option("--check", help="Change nothing; show what would change.")] = False,
    diff: Annotated[bool, Option("--diff", help="Show the changes to files as diffs.")] = False,
    limit: Annotated[list[str] | None, Option(metavar="HOST", help="Only this host. Repeatable.")] = None,
    rotate_secrets: Annotated[
        bool,
        Option("--rotate-secrets", help="Replace the Consul cluster's secrets, and revoke the old ones."),
    ] = False,
    ask_sudo_password: Annotated[
        bool, Option("--ask-sudo-password", help="Prompt for the hosts' sudo password.")
    ] = False,
    json_: AsJson = False,
) -> None:
    """Set up and harden Debian and Ubuntu hosts for running nodes.

    A second run changes nothing. It stops before it would replace or close anything that it did not make. The old
    SSH login stays open until the new one has worked.

    Exit codes: 0 all hosts are set up, 1 a step failed on a host, 4 a host is unreachable, 9 a safety check refused
    a host before any change.
    """
    if pin and (init or check):
        raise typer.BadParameter("--pin changes FILE, so it cannot be combined with --init or --check")
    if rotate_secrets and (init or pin or limit):
        raise typer.BadParameter(
            "--rotate-secrets changes all hosts, so it cannot be combined with --init, --pin or --limit"
        )
    if keep_node and not init:
        raise typer.BadParameter("--keep-node needs --init; in an existing FILE, remove [node]")
    if init:
        return _write_draft(document, keeps_node=keep_node)

    source = read_fleet(document)
    if pin:
        count = pin_checksums(source, document, note)
        if json_:
            print_json({"pinned": count})
        return note(f"{plural(count, 'checksum')} written to {document}")

    runs_node = any("node" in source.fleet.parts(host) for host in source.fleet.hosts)
    if runs_node and (advice := snapshot_advice(source.fleet.restored_version)):
        note(" ".join(advice))
    password = None
    if ask_sudo_password:
        password = typer.prompt("sudo password", hide_input=True, err=True)
    options = run.Options(
        check=check, diff=diff, limit=tuple(limit or ()), sudo_password=password, rotate=rotate_secrets
    )
    with (
        note_on_interrupt("the hosts keep what was changed; the same command goes on from there"),
        show_progress(check=check) as show,
    ):
        reports = run.provision(source, options, show, note)
    if json_:
        print_json({"check": check, "hosts": [report.document() for report in reports]})
    else:
        _summary(reports, check=check, diff=diff)
    raise typer.Exit(exit_code(reports))


def _write_draft(document: Path, *, keeps_node: bool) -> None:
    """Prompt for the details of one host. Write them to a new fleet file at `document`, and write a nodegate.toml next
    to it. Raises Conflict if either file exists, NotFound if the folder or an SSH key is missing, and Unavailable if
    writing fails."""
    paths = {"fleet.toml": document, "nodegate.toml": document.with_name("nodegate.toml")}
    if existing := [str(path) for path in paths.values() if path.exists()]:
        raise Conflict(f"{', '.join(existing)}: already exists; name another FILE, or edit it")
    if not document.parent.is_dir():
        raise NotFound(f"there is no folder {document.parent}: make it first")
    if not (keys := own_keys()):
        raise NotFound("there is no SSH key in ~/.ssh: make one with `ssh-keygen -t ed25519`")
    kind = ask("Kind of node (rebased for IOTA, geth, hornet, iri)", fleet.DraftedKind, RELEASED)
    address = ask("Address of the host", fleet.Address)
    first_user = ask("Who can log in there now", fleet.User, "root")
    user = ask("Name of the administrator from now on", fleet.User, "admin")
    key = ask("Your SSH key", str, keys[0])
    neighbours = ()
    if kind in fleet.WITH_NEIGHBOURS and not keeps_node:
        neighbours = ask(
            "First neighbours, with blanks between them (may wait)",
            Annotated[tuple[fleet.Neighbour, ...], BeforeValidator(str.split)],
            "",
        )
    release = _ask_release() if kind == RELEASED and not keeps_node else None
    drafts = fleet.draft(
        kind=kind,
        address=address,
        first_user=first_user,
        user=user,
        key=key,
        neighbours=neighbours,
        release=release,
        keeps_node=keeps_node,
    )
    for name, text in drafts.items():
        write(paths[name], text)
        note(f"{paths[name]} is written")
    if release is not None:
        if advice := snapshot_advice(release.version):
            note(" ".join(advice))
        note(f"download the node and record its checksums: nodegate provision {document} --pin")
    elif keeps_node:
        note(f"check the URL of your node in {paths['nodegate.toml']}")
    else:
        note(f"put {', '.join(fleet.needed_files(kind))} beside it, from {fleet.SOURCES[kind]}")
    note(f"then see what would change: nodegate provision {document} --check --diff")


def _ask_release() -> Release:
    network = ask("IOTA network (mainnet, testnet)", Literal["mainnet", "testnet"], "mainnet")
    return Release(
        network=network,
        version=ask(f"Latest {network} version at {RELEASES}", fleet.Version),
        architecture=ask("CPU of the host (x86_64, arm64)", Literal["x86_64", "arm64"], "x86_64"),
    )


@contextmanager
def show_progress(*, check: bool) -> Iterator[Callable[[HostReport], None]]:
    """Show progress on standard error: a live line per host on a terminal, otherwise a line per change."""
    live = sys.stderr.isatty()
    rows: dict[str, TaskID] = {}
    printed: dict[str, int] = {}
    columns = (SpinnerColumn(), TextColumn("{task.description}", markup=False), TimeElapsedColumn())
    with Progress(*columns, console=Console(stderr=True), disable=not live) as progress:

        def show(report: HostReport) -> None:
            # Announce the new SSH login only once the host's first change is made. Until then, a safety check may still
            # refuse the host, and the login would stay as it is.
            if report.changes and report.name not in printed:
                printed[report.name] = 0
                if report.moving and not check:
                    text = f"{report.name}: SSH is going to move. From then on log in with: {report.login}"
                    progress.console.print(text, markup=False, soft_wrap=True)
            if not live:
                for change in report.changes[printed.get(report.name, 0) :]:
                    note(f"{report.name}: {change}")
                    printed[report.name] += 1
                return
            changes = plural(len(report.changes), "change")
            text = f"{report.name}: {report.step or report.outcome.value} ({changes})"
            if report.name not in rows:
                rows[report.name] = progress.add_task(text, total=None)
            progress.update(rows[report.name], description=text)

        yield show


def _summary(reports: list[HostReport], *, check: bool, diff: bool) -> None:
    screen = console()
    for report in reports:
        if check:
            for change in report.changes:
                screen.print(Text(clean(f"{report.name}: {change}")))
        if diff:
            for text in report.diffs:
                screen.print(Text(clean(text.expandtabs(4))))
    # Print multi-line refusals outside the table. They contain lines to copy into the fleet file, which the table would
    # wrap.
    listed = {each.name for each in reports if each.outcome is HostOutcome.REFUSED and "\n" in each.message}
    rows = (
        (
            report.name,
            Text(report.outcome.value, STYLES.get(report.outcome.value, "bold red")),
            len(report.changes),
            Text("" if report.name in listed else clean(report.message)),
        )
        for report in reports
    )
    changes_title = "WOULD CHANGE" if check else "CHANGED"
    screen.print(table(("HOST", "OUTCOME", changes_title, ""), rows, fold=""))
    for report in reports:
        if report.name in listed:
            screen.print(Text(clean(f"\n{report.name}: {report.message}")), soft_wrap=True)
        if report.has_moved and not report.is_local:
            lead = f"{report.name}: " if len(reports) > 1 else ""
            verb = "afterwards log in" if check else "log in"
            screen.print(
                Text(f"{lead}{verb} with: {report.login}"),
                soft_wrap=True,
            )
