"""Which ports `setup` keeps open for other programs."""

import pytest

from nodegate.tools.host.provision.role.roles.nodehost.files import listeners
from nodegate.tools.host.setup import machine


def test_a_port_that_the_gateway_gives_up_stays_open_only_for_another_program(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    units = {80: "nginx.service", 443: "nodegate-haproxy.service", 9780: "nodegate.service"}
    monkeypatch.setattr(listeners, "listeners", lambda: [listeners.Listener("tcp", port) for port in units])
    monkeypatch.setattr(listeners.Listener, "units", property(lambda each: {units[each.port]}))
    monkeypatch.setattr(machine, "closes_ports", lambda: True)
    monkeypatch.setattr(machine, "ssh_ports", lambda: {22})
    assert machine.ports_at_risk([14267], [80, 443]) == ["80/tcp", "9780/tcp"]
