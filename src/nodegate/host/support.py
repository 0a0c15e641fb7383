"""Support bundle: redacted text files in one tar.gz, with a manifest of what was included, redacted and omitted.
Symlinks are never followed, and only the listed locations are read."""

from __future__ import annotations

import errno
import io
import json
import os
import platform
import re
import stat
import subprocess
import sys
import tarfile
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

from nodegate import __version__
from nodegate.base.files.text import UnusableFile, decoded
from nodegate.base.net.http_client import RequestFailed, blocking, fetch
from nodegate.base.text.redaction import Redactor
from nodegate.errors import Unavailable
from nodegate.host.doctor.facts import Expect
from nodegate.host.doctor.gather import running
from nodegate.host.doctor.gather.base import Unknown
from nodegate.model import Instant

MAX_FILE_BYTES = 2_000_000
"""The size limit for each file in the bundle. A longer log keeps its tail, and any other file its head."""
JOURNAL_LINES = 3000
_UNITS = ("nodegate", "nodegate-haproxy", "keepalived", "consul")
_ENVIRONMENT = re.compile(r"^EnvironmentFile=-?(/\S+)", re.MULTILINE)
_TEXT_SUFFIXES = (".cfg", ".toml", ".json", ".jsonl", ".conf", ".log", ".txt", ".map", ".lst", ".acl")
_EXCLUDED_NAMES = ("token", "registry.db", "inventory.json", "cookie", "secret")
"""Files in the state directory that are never included, even redacted."""
DAEMON = {
    "status": "/api/v1/status", "plan": "/api/v1/plan", "nodes": "/api/v1/nodes", "gateways": "/api/v1/gateways",
    "events": "/api/v1/events", "alerts": "/api/v1/alerts", "policies": "/api/v1/policies", "scaling": "/api/v1/scaling",
    "metrics": "/metrics",
}  # fmt: skip


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """One unredacted file of the bundle and its `source`; `missing` holds the reason if it is omitted."""

    name: str
    source: str
    text: str = ""
    missing: str | None = None


def versions() -> Item:
    """The versions of nodegate, Python, the operating system and all installed Python packages."""
    packages = {f"{found.metadata['Name']} {found.version}" for found in distributions()}
    document = {
        "nodegate": __version__,
        "python": sys.version,
        "platform": platform.platform(),
        "packages": sorted(packages, key=str.lower),
    }
    return Item(name="versions.json", source="this Python", text=json.dumps(document, indent=2))


def one_file(path: Path, name: str) -> Item:
    try:
        return Item(name=name, source=str(path), text=read_plain(path, end=path.suffix in {".log", ".jsonl"}))
    except OSError as error:
        return Item(name=name, source=str(path), missing=_describe_error(error))


def read_plain(path: Path, *, end: bool = False) -> str:
    """Read the first or last MAX_FILE_BYTES of a regular file. Raises OSError, also for symlinks and devices."""
    handle = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    with os.fdopen(handle, "rb") as file:
        info = os.fstat(file.fileno())
        if not stat.S_ISREG(info.st_mode):
            raise OSError(errno.EINVAL, "not a regular file", str(path))
        cut = info.st_size > MAX_FILE_BYTES
        if cut and end:
            file.seek(-MAX_FILE_BYTES, os.SEEK_END)
        raw = file.read(MAX_FILE_BYTES)
    try:
        text, _ = decoded(raw, any_bytes=True)
    except UnusableFile:  # UTF-16 without a BOM, in which secrets would not be recognised
        text = raw.replace(b"\0", b"").decode("utf-8", "replace")
    # Drop the partial first line: a truncated secret would not be recognised.
    return text.partition("\n")[2] if cut and end else text


def state_files(state: Path) -> Iterator[Item]:
    """Yield a listing of the state directory and its text files: configuration, logs, maps and policies."""
    listing = []
    closed = list[OSError]()
    for folder, names, files in os.walk(state, onerror=closed.append, followlinks=False):
        names.sort()
        for name in sorted([*files, *(name for name in names if (Path(folder) / name).is_symlink())]):
            path = Path(folder) / name
            relative = path.relative_to(state)
            try:
                info = path.lstat()
            except OSError:
                continue
            listing.append(f"{stat.filemode(info.st_mode)} {info.st_uid:6} {info.st_size:12,} {relative}")
            if stat.S_ISLNK(info.st_mode):
                yield Item(name=f"state/{relative}", source=str(path), missing="a link: not followed")
            elif any(word in name.lower() for word in _EXCLUDED_NAMES):
                yield Item(name=f"state/{relative}", source=str(path), missing="holds secrets by its nature")
            elif stat.S_ISREG(info.st_mode) and path.suffix in _TEXT_SUFFIXES:
                yield one_file(path, f"state/{relative}")
    for error in closed:
        relative = Path("state") / Path(error.filename).relative_to(state)
        yield Item(name=str(relative), source=error.filename, missing=_describe_error(error))
    yield Item(name="state/LISTING", source=str(state), text="\n".join(listing) + "\n")


