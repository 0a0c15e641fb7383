"""Edits of the neighbours in a node's config files, so that they survive a restart. Comments, order and other keys
are preserved. Pure.

HORNET uses the list `peers` in `peering.json`. IRI uses one setting: `IRI_NEIGHBORS="tcp://… tcp://…"` in an
environment file (as in the iri-playbook), or `NEIGHBORS = …` in its own config file.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from nodegate.base.documents.lines import Span, explain_json_error, field_spans, spans
from nodegate.errors import BadDocument
from nodegate.nodes.neighbours.values import is_move, normalise_address

KEYS = ("IRI_NEIGHBORS", "NEIGHBORS")
"""The setting's name in an environment file, and in IRI's configuration."""

SECTION = "IRI"
_SECTION = re.compile(r"\s*\[([^\]]+)\]\s*(?:[#;].*)?")
_SPACED = re.compile(r"^[ \t]*[A-Za-z_][\w.]*[ \t]+=", re.MULTILINE)
"""A space before `=` is invalid in a shell, so it identifies IRI's config file even without a section."""

_SETTING = re.compile(r"\s*(?:[#;!]|$|(?:export\s+)?[A-Za-z_][\w.]*\s*=)")
_QUOTE = re.compile(r"\\.|([\"'])")
_SPLIT = re.compile(r"[,\s]+")
_VALUES = (
    re.compile(r"(?P<quote>[\"'])(?P<value>[^\"']*)(?P=quote)(?P<tail>\s*(?:[#;].*)?)$"),
    re.compile(r"(?P<quote>)(?P<value>[^\"'#;]*?)(?P<tail>\s*(?:[#;].*)?)$"),
)
"""A quoted or bare value, and an optional comment."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Edit:
    """Neighbours to `add` and `remove`. `alias` names an added peer in `peering.json`."""

    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()
    alias: str = ""

    def kept(self, addresses: Sequence[str]) -> list[int]:
        gone = {normalise_address(uri) for uri in self.remove}
        return [index for index, address in enumerate(addresses) if normalise_address(address) not in gone]

    def new(self, left: Iterable[str]) -> list[str]:
        """The neighbours in `add` that are not among `left`, the addresses that the file already has."""
        have = {normalise_address(address) for address in left}
        return [uri for uri in dict.fromkeys(self.add) if normalise_address(uri) not in have]


def apply_edit(name: str, text: str, edit: Edit, *, keys: Sequence[str] = KEYS) -> str:
    """Apply `edit` to a file's text. Raises BadDocument, citing `name`, if the file is ambiguous."""
    # Recognise peering.json by its content too, because a copy may have any name. IRI's files never start with `{`.
    is_json = name.lower().endswith(".json") or text.lstrip().startswith("{")
    if is_json:
        return _with_peers(name, text, edit)
    return _with_setting(name, text, edit, keys)


def _with_peers(name: str, text: str, edit: Edit) -> str:
    """Edit peering.json. Raises BadDocument if the file is not HORNET's."""
    addresses = _in_peers(name, text)
    text = _with_moved_peers(text, addresses, edit.add)
    kept = edit.kept(addresses)
    new = edit.new(addresses[index] for index in kept)
    if len(kept) == len(addresses) and not new:
        return text
    if text.strip(" \t\n{}") == "":
        text = '{\n  "peers": []\n}\n'
    begin, end = _span_of_peers(text)
    existing = spans(text, begin)
    entries = [text[slice(*existing[index])] for index in kept]
    array = _array(text, (begin, end), existing, entries, [_peer(uri, edit.alias) for uri in new])
    return text[:begin] + array + text[end:]


def _with_moved_peers(text: str, addresses: Sequence[str], added: Sequence[str]) -> str:
    """Update the peering.json `text` for known peers that `added` lists with a new address. Their aliases stay.

    `addresses` are the current addresses of the file's peers, in file order."""
    for identity in {normalise_address(uri) for uri in added if "/p2p/" in uri}:
        given = [uri for uri in added if normalise_address(uri) == identity]
        known = [address for address in addresses if normalise_address(address) == identity]
        if known and is_move(known, given):
            peers = spans(text, _span_of_peers(text)[0])
            fields = field_spans(text, peers[addresses.index(known[0])][0])
            begin, end = fields[_address_key(fields)]
            text = text[:begin] + json.dumps(given[0]) + text[end:]
    return text


