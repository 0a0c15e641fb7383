"""`nodegate config`: validates a configuration file."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer
from typer import Argument

from nodegate.base.text.formats import plural
from nodegate.cli.shared.kinds import tunnel_warnings
from nodegate.cli.shared.options import AsJson
from nodegate.cli.shared.plain import print_json
from nodegate.cli.shared.settings import checked_settings
from nodegate.errors import BadDocument, Unavailable
from nodegate.nodes.sources.file import FileSource
from nodegate.ports import NodeSource

config = typer.Typer(no_args_is_help=True, help="Validate nodegate.toml.")


@config.command("check")
def check(
    file: Annotated[Path, Argument(metavar="FILE", help="Configuration file to validate.")],
    as_json: AsJson = False,
) -> None:
    """Validate a configuration file without starting anything.

    Each error is reported with its file, line and key.
    """
    try:
        settings, nodes, sources = checked_settings(file, os.environ)
        _check_node_lists(sources)
    except BadDocument as error:
        if not as_json:
            raise
        faults = list(map(asdict, error.faults))
        # `findings` repeats the errors in the JSON format of `nodegate policy check`.
        findings = [{"level": "error", **fault} for fault in faults]
        print_json({"file": str(file), "ok": False, "faults": faults, "findings": findings})
        raise typer.Exit(error.exit_code) from None
    warnings = tunnel_warnings()
    if as_json:
        findings = [{"level": "warning", **asdict(each)} for each in warnings]
        print_json({"file": str(file), "ok": True, "faults": [], "findings": findings})
    else:
        for each in warnings:
            print(f"warning: {each}")
        pools = {*settings.pools, *(node.pool for node in nodes)}
        print(f"{file}: good, {plural(len(nodes), 'node')} in {plural(len(pools), 'pool')}")


def _check_node_lists(sources: Sequence[NodeSource]) -> None:
    """Raise BadDocument if a file source has an invalid list. A missing file may be written later, or be on another
    host."""
    for source in sources:
        if isinstance(source, FileSource):
            with suppress(Unavailable):
                source.read()
