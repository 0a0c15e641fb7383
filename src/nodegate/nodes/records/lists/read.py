"""Reads a node list: detects its format, parses it, and validates each node on its own."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Literal, NamedTuple, get_args
from urllib.parse import unquote

from pydantic import BaseModel, ConfigDict

from nodegate.base.documents import Document, parse, validate
from nodegate.base.documents.lines import KeyPath
from nodegate.base.text.redaction import shown_url
from nodegate.base.text.spelling import says_third_party
from nodegate.errors import BadDocument, Fault
from nodegate.kinds import adapters
from nodegate.model import OWNER_LABEL, Node
from nodegate.nodes.records.lists.blocks import chosen
from nodegate.nodes.records.lists.cells import parse_cells
from nodegate.nodes.records.lists.fields import (
    Entry,
    Listing,
    Unusable,
    fields_of,
    repeated_trust_name,
    split_by_url,
    trust_labels,
    url_of,
)
from nodegate.nodes.records.lists.gateways import GatewayFile, gateway_file
from nodegate.nodes.records.lists.includes import Files, with_includes
from nodegate.nodes.records.lists.parsers import (
    has_header,
    has_servers,
    read_json,
    read_servers,
    read_table,
    read_yaml,
)
from nodegate.nodes.records.lists.upstreams import listing_of
from nodegate.nodes.records.lists.variables import Variables
from nodegate.nodes.records.node import NodeDocument, TextNodeDocument, kind_faults
from nodegate.settings.labels import format_labels
from nodegate.settings.ownership import label_faults, marks_third_party

Form = Literal["json", "toml", "yaml", "csv", "servers", "plain"]
FORMS: tuple[Form, ...] = get_args(Form)

_EXTENSIONS: Mapping[str, Form] = {
    "json": "json", "toml": "toml", "yaml": "yaml", "yml": "yaml", "csv": "csv", "tsv": "csv",
}  # fmt: skip

_QUOTED = re.compile(r"^([\"'])(.*)\1[,;]?$")
"""A quoted word, as in a list copied from source code."""
_TOML_SIGN = re.compile(r"^\s*\[(?:\[\s*nodes\s*\]\]|backends[.\]]|server\])", re.MULTILINE)
_YAML_SIGN = re.compile(
    r"^(?:(?:nodes|projects|cluster|upstreams|upstream-config|endpoints|server|proxy|include)\s*:|- )",
    re.MULTILINE,
)


def form_of(text: str, name: str) -> Form:
    """Detect the format by the file extension, or else by the content."""
    known = _EXTENSIONS.get(name.lower().rpartition(".")[2])
    if known is not None:
        return known
    candidates: tuple[tuple[Form, bool], ...] = (
        ("toml", _TOML_SIGN.search(text) is not None),
        ("json", text.lstrip().startswith(("[", "{"))),
        ("yaml", _YAML_SIGN.search(text) is not None),
        ("servers", has_servers(text)),
        ("csv", has_header(text)),
    )
    return next((form for form, fits in candidates if fits), "plain")


def _read_plain(text: str, file: str) -> Listing:
    """Parse a list with `URL` or `KIND URL` on each line. The latter may be followed by the ownership and
    `volunteer=OWNER`."""
    entries = []
    for number, line in enumerate(text.split("\n"), start=1):
        words = [_QUOTED.sub(r"\2", word) for word in line.partition("#")[0].split()]
        if not words:
            continue
        trust: dict[str, object] = {}
        if len(words) > 2 and "://" in url_of(words[1]):
            if len(words) > 3 and words[-1].startswith(f"{OWNER_LABEL}="):
                trust["labels"] = {OWNER_LABEL: unquote(words.pop().partition("=")[2])}
            if says_third_party(ownership := " ".join(words[2:])):
                trust["ownership"] = ownership
                del words[2:]
        url = url_of(words[-1])
        if len(words) > 2 or (len(words) == 1 and "://" not in url):
            raise BadDocument.at(
                file,
                f"write KIND URL, such as `iri http://192.0.2.1:14265`, not {shown_url(line.strip())!r}",
                line=number,
            )
        if len(words) == 2:
            entries.append(Entry({"kind": words[0], "url": url, **trust}, number))
        else:
            entries.append(Entry(url, number))
    return Listing(entries)


READERS: Mapping[Form, Callable[[str, str], Listing | GatewayFile]] = {
    "json": read_json,
    "yaml": read_yaml,
    "csv": read_table,
    "servers": read_servers,
    "plain": _read_plain,
}
"""The parser for each format of node list. TOML is absent because it is nodegate's own format, and is parsed like
nodegate.toml."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeList:
    """The validated nodes of a node list.

    `document` has their line numbers. `ignored` names the list's fields that nodegate has no use for. `left_out` are
    the entries that cannot become nodes. `notes` are warnings about loaded nodes, for example that a third party may
    run one.
    """

    nodes: tuple[NodeDocument, ...]
    document: Document
    ignored: tuple[str, ...] = ()
    left_out: tuple[Unusable, ...] = ()
    notes: tuple[Fault, ...] = ()

    @property
    def unusable(self) -> tuple[str, ...]:
        """The names of the list's entries that cannot become nodes."""
        return tuple(each.name for each in self.left_out)

    def reasons(self) -> list[str]:
        """Messages about the list's entries that cannot become nodes: one per reason, naming the affected entries."""
        names: dict[str, list[str]] = {}
        for name, reason in self.left_out:
            names.setdefault(reason, []).append(name)
        return [f"ignored, because {reason}: {', '.join(each)}" for reason, each in names.items()]


