"""What a host's files, users and programs say. Reads only, with the host's own Python (3.8 or newer)."""

from __future__ import annotations

import grp
import hashlib
import os
import pwd
import re
import subprocess
from typing import Any, Dict  # noqa: UP035  # `dict[str, Any]` at run time needs Python 3.9

ROOT = "/"
"""Where the host's files begin; tests put theirs here."""

Item = Dict[str, Any]  # noqa: UP006


def at(path: str) -> str:
    """`path` on the host."""
    return os.path.join(ROOT, path.lstrip("/"))


def text_of(path: str) -> str:
    """The file's text, empty when there is none."""
    try:
        with open(at(path), encoding="utf-8", errors="replace") as stream:
            return stream.read()
    except OSError:
        return ""


def names_in(folder: str) -> list[str]:
    """What is in the folder, in order; nothing where there is none."""
    try:
        return sorted(os.listdir(at(folder)))
    except OSError:
        return []


def output(*command: str, whatever: bool = False) -> str:
    """What the command prints; empty when it is not there, or fails (but for `whatever`)."""
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=30)
    except (OSError, subprocess.TimeoutExpired):
        return ""
    return done.stdout if whatever or done.returncode == 0 else ""


def differs(item: Item) -> bool:
    """Whether a file (or directory, without content and digest) is not as wanted."""
    path = at(item["path"])
    try:
        facts = os.lstat(path)
    except OSError:
        return True
    if item.get("keep"):
        return False
    wanted = item.get("sha256") or (
        "content" in item and hashlib.sha256(item["content"].encode()).hexdigest()
    )
    if wanted and (os.path.islink(path) or not os.path.isfile(path) or digest(path) != wanted):
        return True
    if f"{facts.st_mode & 0o7777:04o}" != item["mode"]:
        return True
    try:
        owners = pwd.getpwnam(item["owner"]).pw_uid, grp.getgrnam(item["group"]).gr_gid
    except KeyError:  # who is not there yet has no files
        return True
    return (facts.st_uid, facts.st_gid) != owners


def digest(path: str) -> str:
    found = hashlib.sha256()
    with open(path, "rb") as stream:
        for block in iter(lambda: stream.read(1 << 20), b""):
            found.update(block)
    return found.hexdigest()


def user(login: str) -> Any:
    try:
        return pwd.getpwnam(login)
    except KeyError:
        return None


def home_of(login: str) -> str:
    """The administrator's home, also that of one who is not there yet."""
    entry = user(login)
    return str(entry.pw_dir) if entry else f"/home/{login}"


def loaded(units: list[str]) -> list[str]:
    """Those of the units that systemd knows."""
    show = ("systemctl", "show", "--property=LoadState")
    return [name for name in units if output(*show, name) == "LoadState=loaded\n"]


def os_release() -> dict[str, str]:
    """The fields of /etc/os-release."""
    fields = (line.partition("=") for line in text_of("/etc/os-release").splitlines())
    return {name: value.strip('"') for name, _, value in fields}


def needless(item: Any) -> bool:
    """Whether the item is for other `systems` only, or something else does its work already (`unless`)."""
    if not isinstance(item, dict):
        return False
    if "systems" in item:
        system = os_release()
        return f"{system.get('ID')} {system.get('VERSION_ID')}" not in item["systems"]
    others = item.get("unless", [])
    return bool(others) and "active" in output("systemctl", "is-active", *others, whatever=True).split()


def key_lines(login: str) -> list[tuple[str, str, str]]:
    """The public keys that log the administrator in: the file, the key without options, and its comment."""
    found = []
    for name in (".ssh/authorized_keys", ".ssh/authorized_keys2"):
        file = os.path.join(home_of(login), name)
        for line in text_of(file).splitlines():
            words = re.search(r"(?:^|\s)((?:sk-)?(?:ssh|ecdsa)-\S+)\s+([A-Za-z0-9+/=]{40,})\s*(.*)", line)
            if words and not line.lstrip().startswith("#"):
                found.append((file, f"{words[1]} {words[2]}", words[3].strip()))
    return found


def keys_of(login: str) -> list[str]:
    """The public keys that log the user in, without options and comments."""
    return [key for _, key, _ in key_lines(login)]


def without_comment(key: str) -> str:
    """A public key's type and body."""
    return " ".join(key.split()[:2])
