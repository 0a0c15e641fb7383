"""Published ports: DNAT rules, such as Docker's, whose packets are forwarded and never meet the input rules. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from nodegate.tools.host.doctor.nft import Ruleset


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
        ports = str(self.first) if self.first == self.last else f"{self.first}-{self.last}"
        return f"{ports}/{self.protocol}{f' on {self.address}' if self.address else ''}"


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
    address = address.get("prefix", {}).get("addr", "") if isinstance(address, dict) else address
    address = "" if address.startswith("@") else address
    if address and ip_address(address).is_loopback:
        return
    ports = fields.get("dport")
    protocol = fields.get("l4proto")
    for item in ports.get("set", [ports]) if isinstance(ports, dict) else [ports]:
        first, last = item.get("range", (None, None)) if isinstance(item, dict) else (item, item)
        if isinstance(first, int) and isinstance(last, int):
            yield Published(first, last, protocol if isinstance(protocol, str) else "tcp", address)