@dataclass(frozen=True, slots=True, kw_only=True)
class _SpreadDocument(Document):
    """A list whose nodes may come from included files. `files` has each node's file, by its index in the list."""

    files: Mapping[str | int, str] = field(default_factory=dict)

    def fault(self, key: Sequence[str | int], message: str) -> Fault:
        file = self.files.get(key[1]) if len(key) > 1 else None
        return replace(Document.fault(self, key, message), file=file or self.file)


class _Doubt(NamedTuple):
    """A hint that a third party may run one node of a list. `number` is the node's position in the list, and `key` the
    field with the hint. `labels` are to be added to the node, to mark it as untrusted."""

    number: int
    key: str
    message: str
    labels: Mapping[str, str]


class _StrictList(BaseModel):
    """A list in nodegate's own format: unknown keys are errors, and values are not coerced."""

    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)

    nodes: list[NodeDocument]


class _LenientList(BaseModel):
    nodes: list[TextNodeDocument]


def read_list(
    text: str,
    file: str,
    *,
    form: Form | None = None,
    kind: str | None = None,
    pool: str | None = None,
    blocks: Sequence[str] = (),
    environ: Mapping[str, str] | None = None,
    disk: Files | None = None,
) -> NodeList:
    """Parse and validate the node list in `text`. `file` is its name, for messages and for detecting the format. `kind`
    and `pool` are defaults for its nodes. `blocks` chooses among its groups of nodes, which is required if it has several.

    Raises BadDocument with all errors: syntax, invalid values, unknown kinds or options, and duplicate ids. It is also
    an error if the list has entries, but none is usable.

    In another gateway's configuration, variables are expanded from `environ`, and includes are read from `disk`. Pass
    those two only for a file that the operator has named in a command, because they let the file's author obtain local
    secrets.
    """
    form = form or form_of(text, file)
    defaults = {name: value for name, value in (("kind", kind), ("pool", pool)) if value is not None}
    parsed = _read_toml(text, file, defaults) if form == "toml" else READERS[form](text, file)
    if isinstance(parsed, GatewayFile):
        parsed = _read_upstreams(parsed, environ, disk)
    if isinstance(parsed, NodeList):
        chosen((), blocks, file)  # this format has no blocks, so choosing one is an error
        found = parsed
    else:
        found = _validated(parsed._replace(entries=chosen(parsed.entries, blocks, file)), file, defaults)
    if found.left_out and not found.nodes:
        messages = ("nothing in it can be used as a node", *found.reasons())
        raise BadDocument(Fault(file=file, line=None, key="", message=message) for message in messages)
    nodes = [node.node() for node in found.nodes]
    faults = _duplicates(nodes, found.document)
    for number, node in enumerate(nodes):
        faults += kind_faults(node, found.document, ("nodes", number))
    if faults:
        raise BadDocument(faults)
    numbers = {node.id: number for number, node in enumerate(nodes)}
    doubts = (
        _Doubt(numbers[node.id], "labels", message, labels) for node, message, labels in label_faults(nodes)
    )
    return _with_doubts(found, doubts)


def _read_upstreams(main: GatewayFile, environ: Mapping[str, str] | None, disk: Files | None) -> Listing:
    """List the upstreams of another gateway's file and of its includes. Raises BadDocument."""
    variables = Variables(main.syntax, environ)
    files, unread = with_includes(main, disk, variables)
    if not unread and not any(file.upstreams for file in files):
        raise BadDocument.at(main.name, "lists no upstreams, and a gateway's own settings are no node")
    listing = listing_of(files, variables)
    return listing._replace(unusable=[*listing.unusable, *unread])


