"""Runs the system's programs for the tools that change this host."""

from __future__ import annotations

import subprocess
from contextlib import suppress

from nodegate.errors import Unavailable

COMMAND_ENV = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
"""The environment for commands; the installing user's NODEGATE_* variables must not reach the services."""


def run(*command: str) -> str:
    """Run a command and return its output. Raises Unavailable with its stderr if it fails."""
    try:
        process = subprocess.run(command, env=COMMAND_ENV, capture_output=True, text=True, check=False)
    except FileNotFoundError as error:
        raise Unavailable(f"{command[0]} is not installed") from error
    if process.returncode:
        raise Unavailable(process.stderr.strip() or f"{command[0]} ended with {process.returncode}")
    return process.stdout


def try_run(*command: str) -> None:
    """Run a command that is allowed to fail."""
    with suppress(Unavailable):
        run(*command)


def unit_property(unit: str, name: str) -> str:
    return run("systemctl", "show", "--value", f"--property={name}", unit).strip()
