"""Finds a host's listening sockets and tunnels, and those that may carry the current SSH login. Read-only."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from .facts import names_in, output, text_of
from .sshd import Login

ANY = "*"
FIRST_EPHEMERAL_PORT = 32768
DHCP_PORTS = (68, 546)
"""The ports of DHCP clients. The firewall always accepts replies to them."""
CLIENTS = (
    "avahi-daemon", "chronyd", "dhclient", "dhcpcd", "dnsmasq", "named", "rsyslogd", "systemd-timesyn", "unbound",
)  # fmt: skip
"""Programs whose ephemeral UDP ports only wait for replies. The kernel cuts a name to 15 characters."""
IPSEC = ("charon", "charon-systemd", "pluto")
ESP = 50
ROUTING_PROTOCOLS = (89, 112)
"""OSPF and VRRP, which use raw sockets."""
TUNNEL_PROTOCOLS = {"ipip": 4, "sit": 41, "gre": 47, "gretap": 47, "ip6gre": 47}


class Listener(NamedTuple):
    """A listening socket or tunnel.

    If `protocol` is `ip`, `port` is an IP protocol number. The kernel's own sockets have no `pid`."""

    protocol: str
    port: int
    address: str = ANY
    program: str = ""
    pid: str = ""
    is_connected: bool = False

    @property
    def name(self) -> str:
        """The listener's name in the fleet file, such as `8080/tcp`."""
        return f"{self.port}/{self.protocol}"

    @property
    def units(self) -> set[str]:
        """The systemd service in which the listener's process runs, if any."""
        return set(re.findall(r"(?m)/([^/\n]+\.service)$", text_of(f"/proc/{self.pid}/cgroup")))

    @property
    def is_tunnel(self) -> bool:
        """True if this may be a VPN: a kernel socket such as WireGuard's, IPsec, or a process with a TUN device."""
        if not self.pid:
            return self.protocol != "tcp"
        folder = f"/proc/{self.pid}/fdinfo"
        return self.program in IPSEC or any(
            "\niff:" in text_of(f"{folder}/{each}") for each in names_in(folder)
        )


def parse_sockets(protocol: str, text: str) -> Iterator[Listener]:
    """The sockets in the output of `ss -Hnp` for one protocol."""
    for state, local, port, rest in re.findall(r"(?m)^(\S+) +\d+ +\d+ +(\S+):(\d+) (.*)", text):
        owner = re.search(r'\(\("(.*?)",pid=(\d+)', rest)
        program, pid = owner.groups() if owner else ("", "")
        address = local.partition("%")[0].strip("[]")
        yield Listener(protocol, int(port), address, program, pid, is_connected=state == "ESTAB")


@lru_cache(maxsize=None)  # noqa: UP033  # `cache` is newer than Python 3.8
def listeners() -> list[Listener]:
    """All listeners of the host, including those on loopback."""
    found = list(parse_sockets("tcp", output("ss", "-Hltnp")))
    found += filter(serves_udp, parse_sockets("udp", output("ss", "-Huanp")))
    found += [each for each in parse_sockets("ip", output("ss", "-Hwanp")) if each.port in ROUTING_PROTOCOLS]
    for kind in re.findall(r"(?m)^ +(\w+) (?:\S+ )?remote ", output("ip", "-details", "link", "show", "up")):
        if kind in TUNNEL_PROTOCOLS:
            found.append(Listener("ip", TUNNEL_PROTOCOLS[kind], program=f"the {kind} tunnel"))
    if any(each.program in IPSEC for each in found):
        found.append(Listener("ip", ESP, program="IPsec"))
    return found


def serves_udp(socket: Listener) -> bool:
    """Guess whether a UDP socket is a server's. UDP has no listening state, and VPNs use ephemeral ports too."""
    if socket.port < FIRST_EPHEMERAL_PORT:
        return socket.port not in DHCP_PORTS
    return socket.program not in CLIENTS and (not socket.is_connected or socket.is_tunnel)


def is_loopback(address: str) -> bool:
    return address != ANY and ipaddress.ip_address(re.sub(r"^::ffff:(?=.*\.)", "", address)).is_loopback


def is_wildcard(address: str) -> bool:
    return address in {ANY, "", "0.0.0.0", "::"}  # noqa: S104  # nothing is bound here


def needs_opening(listener: Listener) -> bool:
    """True if a firewall that drops all input would cut its clients off."""
    # Ignore systemd-resolved's LLMNR responder, which runs on every new cloud host.
    if listener.program == "systemd-resolve":
        return listener.port == 53 and not is_loopback(listener.address)
    if listener.program in {"docker-proxy", "dockerd"} and is_published(listener):
        return False
    return not is_loopback(listener.address)


def is_published(listener: Listener) -> bool:
    """True if Docker forwards the port with DNAT, past the firewall. For IPv6, docker-proxy usually listens instead."""
    is_ipv6 = ":" in listener.address
    if is_ipv6 and not output("ip", "-6", "address", "show", "scope", "global"):
        return True
    rules = output("ip6tables" if is_ipv6 else "iptables", "-t", "nat", "-S", "DOCKER")
    return f"{listener.protocol} --dport {listener.port} -j DNAT" in rules


def carriers(login: Login, found: list[Listener]) -> list[Listener]:
    """Select the listeners in `found`, such as proxies and VPNs, through which the SSH `login` may have come.

    A test login would not reveal that the new firewall blocks them, because their existing connections stay open."""
    if not login.client:
        return []
    # Behind a local proxy, such as stunnel or sslh, the proxy owns the client end of the SSH connection.
    proxies = parse_sockets(
        "tcp", output("ss", "-Htnp", f"sport = {login.client_port} and dport = {login.port}")
    )
    programs = {each.program for each in proxies} - {""}
    device = re.search(r" dev (\S+)", output("ip", "route", "get", login.client))
    link = output("ip", "-details", "link", "show", "dev", device[1]) if device else ""
    is_tunnelled = re.search(r"link/(?!ether|loopback)|\n +(tun|gretap|vxlan) ", link)
    may_use_vpn = is_tunnelled or "proto esp" in output("ip", "xfrm", "policy")
    return [each for each in found if each.program in programs or (may_use_vpn and each.is_tunnel)]
