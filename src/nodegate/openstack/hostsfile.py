"""Hosts file editing: maintains a marked block of short server names and preserves all other lines. Pure."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address

from nodegate.base.text.natural_order import natural
from nodegate.errors import BadDocument, Conflict

_LABEL = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_FLAGS = "dgi"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """A sed-style substitution. `replace_all` replaces every match; `drop_dashes` removes dashes from the result."""

    pattern: re.Pattern[str]
    replacement: str
    replace_all: bool = False
    drop_dashes: bool = False

    def apply(self, name: str) -> str | None:
        """The new name, None when the rule does not match."""
        if self.pattern.search(name) is None:
            return None
        renamed = self.pattern.sub(self.replacement, name, count=0 if self.replace_all else 1)
        if self.drop_dashes:
            return renamed.replace("-", "")
        return renamed


def parse_rule(text: str) -> Rule:
    """Parse `s/PATTERN/REPLACEMENT/FLAGS`; any delimiter may replace the slash. PATTERN is a Python regular expression,
    `\\1` in REPLACEMENT its first group. Flags: `g` all matches, `i` ignore case, `d` drop dashes. Raises BadDocument.
    """
    if len(text) < 2 or text[0] != "s" or text[1].isalnum() or text[1] in "\\ ":
        raise _bad(text, "should look like s/PATTERN/REPLACEMENT/")
    parts = re.split(rf"(?<!\\){re.escape(text[1])}", text[2:])
    if len(parts) != 3:
        raise _bad(text, f"should have three {text[1]!r}, as in s/PATTERN/REPLACEMENT/")
    pattern, replacement, flags = parts
    if unknown := set(flags) - set(_FLAGS):
        raise _bad(text, f"unknown flag {''.join(sorted(unknown))!r}; known: {', '.join(_FLAGS)}")
    try:
        regex_flags = re.IGNORECASE if "i" in flags else 0
        compiled = re.compile(pattern.replace(f"\\{text[1]}", text[1]), regex_flags)
        rule = Rule(
            pattern=compiled, replacement=replacement, replace_all="g" in flags, drop_dashes="d" in flags
        )
        # Fail now, not at the first server, if the replacement refers to a missing group.
        re.compile(f"{compiled.pattern}|", compiled.flags).sub(replacement, "", count=1)
    except (re.error, IndexError) as error:
        raise _bad(text, f"not a regular expression with its replacement: {error}") from error
    return rule


def _bad(text: str, message: str) -> BadDocument:
    return BadDocument.at("--rename", message, key=text)


DEFAULT_RULES = (
    # TripleO's names: overcloud-controller-0 → controller0, overcloud-novacompute-3 → compute3.
    parse_rule(r"s/^overcloud-(?:nova)?(.+)$/\1/d"),
)


def friendly_name(name: str, rules: tuple[Rule, ...] = DEFAULT_RULES) -> str:
    """Apply the first matching rule, if any, and convert to lower case."""
    for rule in rules:
        if (renamed := rule.apply(name)) is not None:
            return renamed.lower()
    return name.lower()


def is_host_name(name: str) -> bool:
    """RFC 1123, section 2.1: labels of letters, digits and inner dashes, up to 63 characters each, 253 in total."""
    return 0 < len(name) <= 253 and all(_LABEL.fullmatch(label) for label in name.split("."))


BEGIN = "# BEGIN nodegate openstack hosts"
END = "# END nodegate openstack hosts"


@dataclass(frozen=True, slots=True, kw_only=True)
class CloudServer:
    """A cloud server with its addresses on the selected network."""

    name: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One line of the block: an address and its names, the friendly one first."""

    address: str
    names: tuple[str, ...]

    def __str__(self) -> str:
        return f"{self.address} {' '.join(self.names)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Entries:
    """Hosts entries, and one message in `problems` for each server or name that was left out."""

    entries: tuple[Entry, ...]
    problems: tuple[str, ...] = ()


