"""nftables simulator: evaluates the output of `nft -j list ruleset` for a packet. Pure.

Chains are traversed as the kernel does (nft(8)), and every base chain must accept. An unsupported match counts as
"may match": if that could change the outcome, the result is unknown.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import Enum, StrEnum
from ipaddress import ip_address, ip_network
from typing import Any

TCP = 6


class FirewallAction(StrEnum):
    """The firewall's action on a packet; UNKNOWN if it depends on unsupported rules."""

    ACCEPT = "accept"
    DROP = "drop"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True, kw_only=True)
class Packet:
    """The first packet of a TCP connection, or a packet of another IP protocol (then `port` is 0)."""

    source: str
    interface: str
    protocol: int = TCP
    port: int = 0

    @property
    def version(self) -> int:
        return 6 if ":" in self.source else 4


_PROTOCOLS = {"icmp": 1, "tcp": 6, "udp": 17, "ipv6-icmp": 58, "icmpv6": 58, "sctp": 132, "vrrp": 112}
_FAMILIES = {4: ("ip", "inet"), 6: ("ip6", "inet")}
_VERDICTS = {
    "accept": FirewallAction.ACCEPT,
    "drop": FirewallAction.DROP,
    "reject": FirewallAction.DROP,
    "queue": FirewallAction.UNKNOWN,
}
_LIMITS = {"limit", "quota", "ct count"}
_BY_ADDRESS = {"set", "meter"}
"""Statements that keep per-address counters."""
_NO_VERDICT = {"counter", "log", "comment", "mangle", "notrack", "flow"} | _LIMITS | _BY_ADDRESS
"""nftables statements that neither accept nor drop a packet. Rate limits are among them, because the simulated packet
is assumed to be within every limit."""
_TRACKED = {"state": "new", "status": "none"}
"""The conntrack values of a first packet."""
_MAX_DEPTH = 64


class Step(Enum):
    """Where evaluation continues after a rule without a verdict."""

    NEXT = "the next rule"
    RETURN = "the chain that jumped here, or the policy"


Key = tuple[str, str, str]
End = FirewallAction | Step


@dataclass(frozen=True, slots=True, kw_only=True)
class Ruleset:
    """An nftables ruleset. Chains and rules are keyed by family, table and chain name; sets by family and table."""

    chains: Mapping[Key, Mapping[str, Any]]
    rules: Mapping[Key, list[list[Any]]]
    sets: Mapping[tuple[str, str], Mapping[str, list[Any]]]

    @classmethod
    def of(cls, document: Mapping[str, Any]) -> Ruleset:
        """Parse nft's JSON. Raises KeyError or TypeError for other documents."""
        chains: dict[Key, Mapping[str, Any]] = {}
        rules: dict[Key, list[list[Any]]] = defaultdict(list)
        sets: dict[tuple[str, str], dict[str, list[Any]]] = defaultdict(dict)
        for entry in document["nftables"]:
            for kind, item in entry.items():
                if kind == "chain":
                    chains[item["family"], item["table"], item["name"]] = item
                elif kind == "rule":
                    rules[item["family"], item["table"], item["chain"]].append(item["expr"])
                elif kind in {"set", "map"}:
                    sets[item["family"], item["table"]][item["name"]] = item.get("elem", [])
        return cls(chains=chains, rules=rules, sets=sets)

    def filters(self) -> bool:
        return any(chain.get("hook") == "input" for chain in self.chains.values())

    def action_for(self, packet: Packet) -> FirewallAction:
        actions = set()
        for key, chain in self.chains.items():
            applies = chain.get("hook") in {"prerouting", "input"} and chain.get("type") == "filter"
            if applies and key[0] in _FAMILIES[packet.version]:
                policy = _VERDICTS.get(chain.get("policy", "accept"), FirewallAction.UNKNOWN)
                ends = {
                    end if isinstance(end, FirewallAction) else policy for end in self._chain(key, packet, 0)
                }
                if len(ends) == 1:
                    actions.add(ends.pop())
                else:
                    actions.add(FirewallAction.UNKNOWN)
        return next(
            (action for action in (FirewallAction.DROP, FirewallAction.UNKNOWN) if action in actions),
            FirewallAction.ACCEPT,
        )

    def _chain(self, key: Key, packet: Packet, depth: int) -> set[End]:
        if depth > _MAX_DEPTH:
            return {FirewallAction.UNKNOWN}
        ends: set[End] = set()
        for statements in self.rules.get(key, ()):
            found = self._rule(key, statements, packet, depth)
            ends |= found - {Step.NEXT}
            if Step.NEXT not in found:
                return ends
        return ends | {Step.RETURN}

    def _rule(
        self, key: Key, statements: Iterable[Mapping[str, Any]], packet: Packet, depth: int
    ) -> set[End]:
        # Step.NEXT (go on to the next rule) is added to this set once it is uncertain whether this rule matches.
        otherwise: set[End] = set()
        for item in statements:
            name, value = next(iter(item.items()))
            if name == "match":
                found = self._match(key, value, packet)
                if found is False:
                    return {Step.NEXT}
                otherwise |= set() if found else {Step.NEXT}
            elif _skips_rule(name, value, packet):
                return {Step.NEXT}
            elif name in _VERDICTS:
                return otherwise | {_VERDICTS[name]}
            elif name == "return":
                return otherwise | {Step.RETURN}
            elif name in {"jump", "goto"}:
                ends = self._chain((key[0], key[1], value["target"]), packet, depth + 1)
                back = Step.NEXT if name == "jump" else Step.RETURN
                return otherwise | {end if isinstance(end, FirewallAction) else back for end in ends}
            elif name == "vmap":
                return otherwise | self._vmap(key, value, packet, depth)
            elif name not in _NO_VERDICT:
                # An unsupported statement, such as an iptables module, may skip this rule.
                otherwise = {Step.NEXT}
        return {Step.NEXT}

    def _vmap(self, key: Key, value: Mapping[str, Any], packet: Packet, depth: int) -> set[End]:
        actual = _value(value["key"], packet)
        data = value["data"]
        sets = self.sets.get(key[:2], {})
        ends: set[End] = set()
        if isinstance(data, str):
            entries = sets.get(data.removeprefix("@"), [])
        else:
            entries = data["set"]
        for wanted, verdict in entries:
            found = None
            if actual is not None:
                found = _is_in(actual, wanted, sets)
            if found is not False:
                ends |= self._rule(key, [verdict], packet, depth)
            if found:
                return ends
        return ends | {Step.NEXT}

    def _match(self, key: Key, match: Mapping[str, Any], packet: Packet) -> bool | None:
        if not _has_field(match["left"], packet):
            return False
        actual = _value(match["left"], packet)
        operator = match.get("op", "==")
        if actual is None or operator not in {"==", "!=", "in"}:
            return None
        found = _is_in(actual, match["right"], self.sets.get(key[:2], {}))
        if found is None or operator != "!=":
            return found
        return not found


