"""Compares a host with its desired state, and prints the differences as lists of names. Read-only."""

from __future__ import annotations

import json
import os
import sys
import time
from typing import Any

from .consul import JOIN, TRUST, consul_refusals, pending, removed_members, rotation_texts, secrets_conflict
from .existing import inspect
from .facts import (
    Item,
    at,
    differs,
    home_of,
    is_locked_down,
    keys_of,
    lineages_of,
    loaded,
    needless,
    output,
    text_of,
    user,
    without_comment,
)
from .firewalls import (
    firewall_files,
    firewall_trial_files,
    firewall_waiting_files,
    in_charge,
    is_interrupted,
    is_loaded,
    starts_at_boot,
)
from .neighbours import dropped_peers, merge
from .private import notes
from .record import SUDO, made, outdated, read, settled
from .refusals import refusals, sudo_file
from .sshd import is_new_login, present_login, ssh_files, ssh_trial_files, ssh_waiting_files

UNIT_FACTS = ("ActiveState", "SubState", "UnitFileState", "ActiveEnterTimestampMonotonic", "ConditionResult",
              "ConditionTimestampMonotonic", "NRestarts")  # fmt: skip
STEADY = 15.0
"""Seconds that a service must stay up after an automatic restart to count as running."""


def missing_packages(wanted: list[Any]) -> list[str]:
    """The names of the `wanted` packages that are not installed, except those that this host does not need."""
    names = [item if isinstance(item, str) else item["name"] for item in wanted if not needless(item)]
    form = "${Package} ${db:Status-Status}\n"
    # dpkg-query fails if any name is unknown.
    listed = output("dpkg-query", "-W", "-f", form, *names, ignore_status=True)
    present = {line.split()[0] for line in listed.splitlines() if line.endswith(" installed")}
    return [each for each in names if each not in present]


def unit_facts(names: list[str]) -> dict[str, dict[str, str]]:
    """systemd's properties of each unit, in one call."""
    shown = output("systemctl", "show", *names, f"--property={','.join(UNIT_FACTS)}")
    blocks = [dict(line.partition("=")[::2] for line in block.splitlines()) for block in shown.split("\n\n")]
    return dict(zip(names, blocks))  # noqa: B905  # `strict` is newer than Python 3.8


def unit_steps(
    item: Item, facts: dict[str, str], stale: set[str], edited: str | None = None
) -> tuple[bool, bool]:
    """Decide what a systemd unit needs. Returns (whether to enable and start it, whether to restart it).

    A running unit is restarted if one of its files is in `stale` or changed after it started, or if it is in a crash
    loop. The mtime of the file `edited` is ignored, because `nodegate neighbours` writes it after updating the running
    node.
    """
    since = int(facts.get("ActiveEnterTimestampMonotonic") or 0) / 1e6
    tried = int(facts.get("ConditionTimestampMonotonic") or 0) / 1e6
    now = time.clock_gettime(time.CLOCK_MONOTONIC)
    restarted = facts.get("NRestarts", "0") != "0" and now - since < STEADY
    crash_looping = restarted or facts.get("SubState") in {"auto-restart", "stop-post"}
    active = facts.get("ActiveState") in {"active", "activating", "reloading"} or crash_looping
    enabled = facts.get("UnitFileState") in {"enabled", "static", "alias", "generated"}
    # Do not start a unit whose start condition has failed, unless its files have changed since that attempt. A package
    # may have tried to start the unit before those files existed.
    impossible = (
        facts.get("ConditionResult") == "no"
        and tried > 0
        and not any(path in stale or newer(path, time.time() - now + tried) for path in item["restart_on"])
    )
    begun = time.time() - now + since
    changed = any(path in stale or (path != edited and newer(path, begun)) for path in item["restart_on"])
    return not enabled or not (active or impossible), active and (changed or crash_looping)


def newer(path: str, moment: float) -> bool:
    """True if the file was modified after `moment` (seconds since the epoch)."""
    try:
        return os.stat(at(path)).st_mtime > moment
    except OSError:
        return False


def waiting_homes(wanted: Item) -> list[Item]:
    """List the existing home directories that must change owner, each with the `name` of its new user.

    These are folders that the fleet file adopts, and folders left by removed users. The new user may already exist if
    an earlier run was interrupted."""
    homes = [*wanted["users"], {"name": wanted["admin"], "home": home_of(wanted["admin"])}]
    return [
        {"name": item["name"], "home": item["home"]}
        for item in homes
        if waits(item["name"], item["home"], is_adopted=item["home"] in wanted["answers"]["adopt"])
    ]


