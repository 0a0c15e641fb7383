"""The tables `[node]`, `[probe]`, `[health]` and `[responses]` of a kind file, and the policy in the rest of it."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, Field, JsonValue, model_validator

from nodegate.base.documents import Document, validate
from nodegate.base.documents.lines import KeyPath
from nodegate.base.text.placeholders import HEIGHT_PLACEHOLDERS, HEX_HEIGHT, NULL, PREVIOUS, placeholders_in
from nodegate.errors import BadDocument
from nodegate.settings.checks import PathPrefix, Section

_REST_VERBS = ("get", "head", "post", "put", "patch", "delete", "options")
"""The HTTP methods that a REST kind's policy allows in general. Each route narrows them with its own list."""

_KIND_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")


def _matching(pattern: str, expected: str) -> AfterValidator:
    def check(text: str) -> str:
        if not re.fullmatch(pattern, text, re.ASCII):
            raise ValueError(f"{text[:80]!r} is not {expected}")
        return text

    return AfterValidator(check)


MethodName = Annotated[str, _matching(r"\w[\w.:-]{0,63}", "a method's name")]
UrlTemplate = Annotated[str, _matching(r'/[!"$-~]*', "a URL path such as /status?full=true")]
ResponsePath = Annotated[
    str, _matching(r"([\w-]{1,64}(\.[\w-]{1,64})*)?", "a path such as sync_info.height or blocks.0.hash")
]
ContentType = Annotated[
    str, _matching(r"[a-z]+/[a-z0-9.+-]+", "a type in lower case, such as application/json")
]
HeaderPattern = Annotated[
    str, _matching(r"[a-z0-9_-]+\*?", "a name in lower case, such as x-height or x-chain-*")
]
Label = Annotated[str, Field(min_length=1, max_length=60, pattern=r"^[^\x00-\x1f\x7f]*$")]


class Step(Section):
    """A request that a kind file describes: either a JSON-RPC `call` or an HTTP `get`. `path` locates the wanted value
    in the response."""

    call: MethodName | None = None
    params: list[JsonValue] | dict[str, JsonValue] = Field(default_factory=list)
    get: UrlTemplate | None = None
    path: ResponsePath = ""

    @model_validator(mode="after")
    def _has_one_request(self) -> Self:
        if (self.call is None) == (self.get is None):
            raise ValueError("set either call or get")
        if self.get is not None and self.params:
            raise ValueError("params belong to a call; write the arguments of get into its query")
        return self

    @property
    def name(self) -> str:
        return self.call or f"GET {self.get}"

    @property
    def placeholders(self) -> set[str]:
        return placeholders_in([self.params, self.get])

    def has_request_of(self, other: Step) -> bool:
        return (self.call, self.params, self.get) == (other.call, other.params, other.get)


class Read(Step):
    """A kind file's instructions for reading one value from a node. If `then` is set, this request's value is inserted
    into that second request, which yields the final value."""

    then: Step | None = None
    optional: bool = False


class KeepsRead(Step):
    """A kind file's instructions for testing whether a node still has one block's data.

    The node has the data if the request, or its follow-up `then`, returns a value. If `equals` is set, the value must
    equal it. The node lacks the data if a response contains one of the strings in `pruned`. If neither holds, as for an
    empty block, `otherwise` is tried.
    """

    then: Step | None = None
    otherwise: KeepsRead | None = None
    equals: str | int | None = None
    pruned: tuple[Annotated[str, Field(min_length=1, max_length=200)], ...] = Field(min_length=1)


class KeepsTable(Section):
    blocks: KeepsRead | None = None
    state: KeepsRead | None = None
    transactions: KeepsRead | None = None

    @property
    def reads(self) -> dict[str, KeepsRead]:
        """The entries that are set in the kind file's table `[probe.keeps]`, by key, such as `state`."""
        return {key: value for key, value in self if value is not None}


