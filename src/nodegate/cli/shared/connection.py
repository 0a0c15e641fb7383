"""Finds the admin API URL and the token of the daemon that a command uses."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate.daemon.state import StateDir, default_state_dir
from nodegate.errors import BadDocument, Unavailable
from nodegate.settings.checks import checked_url

ADMIN_PORT = 9780
"""The admin API's default port."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    url: str
    token: str


def find_daemon(
    state: Path | None, admin: str | None, token: str | None, environ: Mapping[str, str] = os.environ
) -> Target:
    """Return the daemon's admin URL and token. If `admin` or `token` is None, it is read from the state directory
    `state` (None: the default directory).

    The stored token is used only for the stored URL, so that it is never sent to another address. Raises Unavailable if
    no URL is stored, Refused if the files are not readable, and BadDocument for an invalid URL or a missing token.
    """
    directory = StateDir(state or default_state_dir(environ))
    if admin is None:
        url = read_state_file(directory.admin, directory)
        return Target(url=_checked(url), token=token or read_state_file(directory.token, directory))
    url = _checked(admin)
    with suppress(Unavailable):
        if not token and _checked(read_state_file(directory.admin, directory)) == url:
            token = read_state_file(directory.token, directory)
    if not token:
        message = f"{url} needs its token: set NODEGATE_TOKEN (`nodegate token` prints it on that machine)"
        raise BadDocument.at("--admin", message)
    return Target(url=url, token=token)


def has_daemon(state: Path | None, environ: Mapping[str, str] = os.environ) -> bool:
    """True if the state directory (None: default) holds a daemon's address. Raises Refused if it is not readable."""
    directory = StateDir(state or default_state_dir(environ))
    try:
        return directory.admin.is_file()
    except PermissionError as error:
        raise directory.permission_error() from error


def _checked(url: str) -> str:
    try:
        return checked_url(url if "://" in url else f"http://{url}")
    except ValueError as error:
        raise BadDocument.at("--admin", str(error)) from error


def read_state_file(path: Path, directory: StateDir) -> str:
    """Read a one-line file in the state directory. Raises Refused if it is not readable, Unavailable if missing."""
    try:
        text = path.read_text(encoding="utf-8", errors="replace").strip()
    except FileNotFoundError:
        text = ""
    except PermissionError as error:
        raise directory.permission_error() from error
    except OSError as error:
        raise Unavailable(f"{path} cannot be read: {error}") from error
    is_damaged = "\0" in text or "\N{REPLACEMENT CHARACTER}" in text
    if (
        (is_damaged or not text)
        and path in (directory.token, directory.metrics_token)
        and directory.admin.exists()
    ):
        option = "--new"
        if path == directory.metrics_token:
            option = "--metrics --new"
        problem = "damaged" if is_damaged else "gone"
        raise Unavailable(f"{path} is {problem}; `nodegate token {option}` creates a new one")
    if is_damaged:
        raise Unavailable(f"{path} cannot be read: it is damaged")
    if not text:
        advice = (
            directory.service_advice()
            or "start one with `nodegate up`, or select another gateway with --state DIR or --admin URL"
        )
        raise Unavailable(f"no gateway is running with the state directory {directory.path}; {advice}")
    return text
