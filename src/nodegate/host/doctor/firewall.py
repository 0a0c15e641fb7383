"""Firewall facade: the action that nftables, ufw or firewalld applies to a packet from the internet. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from nodegate.host.doctor.facts import HostFacts, Inconclusive
from nodegate.host.doctor.iptables import translate
from nodegate.host.doctor.nft import TCP, FirewallAction, Packet, Ruleset
from nodegate.host.doctor.published import published_ports
from nodegate.host.doctor.zones import Firewalld, Ufw, parse_firewalld, parse_ufw

PUBLIC_SOURCES = ("93.184.215.14", "2606:2800:21f:cb07::14")
"""Sample public addresses: in no list of private or bogon networks, and in no allowlist."""
UNUSED_PORT = 64_977
"""A port that no rule mentions, so it reveals the default policy."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Firewall:
    """The host's firewalls; each is None if absent or inactive."""

    ruleset: Ruleset | None
    ufw: Ufw | None
    firewalld: Firewalld | None
    interfaces: tuple[str, ...]

    def tcp(self, port: int) -> FirewallAction:
        """The action for a connection from the internet to `port`."""
        if is_published(self.ruleset, port):
            return FirewallAction.ACCEPT
        return self.action_for(PUBLIC_SOURCES, port=port)

    def action_for(self, sources: tuple[str, ...], *, protocol: int = TCP, port: int = 0) -> FirewallAction:
        """Decide what the firewall does with packets from `sources`. The result is ACCEPT if any of them gets through.

        The kernel's ruleset decides. If it uses unsupported iptables modules, the rules of ufw or firewalld decide.
        """
        packets = [
            Packet(source=source, interface=interface, protocol=protocol, port=port)
            for source in sources
            for interface in self.interfaces or ("eth0",)
        ]
        for rules in (self.ruleset, self.ufw, self.firewalld):
            if rules is None:
                continue
            actions = {rules.action_for(packet) for packet in packets}
            if FirewallAction.ACCEPT in actions:
                return FirewallAction.ACCEPT
            if FirewallAction.UNKNOWN not in actions:
                return FirewallAction.DROP
        return FirewallAction.UNKNOWN

    @property
    def name(self) -> str:
        if self.ufw is not None:
            return "ufw"
        if self.firewalld is not None:
            return "firewalld"
        return "nftables"


def kernel_rules(facts: HostFacts) -> Ruleset | None:
    """The kernel's ruleset from nft, with iptables' tables taken from `iptables-save`; None if neither was readable."""
    native = facts.maybe("nftables")
    saved = facts.maybe("iptables")
    if native is None and saved is None:
        return None
    translated = [entry for family, text in (saved or {}).items() for entry in translate(family, text)]
    replaced = {_table(entry) for entry in translated}
    entries = []
    if native:
        entries = [entry for entry in native["nftables"] if _table(entry) not in replaced]
    return Ruleset.of({"nftables": entries + translated})


def _table(entry: dict[str, Any]) -> tuple[str, str]:
    (item,) = entry.values()
    return item.get("family"), item.get("table")


def is_published(ruleset: Ruleset | None, port: int) -> bool:
    return ruleset is not None and any(each.has_tcp(port) for each in published_ports(ruleset))


def firewall_of(facts: HostFacts) -> Firewall:
    """Build the host's firewall model. Raises Inconclusive if none could be queried."""
    status, zones, rules = (facts.maybe(name) for name in ("ufw", "firewalld", "nftables"))
    ufw = None if status is None else parse_ufw(status)
    if rules is None and ufw is None and zones is None:
        facts.get("nftables")  # raises Inconclusive with the reason why the fact is unknown
    return Firewall(
        ruleset=None if rules is None else kernel_rules(facts),
        ufw=ufw,
        firewalld=None if zones is None else parse_firewalld(zones),
        interfaces=tuple(sorted({item["interface"] for item in facts.maybe("addresses") or ()})),
    )


def listens(facts: HostFacts, port: int) -> bool:
    """True if `port` has a listener on a non-loopback address. Raises Inconclusive if unknown."""
    found = [item["address"] for item in facts.get("listeners") if item["port"] == port]
    return any(not address.startswith("127.") and address != "::1" for address in found)


def external_state(facts: HostFacts, port: int) -> Any:
    """The result of connecting to `port` from another machine: `open`, `refused`, `filtered`, or None if not tried."""
    tried = facts.maybe("outside")
    if tried is None:
        return None
    return tried["ports"].get(str(port))


def probe_host(facts: HostFacts) -> str:
    return str(facts.get("outside")["name"])


def require_known(action: FirewallAction, what: str) -> FirewallAction:
    """Return `action`. Raises Inconclusive for UNKNOWN."""
    if action is FirewallAction.UNKNOWN:
        raise Inconclusive(
            f"the rules for {what} use matches that are not understood here; try it with --from HOST"
        )
    return action
