"""Read-only queries of a host's files, users and programs. Runs on the host's Python (3.8 or newer)."""

from __future__ import annotations

import grp
import hashlib
import os
import pwd
import re
import subprocess
from typing import Any, Dict  # noqa: UP035  # `dict[str, Any]` at run time needs Python 3.9

ROOT = "/"
"""The file system root; tests override it."""

Item = Dict[str, Any]  # noqa: UP006


def at(path: str) -> str:
    """Resolve `path` below ROOT."""
    return os.path.join(ROOT, path.lstrip("/"))


def text_of(path: str) -> str:
    """The file's text, empty when there is none."""
    try:
        with open(at(path), encoding="utf-8", errors="replace") as stream:
            return stream.read()
    except OSError:
        return ""


def names_in(folder: str) -> list[str]:
    """The sorted entries of a directory; empty if it is missing."""
    try:
        return sorted(os.listdir(at(folder)))
    except OSError:
        return []


def output(*command: str, ignore_status: bool = False) -> str:
    """The command's output; empty if it is missing, or if it fails and `ignore_status` is not set."""
    try:
        process = subprocess.run(
            command,
            capture_output=True,
            text=True,
            check=False,
            timeout=30,
            env={**os.environ, "LC_ALL": "C.UTF-8"},
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""
    if ignore_status or process.returncode == 0:
        return process.stdout
    return ""


def differs(item: Item) -> bool:
    """True if the file or directory that `item` describes is missing, or has another content, mode or owner.

    If the item has `keep` set, it only has to exist."""
    path = at(item["path"])
    try:
        facts = os.lstat(path)
    except OSError:
        return True
    if item.get("keep"):
        return False
    if has_other_content(item):
        return True
    if f"{facts.st_mode & 0o7777:04o}" != item["mode"]:
        return True
    try:
        owners = pwd.getpwnam(item["owner"]).pw_uid, grp.getgrnam(item["group"]).gr_gid
    except KeyError:  # a missing user owns no files
        return True
    return (facts.st_uid, facts.st_gid) != owners


def bytes_for(file: str, text: str) -> bytes:
    """Encode `text` as the new content of `file`. A line of the file that is not UTF-8, and that `text_of` has therefore
    changed, gets its bytes back."""
    originals: dict[str, list[bytes]] = {}
    if "\N{REPLACEMENT CHARACTER}" in text and os.path.isfile(file):
        with open(file, "rb") as stream:
            for line in stream.read().split(b"\n"):
                originals.setdefault(line.decode(errors="replace"), []).append(line)
    return b"\n".join(
        originals[line].pop(0) if originals.get(line) else line.encode() for line in text.split("\n")
    )


def has_other_content(item: Item) -> bool:
    """True if `item` specifies a file's content or checksum, and its path holds no regular file that matches."""
    path = at(item["path"])
    wanted = item.get("sha256")
    if not wanted and "content" in item:
        wanted = hashlib.sha256(bytes_for(path, item["content"])).hexdigest()
    return bool(wanted) and (os.path.islink(path) or not os.path.isfile(path) or digest(path) != wanted)


def root_file(path: str, content: str, mode: str = "0644") -> Item:
    """Describe a desired file that root owns, as a dict of its path, content, owner, group and mode."""
    return {"path": path, "content": content, "owner": "root", "group": "root", "mode": mode}


def is_packaged(path: str) -> bool:
    """True for a package's configuration file that nobody has edited."""
    checksum = output("md5sum", at(path)).partition(" ")[0]
    return bool(checksum) and f" {path} {checksum}" in text_of("/var/lib/dpkg/status")


def is_locked_down(home: str) -> bool:
    """True if `home` belongs to root and has mode 0700, which is how provisioning leaves a removed user's home."""
    if not os.path.isdir(at(home)):
        return False
    facts = os.stat(at(home))
    return (facts.st_uid, facts.st_mode & 0o7777) == (0, 0o700)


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
    """The administrator's home directory, even if the user does not exist yet."""
    entry = user(login)
    if entry:
        return str(entry.pw_dir)
    return f"/home/{login}"


def loaded(units: list[str]) -> list[str]:
    """Return the units that systemd has loaded."""
    show = ("systemctl", "show", "--property=LoadState")
    return [name for name in units if output(*show, name) == "LoadState=loaded\n"]


def os_release() -> dict[str, str]:
    fields = (line.partition("=") for line in text_of("/etc/os-release").splitlines())
    return {name: value.strip('"') for name, _, value in fields}


def needless(item: Any) -> bool:
    """True if the desired package, file or unit `item` should be skipped on this host.

    That is the case if its `systems` list lacks this OS, or if one of the units in its `unless` list is active."""
    if not isinstance(item, dict):
        return False
    if "systems" in item:
        system = os_release()
        return f"{system.get('ID')} {system.get('VERSION_ID')}" not in item["systems"]
    others = item.get("unless", [])
    return bool(others) and "active" in output("systemctl", "is-active", *others, ignore_status=True).split()


def key_lines(login: str) -> list[tuple[str, str, str]]:
    """The user's authorised keys as (file, key without options, comment)."""
    found = []
    for name in (".ssh/authorized_keys", ".ssh/authorized_keys2"):
        file = os.path.join(home_of(login), name)
        for line in text_of(file).splitlines():
            match = re.search(r"(?:^|\s)((?:sk-)?(?:ssh|ecdsa)-\S+)\s+([A-Za-z0-9+/=]{40,})\s*(.*)", line)
            if match and not line.lstrip().startswith("#"):
                found.append((file, f"{match[1]} {match[2]}", match[3].strip()))
    return found


def lineages_of(domain: str) -> tuple[str, str]:
    """The certbot lineage names for the gateway's certificate: the usual one, and a fallback if that is taken."""
    return domain, f"{domain}-nodegate"


def keys_of(login: str) -> list[str]:
    """The user's authorised keys, without options and comments."""
    return [key for _, key, _ in key_lines(login)]


def without_comment(key: str) -> str:
    """A public key's type and body."""
    return " ".join(key.split()[:2])
