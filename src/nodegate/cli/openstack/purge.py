"""`nodegate openstack purge`: deletes a project's network (Neutron) resources."""

from __future__ import annotations

import os
import re
import signal
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn
from rich.tree import Tree
from typer import Option

from nodegate.base.files.private import write_private
from nodegate.cli.openstack.provider import Cloud
from nodegate.cli.shared import output
from nodegate.cli.shared.options import AsJson, span_seconds
from nodegate.daemon.state import default_state_dir
from nodegate.errors import BadDocument, NotFound, Refused
from nodegate.model import Instant, Seconds
from nodegate.openstack import purging
from nodegate.openstack.cloud import connect, log_in, translate_errors
from nodegate.openstack.neutron import resources_of
from nodegate.openstack.purgeplan import Kind, PurgePlan, Selection, plan, to_json
from nodegate.openstack.purging import Deletion, Result
from nodegate.openstack.review import from_saved, rechecked, to_saved

if TYPE_CHECKING:
    from openstack.connection import Connection


EXIT_INCOMPLETE = 1
"""Exit code when a deletion failed or is blocked."""


def purge(
    *,
    cloud: Cloud = None,
    project: Annotated[
        str | None,
        Option(metavar="NAME|ID", help="Project to clean up (default: the project of the credentials)."),
    ] = None,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Only list what would be deleted, with a digest.")
    ] = False,
    yes: Annotated[bool, Option("--yes", help="Skip the confirmation.")] = False,
    keep: Annotated[
        list[str] | None,
        Option(
            metavar="PATTERN",
            help="Keep the resources with this name (a shell pattern) or ID, and their dependencies. Repeatable.",
        ),
    ] = None,
    include: Annotated[
        list[str] | None,
        Option(
            metavar="NAME|ID", help="Also delete this shared, external or protected resource. Repeatable."
        ),
    ] = None,
    only: Annotated[
        list[Kind] | None,
        Option(metavar="KIND", help=f"Only resources of this kind: {', '.join(Kind)}. Repeatable."),
    ] = None,
    older_than: Annotated[
        str | None,
        Option(metavar="DURATION", help="Only resources at least this old, such as 90m, 12h or 7d."),
    ] = None,
    parallel: Annotated[int, Option(min=1, max=64, help="Number of concurrent deletions.")] = 8,
    apply: Annotated[
        str | None, Option(metavar="DIGEST", help="Delete exactly what --dry-run listed.")
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Delete a project's Neutron resources in dependency order.

    The exit code is 1 if any could not be deleted.
    """
    selection = Selection(
        keep=tuple(keep or ()),
        include=frozenset(include or ()),
        only=frozenset(only or ()),
        older_than=_parse_duration(older_than),
    )
    connection = connect(cloud)
    if apply:
        purge_plan = _recheck(connection, _load_plan(apply))
    else:
        project_id, name = _project(connection, project)
        existing = resources_of(connection, project_id)
        purge_plan = plan(existing, selection, project_id=project_id, project=name, now=Instant(time.time()))
    if not as_json:
        print_plan(purge_plan)
    if dry_run:
        path = _plans_dir() / f"{purge_plan.digest}.json"
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_private(path, to_saved(purge_plan))
        if as_json:
            output.print_json(to_json(purge_plan))
        else:
            output.note(f"nothing was deleted; to do exactly this: --apply {purge_plan.digest}")
        return
    results: list[Result] = []
    if not purge_plan.to_delete:
        output.note(f"nothing to delete in {purge_plan.project}")
    else:
        if not yes and not apply:
            _confirm(purge_plan)
            purge_plan = _recheck(connection, purge_plan)  # the cloud may have changed during the prompt
        results += _run(connection, purge_plan, parallel)
    results += [
        Result(resource=each, outcome=Deletion.STAYED, why=why)
        for each, why in purge_plan.to_keep
        if each.key in purge_plan.blocked
    ]
    if as_json:
        done = [
            {**each.resource.document(), "outcome": each.outcome.value, "why": each.why} for each in results
        ]
        output.print_json({**to_json(purge_plan), "results": done})
    elif results:
        print_results(results)
    if any(result.outcome is Deletion.STAYED for result in results):
        raise typer.Exit(EXIT_INCOMPLETE)


def _load_plan(digest: str) -> PurgePlan:
    """Load the list of resources to delete that an earlier --dry-run saved under `digest`. Raises NotFound."""
    path = _plans_dir() / f"{digest}.json"
    if not re.fullmatch(r"[0-9a-f]{1,64}", digest) or not path.exists():
        raise NotFound(f"no dry run {digest!r} was made here (looked for {path}); make one with --dry-run")
    return from_saved(path.read_text())


def _recheck(connection: Connection, reviewed: PurgePlan) -> PurgePlan:
    return rechecked(reviewed, resources_of(connection, reviewed.project_id), Instant(time.time()))


def _project(connection: Connection, wanted: str | None) -> tuple[str, str]:
    """Id and name of the project. Raises NotFound, Refused."""
    with translate_errors():
        log_in(connection)
        own = connection.current_project
        if wanted is None or wanted in {own.id, own.name}:
            if own.id is None:
                raise Refused("these credentials belong to no project; name one with --project")
            return str(own.id), str(own.name or own.id)
        found = connection.get_project(wanted)
    if found is None:
        raise NotFound(f"the cloud has no project {wanted!r}, or these credentials may not see it")
    return str(found.id), str(found.name)


def _run(connection: Connection, purge_plan: PurgePlan, workers: int) -> Sequence[Result]:
    stopped: list[int] = []
    before = signal.signal(signal.SIGINT, lambda number, _: stopped.append(number))
    screen = Console(stderr=True)
    last = TextColumn("{task.fields[last]}")
    columns = (TextColumn("deleting"), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn(), last)
    try:
        with Progress(*columns, console=screen, disable=not screen.is_terminal) as bar:
            task = bar.add_task("", total=len(purge_plan.to_delete), last="")
            return purging.purge(
                connection,
                purge_plan,
                workers=workers,
                stop=lambda: bool(stopped),
                progress=lambda result: bar.update(task, advance=1, last=result.resource.label),
            )
    finally:
        signal.signal(signal.SIGINT, before)


def _confirm(purge_plan: PurgePlan) -> None:
    """Ask the user to confirm the deletion by typing the project's name. Raises Refused for any other input."""
    try:
        typed = input(
            f"Type the project's name to permanently delete {len(purge_plan.to_delete)} resources: "
        )
    except EOFError:
        typed = ""
    if typed.strip() != purge_plan.project:
        raise Refused("that is not the project's name; nothing was deleted (--yes skips this prompt)")


def _plans_dir() -> Path:
    return default_state_dir(os.environ) / "purge"


def _parse_duration(text: str | None) -> Seconds | None:
    if text is None:
        return None
    if (seconds := span_seconds(text.strip())) is None:
        message = f"{text!r} is not a duration: use a number with s, m, h, d or w, such as 12h"
        raise BadDocument.at("--older-than", message)
    return Seconds(seconds)


MAX_LISTED_NAMES = 10
"""The maximum number of resource names in each branch of the printed tree. Further resources are only counted."""


def print_plan(purge_plan: PurgePlan) -> None:
    """Print trees of the resources to delete, and of those to keep with the reasons."""
    to_delete = {
        kind: [
            " ".join(filter(None, (each.name or each.id, each.note and f"({each.note})")))
            for each in purge_plan.to_delete
            if each.kind is kind
        ]
        for kind in purge_plan.counts()
    }
    to_keep: dict[str, list[str]] = {}
    for each, why in purge_plan.to_keep:
        to_keep.setdefault(why, []).append(each.label)
    title = f"{purge_plan.project} ({purge_plan.project_id}): {len(purge_plan.to_delete)} resources to delete"
    _print_tree(title, {f"{len(names)} {kind.value}": names for kind, names in to_delete.items()})
    if to_keep:
        branches = {f"{len(names)}: {why}": names for why, names in to_keep.items()}
        _print_tree(f"{len(purge_plan.to_keep)} to keep", branches)


def _print_tree(title: str, branches: Mapping[str, Sequence[str]]) -> None:
    tree = Tree(output.cell(title))
    for label, names in branches.items():
        branch = tree.add(output.cell(label))
        for name in names[:MAX_LISTED_NAMES]:
            branch.add(output.cell(name))
        if len(names) > MAX_LISTED_NAMES:
            branch.add(output.cell(f"… and {len(names) - MAX_LISTED_NAMES} more"))
    output.console().print(tree)


def print_results(results: Sequence[Result]) -> None:
    """Print each failed deletion with the server's reason, and the totals."""
    counts = Counter(result.outcome for result in results)
    for result in results:
        if result.outcome is Deletion.STAYED:
            print(output.clean(f"{result.resource.label} ({result.resource.id}) not deleted: {result.why}"))
    totals = [f"{counts[Deletion.DELETED]} deleted"]
    if counts[Deletion.GONE]:
        totals.append(f"{counts[Deletion.GONE]} already gone")
    totals.append(f"{counts[Deletion.STAYED]} left")
    print(", ".join(totals))
