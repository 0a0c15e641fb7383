"""Finds the programs that hold the addresses or the state directory that the services need."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import socket
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from nodegate.base.files.private import read_private
from nodegate.base.net.addresses import split_host_port
from nodegate.base.net.families import own_families
from nodegate.daemon.state import StateDir
from nodegate.errors import Conflict
from nodegate.haproxy.config.rendering import parse_binds
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.listeners import wait_for_addresses
from nodegate.host.doctor.gather.network import LISTEN, tcp_table
from nodegate.host.takeover import Obstacle
from nodegate.render.systemd import UNITS
from nodegate.settings.listeners import fit_listeners
from nodegate.settings.sections import Settings

PROC = Path("/proc")


@dataclass(frozen=True, slots=True, kw_only=True)
class Process:
    pid: int
    name: str
    unit: str
    """The systemd service that the process runs in; empty if there is none."""

    def __str__(self) -> str:
        if self.unit:
            return f"{self.name} (process {self.pid}, in {self.unit})"
        return f"{self.name} (process {self.pid})"


def taken_addresses(settings: Settings, state: Path) -> Iterator[Obstacle]:
    """Yield a conflict for each address in `settings` that another program holds, so nodegate could not bind it.

    Addresses held by nodegate's own services, or by the gateway with the state directory `state`, do not count."""
    binds: tuple[str, ...] = ()
    if _haproxy_runs(state):
        binds = parse_binds(read_private(Paths(directory=state / "haproxy").config) or "")
    own_ports = {split_host_port(address)[1] for address in binds}
    daemon = _daemon(state)
    for key, address, is_daemons in _addresses(fit_listeners(settings, own_families())):
        port = split_host_port(address)[1]
        if port in own_ports:
            continue
        holders = _holders(port)
        if any(each.unit in UNITS or each.pid == daemon for each in holders):
            continue
        if is_daemons and daemon and not holders:  # a container may hide its sockets even from root
            continue
        try:
            asyncio.run(wait_for_addresses([address], key=key))
        except Conflict as error:
            yield Obstacle(
                name=key,
                problem=str(error).removeprefix(f"{key}: "),
                keep=f"set {key} to another address",
                remove=_how_to_stop(holders[0]) if holders else "",
                is_conflict=True,
            )


def other_gateway(state: Path) -> Iterator[Obstacle]:
    """Yield a reason not to install if a gateway outside nodegate's systemd units uses the directory `state`."""
    pid = _daemon(state)
    if pid and (process := _process(pid)) and process.unit not in UNITS:
        yield Obstacle(
            name=str(state),
            problem=f"in use by {process}",
            keep="give that gateway another --state",
            remove=f"stop its service if it has one, and run: nodegate down --state {shlex.quote(str(state))}",
        )


def _haproxy_runs(state: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as client:
        return client.connect_ex(str(Paths(directory=state / "haproxy").runtime_socket)) == 0


def _daemon(state: Path) -> int | None:
    directory = StateDir(state)
    return directory.owner() if directory.lock.is_file() else None


def _addresses(settings: Settings) -> Iterator[tuple[str, str, bool]]:
    """Yield (setting key, address, is_daemons) for each listen address. If the flag is false, HAProxy binds it."""
    gateway = settings.gateway
    of_haproxy: dict[str, tuple[str | None, ...]] = {
        "gateway.listen": gateway.listen,
        "gateway.tls_listen": gateway.tls_listen,
        "gateway.health": (gateway.health,),
        "gateway.acme": (gateway.acme,),
        "cluster.peers": (settings.cluster.peers,),
    }
    of_daemon = {
        "gateway.admin": (gateway.admin,),
        "portal.listen": (settings.portal.listen,),
        "cluster.exchange": (settings.cluster.exchange,),
    }
    for key, addresses in (of_haproxy | of_daemon).items():
        for address in filter(None, addresses):
            yield key, address, key in of_daemon


def _how_to_stop(holder: Process) -> str:
    """Tell the operator how to stop a process that holds a port.

    The advice offers no `systemctl stop` command to copy, because the unit may be vital, such as Docker or SSH."""
    if holder.pid == 1:
        return "disable its socket unit, which `systemctl list-sockets` shows"
    if holder.unit:
        return f"stop {holder}, and keep it from starting at boot"
    return f"stop {holder}; if `nodegate up` still runs, end it first"


def _holders(port: int) -> list[Process]:
    """The processes that listen on a TCP port, on any address."""
    rows = (row for row in tcp_table() if row["state"] == LISTEN and row["port"] == port)
    sockets = {f"socket:[{row['inode']}]" for row in rows}
    if not sockets:
        return []
    pids = sorted(int(entry.name) for entry in PROC.glob("[0-9]*"))
    processes = (_process(pid) for pid in pids if sockets & _open_files(pid))
    return [process for process in processes if process]


def _open_files(pid: int) -> set[str]:
    files = set()
    with suppress(OSError):
        for link in (PROC / f"{pid}/fd").iterdir():
            with suppress(OSError):
                files.add(os.readlink(link))
    return files


def _process(pid: int) -> Process | None:
    try:
        name = (PROC / f"{pid}/comm").read_text(errors="replace").strip()
        groups = (PROC / f"{pid}/cgroup").read_text(errors="replace")
    except OSError:
        return None
    service = re.search(
        r"^\d+:(?:name=systemd)?:(?!/user\.slice).*/([^/\n]+\.service)$", groups, re.MULTILINE
    )
    return Process(pid=pid, name=name, unit=service[1] if service else "")
