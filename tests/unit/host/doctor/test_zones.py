"""ufw and firewalld in their own words."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.host.doctor.firewall import PUBLIC_SOURCES
from nodegate.host.doctor.nft import FirewallAction, Packet
from nodegate.host.doctor.zones import parse_firewalld, parse_ufw

SAID = json.loads((Path(__file__).parent / "data" / "firewalld.json").read_text())["firewalld"]["value"]

UFW = """\
Status: active
Logging: on (low)
Default: deny (incoming), allow (outgoing), disabled (routed)
New profiles: skip

To                         Action      From
--                         ------      ----
22/tcp (OpenSSH)           LIMIT IN    Anywhere
9780/tcp                   ALLOW IN    192.0.2.0/24               # admins
14265                      DENY IN     Anywhere
14265/tcp                  ALLOW IN    Anywhere
8000:8010,9000/tcp         ALLOW IN    Anywhere
53/udp                     ALLOW IN    Anywhere
192.0.2.5 7000/tcp         ALLOW IN    Anywhere
7001/tcp on eth1           ALLOW IN    Anywhere
25/tcp                     ALLOW OUT   Anywhere
22/tcp (OpenSSH (v6))      ALLOW IN    Anywhere (v6)
"""


def packet(port: int, source: str = PUBLIC_SOURCES[0], interface: str = "eth0") -> Packet:
    return Packet(source=source, interface=interface, port=port)


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        (packet(22), FirewallAction.ACCEPT),
        (packet(22, PUBLIC_SOURCES[1]), FirewallAction.ACCEPT),
        (packet(9780), FirewallAction.DROP),
        (packet(9780, "192.0.2.9"), FirewallAction.ACCEPT),
        (packet(14265), FirewallAction.DROP),
        (packet(8005), FirewallAction.ACCEPT),
        (packet(9000), FirewallAction.ACCEPT),
        (packet(9001), FirewallAction.DROP),
        (packet(53), FirewallAction.DROP),
        (packet(7000), FirewallAction.ACCEPT),
        (packet(7001), FirewallAction.DROP),
        (packet(7001, interface="eth1"), FirewallAction.ACCEPT),
        (packet(25), FirewallAction.DROP),
        (Packet(source=PUBLIC_SOURCES[0], interface="eth0", protocol=112), FirewallAction.DROP),
    ],
)
def test_ufw_lets_in_what_its_first_matching_rule_says(asked: Packet, expected: FirewallAction) -> None:
    ufw = parse_ufw(UFW)
    assert ufw is not None
    assert ufw.action_for(asked) is expected


def test_an_inactive_ufw_is_none() -> None:
    assert parse_ufw("Status: inactive\n") is None


def test_firewalld_uses_the_zone_of_the_interface_else_the_default_one() -> None:
    firewall = parse_firewalld({**SAID, "active": "trusted\n  interfaces: wg0\n"})
    assert firewall.action_for(packet(81)) is FirewallAction.DROP
    assert firewall.action_for(packet(81, interface="wg0")) is FirewallAction.ACCEPT


def test_a_service_that_is_not_known_here_makes_ports_unknown() -> None:
    firewall = parse_firewalld(
        {**SAID, "zones": SAID["zones"].replace("services: dhcpv6-client ssh", "services: ssh odd")}
    )
    assert firewall.action_for(packet(22)) is FirewallAction.ACCEPT
    assert firewall.action_for(packet(81)) is FirewallAction.UNKNOWN


@settings(max_examples=200)
@given(st.text(max_size=400), st.integers(0, 65535))
def test_parsing_any_ufw_output_never_raises(text: str, port: int) -> None:
    ufw = parse_ufw(f"Status: active\nDefault: deny (incoming)\n{text}\n")
    assert ufw is not None
    assert ufw.action_for(packet(port)) in FirewallAction


@settings(max_examples=100)
@given(st.text(max_size=400), st.text(max_size=100))
def test_parsing_any_firewalld_output_never_raises(zones: str, active: str) -> None:
    firewall = parse_firewalld({"default": "public", "active": active, "zones": zones})
    assert firewall.action_for(packet(22)) in FirewallAction
