"""Finds existing files, units and ports that provisioning would replace, take over or close. Read-only.

Each such conflict is a "finding". The owner resolves it by listing it under `keep`, `adopt` or `give_up` in the fleet
file. A "part" is a component to install, such as the node. It lists its systemd `units`, the `paths` of its files and
folders, its `data` folders, the folders that it `hides` with a mount, and the ports that it `binds`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator

from .answers import ADOPT, GIVE_UP, KEEP, Finding, questions
from .facts import (
    Item,
    at,
    differs,
    has_other_content,
    is_locked_down,
    is_packaged,
    names_in,
    output,
    text_of,
)
from .firewalls import (
    NFTABLES,
    closes_ports,
    has_rule,
    is_foreign_ruleset,
    is_hardened,
    is_interrupted,
    running_table,
)
from .listeners import Listener, carriers, is_wildcard, listeners, needs_opening
from .record import RECORD, UNITS, Record
from .sshd import present_login, present_ports


def is_unrecorded() -> bool:
    """True if the host was provisioned before, but lacks made.json, the list of what provisioning created.

    On such a host, all files and units that provisioning would write are assumed to be its own."""
    return is_hardened() and not text_of(RECORD)


def part_of(wanted: Item, path: str) -> str:
    return next((str(part["name"]) for part in wanted["parts"] if path in part["paths"]), "")


def new_parts(wanted: Item, before: Record) -> list[Item]:
    if is_unrecorded():
        return []
    return [part for part in wanted["parts"] if set(part["units"]).isdisjoint(before["units"])]


def foreign_files(wanted: Item, before: Record, files: list[Item]) -> list[Item]:
    """Select those of the `files` to write that already exist, although no earlier provisioning run wrote them.

    The node's neighbours file is excluded, because it is merged instead of replaced."""
    if is_unrecorded():
        return []
    known = {*before["files"], wanted["neighbours"].get("file")}
    return [item for item in files if item["path"] not in known and os.path.lexists(at(item["path"]))]


def foreign_units(wanted: Item, before: Record) -> dict[str, str]:
    """Find the host's own systemd units that provisioning would replace or shadow. Returns their paths by unit name."""
    found = {}
    for part in new_parts(wanted, before):
        for name in part["units"]:
            path = output("systemctl", "show", "--property=FragmentPath", "--value", name).strip()
            if path and f"{UNITS}/{name}" in part["paths"]:
                found[name] = path
    return found


def foreign_drop_ins(wanted: Item, units: dict[str, str]) -> dict[str, str]:
    """Find the existing drop-ins of `units`, which must be removed so that they do not affect the replacement units.

    Returns the name of the affected component, such as `node`, by the drop-in's path."""
    ours = {item["path"] for item in wanted["files"]}
    return {
        path: part_of(wanted, f"{UNITS}/{unit}")
        for unit in units
        for name in names_in(f"{UNITS}/{unit}.d")
        if (path := f"{UNITS}/{unit}.d/{name}") not in ours and name.endswith(".conf")
    }


def file_findings(
    wanted: Item, files: list[Item], units: dict[str, str], drop_ins: dict[str, str]
) -> Iterator[Finding]:
    """Yield a finding for each existing unit, drop-in and file that would be replaced or removed."""
    for name, path in units.items():
        yield Finding(path, "this service would be replaced", part=part_of(wanted, f"{UNITS}/{name}"))
    for path, part in drop_ins.items():
        yield Finding(path, "this drop-in would be removed", part=part)
    for item in files:
        path = item["path"]
        if path not in units.values() and has_other_content(item) and not is_packaged(path):
            yield Finding(path, "this file would be replaced", part=part_of(wanted, path))


def setting_findings(firewall: str, old_keys: list[Item]) -> Iterator[Finding]:
    """Yield a finding for the owner's firewall rules and SSH keys, which the first run would remove."""
    if is_hardened():
        return
    if firewall == "nftables" and is_foreign_ruleset():
        yield Finding(NFTABLES, "your rules would no longer be loaded", (KEEP, GIVE_UP))
    for file in sorted({key["file"] for key in old_keys}):
        names = ", ".join(key["name"] for key in old_keys if key["file"] == file)
        yield Finding(file, f"keys that ssh.keys lacks would be removed: {names}", (KEEP, GIVE_UP))


def has_files(folder: str) -> bool:
    """True if the folder contains a file or symlink at any depth. A new file system with only lost+found has none."""
    return any(
        files or any(os.path.islink(os.path.join(parent, each)) for each in folders)
        for parent, folders, files in os.walk(at(folder))
    )


def is_left_over(wanted: Item, part: Item) -> bool:
    """True if the data folder of `part` (a component such as the node) was left behind when provisioning removed it."""
    homes = [item["home"] for item in wanted["users"] if item["home"] in part["data"]]
    return is_hardened() and any(map(is_locked_down, homes))


