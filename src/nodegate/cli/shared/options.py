"""Shared options and shell completion. Completion prints no errors: it is empty if the daemon does not respond."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, TypeVar

import typer
from pydantic import BaseModel
from typer import Option

from nodegate.base.files.text import UnusableFile
from nodegate.cli.shared.plain import note, print_json
from nodegate.errors import BadDocument, NodegateError

if TYPE_CHECKING:
    from nodegate.cli.shared.client import AdminClient
    from nodegate.cli.shared.connection import Target

M = TypeVar("M", bound=BaseModel)

_DAEMON_PANEL = "Gateway connection"
State = Annotated[
    Path | None,
    Option(
        "--state",
        envvar="NODEGATE_STATE",
        metavar="DIR",
        help="State directory of the gateway.",
        rich_help_panel=_DAEMON_PANEL,
    ),
]
Admin = Annotated[
    str | None,
    Option(
        "--admin",
        envvar="NODEGATE_ADMIN",
        metavar="URL",
        rich_help_panel=_DAEMON_PANEL,
        help="URL of the gateway's admin API, instead of --state.",
    ),
]
Token = Annotated[
    str | None,
    Option(
        "--token",
        envvar="NODEGATE_TOKEN",
        rich_help_panel=_DAEMON_PANEL,
        help="Token for --admin. Prefer the environment variable, because other users can see options in the process list.",
    ),
]
AsJson = Annotated[bool, Option("--json", help="Print JSON.")]

_SPAN = re.compile(r"([0-9]{1,6}(?:\.[0-9]+)?)([smhdw])")
_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}


@dataclass(frozen=True, slots=True, kw_only=True)
class DaemonOptions:
    """Options and environment variables that select the daemon."""

    state: State = None
    admin: Admin = None
    token: Token = None

    def client(self, *, timeout: float | None = None) -> AdminClient:
        """Create an admin API client, with `timeout` in seconds (None: the default). Raises NodegateError if the
        daemon's address or token is missing, unreadable or invalid."""
        from nodegate.cli.shared.client import TIMEOUT, AdminClient

        return AdminClient(self.target(), timeout=timeout or TIMEOUT)

    def call(self, model: type[M], *request: str, **more: Any) -> M:
        """Send one admin API request, and parse the response as `model`. `request` is the HTTP method, followed by the
        path's segments. Raises NodegateError if the daemon cannot be found or reached, or returns an error."""
        return self.client().call(model, *request, **more)

    def target(self) -> Target:
        """The daemon's address and token, from the options or else the state directory. Raises NodegateError if either
        is missing, unreadable or invalid."""
        from nodegate.cli.shared.connection import find_daemon

        return find_daemon(self.state, self.admin, self.token)

    def no_daemon(self) -> bool:
        """True if no daemon is known: --admin is not given, and the state directory holds no daemon's address."""
        from nodegate.cli.shared.connection import has_daemon

        return self.admin is None and not has_daemon(self.state)


@dataclass(frozen=True, slots=True, kw_only=True)
class JsonOptions(DaemonOptions):
    """DaemonOptions plus --json."""

    as_json: AsJson = False

    def printed(self, document: BaseModel | Mapping[str, Any]) -> bool:
        """Print the document if --json is given, and return whether it was."""
        if self.as_json:
            print_json(document)
        return self.as_json

    def report(self, document: BaseModel | Mapping[str, Any], text: str) -> None:
        """Report a result: `document` with --json, otherwise `text`."""
        if not self.printed(document):
            note(text)


@contextmanager
def errors_at(source: Path | str, key: str = "") -> Iterator[None]:
    """Turn a ValueError into BadDocument at `source`, the option or the file that the invalid value came from."""
    try:
        yield
    except UnusableFile as error:
        raise error.of(source, key) from error
    except ValueError as error:
        raise BadDocument.at(str(source), str(error), key=key) from error


def span_seconds(text: str) -> float | None:
    """`90s`, `10m`, `2h`, `1d` in seconds, None for anything else."""
    found = _SPAN.fullmatch(text)
    if not found:
        return None
    return float(found[1]) * _UNITS[found[2]]


def parse_span(text: str, option: str = "--for") -> float:
    """Parse an option's duration into seconds. Raises BadDocument if it is invalid or 0."""
    seconds = span_seconds(text)
    if not seconds:
        raise BadDocument.at(option, f"{text!r} is not a duration: write 90s, 10m, 2h or 1d")
    return seconds


def gateway_variable(name: str) -> str:
    """Read a variable that the gateway sets for scaling commands. Raises BadDocument if it is missing or empty."""
    if value := os.environ.get(name):
        return value
    raise BadDocument.at(
        name, "is not set: this command is called by a gateway, see docs/guides/autoscaling.md"
    )


COMPLETION_TIMEOUT = 1.0
"""Seconds that tab completion waits for the daemon."""


def node_ids(context: typer.Context, incomplete: str) -> list[str]:
    """Complete node ids from the daemon that the options typed so far select."""
    return _complete("id", context, incomplete)


def pools(context: typer.Context, incomplete: str) -> list[str]:
    """Complete pool names."""
    return _complete("pool", context, incomplete)


def kinds(incomplete: str) -> list[str]:
    """Complete the names of installed kinds."""
    from nodegate.base.plugins import installed_kinds
    from nodegate.cli.shared.kinds import use_gateway_kinds

    use_gateway_kinds(None)
    return sorted(name for name in installed_kinds() if name.startswith(incomplete))


def _complete(field: str, context: typer.Context, incomplete: str) -> list[str]:
    typed = {name: context.params.get(name) for name in DaemonOptions.__dataclass_fields__}
    try:
        client = DaemonOptions(**typed).client(timeout=COMPLETION_TIMEOUT)
        values = {str(getattr(row, field)) for row in client.nodes().nodes}
    except NodegateError:
        return []
    return sorted(value for value in values if value.startswith(incomplete))