class NodeTable(Section):
    label: Label | None = None
    port: int | None = Field(None, ge=1, le=65535)
    unit: Annotated[str, _matching(r"[a-z]{1,20}", "a word such as block or checkpoint")] = "block"
    api_path: PathPrefix = ""
    socket_path: PathPrefix = ""
    socket_port: int | None = Field(None, ge=1, le=65535)
    path_aliases: tuple[PathPrefix, ...] = ()


class ProbeTable(Section):
    jsonrpc: Literal["1.0", "2.0"] = "2.0"
    finality_depth: int | None = Field(None, ge=0, le=1_000_000)
    first_height: int = Field(0, ge=0)
    chains: Mapping[str, Label] = Field(default_factory=dict)
    height: Read
    hash: Read | None = None
    time: Read | None = None
    chain: Read | None = None
    syncing: Read | None = None
    network_height: Read | None = None
    earliest: Read | None = None
    peers: Read | None = None
    version: Read | None = None
    finalized: Read | None = None
    hash_at: Read | None = None
    keeps: KeepsTable = Field(default_factory=KeepsTable)

    @property
    def reads(self) -> dict[str, Read]:
        """The entries of the kind file's `[probe]` table that describe a request, by key, such as `height`."""
        return {key: value for key, value in self if isinstance(value, Read)}


class HealthTable(Section):
    """The table `[health]` of a kind file, whose keys are fields of `Criteria`."""

    max_lag: int = Field(1, ge=0)
    lag_seconds: float = Field(2.0, gt=0)
    min_stall: float = Field(10.0, gt=0)
    max_stall: float | None = Field(None, gt=0)
    max_head_age: float | None = Field(None, gt=0)
    max_latency: float = Field(2.0, gt=0)
    min_peers: int | None = Field(None, ge=0)


class ResponsesTable(Section):
    """The table `[responses]` of a kind file, whose keys are fields of `Responses`."""

    statuses: tuple[Annotated[int, Field(ge=200, le=299)], ...] | None = Field(None, min_length=1)
    content_types: tuple[ContentType, ...] | None = Field(None, min_length=1)
    headers: tuple[HeaderPattern, ...] | None = None


class KindFile(Section):
    node: NodeTable = Field(default_factory=NodeTable)
    probe: ProbeTable
    health: HealthTable = Field(default_factory=HealthTable)
    responses: ResponsesTable = Field(default_factory=ResponsesTable)


def parse_kind_file(kind: str, document: Document) -> KindFile:
    """Parse and validate a kind file's tables `[node]`, `[probe]`, `[health]` and `[responses]`. The rest of the file
    is its policy, and is not checked here. Raises BadDocument with all errors."""
    if not _KIND_NAME.fullmatch(kind):
        message = (
            "the file's name is the kind: use up to 32 lower-case letters, digits, _ and -, a letter first"
        )
        raise BadDocument.at(document.file, message)
    tables = {key: value for key, value in document.data.items() if key in KindFile.model_fields}
    parsed = validate(KindFile, replace(document, data=tables))
    faults = [*_placeholder_faults(parsed.probe), *_dependency_faults(parsed)]
    if document.data.get("kind", kind) != kind:
        faults.append((("kind",), f"the file's name makes this the kind {kind!r}; remove the key"))
    if faults:
        raise BadDocument(document.fault(key, message) for key, message in faults)
    return parsed


def _placeholder_faults(probe: ProbeTable) -> Iterator[tuple[KeyPath, str]]:
    reads: dict[KeyPath, Read | KeepsRead] = {("probe", key): read for key, read in probe.reads.items()}
    for name, first in probe.keeps.reads.items():
        key: KeyPath = ("probe", "keeps", name)
        each: KeepsRead | None = first
        while each is not None:
            reads[key] = each
            key, each = (*key, "otherwise"), each.otherwise
    for key, read in reads.items():
        allowed = {NULL}
        needs_height = key[1] in {"hash_at", "keeps"}
        if needs_height:
            allowed |= HEIGHT_PLACEHOLDERS
        unknown = read.placeholders - allowed
        if read.then is not None:
            unknown |= read.then.placeholders - allowed - {PREVIOUS}
        if unknown:
            known = f"{', '.join(sorted(allowed))}, and {PREVIOUS} in `then`"
            yield key, f"{min(unknown)} is not a placeholder here; known: {known}"
        elif needs_height and not read.placeholders & HEIGHT_PLACEHOLDERS:
            yield key, f"the request needs one of {', '.join(sorted(HEIGHT_PLACEHOLDERS))}"
        elif read.then is not None and not read.then.placeholders - {NULL}:
            yield (*key, "then"), f"the request needs {PREVIOUS}"


