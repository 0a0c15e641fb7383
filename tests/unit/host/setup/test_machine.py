"""Which ports `setup` keeps open for other programs."""

from pathlib import Path

import pytest

from nodegate.host.provision.role.roles.nodehost.files import firewalls, listeners, record
from nodegate.host.setup import machine


def test_a_port_that_the_gateway_gives_up_stays_open_only_for_another_program(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    units = {80: "nginx.service", 443: "nodegate-haproxy.service", 9780: "nodegate.service"}
    monkeypatch.setattr(listeners, "listeners", lambda: [listeners.Listener("tcp", port) for port in units])
    monkeypatch.setattr(listeners.Listener, "units", property(lambda each: {units[each.port]}))
    monkeypatch.setattr(machine, "closes_ports", lambda: True)
    monkeypatch.setattr(machine, "ssh_ports", lambda: {22})
    assert machine.ports_at_risk([14267], [80, 443]) == ["80/tcp", "9780/tcp"]


def test_a_hardened_host_without_a_fleet_file_is_ours_only_if_setup_has_marked_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "made.json").write_text("{}")
    monkeypatch.setattr(record, "RECORD", str(tmp_path / "made.json"))
    monkeypatch.setattr(machine, "FLEET", tmp_path / "fleet.toml")
    monkeypatch.setattr(machine, "MARKER", tmp_path / "setup")
    assert machine.is_managed_remotely()
    machine.MARKER.touch()
    assert not machine.is_managed_remotely()


def test_a_port_that_the_firewall_has_closed_is_not_among_the_allowed_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        firewalls,
        "running_table",
        lambda: "tcp dport 8080 accept\nip saddr 192.0.2.1 tcp dport 5432 accept\n",
    )
    assert machine.allowed_ports(["5432/tcp", "8080/tcp", "8080/udp"]) == ["8080/tcp"]