def _with_doubts(found: NodeList, doubts: Iterable[_Doubt]) -> NodeList:
    nodes = list(found.nodes)
    notes = list(found.notes)
    for number, key, message, labels in doubts:
        nodes[number] = nodes[number].with_trust_labels(labels)
        text = f"{message}; it is loaded as untrusted, with the label {format_labels(labels)}"
        notes.append(found.document.fault(("nodes", number, key), text))
    return replace(found, nodes=tuple(nodes), notes=tuple(notes))


def _read_toml(text: str, file: str, defaults: Mapping[str, str]) -> NodeList | GatewayFile:
    """Parse a TOML file: either `[[nodes]]` tables as in nodegate.toml, or another gateway's configuration. In
    `[[nodes]]`, an omitted field counts as set to its default, so an update resets it."""
    document = parse(text, file=file)
    entries = document.data.get("nodes")
    if entries is None and (other := gateway_file(document.data, file, document.line_of)):
        return other
    if isinstance(entries, list):
        given = [{**defaults, **entry} if isinstance(entry, dict) else entry for entry in entries]
        document = replace(document, data={**document.data, "nodes": given})
    nodes = validate(_StrictList, document).nodes
    return NodeList(nodes=tuple(map(_with_all_fields_set, nodes)), document=document)


def _with_all_fields_set(node: NodeDocument) -> NodeDocument:
    value = {name: getattr(node, name) for name in type(node).model_fields if name != "id"}
    return node.model_copy(update=value)


def _validated(listing: Listing, file: str, defaults: Mapping[str, str]) -> NodeList:
    if listing.kind is not None:
        defaults = {"kind": listing.kind, **defaults}
    faults: list[Fault] = []
    entries: list[dict[str, Any]] = []
    lines: dict[KeyPath, int] = {}
    files: dict[str | int, str] = {}
    ignored = dict.fromkeys(listing.ignored)
    unusable = list(listing.unusable)
    doubts: list[_Doubt] = []
    shared = [pair for pair in listing.shared if marks_third_party([pair])]
    for entry in listing.entries:
        nodes, others = split_by_url(entry.value)
        unusable += map(Unusable, others)
        for node in nodes:
            cells, errors = (node, {}) if isinstance(node, str) else parse_cells(node)
            value, more = fields_of(cells, adapters(), defaults.get("kind"))
            unread: dict[str, object] = dict(shared)
            if not isinstance(cells, str):
                unread |= {str(name): cell for name, cell in cells.items() if str(name) in more}
                if (repeated := repeated_trust_name(cells)) is not None:
                    errors[repeated] = "appears twice"
            key, labels = trust_labels(unread, value)
            if labels:
                doubts.append(
                    _Doubt(len(entries), key, "may mean a third party: state the node's `ownership`", labels)
                )
            faults += [
                Fault(
                    file=entry.file or file,
                    line=entry.line,
                    key=f"nodes[{len(entries)}].{name}",
                    message=message,
                )
                for name, message in errors.items()
            ]
            ignored |= dict.fromkeys(more)
            lines["nodes", len(entries)] = entry.line
            files[len(entries)] = entry.file
            entries.append({**defaults, **value})
    if faults:
        raise BadDocument(faults)
    document = _SpreadDocument(file=file, data={"nodes": entries}, lines=lines, files=files)
    if len(entries) > 1 and not any("kind" in entry for entry in entries):
        message = "no node in the list has a kind: set it for all, such as --kind iri"
        raise BadDocument([document.fault(("nodes", 0, "kind"), message)])
    found = NodeList(
        nodes=tuple(validate(_LenientList, document).nodes),
        document=document,
        ignored=tuple(ignored),
        left_out=tuple(unusable),
        notes=tuple(listing.notes),
    )
    return _with_doubts(found, doubts)


def _duplicates(nodes: Sequence[Node], document: Document) -> list[Fault]:
    """Errors for ids that an earlier node of the list already uses."""
    first: dict[str, int] = {}
    faults = []
    for number, node in enumerate(nodes):
        other = first.setdefault(node.id, number)
        if other != number:
            taken = document.fault(("nodes", other), "")
            fault = document.fault(("nodes", number, "id"), "")
            place = f"line {taken.line}" if taken.file == fault.file else f"{taken.file}:{taken.line}"
            faults.append(replace(fault, message=f"the id {node.id!r} is taken by the node in {place}"))
    return faults