def _dependency_faults(file: KindFile) -> Iterator[tuple[KeyPath, str]]:
    """Yield a key path and an error message for each key of a kind file that contradicts another key, or has no effect
    without one."""
    probe = file.probe
    for key in ("height", "hash_at"):
        if key in probe.reads and probe.reads[key].optional:
            yield ("probe", key, "optional"), f"{key} cannot be optional"
    if probe.hash is not None and not probe.hash.has_request_of(probe.height):
        message = "must have the request of probe.height, or the two may belong to different blocks"
        yield ("probe", "hash"), message
    for key in ("finalized", "finality_depth"):
        if getattr(probe, key) is not None and probe.hash_at is None:
            yield ("probe", key), "needs probe.hash_at"
    if probe.earliest is not None and probe.keeps.blocks is not None:
        yield ("probe", "keeps", "blocks"), "probe.earliest reads that already; remove one of the two"
    if file.node.socket_port is not None and file.node.port is None:
        yield ("node", "socket_port"), "needs node.port"
    for criterion, key in (("min_peers", "peers"), ("max_head_age", "time")):
        if getattr(file.health, criterion) is not None and key not in probe.reads:
            yield ("health", criterion), f"needs probe.{key}"


def policy_of(kind: str, probe: ProbeTable, document: Document) -> Document:
    """Extract the default policy from a kind file. Settings that its `[probe]` table implies, such as how to request
    the head, are added unless the file sets them."""
    data = {key: value for key, value in document.data.items() if key not in KindFile.model_fields}
    data = {"form": "jsonrpc", **data, "kind": kind}
    tables = {}
    if data["form"] == "jsonrpc":
        tables = {"chain": _chain_rules(probe), "monotonic": _monotonic_rules(probe)}
    elif data["form"] == "rest":
        tables = {"head": {"http": list(_REST_VERBS)}}
    for name, derived in tables.items():
        own = data.get(name, {})
        if derived and isinstance(own, dict):
            data[name] = derived | own
    return replace(document, data=data)


def _chain_rules(probe: ProbeTable) -> dict[str, Any]:
    read = probe.hash_at
    is_hex = read is not None and HEX_HEIGHT in read.placeholders
    rules: dict[str, Any] = {"heights": "hex" if is_hex else "decimal"}
    if read is not None and read.call is not None and read.then is None:
        rules["block_request"] = {"method": read.call, "params": read.params, "hash": read.path}
    return rules


def _monotonic_rules(probe: ProbeTable) -> dict[str, Any]:
    """Derive the policy's `[monotonic]` table, which tells HAProxy how to ask a node for its height. It is empty unless
    the probe reads the height with one call without arguments, because HAProxy can send only such a call."""
    read = probe.height
    if read.call is None or read.params or read.then is not None:
        return {}
    rules: dict[str, Any] = {"ask": [read.call], "height": _scanned_fields(read.path)}
    if probe.hash is not None and probe.hash.then is None:
        rules["hash"] = _scanned_fields(probe.hash.path)
    return rules


def _scanned_fields(path: str) -> str:
    """Remove the list indexes from a response path: `blocks.0.hash` becomes `blocks.hash`. The guard needs this form,
    because it scans a response for each field name in turn."""
    return ".".join(name for name in path.split(".") if not name.isdecimal()) or "result"
