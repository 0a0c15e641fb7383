"""The audit of the RHEL family, from the documented output of its tools: no such host can be booted in the tests."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from nodegate.host.doctor.facts import State
from nodegate.host.doctor.gather import base, network, system
from support.hosts.fakehost import FakeHost
from support.hosts.recordedhost import audited, recorded

PORTS = """\
SELinux Port Type              Proto    Port Number

http_port_t                    tcp      80, 81, 443, 19522
ssh_port_t                     tcp      2200-2299, 22
"""
REBOOT = """\
Core libraries or services have been updated since boot-up:
  * glibc
  * kernel

Reboot is required to fully utilize these updates.
"""
NO_REBOOT = "No core libraries or services have been updated since boot-up.\nReboot should not be necessary."
IPTABLES = """\
*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
-A INPUT -m state --state RELATED,ESTABLISHED -j ACCEPT
-A INPUT -p icmp -j ACCEPT
-A INPUT -i lo -j ACCEPT
-A INPUT -p tcp -m state --state NEW -m tcp --dport 22 -j ACCEPT
-A INPUT -j REJECT --reject-with icmp-host-prohibited
COMMIT
"""


@pytest.fixture
def rocky(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeHost:
    host = FakeHost(tmp_path)
    monkeypatch.setattr(base, "_PATH", str(host.programs))
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr(system, "Path", lambda path: tmp_path / path.lstrip("/"))
    for module in (network, system):
        monkeypatch.setattr(module, "read", host.read)
    host.files["/etc/os-release"] = 'ID="rocky"\nID_LIKE="rhel centos fedora"\n'
    return host


def audit(*gatherers: base.Gatherer, **facts: Any) -> dict[str, tuple[State, str]]:
    return audited(recorded("bare", **facts) | base.gather({each.__name__: each for each in gatherers}, {}))


@pytest.mark.parametrize(
    ("enforce", "config", "port", "mode", "label"),
    [
        ("1", "enforcing", 22, State.PASS, State.PASS),
        ("1", "enforcing", 2222, State.PASS, State.PASS),
        ("1", "enforcing", 19522, State.PASS, State.FAIL),
        ("0", "enforcing", 19522, State.FAIL, State.FAIL),
        ("1", "permissive", 22, State.FAIL, State.PASS),
        ("", "disabled", 19522, State.FAIL, None),
    ],
)
def test_selinux_must_enforce_and_know_the_ssh_port(
    rocky: FakeHost, enforce: str, config: str, port: int, mode: State, label: State | None
) -> None:
    rocky.files["/sys/fs/selinux/enforce"] = enforce
    rocky.files["/etc/selinux/config"] = (
        f"# SELINUX= can take three values\nSELINUX={config}\nSELINUXTYPE=targeted\n"
    )
    rocky.prints("semanage", PORTS)
    found = audit(system.selinux, system.selinux_ssh_ports, ssh_config={"port": [str(port)]})
    assert (found["selinux-mode"][0], found.get("selinux-ssh-port", (None,))[0]) == (mode, label)


def test_a_moved_port_is_unknown_without_semanage_and_debian_needs_no_selinux(rocky: FakeHost) -> None:
    rocky.files["/sys/fs/selinux/enforce"] = "1"
    found = audit(system.selinux, system.selinux_ssh_ports, ssh_config={"port": ["19522"]})
    assert found["selinux-ssh-port"] == (State.UNKNOWN, "semanage is not installed")
    rocky.files |= {"/sys/fs/selinux/enforce": "", "/etc/os-release": "ID=debian\n"}
    assert not {"selinux-mode", "selinux-ssh-port"} & set(audit(system.selinux))


@pytest.mark.parametrize(
    ("text", "code", "state", "reason"),
    [
        (REBOOT, 1, State.FAIL, "glibc, kernel since"),
        (NO_REBOOT, 0, State.PASS, "none"),
        ("No such command: needs-restarting.", 1, State.UNKNOWN, "dnf-plugins-core"),
    ],
)
def test_dnf_reports_a_pending_reboot(
    rocky: FakeHost, text: str, code: int, state: State, reason: str
) -> None:
    rocky.prints("dnf", text, code)
    found = audit(system.reboot)["reboot-pending"]
    assert found[0] is state
    assert reason in found[1]


@pytest.mark.parametrize(
    ("timer", "applies", "state"),
    [("dnf-automatic", "no", State.FAIL), ("dnf-automatic", "yes", State.PASS), ("dnf-automatic-install", "no", State.PASS)],
)  # fmt: skip
def test_downloading_upgrades_is_not_installing_them(
    rocky: FakeHost, tmp_path: Path, timer: str, applies: str, state: State
) -> None:
    (tmp_path / "usr/bin/dnf").mkdir(parents=True)
    rocky.unit(f"{timer}.timer")
    rocky.files["/etc/dnf/automatic.conf"] = f"[commands]\napply_updates = {applies}\n"
    assert audit(system.upgrades)["upgrades"][0] is state


def test_iptables_service_is_a_firewall(rocky: FakeHost) -> None:
    gatherers = (network.iptables, network.firewall_at_boot, network.firewall_files_open)
    rocky.unit("iptables.service")
    rocky.files["/etc/sysconfig/iptables"] = IPTABLES
    for program in ("iptables-save", "ip6tables-save"):
        rocky.prints(program, IPTABLES)
    found = audit(*gatherers)
    assert found["firewall-persistent"] == (State.PASS, "iptables at boot")
    assert found["firewall-default-drop"][0] is found["firewall-ssh-open"][0] is State.PASS

    rocky.prints("ip6tables-save", "")
    rocky.files["/etc/sysconfig/iptables"] = "# -A INPUT -j DROP\n"
    found = audit(*gatherers)
    assert found["firewall-default-drop"][0] is State.FAIL, "IPv6 is open"
    assert (
        found["firewall-persistent"][1]
        == "iptables loads /etc/sysconfig/iptables at boot, which drops nothing"
    )

    rocky.unit("firewalld.service")
    assert "firewalld, iptables all start at boot" in audit(*gatherers)["firewall-persistent"][1]