def units_with_waiting_homes(wanted: Item, waiting: list[Item]) -> list[str]:
    """The systemd units to stop because their data is in one of the `waiting` home directories, which change owner.

    This includes units that an interrupted run has already recorded as provisioning's own."""
    homes = {item["home"] for item in waiting}
    return loaded([unit for part in wanted["parts"] if homes & set(part["data"]) for unit in part["units"]])


def waits(login: str, home: str, *, is_adopted: bool = False) -> bool:
    """True if the home directory exists, and has yet to be handed over to the user `login`."""
    if not os.path.isdir(at(home)):
        return False
    entry = user(login)
    if entry is None:
        return True
    return os.stat(at(home)).st_uid != entry.pw_uid and (is_adopted or is_locked_down(home))


def needs_environment(wanted: Item) -> bool:
    """True if nodegate's virtual environment is missing, or has lost its packages because the host has a new Python.

    Nothing in the folder is run, because it may be somebody else's.
    """
    folder = at(os.path.dirname(wanted["pip_mark"]))
    packages = f"lib/python3.{sys.version_info.minor}/site-packages"
    needed = ("bin/python", f"{packages}/nodegate/__init__.py", f"{packages}/pip/__init__.py")
    return bool(wanted["pip"]) and not all(os.path.isfile(os.path.join(folder, name)) for name in needed)


def guard_needed(wanted: Item, firewall: str, guarded: list[Item]) -> bool:
    """True if SSH or the firewall, on disk or running, differs from the desired state."""
    if is_interrupted() or any(differs(item) for item in guarded):
        return True
    listening = any(
        line.split()[1].endswith(f":{wanted['ssh_port']:04X}") and line.split()[3] == "0A"
        for family in ("tcp", "tcp6")
        for line in text_of(f"/proc/net/{family}").splitlines()[1:]
    )
    return not (listening and starts_at_boot(firewall) and is_loaded(wanted, firewall))


def needs_certificate(certificate: Item) -> bool:
    """True if the gateway has no certificate, or certbot renews none for its domain."""
    if not certificate:
        return False
    renewals = (f"/etc/letsencrypt/renewal/{name}.conf" for name in lineages_of(certificate["domain"]))
    return not text_of(certificate["file"]) or not any(map(text_of, renewals))


def awaits_login(wanted: Item, gone: Item) -> bool:
    """True if the old SSH access must stay open because the owner has not yet proved that the new login works.

    This applies only when a host provisions itself. `gone` lists the keys and administrators that are due for removal.
    """
    closes = any(map(differs, ssh_files(wanted))) or gone["keys"] or gone["administrators"]
    lacks_admin = user(wanted["admin"]) is None and not wanted["admin_keys"]
    return bool(wanted["local"] and (closes or lacks_admin) and not is_new_login(wanted))


def former_texts(wanted: Item) -> dict[str, str]:
    """Select the files that must keep an older format on this host, and return that content by path.

    A file's entry `former` has the older `content`. It applies if the path `former["with_file"]` exists, and the file
    on the host lacks the text `former["without"]`."""
    texts = {}
    for item in wanted["files"]:
        former = item.get("former")
        if former and text_of(former["with_file"]):
            present = text_of(item["path"])
            if present and former["without"] not in present:
                texts[item["path"]] = former["content"]
    return texts


def consul_action(cluster: Item, *, starts: bool, restarts: bool) -> str:
    """The systemctl action that Consul needs: `restart`, `start`, `reload`, or empty for none."""
    if restarts:
        return "restart"
    if starts:
        return "start"
    return "reload" if cluster.get("rotation") == TRUST else ""