def folder_findings(wanted: Item, before: Record) -> Iterator[Finding]:
    changed = [item["path"] for item in wanted["directories"] if differs(item)]
    for part in new_parts(wanted, before):
        if is_left_over(wanted, part):
            continue
        for path in filter(has_files, part["data"]):
            effect = f"the new {part['name']} would use and change this folder, unless you move it away"
            yield Finding(path, effect, (ADOPT,), part["name"])
        inside_data = tuple(f"{path}/" for path in part["data"])
        for path in dict.fromkeys(changed):
            if path in part["paths"] and not f"{path}/".startswith(inside_data) and has_files(path):
                yield Finding(path, "this folder would get another owner or mode", (ADOPT,), part["name"])
    for part in wanted["parts"]:
        units = "".join(text_of(f"{UNITS}/{name}") for name in part["units"])
        for path in filter(has_files, part["hides"]):
            # Skip a folder that the installed unit already hides with a BindPaths mount.
            if f":{path}\n" not in units:
                yield Finding(path, "the new node would not use the data in this folder", part=part["name"])


def port_findings(wanted: Item, before: Record, found: list[Listener]) -> Iterator[Finding]:
    """Yield a conflict for each existing listener on a port that a newly installed component needs.

    Otherwise, whichever service starts first would get the port at the next boot."""
    for part in new_parts(wanted, before):
        for listener in found:
            is_stopped = listener.units & {*before["units"], *part["units"]}
            if not is_stopped and any(collides(listener, bind) for bind in part["binds"]):
                effect = f"{owner_of(listener)} has a port of the new {part['name']}, unless you disable it"
                yield Finding(listener.name, effect, (), part["name"])


def collides(listener: Listener, bind: Item) -> bool:
    if listener.name != bind["name"]:
        return False
    return (
        is_wildcard(listener.address) or is_wildcard(bind["address"]) or listener.address == bind["address"]
    )


def owner_of(listener: Listener) -> str:
    return listener.program or "the kernel (such as WireGuard)"


def closing_findings(
    wanted: Item, firewall: str, guarded: list[Item], found: list[Listener]
) -> Iterator[Finding]:
    """Yield a conflict for each existing listener that the new firewall rules would cut off.

    `found` are the host's listeners, and `guarded` are the SSH and firewall files that provisioning will write."""
    opened = {f"{each['port']}/{each['protocol']}" for each in wanted["openings"]}
    opened |= {f"{port}/tcp" for port in present_ports()}  # SSH's old ports are meant to close
    closed = [each for each in found if each.name not in opened and needs_opening(each)]
    is_first = not is_hardened() and closes_ports(firewall)
    old_rules = running_table() + "".join(text_of(item["path"]) for item in guarded)
    new_rules = "".join(item["content"] for item in guarded)
    needed = carriers(present_login(), closed)
    for listener in closed:
        effect = f"the firewall would cut off {owner_of(listener)}"
        had_rule = has_rule(old_rules, listener.protocol, listener.port)
        loses_rule = had_rule and not has_rule(new_rules, listener.protocol, listener.port)
        if listener in needed and (is_first or loses_rule):
            yield Finding(listener.name, f"{effect}, through which you may be logged in", (KEEP,))
        elif is_first and not is_replaced(wanted, listener):
            yield Finding(listener.name, effect, (KEEP, GIVE_UP))


def is_replaced(wanted: Item, listener: Listener) -> bool:
    """True if the listener runs in a systemd unit that provisioning replaces, which is reported as its own conflict."""
    return not listener.units.isdisjoint(wanted["part_units"])


def ports_of_parts(wanted: Item, found: list[Listener]) -> dict[str, list[str]]:
    """Map each component, such as the node, to the ports of the owner's existing service that it would replace.

    These ports must stay open if the owner keeps that service instead."""
    return {
        part["name"]: [
            each.name
            for each in found
            if each.units & set(part["units"]) or any(collides(each, bind) for bind in part["binds"])
            if needs_opening(each)
        ]
        for part in wanted["parts"]
    }


def inspect(
    wanted: Item, before: Record, files: list[Item], firewall: str, guarded: list[Item], old_keys: list[Item]
) -> Item:
    """Find what provisioning would overwrite or close on this host, and return how to proceed.

    The result has the message lines about unresolved conflicts (`questions`), the files to back up (`copies`), the
    `units` to stop, and the `drop_ins` to remove."""
    sockets = listeners()
    foreign = foreign_files(wanted, before, files)
    units = foreign_units(wanted, before)
    drop_ins = foreign_drop_ins(wanted, units)
    findings = [
        *file_findings(wanted, foreign, units, drop_ins),
        *folder_findings(wanted, before),
        *setting_findings(firewall, old_keys),
        *port_findings(wanted, before, sockets),
        *closing_findings(wanted, firewall, guarded, sockets),
    ]
    copies = {*(item["path"] for item in foreign), *drop_ins}
    edited = {key["file"] for key in old_keys}
    edited |= {item["path"] for item in guarded if text_of(item["path"]) not in {"", item["content"]}}
    # After the first run, back up only the files listed in `give_up`. That run has already backed up the others.
    if is_hardened() or is_interrupted():
        edited &= set(wanted["answers"][GIVE_UP])
    if not is_foreign_ruleset():
        edited.discard(NFTABLES)
    return {
        "questions": questions(findings, wanted["answers"], ports_of_parts(wanted, sockets)),
        "copies": sorted(copies | edited),
        "units": sorted(units),
        "drop_ins": list(drop_ins),
    }
