"""Parsers for lists of nodes or URLs: JSON and YAML, bare or wrapped in an object; CSV with a header row; and the
`server` lines of HAProxy and nginx configurations."""

from __future__ import annotations

import csv
import json
import re
import shlex
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Any

import yaml

from nodegate.base.documents.lines import KeyPath, explain_json_error, field_spans, skip_separators, spans
from nodegate.base.net.addresses import bracketed
from nodegate.errors import BadDocument
from nodegate.model import Intent
from nodegate.nodes.records.lists.blocks import with_websockets
from nodegate.nodes.records.lists.fields import (
    BACKUP_TIER,
    Entry,
    Listing,
    Unusable,
    fields_of,
    repeated_trust_name,
    url_of,
)
from nodegate.nodes.records.lists.gateways import GatewayFile, gateway_file
from nodegate.nodes.records.strictjson import strict_json
from nodegate.settings.ownership import suggests_third_party

try:
    from yaml import CSafeLoader as _Fastest
except ImportError:  # built without libyaml
    from yaml import SafeLoader as _Fastest  # type: ignore[assignment]

_LIST_KEYS = ("nodes", "data", "result", "results", "items", "servers")
"""Keys under which an object may hold the list; the first is nodegate's own."""

MAX_ALIAS_VALUES = 1_000_000
"""Limits what YAML aliases may add: a few lines of them can expand beyond the available memory."""


# eRPC expands environment variables before it parses its file, so the file may not be valid YAML: `{chainId: ${ID}}`.
# To parse it anyway, the braces of each `${NAME}` are temporarily replaced by two private-use Unicode characters.
_BRACED_VARIABLE = re.compile(r"\$\{(\w+)\}")
_HIDDEN_BRACES = "$\ue000\\1\ue001"
_HIDDEN_VARIABLE = re.compile("\\$\ue000(\\w+)\ue001")

_TEMPLATE_LINE = re.compile(r"^[ \t]*\{[{%]", re.MULTILINE)


def read_json(text: str, file: str) -> Listing | GatewayFile:
    """Parse a JSON list of nodes, or another gateway's file. Raises BadDocument."""
    try:
        data = strict_json(text)
    except json.JSONDecodeError as error:
        raise BadDocument.at(
            file, f"not valid JSON: {explain_json_error(error)}", line=error.lineno
        ) from error
    except ValueError as error:
        raise BadDocument.at(file, f"not valid JSON: {error}") from error

    def lines(name: str | None) -> list[int]:
        begin = skip_separators(text, 0)
        if name is not None:
            begin = field_spans(text, begin)[name][0]
        return [text.count("\n", 0, start) + 1 for start, _ in spans(text, begin)]

    def line_of(path: KeyPath) -> int:
        begin = skip_separators(text, 0)
        for step in path:
            begin, _ = spans(text, begin)[step] if isinstance(step, int) else field_spans(text, begin)[step]
        return text.count("\n", 0, begin) + 1

    return _gateway_file(data, file, line_of) or _listing(data, file, lines)


def read_yaml(text: str, file: str) -> Listing | GatewayFile:
    """Parse a YAML list of nodes, or another gateway's file. Raises BadDocument."""
    root, data = _parse_yaml(text, file)
    if root is None:
        return Listing(())

    def lines(name: str | None) -> list[int]:
        path = () if name is None else (name,)
        return [item.start_mark.line + 1 for item in _node_at(root, path).value]

    return _gateway_file(data, file, partial(_line_of, root)) or _listing(data, file, lines)


def read_included(text: str, file: str) -> GatewayFile | None:
    """Parse a YAML file that a gateway's file includes; None if it has no gateway's settings. Raises BadDocument."""
    root, data = _parse_yaml(text, file)
    return None if root is None else _gateway_file(data, file, partial(_line_of, root))


def _parse_yaml(text: str, file: str) -> tuple[yaml.Node | None, object]:
    """Parse YAML into its root node, which has the line numbers, and its data. Raises BadDocument."""
    try:
        loader = _Loader(_BRACED_VARIABLE.sub(_HIDDEN_BRACES, text))
        root = loader.get_single_node()
        if root is None:
            return None, None
        if _count_values(root, {}) > MAX_ALIAS_VALUES + len(text):
            raise ValueError("its aliases expand to too many values")
        return root, loader.construct_document(root)
    except yaml.MarkedYAMLError as error:
        line = None if error.problem_mark is None else error.problem_mark.line + 1
        hint = "; it seems to be a template, so render it first" if _TEMPLATE_LINE.search(text) else ""
        raise BadDocument.at(file, f"not valid YAML: {error.problem}{hint}", line=line) from error
    except (yaml.YAMLError, RecursionError, ValueError) as error:
        raise BadDocument.at(
            file, f"not valid YAML: {' '.join(str(error).split()) or 'nested too deeply'}"
        ) from error


