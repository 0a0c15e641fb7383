"""The exception hierarchy. Messages are written for operators to act on.

Every error carries `code`, the admin API's HTTP status, and `exit_code`, the command line's exit status. Both are
defined here so that no interface invents its own mapping.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path


class NodegateError(Exception):
    """Root of all errors that nodegate raises on purpose."""

    code = 500
    exit_code = 1

    def __init_subclass__(cls, *, code: int | None = None, exit_code: int | None = None) -> None:
        cls.code = code or cls.code
        cls.exit_code = exit_code or cls.exit_code


class Unavailable(NodegateError, code=503, exit_code=4):
    """A component (registry, HAProxy, daemon) does not respond; a later retry may succeed."""


class Refused(NodegateError, code=403, exit_code=5):
    """The request is valid but not allowed; retrying does not help."""


class NotFound(NodegateError, code=404, exit_code=6):
    """The named object does not exist."""


class Conflict(NodegateError, code=409, exit_code=7):
    """A concurrent change won the compare-and-set, or the name is taken."""


class Malformed(NodegateError, code=502, exit_code=8):
    """External data is invalid: a node's response, HAProxy's reply, a record."""


class Unsafe(NodegateError, code=422, exit_code=9):
    """The action would endanger service; the message explains what to change or which option overrides."""


ORIGIN_FILE = "copied-from"
"""The file that marks the system services' copy of an installation. It has two lines: the original installation's
`installer_command`, and the path of its program."""


def installer_command() -> str:
    """The start of a shell command that adds packages to this installation, with pipx, uv or pip."""
    if (Path(sys.prefix) / "pipx_metadata.json").exists():
        return "pipx inject nodegate"
    if (Path(sys.prefix) / "uv-receipt.toml").exists():
        return f"uv pip install --python {sys.executable}"
    return f"{sys.executable} -m pip install"


def read_origin() -> tuple[str, Path] | None:
    """Find the original installation, if this process runs from the copy that was made for the system services. Returns
    the original's command for adding packages and the path of its program; None if this is no copy."""
    try:
        installer, line = (Path(sys.prefix) / ORIGIN_FILE).read_text().splitlines()
        (program,) = shlex.split(line)
    except (OSError, ValueError):
        return None
    return installer, Path(program)


def install_command(requirement: str) -> str:
    """The shell command that adds a Python package to this installation of nodegate.

    The system services run from a copy of the installation, which has no package installer. For such a copy, the
    command adds the package to the original installation and then renews the copy."""
    if (origin := read_origin()) is None:
        return f"{installer_command()} '{requirement}'"
    installer, program = origin
    return f"{installer} '{requirement}' && sudo {shlex.quote(str(program))} install"


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One error in a document written by an operator.

    `line` counts from 1 and is None where the document has no lines (a JSON body, an environment
    variable). `key` is the dotted path of the field, such as `pools.main.balance`.
    """

    file: str
    line: int | None
    key: str
    message: str

    def __str__(self) -> str:
        if self.line is not None:
            location = f"{self.file}:{self.line}"
        else:
            location = self.file
        if self.key:
            return f"{location}: {self.key}: {self.message}"
        return f"{location}: {self.message}"


class BadDocument(NodegateError, code=422, exit_code=3):
    """An invalid document; carries all its errors, not only the first."""

    def __init__(self, faults: Iterable[Fault]) -> None:
        self.faults = tuple(faults)
        super().__init__("\n".join(str(fault) for fault in self.faults))

    @classmethod
    def at(cls, file: str, message: str, *, line: int | None = None, key: str = "") -> BadDocument:
        return cls([Fault(file=file, line=line, key=key, message=message)])
