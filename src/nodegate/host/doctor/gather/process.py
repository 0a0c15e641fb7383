"""Facts about the node's process and systemd unit. Only identifying a listener needs root."""

from __future__ import annotations

import os
import pwd
import re
from collections.abc import Mapping
from contextlib import closing
from functools import cache
from pathlib import Path
from typing import Any

from nodegate.host.doctor.gather.base import Unknown, pairs, read, run, show
from nodegate.host.doctor.gather.network import CLOSE_WAIT, ESTABLISHED, listeners, tcp_table

UNITS = ("iri", "hornet", "iota-node", "wasp", "geth", "erigon", "node")
"""Common unit names of nodes, tried if none is given."""
OWED_AFTER = 5.0
"""Seconds after which a request counts as unanswered. A full node responds in about 0.1 s."""
_EXPOSURE = re.compile(r"Overall exposure level for .*?:\s*([0-9.]+)")


def find(params: Mapping[str, Any]) -> dict[str, Any]:
    """Find the node's `{"pid", "unit"}`: by the given unit, the listener on its port, or a common unit name."""
    return _find(params.get("unit") or "", int(params["node_port"]))


@cache
def _find(wanted: str, port: int) -> dict[str, Any]:
    if wanted:
        if unit := _named(wanted):
            return unit
        raise Unknown(f"unit {wanted} has no running process")
    for item in listeners():
        if item["port"] == port and item["pid"]:
            return {"pid": item["pid"], "unit": _unit_of(item["pid"])}
    if unit := next(filter(None, map(_named, UNITS)), None):
        return unit
    root = "" if os.geteuid() == 0 else " (needs root to see who listens)"
    raise Unknown(f"no node runs: nobody known listens on port {port}{root}; or name its unit with --unit")


def _named(unit: str) -> dict[str, Any] | None:
    unit = unit if "." in unit else f"{unit}.service"
    pid = int(show(unit, "MainPID").get("MainPID") or 0)
    if not pid:
        return None
    return {"pid": pid, "unit": unit}


def _unit_of(pid: int) -> str | None:
    """The service whose control group the process is in."""
    found = re.findall(r"/([^/\n]+\.service)(?:/|$)", read(f"/proc/{pid}/cgroup"), re.MULTILINE)
    if not found:
        return None
    return str(found[-1])


def node(params: Mapping[str, Any]) -> dict[str, Any]:
    """User, capabilities, descriptors and limits of the running process."""
    node = find(params)
    pid = node["pid"]
    status = pairs(read(f"/proc/{pid}/status"), ":")
    uid = int(status["Uid"].split()[1])
    try:
        user = pwd.getpwuid(uid).pw_name
    except KeyError:  # a user of a container, or of DynamicUser
        user = str(uid)
    return {
        **node,
        "name": status["Name"],
        "uid": uid,
        "user": user,
        "capabilities": int(status["CapEff"], 16),
        "no_new_privileges": status["NoNewPrivs"] == "1",
    }


def node_descriptors(params: Mapping[str, Any]) -> dict[str, int | None]:
    return descriptors_of(f"/proc/{find(params)['pid']}")


def descriptors_of(process: str) -> dict[str, int | None]:
    """The file descriptor use of `process`, a directory in /proc.

    `limit` is the soft limit (None: unlimited), which may be lower than the unit requests. `open` is the number in use,
    or None if the kernel shows it only to root and the owner."""
    soft = re.findall(r"Max open files\s+(\w+)", read(f"{process}/limits"))[0]
    # Since Linux 6.2, this directory's size is the number of open descriptors. Older kernels report 0.
    size: int | None = os.stat(f"{process}/fd").st_size
    try:
        size = size or len(os.listdir(f"{process}/fd"))
    except PermissionError:
        size = None
    limit = None
    if soft != "unlimited":
        limit = int(soft)
    return {"limit": limit, "open": size}


def node_sockets(params: Mapping[str, Any]) -> dict[str, int | None]:
    """Count the connections to the node's API port: `established`, in `close_wait`, and with an `unread` request.

    `owed` counts those whose request has had no response for OWED_AFTER seconds; None if the kernel cannot tell."""
    pid = find(params)["pid"]
    rows = [row for row in tcp_table(pid) if row["port"] == params["node_port"]]
    established, left = (
        [row["unread"] for row in rows if row["state"] == state] for state in (ESTABLISHED, CLOSE_WAIT)
    )
    return {
        "established": len(established),
        "close_wait": len(left),
        # In CLOSE_WAIT, the client's FIN counts as one unread byte, so a request needs more than one.
        "unread": sum(count > 0 for count in established) + sum(count > 1 for count in left),
        "owed": _owed(pid, params["node_port"]),
    }


def _owed(pid: int, port: int) -> int | None:
    """Count the connections to `port` whose request has had no response for OWED_AFTER seconds; None if unknown.

    Only root can look into the network namespace of the process `pid` if that differs from this process's."""
    try:
        from nodegate.host.sockets.inetdiag import InetDiag

        namespace = Path(f"/proc/{pid}/ns/net")
        elsewhere = os.geteuid() == 0 and os.readlink(namespace) != os.readlink("/proc/self/ns/net")
        entered = namespace if elsewhere else None
        with closing(InetDiag(entered)) as diag:
            return diag.count(port, OWED_AFTER).owed
    except Exception:  # an older Python cannot import inetdiag; the counts from /proc are still reported
        return None


def node_unit(params: Mapping[str, Any]) -> dict[str, Any]:
    """The unit's restart policy and environment files."""
    name = _service(params)
    facts = show(name, "Restart", "EnvironmentFiles")
    files = re.findall(r"(/\S+) \(ignore_errors", facts.get("EnvironmentFiles", ""))
    return {"unit": name, "restart": facts.get("Restart", ""), "environment_files": files}


def _service(params: Mapping[str, Any]) -> str:
    name: str | None = find(params)["unit"]
    if name is None:
        raise Unknown("the node does not run as a service of systemd")
    return name


def node_data(params: Mapping[str, Any]) -> dict[str, Any]:
    """The node's data directory (its working directory) and the free bytes there."""
    path = os.readlink(f"/proc/{find(params)['pid']}/cwd")
    state = os.statvfs(path)
    return {"path": path, "free_bytes": state.f_bavail * state.f_frsize}


def node_exposure(params: Mapping[str, Any]) -> float:
    """The overall exposure by `systemd-analyze security`, 0 to 10."""
    found = _EXPOSURE.search(run("systemd-analyze", "security", "--no-pager", "--", _service(params)))
    if found is None:
        raise Unknown("`systemd-analyze security` gave no overall level (needs systemd 240 or newer)")
    return float(found.group(1))
