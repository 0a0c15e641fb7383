"""Sockets, as read from the kernel's tables."""

from __future__ import annotations

import os
import socket

import pytest

from nodegate.host.doctor.gather import network
from nodegate.host.doctor.gather.base import Unknown
from nodegate.host.doctor.gather.network import LISTEN
from support.hosts.fakehost import FakeHost


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("0100007F", "127.0.0.1"),
        ("0000000000000000FFFF00000100007F", "127.0.0.1"),
        ("00000000000000000000000001000000", "::1"),
    ],
)
def test_an_address_is_read_in_the_machines_byte_order(text: str, address: str) -> None:
    assert network._address(text) == address


def test_a_listener_is_reported_with_its_process_and_a_socket_with_its_unread_bytes(
    fake_host: FakeHost,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with socket.create_connection(server.getsockname()) as client, server.accept()[0]:
            client.sendall(b"never read")
            rows = [row for row in network.tcp_table() if row["port"] == port]
            assert sorted((row["state"] == LISTEN, row["unread"]) for row in rows) == [(False, 10), (True, 0)]
            (found,) = (item for item in network.listeners() if item["port"] == port)
    assert found["address"] == "127.0.0.1"
    if os.geteuid() == 0:
        assert found["pid"] == os.getpid()


def test_a_socket_of_several_processes_is_the_oldest_ones(fake_host: FakeHost) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        child = os.fork()
        if not child:
            os.pause() if hasattr(os, "pause") else os.read(os.pipe()[0], 1)
        try:
            inode = str(os.fstat(server.fileno()).st_ino)
            assert network.socket_owners()[inode]["pid"] == min(os.getpid(), child)
        finally:
            os.kill(child, 9)
            os.waitpid(child, 0)


def test_host_scoped_addresses_are_omitted_and_each_firewall_is_detected(fake_host: FakeHost) -> None:
    fake_host.prints(
        "ip",
        '[{"ifname": "lo", "addr_info": [{"local": "127.0.0.1", "scope": "host"}]}, {"ifname": "wg0"},'
        ' {"ifname": "eth0", "addr_info": [{"local": "192.0.2.1", "scope": "global"}]}]',
    )
    assert network.addresses({}) == [{"interface": "eth0", "address": "192.0.2.1"}]
    fake_host.unit("ufw.service")
    fake_host.files["/etc/ufw/ufw.conf"] = "ENABLED=no\n"
    assert not network.firewall_at_boot({})["ufw"]
    fake_host.files["/etc/ufw/ufw.conf"] = "ENABLED=yes\n"
    assert network.firewall_at_boot({}) == {
        "nftables": False,
        "ufw": True,
        "firewalld": False,
        "iptables": False,
    }
    with pytest.raises(Unknown, match="firewalld does not run"):
        network.firewalld({})
    fake_host.unit("firewalld.service")
    fake_host.prints("firewall-cmd", "public")
    if os.geteuid() == 0:
        assert network.firewalld({}) == {"default": "public", "active": "public\n", "zones": "public\n"}
