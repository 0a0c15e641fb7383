"""Remote execution: bundles the gatherers into one script and runs it locally or over the system's ssh, leaving
no files behind. This is the audit's only I/O."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from importlib import import_module
from inspect import getsource
from pkgutil import iter_modules
from typing import Any

from nodegate.base.net.families import loopback
from nodegate.base.process import programs
from nodegate.errors import Malformed, Unavailable
from nodegate.host.doctor import gather

CLOSED = "kex_exchange_identification"
"""Appears in ssh's error if the daemon closes the connection before sending its banner."""

PENALTY_HINT = (
    "the connection is closed at once. After failed logins a host does so for half a minute: try again then"
)
"""The advice if sshd closes the connection at once. OpenSSH 9.8 and newer, as in Debian 13, briefly blocks an address
after failed logins (`PerSourcePenalties` in sshd_config(5))."""

CONNECT_TIMEOUT = 10
"""Seconds that ssh may take to connect to a host."""
GATHER_TIMEOUT = 60.0
"""Seconds allowed for gathering all facts of a host, which typically takes two."""
MAX_OUTPUT = 32_000_000
LOCAL = "localhost"


@dataclass(frozen=True, slots=True, kw_only=True)
class Host:
    """A host to audit. `name` is the ssh destination (`user@host` or an alias from ~/.ssh/config), or LOCAL.
    `options` are extra ssh arguments; `sudo` runs the script through `sudo -n`."""

    name: str = LOCAL
    port: int | None = None
    options: tuple[str, ...] = ()
    sudo: bool = False

    @property
    def is_local(self) -> bool:
        return self.name == LOCAL

    def command(self) -> list[str]:
        """The command that runs a Python program from standard input."""
        argv = [sys.executable if self.is_local else "python3", "-IS", "-"]
        if self.sudo:
            argv = ["sudo", "-n", "--", *argv]
        if self.is_local:
            return argv
        return [*self.ssh(), "--", *argv]

    def ssh(self, *more: str) -> list[str]:
        """A non-interactive ssh command. If an option is repeated, ssh uses the first value."""
        port = [] if self.port is None else ["-p", str(self.port)]
        timeout = ["-o", f"ConnectTimeout={CONNECT_TIMEOUT}"]
        return ["ssh", "-o", "BatchMode=yes", *self.options, *timeout, *port, *more, self.name]


async def run_script(host: Host, text: str, *, timeout: float = GATHER_TIMEOUT) -> dict[str, Any]:
    """Run a script on the host and return its JSON output.

    Raises Unavailable if the host is unreachable, has no Python, refuses sudo or exceeds `timeout` seconds, and
    Malformed if the output is not a JSON object.
    """
    status, output, errors = await _run(host.command(), text.encode(), timeout, host.name)
    if status != 0:
        raise Unavailable(f"{host.name}: {_explain_failure(host, status, errors)}")
    try:
        found = json.loads(output)
    except (ValueError, RecursionError) as error:
        raise Malformed(f"{host.name}: its output is not JSON: {output[:80]!r}") from error
    if not isinstance(found, dict):
        raise Malformed(f"{host.name}: its output is not a JSON object")
    return found


async def address_of(host: Host) -> str:
    """The name or address that ssh would connect to. Raises Unavailable."""
    status, output, errors = await _run(host.ssh("-G"), b"", CONNECT_TIMEOUT, host.name)
    lines = dict(line.split(" ", 1) for line in output.decode("utf-8", "replace").splitlines() if " " in line)
    if status != 0 or "hostname" not in lines:
        raise Unavailable(f"{host.name}: {_explain_failure(host, status, errors)}")
    return lines["hostname"]


async def offered_methods(host: Host) -> list[str]:
    """The SSH daemon's authentication methods, read from its rejection of a keyless login. Raises Unavailable."""
    target = Host(name=loopback()) if host.is_local else host
    no_login = ("PreferredAuthentications=none", "PubkeyAuthentication=no")
    any_host_key = ("StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null")
    options = (*no_login, *any_host_key, "ControlPath=none", "LogLevel=ERROR")
    command = target.ssh(*(word for option in options for word in ("-o", option)))
    _, _, errors = await _run([*command, "true"], b"", CONNECT_TIMEOUT + 5.0, host.name)
    _, denied, methods = errors.rpartition("Permission denied (")
    if not denied:
        raise Unavailable(f"the daemon did not say which methods it offers: {_last_line(errors)}")
    return sorted(methods.partition(")")[0].split(","))


async def _run(command: list[str], text: bytes, timeout: float, name: str) -> tuple[int, bytes, str]:
    """Return the exit status, stdout and stderr."""
    try:
        result = await programs.run(
            command, environ=os.environ, stdin=text, timeout=timeout, limit=MAX_OUTPUT + 1
        )
    except Unavailable as error:
        raise Unavailable(f"{name}: {error}") from error
    if result.code is None:
        raise Unavailable(f"{name}: no response within {timeout:g} s")
    if len(result.output) > MAX_OUTPUT:
        raise Malformed(f"{name}: it printed more than {MAX_OUTPUT:,} bytes")
    return result.code, result.output, result.errors.decode("utf-8", "replace")


def _explain_failure(host: Host, status: int, text: str) -> str:
    if host.sudo and ("sudo:" in text or "password is required" in text):
        return f"sudo refused ({_last_line(text)}); allow it without a password, or omit --sudo"
    if status == 127:
        return "python3 is not installed there"
    if status == 255 and not host.is_local:
        if CLOSED in text:
            reason = PENALTY_HINT
        else:
            reason = _last_line(text)
        return f"SSH failed: {reason}"
    return _last_line(text) or f"ended with status {status}"


def _last_line(text: str) -> str:
    return text.strip().rpartition("\n")[2].strip()[:300]


_EXTRA_MODULES = ("nodegate.errors", "nodegate.host.sockets.inetdiag")
"""Modules from outside the `gather` package that are sent to the audited host too. If its Python is too old to import
them, only the facts that need them are omitted."""

_SCRIPT_TEMPLATE = """\
import sys
if sys.version_info < (3, 9):  # Debian 11 has that
    sys.exit("needs Python 3.9 or newer, here is " + sys.version.split()[0])
from importlib import import_module
from importlib.machinery import ModuleSpec
SOURCES = {sources!r}
class Sent:
    def find_spec(name, path, target=None):
        return ModuleSpec(name, Sent, is_package=name not in SOURCES) if name.startswith("nodegate") else None
    def create_module(spec):
        return None
    def exec_module(module):
        exec(compile(SOURCES.get(module.__name__, ""), module.__name__, "exec"), module.__dict__)
sys.meta_path.insert(0, Sent)
import_module("{package}.{entry}").main({ask!r})
"""


def script(entry: str, params: Mapping[str, object]) -> str:
    """Build a Python program that runs the gather module `entry`. `params` may contain JSON types only."""
    return _SCRIPT_TEMPLATE.format(sources=_sources(), package=gather.__name__, entry=entry, ask=dict(params))


@cache
def _sources() -> dict[str, str]:
    gathering = [f"{gather.__name__}.{module.name}" for module in iter_modules(gather.__path__)]
    return {name: getsource(import_module(name)) for name in (*_EXTRA_MODULES, *gathering)}
