"""Translates the output of `iptables-save` into nft's JSON, for the simulator. Pure.

nft itself shows only the names of iptables' modules, not their arguments, and no legacy tables at all.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

Json = dict[str, Any]

_OPTION = re.compile(r'(?:^| )(! )?(--?[A-Za-z][\w-]*)((?: (?:"(?:\\.|[^"\\])*"|[^-!\s]\S*))*)')
_TARGETS = {
    "ACCEPT": "accept",
    "DROP": "drop",
    "REJECT": "drop",
    "RETURN": "return",
    "DNAT": "dnat",
    "NFQUEUE": "queue",
}
_IGNORED = {"-m", "--comment", "--limit", "--limit-burst"}
"""iptables options that do not decide whether a single packet passes. Rate limits are assumed not to be reached."""


def translate(family: str, text: str) -> Iterator[Json]:
    """Yield the chains and rules of `family` (`ip` or `ip6`)."""
    table = ""
    chains = set[str]()
    for line in text.splitlines():
        if line.startswith("*"):
            table = line[1:]
            chains = set()
        elif line.startswith(":"):
            name, policy = line[1:].split()[:2]
            chains.add(name)
            chain_type = "nat" if table == "nat" else "filter"
            base = {
                "type": chain_type,
                "hook": name.lower(),
                "policy": policy.lower(),
            }
            yield {
                "chain": {"family": family, "table": table, "name": name, **({} if policy == "-" else base)}
            }
        elif line.startswith("-A "):
            _, chain, options = f"{line} ".split(" ", 2)
            statements = list(_statements(family, options, chains))
            yield {"rule": {"family": family, "table": table, "chain": chain, "expr": statements}}


def _statements(family: str, options: str, chains: set[str]) -> Iterator[Json]:
    for negated, option, argument in _OPTION.findall(options):
        value = argument.strip()
        if option in {"-j", "-g"}:
            if value in chains:
                verdict = "jump" if option == "-j" else "goto"
                yield {verdict: {"target": value}}
            elif value in _TARGETS:
                yield {_TARGETS[value]: None}
            return  # any further options configure the `-j` or `-g` target, and are not matches
        if option not in _IGNORED:
            left, right = _match(family, option, value)
            operator = "!=" if negated else "=="
            yield {"match": {"op": operator, "left": left, "right": right}}


def _match(family: str, option: str, value: str) -> tuple[Json, Any]:
    """Translate an iptables option into the two sides of an nft match.

    An unsupported option yields an empty left side, which the simulator treats as "may match"."""
    match option:
        case "-p":
            return {"meta": {"key": "l4proto"}}, int(value) if value.isdigit() else value
        case "-i":
            return {"meta": {"key": "iifname"}}, value.replace("+", "*")
        case "-s" | "-d":
            address, _, length = value.partition("/")
            address_field = "saddr" if option == "-s" else "daddr"
            field = {"payload": {"protocol": family, "field": address_field}}
            return field, {"prefix": {"addr": address, "len": length}}
        case "--dport" | "--dports":
            ranges = (part.partition(":") for part in value.split(","))
            ports = [{"range": [int(low), int(high)]} if high else int(low) for low, _, high in ranges]
            return {"payload": {"protocol": "th", "field": "dport"}}, {"set": ports}
        case "--state" | "--ctstate":
            return {"ct": {"key": "state"}}, value.lower().split(",")
        case "--dst-type":
            return {"fib": {"result": "type"}}, value.lower().split(",")
    return {}, None
