"""Virtual bare-metal machines: their interfaces according to libvirt, and export formats for other tools.

libvirt is queried read-only through `virsh`, because its Python bindings would have to be compiled.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from fnmatch import fnmatchcase
from shlex import quote
from xml.etree import ElementTree

from nodegate.base.text.natural_order import natural
from nodegate.errors import Malformed, Refused, Unavailable


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """A domain with its matching interfaces. Sizes are rounded down; `disk_gib` is None if unknown."""

    name: str
    uuid: str
    running: bool
    arch: str
    cpus: int
    memory_mib: int
    disk_gib: int | None
    macs: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Power:
    """Power management: IPMI as provided by virtualbmc, one port per machine from `port` up."""

    type: str = "ipmi"
    address: str = "127.0.0.1"
    port: int = 6230
    user: str = "admin"
    password: str = "password"  # noqa: S105 -- virtualbmc's own default


def parse_machine(xml: str, name: str, network: str, bridges: Mapping[str, str | None]) -> Machine:
    """Parse a domain's XML, keeping its interfaces on `network` (a network or bridge name). `bridges` maps networks to
    their bridges. The disk size is left unset. Raises Malformed."""
    domain = _parse(xml, name)
    cpus = domain.find("vcpu")
    kind = domain.find("os/type")
    macs = [
        str(mac.get("address")).lower()
        for interface in domain.iterfind("devices/interface")
        if (mac := interface.find("mac")) is not None and network in _networks(interface, bridges)
    ]
    if cpus is None:
        cpu_count = 1
    else:
        cpu_count = int(cpus.get("current") or cpus.text or 1)
    return Machine(
        name=name,
        uuid=domain.findtext("uuid", ""),
        running=domain.get("id") is not None,
        arch=(kind is not None and kind.get("arch")) or "x86_64",
        cpus=cpu_count,
        memory_mib=int(domain.findtext("memory", "0")) // 1024,  # libvirt always reports KiB
        disk_gib=None,
        macs=tuple(dict.fromkeys(macs)),
    )


def _networks(interface: ElementTree.Element, bridges: Mapping[str, str | None]) -> set[str | None]:
    """The names of the libvirt network and of the bridge to which an interface is attached.

    Both are read whatever the interface's type, because a running domain reports the type `network` as `bridge`."""
    source = interface.find("source")
    if source is None:
        return set()
    return {source.get("network"), source.get("bridge"), bridges.get(source.get("network", ""))}


def disk_of(xml: str, name: str) -> str | None:
    """The target name (`vda`) of a domain's first disk, ignoring CD-ROM and floppy drives."""
    disks = _parse(xml, name).iterfind("devices/disk")
    targets = (disk.find("target") for disk in disks if disk.get("device", "disk") == "disk")
    return next((target.get("dev") for target in targets if target is not None), None)


def _parse(xml: str, name: str) -> ElementTree.Element:
    try:
        return ElementTree.fromstring(xml)  # noqa: S314 -- libvirt wrote it, and expat expands no outside entities
    except ElementTree.ParseError as error:
        raise Malformed(f"{name}: the hypervisor's description is not XML: {error}") from error


def plain(machines: Sequence[Machine], _: Power) -> str:
    return "\n".join(mac for machine in machines for mac in machine.macs)


def as_json(machines: Sequence[Machine], _: Power) -> str:
    return json.dumps({"machines": [asdict(machine) for machine in machines]}, indent=2)


def ironic(machines: Sequence[Machine], power: Power) -> str:
    """Format the machines as the input file of `openstack baremetal create FILE`."""
    nodes = [
        {
            "name": machine.name.replace("_", "-"),
            "driver": power.type,
            "driver_info": {
                f"{power.type}_address": power.address,
                f"{power.type}_port": str(power.port + number),
                f"{power.type}_username": power.user,
                f"{power.type}_password": power.password,
            },
            "properties": {
                "cpu_arch": machine.arch,
                "cpus": machine.cpus,
                "memory_mb": machine.memory_mib,
                "local_gb": machine.disk_gib or 0,
            },
            "ports": [{"address": mac} for mac in machine.macs],
        }
        for number, machine in enumerate(machines)
    ]
    return json.dumps({"nodes": nodes}, indent=2)


