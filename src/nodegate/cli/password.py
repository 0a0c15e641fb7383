"""`nodegate password`: the passwords of the dashboard."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Annotated

import typer
from typer import Option

from nodegate.base.files.text import text_of
from nodegate.cli.shared.audit import record_change
from nodegate.cli.shared.options import State, errors_at
from nodegate.daemon.state import SERVICE_STATE, StateDir, default_state_dir
from nodegate.errors import BadDocument, NotFound, Refused
from nodegate.model.access import PASSWORD_ROLES, Role
from nodegate.monitoring.telemetry.events import Kind
from nodegate.web.dashboard.passwords import Passwords

password = typer.Typer(no_args_is_help=True, help="Manage the dashboard's passwords.")

RoleOption = Annotated[
    str,
    Option(
        "--role",
        "-r",
        metavar="operator|viewer",
        help="Role: an operator may make changes, a viewer has read-only access.",
    ),
]


@password.command("set")
def set_(*, role: RoleOption = "operator", state: State = None) -> None:
    """Set a role's password.

    It takes effect immediately, even on a running gateway, and ends the role's existing sessions. In a terminal you
    are prompted for it; otherwise it is read from the first line of standard input.
    """
    parsed_role = _role(role)
    known = _passwords(state)
    if sys.stdin.isatty():

        def good(typed: str) -> str:
            known.check(parsed_role, typed)  # reject a bad password before asking to repeat it
            return typed

        text = typer.prompt(
            f"New password of the {parsed_role.value}",
            hide_input=True,
            confirmation_prompt=True,
            value_proc=good,
        )
    else:
        with errors_at("standard input"):
            text = text_of(sys.stdin.buffer.readline()).rstrip("\r\n")
    was_set = parsed_role in known.hashes()
    known.put(parsed_role, text)
    action = "replaced" if was_set else "set"
    _record(known, parsed_role, action)
    print(f"the password of the {parsed_role.value} is set, in {known.path}")


@password.command("remove")
def remove(*, role: RoleOption = "operator", state: State = None) -> None:
    """Remove a role's password. The admin token still works for signing in."""
    parsed_role = _role(role)
    known = _passwords(state)
    if not known.remove(parsed_role):
        raise NotFound(f"the {parsed_role.value} has no password")
    _record(known, parsed_role, "removed")
    print(f"the {parsed_role.value} has no password any more")


@password.command("list")
def list_(*, state: State = None) -> None:
    """List the roles that have a password."""
    known = _passwords(state).hashes()
    for role in PASSWORD_ROLES:
        print(f"{role.value}: {'set' if role in known else 'not set'}")


def _record(known: Passwords, role: Role, action: str) -> None:
    text = f"the password of the {role.value} was {action}"
    record_change(known.path.parent, Kind.PASSWORD_CHANGED, f"password/{role.value}", text, action=action)


def _role(name: str) -> Role:
    if name not in PASSWORD_ROLES:
        raise BadDocument.at("--role", f"{name!r} is not a role; there are {', '.join(PASSWORD_ROLES)}")
    return Role(name)


def _passwords(state: Path | None) -> Passwords:
    directory = StateDir(state or default_state_dir(os.environ))
    is_unused_default = state is None and not directory.path.exists() and directory.path != SERVICE_STATE
    if is_unused_default and (advice := directory.service_advice()):
        raise Refused(f"no gateway has used {directory.path}; {advice}")
    directory.prepare()
    return Passwords(directory.path)