def _span_of_peers(text: str) -> Span:
    return field_spans(text, text.index("{"))["peers"]


def _in_peers(name: str, text: str) -> list[str]:
    """The addresses of the file's peers. Raises BadDocument."""

    def unique(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        if [key for key, _ in pairs].count("peers") > 1:
            message = "appears twice: keep only one"
            raise BadDocument.at(name, message, key="peers")
        return dict(pairs)

    try:
        document: object = {}
        if text.strip():
            document = json.loads(text, object_pairs_hook=unique)
    except json.JSONDecodeError as error:
        raise BadDocument.at(name, f"no JSON: {explain_json_error(error)}", line=error.lineno) from error
    except (ValueError, RecursionError) as error:
        raise BadDocument.at(name, f"no JSON: {error}") from error
    if not isinstance(document, dict) or (document and "peers" not in document):
        raise BadDocument.at(name, 'HORNET\'s file has one object with a list "peers"; is this peering.json?')
    found = document.get("peers", [])
    if not isinstance(found, list):
        raise BadDocument.at(name, "must be a list", key="peers")
    for index, peer in enumerate(found):
        if not isinstance(peer, dict) or not _address(peer):
            message = "must be an object with multiAddress (HORNET 1 and 2) or identity (0.x)"
            raise BadDocument.at(name, message, key=f"peers.{index}")
    return [_address(peer) for peer in found]


def _array(
    text: str, array: Span, existing: list[Span], entries: list[str], new: list[dict[str, str]]
) -> str:
    """Format a JSON array of the already formatted `entries`, followed by the `new` peers.

    The whitespace imitates the old array, which is at the span `array` of `text` and has its items at `existing`."""
    indent = re.search(r"\n([ \t]+)", text)
    if existing:
        lead = text[array[0] + 1 : existing[0][0]]
        tail = text[existing[-1][1] : array[1] - 1]
    else:
        outer = re.match(r"[ \t]*", text[text.rfind("\n", 0, array[0]) + 1 :])
        tail = ""
        if indent and outer:
            tail = f"\n{outer[0]}"
        lead = tail + indent[1] if indent else ""
    if indent and "\n" in lead:
        added = [json.dumps(peer, indent=indent[1], ensure_ascii=False).replace("\n", lead) for peer in new]
    else:
        added = [json.dumps(peer, ensure_ascii=False) for peer in new]
    entries = entries + added
    if not entries:
        return "[]"
    return f"[{lead}{(',' + (lead or ' ')).join(entries)}{tail}]"


def _peer(uri: str, alias: str) -> dict[str, str]:
    """Build a peering.json entry. A URI such as `tcp://…` gets HORNET 0.x's format, a multiaddress the newer one."""
    _, separator, rest = uri.partition("://")
    if separator:
        return {"identity": rest, "alias": alias}
    return {"alias": alias, "multiAddress": uri}


def _address_key(keys: Iterable[str]) -> str:
    """The key of a peer's address. HORNET reads keys in any case, and writes them in lower case."""
    return next((key for key in keys if key.lower() == "multiaddress"), "identity")


def _address(peer: dict[str, Any]) -> str:
    found = peer.get(_address_key(peer))
    if not isinstance(found, str):
        return ""
    return found


def _with_setting(name: str, text: str, edit: Edit, keys: Sequence[str]) -> str:
    """Edit an environment or IRI config file. Raises BadDocument if it is ambiguous."""
    lines = text.split("\n")
    plain = _is_configuration(name, text)
    found = _find_setting(name, lines, keys, plain=plain)
    if found is None:
        if not edit.add:
            return text
        key = keys[-1] if plain else keys[0]
        return _added(name, lines, edit, key, plain=plain)
    index, value = found
    uris = [word for word in _SPLIT.split(value["value"]) if word]
    kept = [uris[number] for number in edit.kept(uris)]
    after = [*kept, *edit.new(kept)]
    if after == uris:
        return text
    separator = "," if "," in value["value"] else " "
    joined = separator.join(after)
    # A shell would run the second word of an unquoted value as a command.
    quote = value["quote"] or ("" if plain or len(after) < 2 else '"')
    lines[index] = f"{lines[index][: value.start()]}{quote}{joined}{quote}{value['tail']}"
    return "\n".join(lines)


def _is_configuration(name: str, text: str) -> bool:
    """True for IRI's config file, False for a shell environment file."""
    sectioned = any(_SECTION.fullmatch(line) for line in text.split("\n"))
    return sectioned or name.lower().endswith((".ini", ".properties")) or _SPACED.search(text) is not None


def _sections(lines: Sequence[str]) -> list[str | None]:
    """The section of each line; None before the first header."""
    found = []
    section = None
    for line in lines:
        if header := _SECTION.fullmatch(line):
            section = header[1].strip()
        found.append(section)
    return found


def _find_setting(
    name: str, lines: Sequence[str], keys: Sequence[str], *, plain: bool
) -> tuple[int, re.Match[str]] | None:
    """Find the line that sets one of `keys`, and return its index and the match of its value; None if there is none.

    Raises BadDocument if the setting is repeated, spans several lines, or is in a section that IRI does not read."""
    names = "|".join(map(re.escape, keys))
    flags = re.IGNORECASE if plain else 0
    starts = re.compile(rf"\s*(?:export\s+)?(?:{names})\s*=[ \t]*", flags)
    indices = {number: found.end() for number, line in enumerate(lines) if (found := starts.match(line))}
    if not indices:
        return None
    number, *others = indices
    if others:
        where = ", ".join(str(index + 1) for index in indices)
        message = f"neighbours are set in lines {where}: keep only one"
        raise BadDocument.at(name, message, line=others[0] + 1)
    section = _sections(lines)[number]
    if section not in {None, SECTION}:
        message = f"neighbours are set in [{section}], and IRI reads [{SECTION}]: move them"
        raise BadDocument.at(name, message, line=number + 1)
    line = lines[number]
    start = indices[number]
    value = next((found for form in _VALUES if (found := form.match(line, start))), None)
    if value is None or line.endswith("\\"):
        message = "the neighbours must be on this one line, in one pair of quotes or none"
        raise BadDocument.at(name, message, line=number + 1)
    return number, value


def _added(name: str, lines: list[str], edit: Edit, key: str, *, plain: bool) -> str:
    """Return the file's text with a new line that sets `key` to the added neighbours, placed where IRI reads it.

    Raises BadDocument if `lines` do not look like IRI's settings."""
    sections = _sections(lines)
    advice = f"write a line `{key}=` where the node reads it, and run the command again"
    if any(sections) and SECTION not in sections:
        raise BadDocument.at(name, f"there is no section [{SECTION}] in it; {advice}")
    if (number := _not_a_setting(lines)) is not None:
        message = f"this line is not a setting, so none is added; {advice}"
        raise BadDocument.at(name, message, line=number + 1)
    value = " ".join(dict.fromkeys(edit.add))
    if plain:
        new = f"{key} = {value}"
    else:
        new = f'{key}="{value}"'
    where = SECTION if any(sections) else None
    indices = [index for index, line in enumerate(lines, 1) if line.strip() and sections[index - 1] == where]
    end = max(indices, default=0)
    return "\n".join([*lines[:end], new, *(lines[end:] or [""])])


def _not_a_setting(lines: Sequence[str]) -> int | None:
    """The index of the first line that is not a setting, continuation, comment or section header."""
    quote = ""
    continued = False
    for number, line in enumerate(lines):
        if not (quote or continued or _SETTING.match(line) or _SECTION.fullmatch(line)):
            return number
        if quote or not line.lstrip().startswith(("#", ";", "!")):
            for found in _QUOTE.finditer(line):
                if not quote:
                    quote = found[1] or quote
                elif found[1] == quote:
                    quote = ""
            continued = line.endswith("\\")
    return None