def _line_of(root: yaml.Node, path: KeyPath) -> int:
    return _node_at(root, path).start_mark.line + 1


def _gateway_file(data: object, file: str, line_of: Callable[[KeyPath], int]) -> GatewayFile | None:
    if not isinstance(data, dict) or any(name in data for name in ("url", *_LIST_KEYS)):
        return None
    return gateway_file(data, file, line_of)


def _node_at(node: yaml.Node, path: KeyPath) -> yaml.Node:
    for step in path:
        if isinstance(node, yaml.SequenceNode):
            node = node.value[step]
        else:
            node = next((value for key, value in node.value if key.value == step), node)
    return node


def _count_values(node: yaml.Node, known: dict[int, int]) -> int:
    """Count the values below a YAML node, with aliases expanded."""
    if id(node) not in known:
        known[id(node)] = 1  # ends the recursion if the node contains itself
        parts = chain.from_iterable(node.value) if isinstance(node, yaml.MappingNode) else node.value
        if isinstance(node, yaml.CollectionNode):
            known[id(node)] += sum(_count_values(part, known) for part in parts)
    return known[id(node)]


def _listing(data: object, file: str, lines: Callable[[str | None], list[int]]) -> Listing:
    """Extract the node list from parsed JSON or YAML `data`. The callback `lines` returns the line numbers of the
    list's items; it gets the key that holds the list, or None if the document itself is the list."""
    name: str | None = None
    ignored: tuple[str, ...] = ()
    shared: list[tuple[str, str]] = []
    if isinstance(data, dict):
        name = next((name for name in _LIST_KEYS if isinstance(data.get(name), list)), None)
        if name is None and "nodes" not in data and "url" in fields_of(data)[0]:
            return Listing([Entry(data, 1)])
        if name is None:
            problem = "should be a list" if "nodes" in data else "is missing"
            raise BadDocument.at(file, problem, key="nodes")
        ignored = tuple(str(other) for other in data if other != name)
        shared = [(str(key), str(value)) for key, value in data.items() if isinstance(value, str | bool)]
        data = data[name]
    if not isinstance(data, list):
        raise BadDocument.at(file, 'write a list of nodes, or one object: {"nodes": [{"url": …, "kind": …}]}')
    entries = []
    for number, (value, line) in enumerate(zip(data, lines(name), strict=True)):
        if not isinstance(value, dict | str):
            raise BadDocument.at(
                file,
                f"should be a node or its URL, not {json.dumps(value, default=str)[:80]}",
                line=line,
                key=f"nodes[{number}]",
            )
        entries.append(Entry(value, line))
    return Listing(entries, ignored, shared=shared)


class _Loader(_Fastest):
    """Resolves scalars as YAML 1.2 does (in 1.1, `no` is false and 1:30 a number), and rejects duplicate keys."""

    def construct_scalar(self, node: yaml.ScalarNode | yaml.MappingNode) -> str:
        return _HIDDEN_VARIABLE.sub(r"${\1}", str(super().construct_scalar(node)))

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Hashable, Any]:
        """Reject duplicate keys, of which PyYAML would keep the last."""
        names = [key.value for key, _ in node.value]
        for number, (key, _) in enumerate(node.value):
            if isinstance(key, yaml.ScalarNode) and key.value in names[:number]:
                raise yaml.constructor.ConstructorError(
                    None, None, f"the key {key.value!r} appears twice", key.start_mark
                )
        return super().construct_mapping(node, deep)


_Loader.yaml_implicit_resolvers = {}
for _tag, _words, _first in (
    ("bool", r"true|True|TRUE|false|False|FALSE", "tTfF"),
    ("int", r"-?(?:0|[1-9][0-9]*)", "-0123456789"),
    ("float", r"-?[0-9]+\.[0-9]+", "-0123456789"),
    ("null", r"~|null|Null|NULL|", ["~", "n", "N", ""]),
    ("merge", r"<<", "<"),
):
    _Loader.add_implicit_resolver(f"tag:yaml.org,2002:{_tag}", re.compile(rf"^(?:{_words})$"), list(_first))