def daemon(url: str, token: str) -> Iterator[Item]:
    """Yield the responses of a running nodegate's admin API."""
    headers = {"Authorization": f"Bearer {token}"}
    for name, path in DAEMON.items():
        file = f"daemon/{name}.{'txt' if name == 'metrics' else 'json'}"
        source = url.rstrip("/") + path
        try:
            response = blocking(fetch("GET", source, headers=headers, timeout=15.0, limit=MAX_FILE_BYTES))
        except (RequestFailed, TimeoutError) as error:
            yield Item(name=file, source=source, missing=f"no response: {error}")
        else:
            missing = None if response.status < 300 else f"status {response.status}"
            yield Item(name=file, source=source, text=response.text[:MAX_FILE_BYTES], missing=missing)


def node_unit(named: str | None) -> str | None:
    """The name of the node's systemd unit, running or not: `named` if given, else detected. None if it is missing."""
    try:
        found = running.units(running.resolved(Expect(unit=named).script_params()))["node"]
    except Unknown:  # no systemd
        return None
    if found is not None and found["there"]:
        return str(found["unit"])
    return None


def unit_settings(unit: str) -> str:
    """The text of a unit and its environment files, from which secrets to redact are collected."""
    command = ["systemctl", "cat", "--no-pager", "--", unit]
    process = subprocess.run(command, capture_output=True, check=False, timeout=30)
    text = process.stdout.decode("utf-8", "replace")
    return "\n".join([text, *(one_file(Path(path), "").text for path in _ENVIRONMENT.findall(text))])


def journal(node: str | None) -> Iterator[Item]:
    """Yield the last journal lines of the gateway's units, and of the unit `node`."""
    for unit in (*_UNITS, *([node] if node else [])):
        command = ["journalctl", "--no-pager", "-q", "-n", str(JOURNAL_LINES), "-u", unit]
        name = f"journal/{unit.removesuffix('.service')}.log"
        source = " ".join(command)
        try:
            process = subprocess.run(command, capture_output=True, check=False, timeout=30)
        except FileNotFoundError:
            yield Item(name="journal", source="journalctl", missing="journalctl is not installed")
            return
        except subprocess.TimeoutExpired:
            yield Item(name=name, source=source, missing="journalctl took over 30 s")
            continue
        text = process.stdout.decode("utf-8", "replace")[-MAX_FILE_BYTES:]
        if text.strip():
            yield Item(name=name, source=source, text=text)


def _describe_error(error: OSError) -> str:
    if error.errno == errno.ELOOP:
        return "a link: not followed"
    return error.strerror or str(error)


def redact_items(
    items: Iterable[Item], known: tuple[str, ...], *, at: Instant
) -> tuple[dict[str, Any], list[tuple[str, bytes]]]:
    """Return the manifest and all redacted files. The only I/O is iterating over `items`.

    The manifest counts redactions by type (`removed`) and gives the reason for each omission (`why`).
    """
    files = []
    taken = []
    left_out = []
    for item in items:
        redactor = Redactor(known=known, counts=Counter())
        entry: dict[str, Any] = {"name": item.name, "source": item.source}
        if item.missing is not None:
            left_out.append({**entry, "why": redactor(item.missing)})
            continue
        body = redactor(item.text).encode()
        files.append((item.name, body))
        taken.append({**entry, "bytes": len(body), "removed": dict(sorted(redactor.counts.items()))})
    document = {"made_at": at, "files": taken, "left_out": left_out}
    return document, [("MANIFEST.json", json.dumps(document, indent=2).encode()), *files]


def write_bundle(path: Path, files: Iterable[tuple[str, bytes]], *, at: Instant, folder: str) -> None:
    """Write the archive with mode 0600, never overwriting a file. Raises Unavailable if it cannot be written."""
    advice = "name another file with --output"
    try:
        handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    except FileExistsError as error:
        raise Unavailable(f"{path} exists already; {advice}") from error
    except OSError as error:
        raise Unavailable(f"{path} cannot be written: {error.strerror}; {advice}") from error
    try:
        with os.fdopen(handle, "wb") as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
            for name, body in files:
                info = tarfile.TarInfo(f"{folder}/{name}")
                info.size = len(body)
                info.mtime = int(at)
                info.mode = 0o600
                archive.addfile(info, io.BytesIO(body))
    except OSError as error:
        path.unlink(missing_ok=True)  # a truncated bundle would pass for a whole one
        raise Unavailable(f"{path} cannot be written: {error.strerror}; {advice}") from error
