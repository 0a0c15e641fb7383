"""SSH facts: configuration, listening sockets, last reload and authorised keys."""

from __future__ import annotations

import pwd
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from nodegate.host.doctor.gather.base import Unknown, need_root, read, run, show
from nodegate.host.doctor.gather.network import listeners

_NO_LOGIN_SHELLS = ("nologin", "false", "sync")


def ssh_config(_params: Mapping[str, Any]) -> dict[str, list[str]]:
    """The effective configuration from `sshd -T`: lower-case option → values."""
    need_root("`sshd -T` reads the host's private keys")
    found: dict[str, list[str]] = {}
    for line in run("sshd", "-T").splitlines():
        name, _, value = line.partition(" ")
        found.setdefault(name.lower(), []).append(value.strip())
    if "port" not in found:
        raise Unknown("`sshd -T` names no port")
    return found


def ssh_listeners(_params: Mapping[str, Any]) -> list[dict[str, Any]]:
    """`{"address", "port"}` of each socket that the daemon listens on."""
    need_root("only root can see socket owners")
    # With socket activation, as on Ubuntu, systemd owns the listener.
    listens = [show(unit, "Listen").get("Listen", "") for unit in ("ssh.socket", "sshd.socket")]
    by_socket = {listen.rpartition(":")[2].partition(" ")[0] for listen in listens}
    return [
        {"address": item["address"], "port": item["port"]}
        for item in listeners()
        if item["program"] in {"sshd", "sshd-session"}
        or (item["program"] == "systemd" and str(item["port"]) in by_socket)
    ]


def ssh_daemon(_params: Mapping[str, Any]) -> dict[str, Any]:
    """Return when sshd last read its configuration (`read_at`), and each config file's mtime (`changed`).

    Times are in seconds since the epoch. `read_at` is the last state change of sshd's systemd unit, because the
    process's start time would miss a reload.
    """
    files = [Path("/etc/ssh/sshd_config"), *sorted(Path("/etc/ssh/sshd_config.d").glob("*.conf"))]
    changed = {str(path): path.stat().st_mtime for path in files if path.exists()}
    if not changed:
        raise Unknown("/etc/ssh/sshd_config is not there")
    for unit in ("ssh.service", "sshd.service"):
        facts = show(unit, "MainPID", "StateChangeTimestampMonotonic")
        if int(facts.get("MainPID") or 0):
            # Use the unit's last state change. systemd also records the last reload, but `daemon-reload` erases that.
            since_boot = int(facts.get("StateChangeTimestampMonotonic") or 0) / 1e6
            read_at = time.time() - time.clock_gettime(time.CLOCK_MONOTONIC) + since_boot
            return {"read_at": read_at, "changed": changed}
    raise Unknown("no ssh.service runs (with socket activation each login rereads the files)")


def ssh_keys(_params: Mapping[str, Any]) -> list[dict[str, Any]]:
    """For each authorized_keys of a user with a shell: the user, the key count and paths writable by others."""
    need_root("home directories are closed")
    patterns = ssh_config({}).get("authorizedkeysfile", [".ssh/authorized_keys"])
    found = []
    for user in pwd.getpwall():
        if user.pw_shell.rpartition("/")[2] in _NO_LOGIN_SHELLS:
            continue
        for pattern in " ".join(patterns).split():
            path = Path(user.pw_dir) / pattern.replace("%u", user.pw_name).replace("%h", user.pw_dir)
            if path.is_file():
                lines = [line for line in map(str.strip, read(path).splitlines()) if line and line[0] != "#"]
                found.append(
                    {
                        "user": user.pw_name,
                        "keys": len(lines),
                        "loose": _writable_by_others(path, user.pw_dir),
                    }
                )
    return found


def _writable_by_others(path: Path, home: str) -> list[str]:
    """List the file and its parents up to the home directory that are group- or world-writable."""
    found = []
    for part in (path, *path.parents):
        if part.stat().st_mode & 0o022:
            found.append(str(part))
        if part == Path(home):
            break
    return found