def entries_of(
    servers: Iterable[CloudServer], network: str, rules: tuple[Rule, ...] = DEFAULT_RULES
) -> Entries:
    """The lines for `servers`, by name in natural order, IPv4 before IPv6."""
    named = [(friendly_name(server.name, rules), server) for server in servers]
    uses = Counter(name for name, server in named if server.addresses)
    present = uses.keys() | {server.name.lower() for _, server in named if server.addresses}
    entries: list[Entry] = []
    problems: list[str] = []
    for name, server in sorted(named, key=lambda each: (natural(each[0]), each[1].name)):
        if not server.addresses and name in present:
            # No warning is needed, because another server of this name has an address on the network.
            continue
        if problem := _problem(server, name, network, uses):
            problems.append(problem)
            continue
        own = server.name.lower()
        names: tuple[str, ...] = (name,)
        if own != name and is_host_name(own) and own not in uses:
            names = (name, own)
        found = sorted({ip_address(text) for text in server.addresses}, key=lambda each: (each.version, each))
        entries.extend(Entry(address=str(address), names=names) for address in found)
    return Entries(entries=tuple(entries), problems=tuple(problems))


def _problem(server: CloudServer, name: str, network: str, uses: Counter[str]) -> str | None:
    if not is_host_name(name):
        renamed = ""
        if name != server.name.lower():
            renamed = f" (from {server.name!r})"
        return f"{name!r}{renamed} cannot be a host name: choose another with --rename; left out"
    if uses[name] > 1:
        return f"{server.name}: {uses[name]} servers would be called {name!r}: distinguish them with --rename; left out"
    if not server.addresses:
        return f"{server.name}: no address on network {network!r}; left out"
    for address in server.addresses:
        try:
            ip_address(address)
        except ValueError:
            return f"{server.name}: {address!r} is not an IP address; left out"
    return None


def without_collisions(text: str, found: Entries, tag: str) -> Entries:
    """Remove from `found` each name that the hosts file `text` maps to another address outside nodegate's block.

    Otherwise, the order of the lines would decide which address the name resolves to."""
    taken = _names_of("\n".join(_split(text, tag)))
    entries: list[Entry] = []
    problems = list(found.problems)
    for entry in found.entries:
        family = ip_address(entry.address).version
        clashes = [name for name in entry.names if taken.get((name, family), entry.address) != entry.address]
        problems.extend(
            f"{name!r} is already in the file with {taken[name, family]}, but the cloud has {entry.address}: "
            "that name is left out; fix or remove the line by hand"
            for name in clashes
        )
        if names := tuple(name for name in entry.names if name not in clashes):
            entries.append(Entry(address=entry.address, names=names))
    return Entries(entries=tuple(entries), problems=tuple(problems))


def block(entries: Sequence[Entry], tag: str) -> str:
    """The marked block with a trailing newline; empty if there are no entries."""
    lines = []
    if entries:
        lines = [f"{BEGIN} {tag}", *map(str, entries), f"{END} {tag}", ""]
    return "\n".join(lines)


def updated(text: str, entries: Sequence[Entry], tag: str) -> str:
    """Replace the block of `tag` in place, append it if new, or remove it if there are no entries; all other bytes are
    preserved. Raises Conflict, with line numbers, if the block's markers are not a pair."""
    before, after = _split(text, tag)
    new = block(entries, tag)
    if new and before and not before.endswith("\n"):
        before += "\n"
    return before + new + after


def _split(text: str, tag: str) -> tuple[str, str]:
    """The text before and after the block; without a block, everything is before."""
    # Split on "\n" only: the other separators of splitlines() may occur in a hand-written comment.
    lines = [line + "\n" for line in text.split("\n")]
    lines[-1] = lines[-1][:-1]
    begins = [number for number, line in enumerate(lines) if line.rstrip() == f"{BEGIN} {tag}"]
    ends = [number for number, line in enumerate(lines) if line.rstrip() == f"{END} {tag}"]
    if not begins and not ends:
        return text, ""
    if len(begins) != 1 or len(ends) != 1 or begins[0] > ends[0]:
        line_numbers = ", ".join(str(number + 1) for number in sorted([*begins, *ends]))
        raise Conflict(
            f"the markers of block {tag!r} are not one pair (lines {line_numbers}); fix them by hand, nothing was changed"
        )
    return "".join(lines[: begins[0]]), "".join(lines[ends[0] + 1 :])


def _names_of(text: str) -> dict[tuple[str, int], str]:
    """The address of each (name, IP version) as the resolver finds it: the first line wins."""
    names: dict[tuple[str, int], str] = {}
    for line in text.split("\n"):
        words = line.partition("#")[0].split()
        if not words:
            continue
        with suppress(ValueError):
            address = ip_address(words[0])
            for name in words[1:]:
                names.setdefault((name.lower(), address.version), str(address))
    return names
