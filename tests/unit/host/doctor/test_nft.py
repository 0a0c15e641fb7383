"""What the kernel's rules do with a packet from the internet."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

from nodegate.host.doctor.facts import HostFacts
from nodegate.host.doctor.firewall import PUBLIC_SOURCES, UNUSED_PORT, firewall_of, is_published
from nodegate.host.doctor.nft import FirewallAction, Packet, Ruleset
from nodegate.model import Instant

DATA = Path(__file__).parent / "data"
INPUT = {
    "family": "inet",
    "table": "t",
    "name": "input",
    "type": "filter",
    "hook": "input",
    "prio": 0,
    "policy": "drop",
}
PUBLIC_SOURCE = PUBLIC_SOURCES[0]


def rule(*statements: Any, chain: str = "input") -> dict[str, Any]:
    return {"rule": {"family": "inet", "table": "t", "chain": chain, "expr": list(statements)}}


def dport(right: Any, op: str = "==") -> dict[str, Any]:
    return {"match": {"op": op, "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": right}}


def saddr(right: Any, op: str = "==") -> dict[str, Any]:
    return {"match": {"op": op, "left": {"payload": {"protocol": "ip", "field": "saddr"}}, "right": right}}


ACCEPT: dict[str, Any] = {"accept": None}
OVER: dict[str, Any] = {"limit": {"rate": 9, "burst": 5, "per": "second", "inv": True}}
ODD: dict[str, Any] = {"xt": {"type": "match", "name": "recent"}}


def way(
    *entries: dict[str, Any], port: int = 22, source: str = PUBLIC_SOURCE, policy: str = "drop"
) -> FirewallAction:
    rules = Ruleset.of({"nftables": [{"chain": {**INPUT, "policy": policy}}, *entries]})
    return rules.action_for(Packet(source=source, interface="eth0", port=port))


@pytest.mark.parametrize(
    ("entries", "expected"),
    [
        ([], FirewallAction.DROP),
        ([rule(dport(22), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport({"set": [80, 22]}), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport({"set": [80, {"range": [20, 25]}]}), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport({"range": [23, 25]}), ACCEPT)], FirewallAction.DROP),
        ([rule(dport(80, "!="), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport(22), {"counter": None}, {"limit": {"rate": 1}}, ACCEPT)], FirewallAction.ACCEPT),
        ([rule(saddr({"prefix": {"addr": "10.0.0.0", "len": 8}}), ACCEPT)], FirewallAction.DROP),
        ([rule(saddr({"prefix": {"addr": "0.0.0.0", "len": 0}}), dport(22), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport(22), {"drop": None}), rule(dport(22), ACCEPT)], FirewallAction.DROP),
        ([rule({"reject": {"type": "icmpv6", "expr": "port-unreachable"}}), rule(ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"reject": {"type": "icmpx", "expr": "port-unreachable"}}), rule(ACCEPT)], FirewallAction.DROP),
        ([rule({"reject": None}), rule(ACCEPT)], FirewallAction.DROP),
        ([rule(dport(22), {"limit": {"rate": 9, "inv": True}}, {"drop": None}), rule(dport(22), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport(22), {"limit": {"rate": 9, "inv": True}}, ACCEPT)], FirewallAction.DROP),
        ([rule({"ct count": {"val": 9, "inv": True}}, {"reject": None}), rule(ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"quota": {"val": 9, "inv": True}}, {"drop": None}), rule(ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"set": {"op": "add", "set": "@seen", "stmt": [OVER]}}, {"drop": None}), rule(ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"meter": {"name": "m", "stmt": OVER}}, {"drop": None}), rule(ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"set": {"op": "add", "set": "@seen"}}, {"drop": None}), rule(ACCEPT)], FirewallAction.DROP),
        ([rule(ODD, ACCEPT)], FirewallAction.UNKNOWN),
        ([rule(ODD, {"drop": None})], FirewallAction.DROP),
        ([rule(ODD, {"drop": None}), rule(dport(22), ACCEPT)], FirewallAction.UNKNOWN),
        ([rule(ODD, ACCEPT), rule(dport(22), ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"jump": {"target": "more"}}), rule(dport(22), ACCEPT, chain="more")], FirewallAction.ACCEPT),
        ([rule({"goto": {"target": "more"}}), rule(ACCEPT)], FirewallAction.DROP),
        ([rule({"jump": {"target": "more"}}), rule({"return": None}, chain="more"), rule(ACCEPT)], FirewallAction.ACCEPT),
        ([rule({"jump": {"target": "input"}})], FirewallAction.UNKNOWN),
        ([rule({"vmap": {"key": {"payload": {"protocol": "tcp", "field": "dport"}}, "data": {"set": [[22, ACCEPT]]}}})], FirewallAction.ACCEPT),
        ([{"set": {"family": "inet", "table": "t", "name": "open", "elem": [{"elem": {"val": 22}}]}}, rule(dport("@open"), ACCEPT)], FirewallAction.ACCEPT),
        ([rule(dport("@gone"), ACCEPT)], FirewallAction.UNKNOWN),
        ([rule(saddr("10.0.0.1", "<"), ACCEPT)], FirewallAction.UNKNOWN),
    ],
)  # fmt: skip
def test_the_chain_is_walked_as_the_kernel_does(
    entries: list[dict[str, Any]], expected: FirewallAction
) -> None:
    assert way(*entries) is expected


def test_a_reject_for_ipv6_alone_leaves_ipv4_to_the_limited_accept_behind_it() -> None:
    """As nft 1.0.6 lists `meta nfproto ipv6 reject`: the family is omitted, because the reject type implies it."""
    rules = (
        rule(dport(2001), {"jump": {"target": "more"}}),
        rule({"reject": {"type": "icmpv6", "expr": "port-unreachable"}}, chain="more"),
        rule(
            {"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": "new"}},
            {"limit": {"rate": 1000, "burst": 5, "per": "second"}},
            ACCEPT,
            chain="more",
        ),
    )
    assert way(*rules, port=2001) is FirewallAction.ACCEPT
    assert way(*rules, port=2001, source=PUBLIC_SOURCES[1]) is FirewallAction.DROP


def test_a_later_chain_can_still_drop() -> None:
    second = {"chain": {**INPUT, "name": "late", "prio": 10, "policy": "accept"}}
    assert (
        way(second, rule(dport(22), {"reject": None}, chain="late"), policy="accept") is FirewallAction.DROP
    )


def test_an_ipv4_rule_says_nothing_about_ipv6() -> None:
    open4 = rule(saddr({"prefix": {"addr": "0.0.0.0", "len": 0}}), ACCEPT)
    assert way(open4, source=PUBLIC_SOURCES[1]) is FirewallAction.DROP


def test_without_any_chain_everything_gets_in() -> None:
    rules = Ruleset.of({"nftables": []})
    assert not rules.filters()
    assert rules.action_for(Packet(source=PUBLIC_SOURCE, interface="eth0", port=1)) is FirewallAction.ACCEPT


@pytest.mark.parametrize(
    "target", [{"dnat": {"addr": "172.17.0.2", "port": 80}}, {"xt": {"type": "target", "name": "DNAT"}}]
)
def test_a_port_that_docker_publishes_passes_by_the_input_rules(target: dict[str, Any]) -> None:
    rules = Ruleset.of({"nftables": [{"chain": INPUT}, rule(dport(14265), target, chain="DOCKER")]})
    assert is_published(rules, 14265)
    assert not is_published(rules, 22)


def recorded(name: str) -> HostFacts:
    return HostFacts(values=json.loads((DATA / f"{name}.json").read_text()), now=Instant(0.0))


OPEN = {"ufw": {22, 19522, 14267, 6003, 443, 7000}, "firewalld": {22, 14267, 7000}}


@pytest.mark.parametrize("name", ["ufw", "firewalld"])
def test_recorded_hosts_are_open_where_their_operator_opened_them(name: str) -> None:
    firewall = firewall_of(recorded(name))
    asked = (22, 19522, 14267, 9780, 14265, 6003, 443, 7000, 81)
    assert {port for port in asked if firewall.tcp(port) is FirewallAction.ACCEPT} == OPEN[name]
    assert all(firewall.tcp(port) is FirewallAction.DROP for port in asked if port not in OPEN[name])
    assert firewall.tcp(UNUSED_PORT) is FirewallAction.DROP
    assert firewall.name == name


@pytest.mark.parametrize("name", ["ufw", "firewalld"])
def test_front_end_and_kernel_say_the_same_wherever_both_are_understood(name: str) -> None:
    firewall = firewall_of(recorded(name))
    front = firewall.ufw or firewall.firewalld
    assert front is not None
    assert firewall.ruleset is not None
    # Verdicts change at the numbers that the rules have.
    numbers = {int(each) for each in re.findall(r"\b\d{1,5}\b", (DATA / f"{name}.json").read_text())}
    ports = {number + step for number in numbers for step in (-1, 0, 1)} & set(range(20_000))
    ports |= set(range(0, 20_000, 97))
    asked = [
        Packet(source=source, interface="eth0", port=port) for port in ports for source in PUBLIC_SOURCES
    ]
    for packet in asked:
        kernel = firewall.ruleset.action_for(packet)
        assert kernel in {front.action_for(packet), FirewallAction.UNKNOWN}


FIB_TYPE = {"fib": {"result": "type", "flags": ["daddr"]}}
FIB_WAY = {"fib": {"result": "oif", "flags": ["saddr", "iif"]}}


@pytest.mark.parametrize(
    ("left", "right", "matches"),
    [
        (FIB_TYPE, "local", True), (FIB_TYPE, "broadcast", False),
        (FIB_WAY, False, False), (FIB_WAY, "eth0", True),
        ({"meta": {"key": "l4proto"}}, "tcp", True), ({"meta": {"key": "l4proto"}}, {"set": ["udp", "icmp"]}, False),
        ({"meta": {"key": "l4proto"}}, 6, True), ({"payload": {"protocol": "ip", "field": "protocol"}}, "tcp", True),
        ({"meta": {"key": "nfproto"}}, "ipv4", True), ({"meta": {"key": "nfproto"}}, "ipv6", False),
        ({"meta": {"key": "protocol"}}, "ip", True), ({"meta": {"key": "protocol"}}, "ip6", False),
        ({"meta": {"key": "iifname"}}, "eth*", True), ({"meta": {"key": "iifname"}}, "lo", False),
        ({"ct": {"key": "state"}}, ["established", "related"], False), ({"ct": {"key": "state"}}, {"set": ["new"]}, True),
        ({"ct": {"key": "status"}}, "dnat", False), ({"ct": {"key": "mark"}}, 1, None),
        ({"payload": {"protocol": "udp", "field": "dport"}}, 22, False),
        ({"payload": {"protocol": "ip", "field": "saddr"}}, {"range": ["93.184.215.0", "93.184.215.14"]}, True),
        ({"payload": {"protocol": "ip", "field": "saddr"}}, {"range": ["93.184.215.15", "93.184.216.1"]}, False),
    ],
)  # fmt: skip
def test_an_outside_packet_has_the_values_that_the_kernel_would_give_it(
    left: dict[str, Any], right: Any, matches: bool | None
) -> None:
    match = {"match": {"op": "==", "left": left, "right": right}}
    assert (
        way(rule(match, ACCEPT))
        is {True: FirewallAction.ACCEPT, False: FirewallAction.DROP, None: FirewallAction.UNKNOWN}[matches]
    )