DELIMITERS = (",", ";", "\t", "|")


def read_table(text: str, file: str) -> Listing:
    """Parse CSV. Raises BadDocument unless a header names an address column."""
    lines = text.split("\n")
    delimiter, header = _header(lines)
    rows = [(number, cells) for number, cells in _rows(lines, delimiter, file) if any(cells)]
    if header is None:
        if rows and all("://" in cells[0] and not any(cells[1:]) for _, cells in rows):
            return Listing([Entry(cells[0], number) for number, cells in rows])
        raise BadDocument.at(
            file, "there is no header: name the columns in the first line, such as url,kind,weight", line=1
        )
    names = None
    entries = []
    for number, cells in rows:
        if number == header:
            names = cells
            if (repeated := repeated_trust_name(names)) is not None:
                raise BadDocument.at(file, "this column appears twice", line=number, key=repeated)
        elif names is not None:
            if len(cells) > len(names) and any(cells[len(names) :]):
                raise BadDocument.at(
                    file,
                    f"{len(cells)} values, and the header in line {header} names {len(names)}",
                    line=number,
                )
            entries.append(Entry(_named_cells(names, cells), number))
    return Listing(entries)


def _named_cells(names: list[str], cells: list[str]) -> dict[str, str]:
    """Map a CSV row's cells to their column names. A cell in a column without a name is dropped, unless its text
    suggests that a third party runs the node."""
    return {
        name or f"column {number}": cell
        for number, (name, cell) in enumerate(zip(names, cells, strict=False), start=1)
        if name or suggests_third_party("", cell)
    }


def has_header(text: str) -> bool:
    return _header(text.split("\n"))[1] is not None


def _header(lines: list[str]) -> tuple[str, int | None]:
    """Find the delimiter and the header's line number; there may be title lines above it."""
    for number, line in enumerate(lines[:20], start=1):
        for delimiter in DELIMITERS:
            cells = [cell.strip('" ') for cell in line.split(delimiter)]
            # The line is the header if it names a column for the node's address. To test that, fill every column with a
            # dummy address, and see whether such a row yields a URL.
            if "url" in fields_of(dict.fromkeys(cells, "192.0.2.1:1"))[0]:
                return delimiter, number
    return ",", None


def _rows(lines: list[str], delimiter: str, file: str) -> Iterator[tuple[int, list[str]]]:
    """Each row with the number of its first line."""
    reader = csv.reader(
        (f"{line}\n" for line in lines), delimiter=delimiter, skipinitialspace=True, strict=True
    )
    number = 1
    try:
        for cells in reader:
            yield number, [cell.strip() for cell in cells]
            number = reader.line_num + 1
    except csv.Error as error:
        raise BadDocument.at(file, f"not a table: {error}", line=number) from error


_NGINX_NOISE = re.compile(r"""#.*|(["'])(?:([\w.:=\[\]-]+)|(?:\\.|[^\\\n])*?)\1""")
"""A comment or quoted text, which may contain braces and semicolons. The second group has a quoted plain word."""
_NGINX_SIGN = re.compile(
    r"(?:^|[;{}])[ \t]*(?:server[ \t][^;{}\n]+;|upstream\s+[^\s;{}]+\s*\{)", re.MULTILINE
)
_NGINX = re.compile(
    r"(?<![^;{}\n])[ \t]*(?:upstream\s+([^\s;{}]+)\s*\{|server\s+((?:\$\{\w+\}|[^;{}])+);|\})"
)
"""The start of an upstream, a `server` directive, or the end of a block."""
_HAPROXY = re.compile(
    r"\s*(default-server|server|server-template|backend|listen|frontend|defaults|peers|ring)\s"
)


def has_servers(text: str) -> bool:
    return any(re.match(r"\s*server\s+\S+\s+\S", line) for line in text.split("\n")) or bool(
        _NGINX_SIGN.search(_NGINX_NOISE.sub(r"\2", text))
    )


