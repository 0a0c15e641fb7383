"""Which nodes may block clients, and whom no node can block."""

from __future__ import annotations

from ipaddress import IPv6Address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.common.errors import Refused
from nodegate.common.model import FleetHealth, Inventory, Snapshot
from nodegate.common.settings import RemoteFirewallSettings
from nodegate.gateway.remote_firewall.rules import Exempt, sender
from nodegate.haproxy.runtime.tables import client_network
from support.daemon.daemon_double import T0, a_verdict, an_iri

NODES = (
    an_iri("own", url="http://10.0.0.5:9000"),
    an_iri("second", url="http://10.0.0.5:9001"),
    an_iri("named", url="http://node.example:9000"),
    an_iri("six", url="http://[2001:db8:5::1]:9000"),
    an_iri("owned", url="http://owned.example:9000", address="198.51.100.7"),
)
SNAPSHOT = Snapshot(
    at=T0,
    started_at=T0,
    inventory=Inventory(nodes=NODES, index=1, read_at=T0),
    health=FleetHealth(nodes={"named": a_verdict("named", address="10.0.0.6")}),
)
EXEMPT = Exempt(
    gateways={"10.0.0.1", "gateway.example", ""},
    trusted=("192.0.2.0/24", "2001:db8:7:0:1::/80"),
    proxies=("203.0.113.1/32",),
)


@pytest.mark.parametrize(
    ("source", "port", "name"),
    [
        ("10.0.0.5", 9000, "own"),
        ("10.0.0.5", 9001, "second"),
        ("10.0.0.5", None, "own"),
        ("10.0.0.6", 1, "named"),
        ("2001:db8:5::1", 9000, "six"),
        ("172.16.1.2", 9000, "172.16.1.2"),
    ],
)
def test_a_node_is_known_by_its_address_and_among_several_by_its_port(
    source: str, port: int | None, name: str
) -> None:
    settings = RemoteFirewallSettings(networks=("172.16.0.0/12", "2001:db8:6::1"))
    assert sender(source, port, SNAPSHOT, settings) == name


@pytest.mark.parametrize(
    ("source", "words"),
    [
        ("198.51.100.7", "registered by its owner"),
        ("203.0.113.5", "is not the address of a node"),
        ("2001:db8:5::2", "is not the address of a node"),
        ("2001:db8:6::2", "is not the address of a node"),
    ],
)
def test_unknown_senders_and_owners_nodes_cannot_block_clients(source: str, words: str) -> None:
    with pytest.raises(Refused, match=words):
        sender(source, 9000, SNAPSHOT, RemoteFirewallSettings(networks=("2001:db8:6::1",)))


def test_an_operator_may_want_nodes_of_owners_to_be_obeyed() -> None:
    assert sender("198.51.100.7", 9000, SNAPSHOT, RemoteFirewallSettings(registered_nodes=True)) == "owned"


@pytest.mark.parametrize(
    ("client", "why"),
    [
        ("10.0.0.1", "gateway"),
        ("127.9.9.9", "gateway"),
        ("::1", "gateway"),
        ("10.0.0.6", "node named"),
        ("2001:db8:5::99", "node six"),  # a ban covers its whole /64
        ("198.51.100.7", "node owned"),
        ("192.0.2.200", "trusted network"),
        ("2001:db8:7::1", "trusted network"),
        ("203.0.113.1", "trusted proxy"),
        ("203.0.113.2", None),
        ("2001:db8:8::1", None),
    ],
)
def test_no_node_can_block_gateways_nodes_trusted_clients_and_proxies(client: str, why: str | None) -> None:
    found = EXEMPT.why(client_network(client), SNAPSHOT)
    assert (found is None) if why is None else (found is not None and why in found)


@given(st.integers(0, 2**64 - 1))
def test_no_address_in_a_nodes_network_can_be_used_to_block_it(host: int) -> None:
    neighbour = str(IPv6Address(int(IPv6Address("2001:db8:5::")) + host))
    assert EXEMPT.why(client_network(neighbour), SNAPSHOT) is not None