def instackenv(machines: Sequence[Machine], power: Power) -> str:
    """TripleO's instackenv.json, for `openstack overcloud node import FILE`; its numbers are strings."""
    nodes = [
        {
            "name": machine.name.replace("_", "-"),
            "arch": machine.arch,
            "cpu": str(machine.cpus),
            "memory": str(machine.memory_mib),
            "disk": str(machine.disk_gib or 0),
            "mac": list(machine.macs),
            "pm_type": power.type,
            "pm_addr": power.address,
            "pm_port": str(power.port + number),
            "pm_user": power.user,
            "pm_password": power.password,
        }
        for number, machine in enumerate(machines)
    ]
    return json.dumps({"nodes": nodes}, indent=2)


FORMATS = {"plain": plain, "json": as_json, "ironic": ironic, "instackenv": instackenv}


INSTALL_HINT = "this command needs virsh: apt install libvirt-clients"
GIB = 1 << 30
VIRSH_TIMEOUT = 60
"""Seconds for one virsh call; a remote hypervisor can be slow."""
_END = "=== end of output ==="
_CAPACITY = re.compile(r"^Capacity:\s*(\d+)", re.MULTILINE)


def machines_on(uri: str, network: str, match: str) -> tuple[Machine, ...]:
    """The domains at `uri`, running or not, whose name matches the shell pattern `match` and that have MAC addresses on
    `network` (a network or bridge name), in natural order. Raises Unavailable if virsh is missing or the hypervisor is
    unreachable, and Refused if access is denied."""
    names, networks = (
        text.splitlines() for text in _virsh(uri, ["list --all --name", "net-list --all --name"])
    )
    wanted = [name for name in names if fnmatchcase(name, match)]
    outputs = _virsh(
        uri,
        [f"net-dumpxml {quote(name)}" for name in networks] + [f"dumpxml {quote(name)}" for name in wanted],
    )
    bridges = {
        name: bridge.get("name")
        for name, xml in zip(networks, outputs, strict=False)
        if xml and (bridge := _parse(xml, name).find("bridge")) is not None
    }
    # A domain that was removed in the meantime has no XML.
    domains = {name: xml for name, xml in zip(wanted, outputs[len(networks) :], strict=True) if xml}
    machines = (parse_machine(xml, name, network, bridges) for name, xml in domains.items())
    found = sorted((machine for machine in machines if machine.macs), key=lambda each: natural(each.name))
    disks = {each.name: disk for each in found if (disk := disk_of(domains[each.name], each.name))}
    outputs = _virsh(uri, [f"domblkinfo {quote(name)} {quote(disk)}" for name, disk in disks.items()])
    # An unreadable disk (not created yet, or in another pool) has no size.
    sizes = {
        name: size for name, text in zip(disks, outputs, strict=True) if (size := _CAPACITY.search(text))
    }
    return tuple(
        replace(each, disk_gib=int(sizes[each.name][1]) // GIB if each.name in sizes else None)
        for each in found
    )


def _virsh(uri: str, commands: Sequence[str]) -> list[str]:
    """Run virsh commands over one connection; return the output of each, empty if it failed."""
    if not commands:
        return []
    script = "; ".join(f"{command}; echo '{_END}'" for command in commands)
    try:
        done = subprocess.run(
            ["virsh", "--quiet", "--readonly", f"--connect={uri}", script],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=VIRSH_TIMEOUT,
            env={**os.environ, "LC_ALL": "C"},
        )
    except FileNotFoundError as error:
        raise Unavailable(INSTALL_HINT) from error
    except subprocess.TimeoutExpired as error:
        raise Unavailable(f"{uri}: no response within {VIRSH_TIMEOUT} s") from error
    if done.returncode != 0:
        why = done.stderr.strip().rpartition("\n")[2].removeprefix("error: ")
        denied = re.search("permission denied|authentication", why, re.IGNORECASE)
        if denied:
            raise Refused(f"{uri}: {why}")
        raise Unavailable(f"{uri}: {why}")
    return [text.strip() for text in done.stdout.split(_END)[:-1]]
