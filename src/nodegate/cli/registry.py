"""`nodegate registry`: restores or removes nodes that the registry has lost."""

from __future__ import annotations

import typer

from nodegate.cli.common import output
from nodegate.cli.common.options import JsonOptions
from nodegate.core.views.models import LossSettled

registry = typer.Typer(no_args_is_help=True)


@registry.command("restore")
def restore(*, options: JsonOptions) -> None:
    """Write back the nodes that the registry has lost, as they were."""
    _settle(options, "restore", "written back")


@registry.command("confirm")
def confirm(*, options: JsonOptions) -> None:
    """Accept the registry's current contents, and remove the nodes that it has lost."""
    _settle(options, "confirm", "let go")


def _settle(options: JsonOptions, route: str, action: str) -> None:
    settled = options.call(LossSettled, "POST", "registry", route)
    if options.printed(settled):
        return
    if settled.nodes:
        output.note(f"{action}: {', '.join(settled.nodes)}")
    elif not settled.left:
        output.note("the registry has lost nothing")
    if settled.left:
        output.note(
            f"still kept: {', '.join(settled.left)}. Others registered these services, or list them in a source, and have to do it again; "
            "`nodegate registry confirm` lets them go"
        )
