"""`nodegate scale`: shows autoscaled pools."""

from __future__ import annotations

import json
import shlex
from typing import Annotated

import typer
from typer import Option

from nodegate.cli.shared import output
from nodegate.cli.shared.options import JsonOptions
from nodegate.cli.shared.output import ago
from nodegate.views.scaling import ScalingDocument, ScalingRow

scale = typer.Typer(no_args_is_help=True, help="Show the state of autoscaling.")

EXIT_PROVIDER_FAILED = 1
"""Exit code when the last command of a provider failed."""


@scale.command("status")
def status(
    *,
    dry_run: Annotated[
        bool, Option("--dry-run", help="Show the scaling command that would run now, without running it.")
    ] = False,
    options: JsonOptions,
) -> None:
    """Show each pool's current and desired size, and its last and next action.

    Only pools with a `[pools.NAME.scaling]` table are shown. The exit code is 1 if the last scaling command failed.
    """
    document = options.call(ScalingDocument, "GET", "scaling")
    if options.as_json:
        output.print_json(document)
    elif not document.pools:
        output.note("no pool is scaled: give one a [pools.NAME.scaling] table in nodegate.toml")
    elif dry_run:
        _show_next(document)
    else:
        for number, pool in enumerate(document.pools):
            if number:
                print()
            output.console().print(output.facts_table(_facts(pool)))
    if any(pool.failures for pool in document.pools):
        raise typer.Exit(EXIT_PROVIDER_FAILED)


def _facts(pool: ScalingRow) -> dict[str, object]:
    sizes = f"{pool.healthy} healthy, {pool.wanted} wanted"
    if pool.starting:
        sizes += f", {pool.starting} starting"
    if pool.broken:
        sizes += f", {pool.broken} broken"
    facts: dict[str, object] = {"pool": pool.pool, "nodes": sizes}
    if pool.rate is not None:
        facts["load"] = f"{pool.rate:g} requests/s"
    own = [
        f"{node.id} ({node.phase}{'' if node.joined or node.phase != 'running' else ', not healthy yet'})"
        for node in pool.own
    ]
    own_nodes = f"{len(own)} of {pool.max_started}"
    if own:
        own_nodes += f": {', '.join(own)}"
    facts["own nodes"] = own_nodes
    if pool.last:
        facts["last"] = f"{pool.last}, {ago(pool.last_at)} ago"
    if pool.failure:
        facts["failed"] = f"{pool.failure} ({pool.failures} in a row)"
    if pool.busy:
        due = pool.busy
    elif pool.action == "nothing":
        due = "nothing"
    else:
        due = f"{pool.action} {pool.node or 'a new node'}"
    if pool.dry_run:
        due = f"dry run: {due}"
    facts["now"] = f"{due}: {pool.why}"
    return facts


def _show_next(document: ScalingDocument) -> None:
    screen = output.console()
    for pool in document.pools:
        if pool.next is None:
            screen.print(output.cell(f"{pool.pool}: nothing to call: {pool.why}"))
            continue
        after = ""
        if pool.next.after:
            after = f"after {pool.next.after}, "
        screen.print(output.cell(f"{pool.pool}: {after}would call: {shlex.join(pool.next.command)}"))
        for name, value in pool.next.environment.items():
            screen.print(output.cell(f"  {name}={shlex.quote(value)}"))
        screen.print(output.cell(f"  standard input: {json.dumps(pool.next.stdin)}"))