def read_servers(text: str, file: str) -> Listing:
    """Parse the `server` lines of an HAProxy or nginx configuration as nodes. Parameters that match no node field are
    named in the result's `ignored`. Raises BadDocument."""
    code = _NGINX_NOISE.sub(r"\2", text)
    listing = _nginx(code) if _NGINX_SIGN.search(code) else _haproxy(text, file)
    entries = with_websockets(listing.entries)
    servers = [(entry, entry.value) for entry in entries if isinstance(entry.value, dict)]
    names = Counter(fields.get("id") for _, fields in servers)
    has_weights = any("weight" in fields for _, fields in servers)
    for entry, fields in servers:
        if "id" in fields and names[fields["id"]] > 1:  # HAProxy's names are unique only within a backend
            fields["id"] = "-".join((*entry.blocks, fields["id"]))
        if has_weights:
            # Some servers have a weight, so give the others the weight 1, the default in HAProxy and nginx. With
            # nodegate's default of 100 they would outweigh the weighted ones.
            fields.setdefault("weight", 1)
    return listing._replace(entries=entries)


def _nginx(code: str) -> Listing:
    entries: list[Entry] = []
    ignored: dict[str, None] = {}
    blocks: tuple[str, ...] = ()
    for found in _NGINX.finditer(code):
        if not (found[2] or "").strip():
            blocks = (found[1],) if found[1] else ()
            continue
        address, *words = found[2].split()
        params = dict(word.partition("=")[::2] for word in words)
        value: dict[str, object] = {"url": f"http://{address}"}
        if "weight" in params:
            value["weight"] = params.pop("weight")
        if "max_conns" in params:
            value["maxconn"] = params.pop("max_conns")
        if params.pop("down", None) is not None:
            value["intent"] = Intent.DRAIN.value
        if params.pop("backup", None) is not None:
            value["tier"] = BACKUP_TIER
        ignored |= dict.fromkeys(params)
        entries.append(Entry(value, code.count("\n", 0, found.start(2)) + 1, blocks=blocks))
    return Listing(entries, ignored)


def _haproxy(text: str, file: str) -> Listing:
    entries: list[Entry] = []
    ignored: dict[str, None] = {}
    section = ""
    blocks: tuple[str, ...] = ()
    templates: list[Unusable] = []
    shared: list[str] = []  # `default-server` parameters of this section and of `defaults`
    defaults: list[str] = []
    for number, line in enumerate(text.split("\n"), start=1):
        if not _HAPROXY.match(f"{line} "):
            continue
        try:
            first, *words = shlex.split(line, comments=True)
        except ValueError as error:
            raise BadDocument.at(file, f"not a valid HAProxy line: {error}", line=number) from error
        if first == "default-server":
            shared += words
        elif first == "server-template":
            templates.append(
                Unusable(f"the server-template in line {number}", "names in DNS need a dns:// source")
            )
        elif first != "server":
            if section == "defaults":
                defaults = shared
            section, blocks = first, tuple(words[:1])
            shared = [] if first == "defaults" else list(defaults)
        elif len(words) > 1 and section not in {"peers", "ring"}:
            value, more = _server(words[1], [*shared, *words[2:]])
            ignored |= dict.fromkeys(more)
            entries.append(Entry({"id": words[0], **value}, number, blocks=blocks))
    return Listing(entries, ignored, templates)


def _server(address: str, words: Iterable[str]) -> tuple[dict[str, object], list[str]]:
    """Parse a server's address and parameters into node fields and ignored keywords."""
    value: dict[str, object] = {}
    ignored: list[str] = []
    secure = False
    remaining = iter(words)
    for word in remaining:
        if word in {"weight", "maxconn"}:
            value[word] = next(remaining, "")
        elif word == "ssl":
            secure = True
        elif word == "verify":
            value["tls_verify"] = next(remaining, "") != "none"
        elif word == "disabled":
            value["intent"] = Intent.DRAIN.value
        elif word == "backup":
            value["tier"] = BACKUP_TIER
        elif re.fullmatch(r"[a-z][a-z-]*", word):
            ignored.append(word)
    return {"url": url_of(_bracketed(address), secure=secure), **value}, ignored


def _bracketed(address: str) -> str:
    """Convert an HAProxy server address to `HOST:PORT`, with brackets around an IPv6 host. HAProxy needs no brackets:
    it takes whatever follows the last colon as the port."""
    host, colon, port = re.sub(r"^(?:ipv[46]|tcp[46]?)@", "", address).rpartition(":")
    if not colon:
        return address
    return f"{bracketed(host)}:{port}"
