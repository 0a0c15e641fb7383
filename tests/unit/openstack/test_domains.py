from __future__ import annotations

import json
from pathlib import Path

import pytest

from nodegate.errors import Malformed, Refused, Unavailable
from nodegate.openstack.domains import FORMATS, Machine, Power, disk_of, machines_on, parse_machine

XML = """<domain><os><type arch='aarch64'>hvm</type></os><devices>
  <disk device='cdrom'><target dev='sda'/></disk><disk><target dev='vda'/></disk>
  <interface type='network'><mac address='52:54:00:AA:00:01'/><source network='brbm'/></interface>
  <interface type='bridge'><mac address='52:54:00:aa:00:02'/><source network='n' bridge='brbm'/></interface>
  <interface type='user'><mac address='52:54:00:aa:00:03'/></interface>
  <interface type='user'/></devices></domain>"""
MACHINE = Machine(
    name="baremetalbrbm_2",
    uuid="u",
    running=False,
    arch="x86_64",
    cpus=2,
    memory_mib=1024,
    disk_gib=None,
    macs=("52:54:00:aa:00:01", "52:54:00:aa:00:02"),
)


def test_a_machine_is_read_with_its_addresses_on_one_network() -> None:
    machine = parse_machine(XML, "d", "brbm", {})
    assert (machine.name, machine.arch, machine.running) == ("d", "aarch64", False)
    assert machine.macs == ("52:54:00:aa:00:01", "52:54:00:aa:00:02")
    assert disk_of(XML, "d") == "vda"


def test_invalid_xml_is_an_error_that_names_the_domain() -> None:
    with pytest.raises(Malformed, match="node-7: the hypervisor's description is not XML"):
        parse_machine("<domain>", "node-7", "brbm", {})


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("<source network='brbm'/>", True),
        ("<source bridge='brbm'/>", True),
        ("<source network='other' bridge='brbm'/>", True),
        ("<source network='behind'/>", True),
        ("<source network='default'/>", False),
        ("", False),
    ],
)
def test_an_interface_counts_by_its_network_its_bridge_or_its_networks_bridge(
    source: str, found: bool
) -> None:
    xml = f"<domain><devices><interface><mac address='m'/>{source}</interface></devices></domain>"
    bridges = {"behind": "brbm", "default": "virbr0"}
    assert parse_machine(xml, "d", "brbm", bridges).macs == (("m",) if found else ())


def test_plain_is_one_address_a_line() -> None:
    assert FORMATS["plain"]((MACHINE,), Power()) == "52:54:00:aa:00:01\n52:54:00:aa:00:02"


def test_each_machine_has_a_power_port_of_its_own() -> None:
    power = Power(address="192.0.2.1", port=7000, user="u", password="p")
    nodes = json.loads(FORMATS["ironic"]((MACHINE, MACHINE), power))["nodes"]
    assert [node["driver_info"]["ipmi_port"] for node in nodes] == ["7000", "7001"]
    assert nodes[0]["ports"] == [{"address": mac} for mac in MACHINE.macs]
    stack = json.loads(FORMATS["instackenv"]((MACHINE, MACHINE), power))["nodes"]
    assert [(node["pm_port"], node["mac"], node["memory"]) for node in stack] == [
        ("7000", list(MACHINE.macs), "1024"),
        ("7001", list(MACHINE.macs), "1024"),
    ]


VIRSH = """#!/bin/bash
# What libvirt's own program prints, of two networks and four domains.
net-list() { printf 'behind\\ndefault\\n'; }
net-dumpxml() { [ "$1" = behind ] && echo "<network><bridge name='brbm'/></network>"; }
list() { printf 'node_10\\nnode_2\\nnode_3\\nother\\n'; }
dumpxml() {
    [ "$1" = node_3 ] && return  # removed meanwhile
    echo "<domain id='7'><uuid>u-$1</uuid><vcpu current='2'>4</vcpu><memory>2097152</memory><devices>"
    echo "<disk><target dev='vda'/></disk>"
    echo "<interface><mac address='$1'/><source network='behind'/></interface></devices></domain>"
}
domblkinfo() { [ "$1" = node_2 ] && printf 'Capacity:       32212254719\\nAllocation: 1\\n'; }
[ "$3" = --connect=qemu:///system ] || { echo 'error: authentication failed: no agent' >&2; exit 1; }
eval "${!#}"
"""


@pytest.fixture
def virsh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    program = tmp_path / "virsh"
    program.write_text(VIRSH)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    return program


def test_the_machines_of_a_hypervisor_come_in_the_order_of_people_with_their_disks(virsh: Path) -> None:
    first, second = machines_on("qemu:///system", "brbm", "node_*")
    assert (first.name, first.uuid, first.running, first.macs) == ("node_2", "u-node_2", True, ("node_2",))
    assert (first.cpus, first.memory_mib, first.disk_gib) == (2, 2048, 29)
    assert (second.name, second.disk_gib) == ("node_10", None)
    assert machines_on("qemu:///system", "elsewhere", "*") == ()


def test_a_failed_login_and_a_missing_virsh_get_clear_errors(
    virsh: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(Refused, match="qemu:///session: authentication failed: no agent"):
        machines_on("qemu:///session", "brbm", "*")
    virsh.write_text("#!/bin/sh\necho 'error: no hypervisor' >&2; exit 1\n")
    with pytest.raises(Unavailable, match="x: no hypervisor"):
        machines_on("x", "brbm", "*")
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(Unavailable, match="apt install libvirt-clients"):
        machines_on("x", "brbm", "*")
