"""Published ports: DNAT rules, such as Docker's, whose packets are forwarded and never meet the input rules. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from nodegate.host.doctor.nft import Ruleset


@dataclass(frozen=True, slots=True, order=True)
class Published:
    """The ports from `first` to `last`, on `address` (empty: on all addresses)."""

    first: int
    last: int
    protocol: str
    address: str = ""

    def has_tcp(self, port: int) -> bool:
        return self.protocol == "tcp" and self.first <= port <= self.last

    def __str__(self) -> str:
        if self.first == self.last:
            ports = str(self.first)
        else:
            ports = f"{self.first}-{self.last}"
        if self.address:
            return f"{ports}/{self.protocol} on {self.address}"
        return f"{ports}/{self.protocol}"


def published_ports(ruleset: Ruleset) -> list[Published]:
    """All published ports, except those on loopback addresses."""
    return sorted(
        {
            port
            for key, rules in ruleset.rules.items()
            if ruleset.chains.get(key, {}).get("hook") != "output"
            for rule in rules
            if any("dnat" in item or (item.get("xt") or {}).get("name") == "DNAT" for item in rule)
            for port in _ports(rule)
        }
    )


def _ports(rule: list[Mapping[str, Any]]) -> Iterator[Published]:
    fields: dict[str, Any] = {}
    for match in (item["match"] for item in rule if "match" in item and item["match"].get("op") != "!="):
        payload = match["left"].get("payload", {})
        fields[payload.get("field") or match["left"].get("meta", {}).get("key")] = match["right"]
        if payload.get("protocol") in {"tcp", "udp"}:
            fields["l4proto"] = payload["protocol"]
    address = fields.get("daddr", "")
    if isinstance(address, dict):
        address = address.get("prefix", {}).get("addr", "")
    if address.startswith("@"):
        address = ""
    if address and ip_address(address).is_loopback:
        return
    ports = fields.get("dport")
    protocol = fields.get("l4proto")
    if isinstance(ports, dict):
        items = ports.get("set", [ports])
    else:
        items = [ports]
    for item in items:
        if isinstance(item, dict):
            first, last = item.get("range", (None, None))
        else:
            first = last = item
        if isinstance(first, int) and isinstance(last, int):
            yield Published(first, last, protocol if isinstance(protocol, str) else "tcp", address)
