"""Which idle connections are closed."""

from __future__ import annotations

from ipaddress import ip_address

import pytest

from nodegate.haproxy.protocol.client_sockets import ClientSocket, parse_socket, to_close
from nodegate.haproxy.protocol.streams import Connection

PEERS = ("192.0.2.1", "192.0.2.1", "2001:db8::5", "10.0.0.1", "192.0.2.2")
IDLE = [
    ClientSocket(Connection(index, 80), ip_address(peer), 1000 + index) for index, peer in enumerate(PEERS)
]


@pytest.mark.parametrize(
    ("excess", "by_address", "balancers", "closed"),
    [
        (0, {}, ["10.0.0.0/8"], []),
        (2, {}, [], [4, 3]),
        (-9, {"192.0.2.1": 1}, [], [1]),
        (-9, {"2001:db8::": 5}, [], [2]),
        (-9, {"198.51.100.1": 5}, ["10.0.0.0/8"], [3]),
    ],
)
def test_only_the_excess_is_closed_longest_idle_first(
    excess: int, by_address: dict[str, int], balancers: list[str], closed: list[int]
) -> None:
    chosen = to_close(IDLE, excess=excess, excess_by_address=by_address, balancers=balancers)
    assert [each.connection.descriptor for each in chosen] == closed


def test_a_peer_on_a_dual_stack_listener_has_its_ipv4_address() -> None:
    assert parse_socket(Connection(0, 80), "00000000000000000000ffffc0000201 1000\n") == IDLE[0]