def differences(wanted: Item) -> Item:
    """Compare the host with the desired state `wanted`, and return the pending work by category, such as `packages`.

    The result's key `steps` lists the categories that have any work."""
    before = read()
    edited = wanted["neighbours"].get("file")
    unread = merge(wanted, before)
    texts = {**former_texts(wanted), **rotation_texts(wanted)}
    files = [item for item in wanted["files"] if item["path"] != wanted["sudo_file"] or sudo_file(wanted)]
    files = [item for item in files if not needless(item)]
    files = [{**item, "content": texts[item["path"]]} if item["path"] in texts else item for item in files]
    stale = [item["path"] for item in (*files, *wanted["uploads"]) if differs(item) or item["path"] in unread]
    ours = made(wanted, before)
    needs_venv = needs_environment(wanted)
    needs_pip = needs_venv or (bool(wanted["pip"]) and text_of(wanted["pip_mark"]).strip() != wanted["pip"])
    changed = {*stale, wanted["pip_mark"]} if needs_pip else set(stale)
    needed = [item for item in wanted["units"] if not needless(item)]
    facts = unit_facts([item["name"] for item in needed])
    units = {item["name"]: unit_steps(item, facts.get(item["name"], {}), changed, edited) for item in needed}
    present = keys_of(wanted["admin"])
    gone = outdated(wanted, ours)
    is_waiting = awaits_login(wanted, gone)
    firewall = in_charge()
    packages = missing_packages(wanted["packages"])
    homes = waiting_homes(wanted)
    login = present_login()
    after = settled(wanted, ours)
    if is_waiting:
        guarded = trial = ssh_waiting_files(wanted) + firewall_waiting_files(wanted, firewall, login)
        gone.update(
            keys=[], administrators=[], files=[path for path in gone["files"] if not path.startswith(SUDO)]
        )
        after["administrators"] = ours["administrators"]
    else:
        guarded = ssh_files(wanted) + firewall_files(wanted, firewall)
        trial = ssh_trial_files(wanted) + firewall_trial_files(wanted, firewall, login)
    # Consul goes before the other services, because a gateway does not start without it.
    starts_consul, restarts_consul = units.pop(wanted["consul"].get("unit"), (False, False))
    existing = inspect(wanted, before, [*files, *wanted["uploads"]], firewall, guarded, gone["keys"])
    # Record the owner's drop-ins that are due for removal as provisioning's own files. If this run is interrupted, the
    # next one then still removes them.
    ours["files"] += existing["drop_ins"]
    gone["files"] += existing["drop_ins"]
    consul_changes = pending(wanted["consul"])
    conflict = secrets_conflict(wanted)
    found = {
        "packages": packages,
        "users": [item["name"] for item in wanted["users"] if user(item["name"]) is None],
        "admin_missing": user(wanted["admin"]) is None,
        "admin_home": home_of(wanted["admin"]),
        "homes": homes,
        "keys": [key for key in wanted["admin_keys"] if without_comment(key) not in present],
        "directories": [item["path"] for item in wanted["directories"] if differs(item)],
        "files": stale,
        "homeless": [
            path
            for path in stale + [item["path"] for item in guarded]
            if not os.path.isdir(at(os.path.dirname(path)))
        ],
        "venv": needs_venv,
        "pip": needs_pip,
        "peers": dropped_peers(wanted),
        "remove": any(gone.values()),
        "guard": guard_needed(wanted, firewall, guarded) or bool(gone["keys"] or gone["administrators"]),
        "start": [name for name, (start, restart) in units.items() if start and not restart],
        "restart": [name for name, (_, restart) in units.items() if restart],
        "consul_action": consul_action(wanted["consul"], starts=starts_consul, restarts=restarts_consul),
        "consul": consul_changes,
        "join": JOIN in consul_changes,
        "forget": [] if JOIN in consul_changes else removed_members(wanted["consul"]),
        "other_secrets": bool(conflict),
        "certificate": needs_certificate(wanted["certificate"]),
        "record": json.dumps(ours) if after != before else "",
    }
    steps = [name for name, value in found.items() if value and name != "admin_home"]
    details = {
        "gone": gone,
        "notes": notes([*files, *wanted["uploads"]]),
        "settled": json.dumps(after),
        "awaits_login": is_waiting,
        "firewall": firewall,
        "guarded": guarded,
        "trial": trial,
        "login_port": login.port,
        "interrupted": is_interrupted(),
        "copies": existing["copies"],
        "stop": sorted({*existing["units"], *units_with_waiting_homes(wanted, homes)}),
        "admin_group": output("id", "-gn", wanted["admin"]).strip() or wanted["admin"],
        "texts": {item["path"]: item["content"] for item in files if item["path"] in {edited, *texts}},
    }
    return {
        **found,
        **details,
        "refusals": [
            *refusals(wanted, packages, is_waiting=is_waiting),
            *filter(None, [conflict]),
            *consul_refusals(wanted, restarts=restarts_consul, is_member=JOIN not in consul_changes),
            *existing["questions"],
        ],
        "steps": steps,
    }


def main() -> None:
    json.dump(differences(json.load(sys.stdin)), sys.stdout)