def _skips_rule(name: str, value: Any, packet: Packet) -> bool:
    """True if the statement skips the rest of its rule for this packet."""
    # A reject type such as icmpv6 implies a match on the protocol, which nft does not list.
    if name == "reject":
        applicable = {
            "icmp": packet.version == 4,
            "icmpv6": packet.version == 6,
            "tcp reset": packet.protocol == TCP,
        }
        return not applicable.get((value or {}).get("type", ""), True)
    if name in _BY_ADDRESS:
        inner = value.get("stmt", [])
        inner = inner if isinstance(inner, list) else [inner]
        return any(_skips_rule(what, item, packet) for one in inner for what, item in one.items())
    return name in _LIMITS and bool(value.get("inv"))


def _has_field(left: Any, packet: Packet) -> bool:
    protocol = None
    if isinstance(left, dict):
        protocol = left.get("payload", {}).get("protocol")
    if protocol in {"ip", "ip6"}:
        return bool((protocol == "ip6") == (packet.version == 6))
    if protocol in {"tcp", "udp", "icmp", "icmpv6", "sctp"}:
        return _PROTOCOLS[protocol] == packet.protocol
    return True


def _value(left: Any, packet: Packet) -> str | int | None:
    """The packet's value of a field; None for unsupported fields."""
    if not isinstance(left, dict):
        return None
    payload = left.get("payload", {})
    meta = left.get("meta", {}).get("key")
    field = payload.get("field")
    if field == "dport" and packet.protocol == TCP:
        return packet.port
    if field == "saddr":
        return packet.source
    if meta == "l4proto" or field in {"protocol", "nexthdr"}:
        return packet.protocol
    if meta == "nfproto":
        return f"ipv{packet.version}"
    if meta == "protocol":
        return "ip6" if packet.version == 6 else "ip"
    if meta in {"iif", "iifname"}:
        return packet.interface
    # For a routing lookup (`fib`), assume that the packet is for this host and passes the reverse path check.
    if "fib" in left:
        if left["fib"].get("result") == "type":
            return "local"
        return packet.interface
    return _TRACKED.get(left.get("ct", {}).get("key"))


def _any_of(results: set[bool | None]) -> bool | None:
    """A logical or in which None means undecidable."""
    if True in results:
        return True
    if None in results:
        return None
    return False


def _is_in(actual: str | int, right: Any, sets: Mapping[str, list[Any]]) -> bool | None:
    """Test a value against a rule's right-hand side; None if undecidable."""
    match right:
        case str() if right.startswith("@"):
            if right[1:] in sets:
                return _is_in(actual, sets[right[1:]], sets)
            return None
        case {"set": [*elements]} | [*elements]:
            return _any_of({_is_in(actual, element, sets) for element in elements})
        case {"elem": {"val": value}}:
            return _is_in(actual, value, sets)
        case {"range": [low, high]}:
            read: Callable[[Any], Any] = int if isinstance(actual, int) else ip_address
            return bool(read(low) <= read(actual) <= read(high))
        case {"prefix": {"addr": address, "len": length}}:
            return ip_address(str(actual)) in ip_network(f"{address}/{length}", strict=False)
        case {}:  # any other mapping
            return None
        case str() if isinstance(actual, int):
            return _PROTOCOLS.get(right) == actual
        case str() if right.endswith("*"):
            return str(actual).startswith(right[:-1])
    return bool(actual == right)
