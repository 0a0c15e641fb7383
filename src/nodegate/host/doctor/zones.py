"""Parsers for ufw and firewalld output, used if nft's ruleset is unavailable or inconclusive. Pure."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address, ip_network

from nodegate.host.doctor.nft import TCP, FirewallAction, Packet

_UFW = re.compile(
    r"^(?P<to>\S.*?)\s{2,}(?P<action>ALLOW|LIMIT|DENY|REJECT)(?: IN)?\s+(?P<source>\S.*?)(?:\s+#.*)?$"
)
_UFW_ACTIONS = {
    "ALLOW": FirewallAction.ACCEPT,
    "LIMIT": FirewallAction.ACCEPT,
    "DENY": FirewallAction.DROP,
    "REJECT": FirewallAction.DROP,
}
_DEFAULTS = {"allow": FirewallAction.ACCEPT, "deny": FirewallAction.DROP, "reject": FirewallAction.DROP}
_SERVICES = {"ssh": 22, "http": 80, "https": 443}
_NO_SERVICES = {"dhcpv6-client", "mdns", "cockpit", "vrrp", "samba-client"}
"""Services in firewalld's default zones that open none of the audited ports."""
_RICH = re.compile(r'port port="([\d-]+)" protocol="tcp".*accept$')


@dataclass(frozen=True, slots=True, kw_only=True)
class Ufw:
    """An active ufw: ordered rules, where the first match wins."""

    default: FirewallAction
    rules: tuple[tuple[str, FirewallAction, str], ...]

    def action_for(self, packet: Packet) -> FirewallAction:
        """The action for a packet of TCP or VRRP."""
        for to, action, source in self.rules:
            if _ufw_port(to, packet) and _from(source, packet):
                return action
        return self.default


def parse_ufw(text: str) -> Ufw | None:
    """Parse the output of `ufw status verbose`; None if ufw is inactive."""
    if not re.search(r"^Status: active$", text, re.MULTILINE):
        return None
    default = re.search(r"^Default: (\w+) \(incoming\)", text, re.MULTILINE)
    rows = (_UFW.match(line.rstrip()) for line in text.splitlines())
    return Ufw(
        default=_DEFAULTS.get(default[1] if default else "", FirewallAction.UNKNOWN),
        rules=tuple(
            (row["to"], _UFW_ACTIONS[row["action"]], row["source"])
            for row in rows
            if row and " OUT" not in row.group()
        ),
    )


def _ufw_port(to: str, packet: Packet) -> bool:
    """True if `19522/tcp`, `80,443/tcp (v6)`, `6000:6007/tcp on eth0` or `Anywhere` matches the packet."""
    if ("(v6)" in to) != (packet.version == 6):
        return False
    if (interface := re.search(r" on (\S+)", to)) and interface[1] != packet.interface:
        return False
    words = to.split()
    ports, _, protocol = words[0].partition("/")
    if ports == "Anywhere":
        name = "tcp" if packet.protocol == TCP else "vrrp"
        return protocol in {"", name}
    if packet.protocol != TCP or protocol not in {"", "tcp"}:
        return False
    if re.fullmatch(r"[\d.]+|[0-9a-f:]*:[0-9a-f:]+", words[0]) and len(words) > 1 and words[1][0].isdigit():
        ports = words[1].partition("/")[0]  # a destination address precedes the port
    return _among(ports.replace(":", "-"), packet.port)


def _among(ports: str, port: int) -> bool:
    """True if `22`, `80,443` or `6000-6007` includes `port`."""
    ranges = re.findall(r"(?:^|,)(\d+)-?(\d*)(?=,|$)", ports)
    return any(int(low) <= port <= int(high or low) for low, high in ranges)


def _from(source: str, packet: Packet) -> bool:
    # Strip a protocol suffix such as `/tcp`, which ufw appends to the source address if a rule has no ports.
    network = re.sub(r"/[a-z]+$", "", source.split(maxsplit=1)[0])
    try:
        return network == "Anywhere" or ip_address(packet.source) in ip_network(network, strict=False)
    except ValueError:
        return False


Zones = Mapping[str, Mapping[str, str]]
"""Settings by zone name. Rich rules are stored one per line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Firewalld:
    """A running firewalld: all `zones`, the `active` ones with their interfaces, and the `default` zone's name."""

    zones: Zones
    active: Zones
    default: str

    def action_for(self, packet: Packet) -> FirewallAction:
        names = (name for name, zone in self.active.items() if packet.interface in zone["interfaces"].split())
        zone = self.zones.get(next(names, self.default))
        if zone is None:
            return FirewallAction.UNKNOWN
        services = zone["services"].split()
        rich = zone["rich rules"]
        if packet.protocol != TCP:
            named = "vrrp" in [*services, *zone["protocols"].split()] or 'protocol value="vrrp"' in rich
            if named or zone["target"] == "ACCEPT":
                return FirewallAction.ACCEPT
            return FirewallAction.DROP
        ports = [word.removesuffix("/tcp") for word in zone["ports"].split() if word.endswith("/tcp")]
        ports += [str(_SERVICES[name]) for name in services if name in _SERVICES]
        # Add the ports of rich rules, except rules limited to a source address: those do not open a port to the public.
        ports += [port for rule in rich.splitlines() if "source " not in rule for port in _RICH.findall(rule)]
        if zone["target"] == "ACCEPT" or any(_among(port, packet.port) for port in ports):
            return FirewallAction.ACCEPT
        if set(services) - _SERVICES.keys() - _NO_SERVICES:
            return FirewallAction.UNKNOWN
        return FirewallAction.DROP


def parse_firewalld(output: Mapping[str, str]) -> Firewalld:
    """Parse the output of `firewall-cmd` for `--get-default-zone`, `--get-active-zones` and `--list-all-zones`."""
    return Firewalld(
        zones=_zones(output["zones"]), active=_zones(output["active"]), default=output["default"]
    )


def _zones(text: str) -> Zones:
    found: dict[str, dict[str, str]] = {}
    zone: dict[str, str] = defaultdict(str)
    for line in text.splitlines():
        name, _, value = line.strip().partition(":")
        if line and not line[0].isspace():
            zone = found[line.split()[0]] = defaultdict(str)
        elif name.startswith("rule "):
            zone["rich rules"] += f"{line.strip()}\n"
        else:
            zone[name] = value.strip()
    return found
