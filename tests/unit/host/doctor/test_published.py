"""Published ports bypass the input rules, so the audit names them."""

from __future__ import annotations

from typing import Any

import pytest

from nodegate.host.doctor.facts import State
from support.hosts.recordedhost import GUARDED, audited, recorded


def audit(*matches: str, **facts: Any) -> dict[str, tuple[State, str]]:
    rules = "".join(f"-A DOCKER {match} -j DNAT --to-destination 172.17.0.2:80\n" for match in matches)
    saved = {"ip": f"*nat\n:PREROUTING ACCEPT [0:0]\n:DOCKER - [0:0]\n{rules}COMMIT\n"}
    return audited(recorded("bare", nftables={"nftables": GUARDED}, iptables=saved, **facts))


@pytest.mark.parametrize(
    ("match", "named", "node"),
    [
        ("! -i docker0 -p tcp -m tcp --dport 14265", "14265/tcp", State.FAIL),
        ("-d 10.0.0.5/32 ! -i docker0 -p tcp -m tcp --dport 14265", "14265/tcp on 10.0.0.5", State.FAIL),
        ("! -i docker0 -p udp -m udp --dport 14265", "14265/udp", State.PASS),
        ('-p tcp -m comment --comment "a -j DROP b" -m multiport --dports 80,14000:15000', "80/tcp, 14000-15000/tcp", State.FAIL),
    ],
)  # fmt: skip
def test_each_published_port_is_named(match: str, named: str, node: State) -> None:
    found = audit(match)
    assert found["firewall-published"] == (State.FAIL, f"published past the firewall: {named}")
    assert found["firewall-node-closed"][0] is node


def test_a_port_on_loopback_is_not_exposed() -> None:
    found = audit("-d 127.0.0.1/32 ! -i docker0 -p tcp -m tcp --dport 14265")
    assert "firewall-published" not in found
    assert found["firewall-node-closed"][0] is State.PASS


@pytest.mark.parametrize(
    ("probe", "state"), [("filtered", State.PASS), ("refused", State.FAIL), ("open", State.FAIL)]
)
def test_the_gateways_port_and_filtered_ports_are_not_findings(probe: str, state: State) -> None:
    outside = {"name": "other", "ports": {"3000": probe}, "answers": {}}
    found = audit("-p tcp --dport 14267", "-p tcp --dport 3000", outside=outside)
    assert found["firewall-published"][0] is state
