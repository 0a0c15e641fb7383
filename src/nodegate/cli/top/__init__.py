"""`nodegate top`: a live terminal view of the gateway.

`feed` polls the admin API and returns snapshots. Each pane is a table built from a snapshot, with rows selected and
sorted by `rows`. `app` displays the panes and handles keys.
"""

from __future__ import annotations

import sys
import time
from typing import Annotated

from typer import Option

from nodegate.cli.shared.options import DaemonOptions
from nodegate.errors import NodegateError, install_command

INSTALL = f"this command needs textual: {install_command('textual>=3')}"


def top(
    *,
    interval: Annotated[float, Option("--interval", "-i", min=0.2, help="Time between updates.")] = 2.0,
    options: DaemonOptions,
) -> None:
    """Watch nodes, methods, clients and events live.

    You can also drain nodes and ban clients. Press `?` for the keys.
    """
    try:
        from nodegate.cli.top.app import Top
    except ModuleNotFoundError as error:
        if (error.name or "").split(".")[0] != "textual":
            raise
        raise NodegateError(INSTALL) from None
    if not (sys.stdin.isatty() and sys.stdout.isatty()):
        raise NodegateError(
            "top needs a terminal; in scripts, use a command such as `nodegate nodes list --json`"
        )
    from nodegate.cli.top.feed import Feed

    daemon = options.client()
    feed = Feed(daemon, time.monotonic)
    # Read before the full-screen interface starts, so that a wrong address or token gives an ordinary error.
    first = feed.read()
    Top(daemon, feed, first, interval=interval).run()
