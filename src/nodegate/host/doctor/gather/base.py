"""Gathering helpers. Each fact has its own function, so one failure does not affect the others."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable  # noqa: UP035  # an alias below is evaluated, also by Python 3.9

Gatherer = Callable[[Mapping[str, Any]], Any]

COMMAND_TIMEOUT = 10.0
"""Seconds allowed per command. On an idle host, each finishes within a second."""
MAX_OUTPUT = 8_000_000
"""Maximum characters of a command's output. A ruleset that lists all Tor exits has about 200,000."""
_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Unknown(Exception):
    """A fact is unavailable on this host; the message gives the reason."""


def gather(gatherers: Mapping[str, Gatherer], params: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return every fact as `{"value": …}` or `{"unknown": reason}`. A failing gatherer never raises."""
    with ThreadPoolExecutor(max_workers=4) as pool:
        futures = {name: pool.submit(_gather_fact, function, params) for name, function in gatherers.items()}
        return {name: future.result() for name, future in futures.items()}


def _gather_fact(function: Gatherer, params: Mapping[str, Any]) -> dict[str, Any]:
    try:
        return {"value": function(params)}
    except Unknown as error:
        return {"unknown": str(error)}
    except PermissionError as error:
        return {"unknown": f"needs root: {error.filename} may not be read"}
    except Exception as error:  # the other gatherers must continue
        return {"unknown": f"{type(error).__name__}: {error}"}


def run(*command: str, ok: tuple[int, ...] = (0,)) -> str:
    """Return a command's output. Raises Unknown if it is missing, fails or times out."""
    try:
        process = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,
            timeout=COMMAND_TIMEOUT,
            env={"PATH": _PATH, "LC_ALL": "C", "SYSTEMD_PAGER": "", "HOME": os.environ.get("HOME", "/")},
        )
    except FileNotFoundError as error:
        raise Unknown(f"{command[0]} is not installed") from error
    except OSError as error:
        raise Unknown(f"{command[0]} cannot be started: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise Unknown(f"{command[0]} did not end within {COMMAND_TIMEOUT:g} s") from error
    text = process.stdout.decode("utf-8", "replace")
    if process.returncode not in ok:
        message = (process.stderr.decode("utf-8", "replace").strip() or text.strip()).split("\n")[0]
        root = "" if os.geteuid() == 0 else "needs root: "
        raise Unknown(f"{root}{' '.join(command[:3])} ended with {process.returncode}: {message[:200]}")
    if len(text) > MAX_OUTPUT:
        raise Unknown(f"{command[0]} wrote more than {MAX_OUTPUT:,} characters")
    return text


def programs(name: str) -> list[str]:
    """The paths of all programs with this name, in the order in which `run` searches."""
    paths = (os.path.join(folder, name) for folder in _PATH.split(":"))
    return [path for path in paths if os.access(path, os.X_OK)]


def need_root(what: str) -> None:
    """Raise Unknown unless running as root."""
    if os.geteuid() != 0:
        raise Unknown(f"needs root: {what}")


def read(path: str | Path, limit: int = 1_000_000) -> str:
    """Read up to `limit` characters of a file. Raises OSError."""
    with open(path, encoding="utf-8", errors="replace") as file:
        return file.read(limit)


def pairs(text: str, separator: str = "=") -> dict[str, str]:
    """Parse `NAME=value` lines."""
    lines = (line.partition(separator) for line in text.splitlines() if separator in line)
    return {name.strip(): value.strip() for name, _, value in lines}


def show(unit: str, *properties: str) -> dict[str, str]:
    """Read a unit's properties with `systemctl show` (unprivileged). Raises Unknown without systemd."""
    return pairs(run("systemctl", "show", "-p", ",".join(properties), "--", unit))


def show_all(units: tuple[str, ...], *properties: str) -> list[tuple[str, dict[str, str]]]:
    """Read the properties of several units, including missing ones, in one call."""
    blocks = run("systemctl", "show", "-p", ",".join(properties), "--", *units).strip("\n").split("\n\n")
    if len(blocks) != len(units):
        raise Unknown(f"systemctl reported {len(blocks)} units, expected {len(units)}")
    return [(unit, pairs(block)) for unit, block in zip(units, blocks)]  # noqa: B905  # Python 3.9


def active(units: tuple[str, ...]) -> list[str]:
    return _units(units, "ActiveState", {"active"})


def enabled(units: tuple[str, ...]) -> list[str]:
    return _units(units, "UnitFileState", {"enabled", "enabled-runtime", "static", "alias", "generated"})


def _units(units: tuple[str, ...], name: str, wanted: set[str]) -> list[str]:
    return [unit for unit, facts in show_all(units, name) if facts.get(name) in wanted]
