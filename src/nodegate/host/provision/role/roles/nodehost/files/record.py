"""Tracks what provisioning created on this host, and which of that the fleet file no longer lists. Read-only.

The role keeps a record in made.json. On a host without one, the role's sudoers files and the marker in its units
identify what it created.
"""

from __future__ import annotations

import json
import os
import re
from typing import Dict, List  # noqa: UP035  # `dict[str, …]` at run time needs Python 3.9

from .facts import Item, at, key_lines, loaded, names_in, text_of, user, without_comment

RECORD = "/var/lib/nodehost/made.json"
MARK = "# Written by `nodegate provision`"
UNITS = "/etc/systemd/system"
SUDO = "/etc/sudoers.d/nodehost-"
Record = Dict[str, List[str]]  # noqa: UP006
KINDS = ("administrators", "users", "units", "files", "neighbours")


def read() -> Record:
    """Load made.json, the lists of users, units, files and so on that provisioning created. Missing lists are empty."""
    try:
        found = json.loads(text_of(RECORD))
    except ValueError:
        found = {}
    return {kind: list(found.get(kind, [])) for kind in KINDS}


def made(wanted: Item, before: Record) -> Record:
    """Extend `before`, the record of what provisioning has created on this host, with what this run will create."""
    missing = [item["name"] for item in wanted["users"] if user(item["name"]) is None]
    return {
        "administrators": sorted({*before["administrators"], *_with_sudo(), wanted["admin"]}),
        "users": sorted({*before["users"], *missing}),
        "units": sorted({*before["units"], *_marked_units(), *wanted["part_units"]}),
        "files": sorted({*before["files"], *_files(wanted)}),
        "neighbours": before["neighbours"],
    }


def outdated(wanted: Item, ours: Record) -> Item:
    """List the users, units and files that provisioning created (`ours`) but that the fleet file no longer wants.

    The result also has the `administrators` to dismiss, and the authorised SSH `keys` to remove."""
    # A service and an administrator may share a user, which stays while either is wanted.
    kept = {wanted["admin"], *(item["name"] for item in wanted["users"])}
    administrators = [name for name in ours["administrators"] if name != wanted["admin"]]
    dismissed = [
        name for name in administrators if name not in kept and user(name) and os.path.exists(at(SUDO + name))
    ]
    there = {name for name in ours["users"] if name not in kept and user(name)}
    units = [name for name in ours["units"] if name not in wanted["part_units"]]
    files = [path for path in ours["files"] if path not in _files(wanted) | _programs(wanted)]
    files += [f"{SUDO}{name}" for name in administrators]
    files += [f"{UNITS}/{name}" for name in units if name in _marked_units()]
    return {
        "keys": [
            key
            for name in ours["administrators"]
            if name not in dismissed
            for key in _strange_keys(name, wanted)
        ],
        "administrators": dismissed,
        "users": sorted(there),
        "units": loaded(units),
        "files": sorted({path for path in files if os.path.lexists(at(path))}),
    }


def settled(wanted: Item, ours: Record) -> Record:
    """The record of what provisioning owns on this host after a successful run, with unwanted items gone."""
    kept = {item["name"] for item in wanted["users"]}
    return {
        "administrators": [wanted["admin"]],
        "users": [name for name in ours["users"] if name in kept],
        "units": sorted(wanted["part_units"]),
        "files": sorted(_files(wanted)),
        "neighbours": sorted(wanted["neighbours"].get("wanted", [])),
    }


def _strange_keys(login: str, wanted: Item) -> list[Item]:
    """An administrator's keys that the fleet file does not list; none if it lists no keys at all."""
    given = {without_comment(key) for key in wanted["admin_keys"]}
    return [
        {"file": file, "key": key.split()[1], "name": f"{comment or key[-12:]} ({login})"}
        for file, key, comment in key_lines(login)
        if given and key not in given and file not in wanted["answers"]["keep"]
    ]


def _files(wanted: Item) -> set[str]:
    """The paths of the files that provisioning writes or uploads, except the neighbours file, which others edit too."""
    beside = wanted["neighbours"].get("file")
    return {item["path"] for item in (*wanted["files"], *wanted["uploads"]) if item["path"] != beside}


def _programs(wanted: Item) -> set[str]:
    """The programs that the desired units start. They are never removed, even if an earlier run uploaded them."""
    contents = [item.get("content", "") for item in wanted["files"]]
    return {
        path
        for text in contents
        for _, path in re.findall(r'^ExecStart=("?)(.+?)\1(?:\s|$)', text, re.MULTILINE)
    }


def _with_sudo() -> list[str]:
    folder, prefix = os.path.split(SUDO)
    return re.findall(rf"^{prefix}([a-z_][a-z0-9_-]*)$", "\n".join(names_in(folder)), re.MULTILINE)


def _marked_units() -> list[str]:
    units = [name for name in names_in(UNITS) if name.endswith(".service")]
    return [name for name in units if text_of(f"{UNITS}/{name}").startswith(MARK)]
