"""The node document: validation, creation and updates, and the record that registries store."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from ipaddress import ip_address
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, ConfigDict, Field, ValidationError, field_validator

from nodegate.base.documents import Document, faults_of, validate
from nodegate.base.documents.lines import KeyPath
from nodegate.base.memo import Memo
from nodegate.base.plugins import unknown_kind_message
from nodegate.errors import BadDocument, Fault, Malformed
from nodegate.kinds import adapters, option_faults
from nodegate.model import Intent, Node, Ownership, Provider, Source, provider_of
from nodegate.nodes.records.strictjson import strict_json
from nodegate.settings.checks import Name, Scalar
from nodegate.settings.labels import MAX_LABELS, checked_labels
from nodegate.settings.nodes import KEY, NodeSettings, ProviderSettings
from nodegate.settings.ownership import parse_ownership
from nodegate.settings.sections import Settings

# An update of a node repeats the checks of its kind only if it changes one of these fields. A node with an option that
# is no longer valid can thus still be drained.
_KIND_FIELDS = frozenset({"kind", "url", "options"})


def _checked_ip(text: str) -> str:
    """Validate and normalise an IP address; zones are not allowed."""
    try:
        address = ip_address(text)
    except ValueError as error:
        raise ValueError(f"{text!r} is not an IP address") from error
    if getattr(address, "scope_id", None) is not None:
        raise ValueError(f"{text!r} has a zone")
    return str(address)


IpAddress = Annotated[str, AfterValidator(_checked_ip)]


class NodeDocument(NodeSettings):
    """A node as operators write it: the fields of nodegate.toml, plus those that only commands set."""

    model_config = ConfigDict(strict=True)

    intent: Annotated[Intent, Field(strict=False)] = Field(
        Intent.SERVE, description="serve, drain (no new requests), or remove (drain, then forget)"
    )
    address: IpAddress | None = Field(None, description="the only IP address that may serve; null: any")

    @field_validator("options")
    @classmethod
    def _is_text(cls, options: Mapping[str, Scalar]) -> Mapping[str, Scalar]:
        """Reject lone surrogates: JSON can encode them, but no file, log or terminal can show them."""
        for text in (text for pair in options.items() for text in pair if isinstance(text, str)):
            if any("\ud800" <= character <= "\udfff" for character in text):
                raise ValueError(f"{text!r} is not text")
        return options

    def node(self, **others: Any) -> Node:
        """Build a Node from this document. `others` are Node fields that a document does not have, such as
        `version`."""
        return _node(self, **others)

    def with_trust_labels(self, labels: Mapping[str, str]) -> NodeDocument:
        """Return a copy with `labels` added, which mark the node as a third party's. If the node would then have more
        than `MAX_LABELS` labels, mark it by setting its ownership to `third-party` instead."""
        merged = {**self.labels, **labels}
        if len(merged) > MAX_LABELS:
            return self.model_copy(update={"ownership": Ownership.THIRD_PARTY})
        return self.model_copy(update={"labels": checked_labels(merged)})


class TextNodeDocument(NodeDocument):
    """A node as other programs write it: any value may be a string."""

    model_config = ConfigDict(strict=False, coerce_numbers_to_str=True)

    @field_validator("ownership", mode="before")
    @classmethod
    def _in_any_spelling(cls, value: object) -> Ownership | None:
        return None if value is None else parse_ownership(str(value))


_NODE_FIELDS = tuple(each.name for each in fields(Node))
FIELDS = tuple(name for name in _NODE_FIELDS if name in NodeDocument.model_fields)
"""The fields that an operator can set, in display order."""
_RARE_FIELDS: Mapping[str, object] = {
    "address": None,
    "tier": 1,
    "ownership": None,
    "provider": None,
    "labels": {},
    "headers": {},
    "key": None,
}
"""Fields that most nodes do not set, with their defaults. Records and exports leave out one that has its default."""


def _node(given: NodeSettings, **others: Any) -> Node:
    values = {name: getattr(given, name) for name in _NODE_FIELDS if name in type(given).model_fields}
    provider = None if given.provider is None else provider_of(given.provider.model_dump())
    return Node(**values | {"id": given.node_id, "provider": provider} | others)


def document_of(node: Node) -> dict[str, Any]:
    document = {name: getattr(node, name) for name in FIELDS}
    document |= {name: dict(document[name]) for name in ("labels", "options", "headers")}
    document["intent"] = node.intent.value
    if node.ownership is not None:
        document["ownership"] = node.ownership.value
    if node.provider is not None:
        document["provider"] = _provider_document(node.provider)
    return {
        name: value
        for name, value in document.items()
        if name not in _RARE_FIELDS or value != _RARE_FIELDS[name]
    }


def portable(node: Node) -> Node:
    """Prepare a node for export: if a third party runs it, set its `ownership` explicitly. Other fields may imply that
    ownership, such as the owner label, but not every export format or discovery source preserves them."""
    if node.is_third_party:
        return replace(node, ownership=Ownership.THIRD_PARTY)
    return node


def _provider_document(provider: Provider) -> dict[str, Any]:
    return ProviderSettings(**asdict(provider)).model_dump(mode="json", exclude_defaults=True)


def new_node(
    fields: Mapping[str, object],
    *,
    file: str = "node",
    model: type[NodeDocument] = NodeDocument,
) -> Node:
    """Validate `fields` against `model` and build the node. Raises BadDocument with all errors, located in `file`."""
    document = Document(file=file, data=dict(fields), lines={})
    node = validate(model, document).node()
    if faults := kind_faults(node, document):
        raise BadDocument(faults)
    return node


def revise(node: Node, changes: Mapping[str, object]) -> Node:
    """Return `node` with the fields in `changes` replaced. `options` is replaced as a whole, not merged. The node's
    source and version stay.

    A third party's node becomes trusted only if `changes` explicitly gives another ownership. Raises BadDocument for
    invalid values, or for a change of the id.
    """
    before = document_of(node)
    if "url" in changes:
        before.pop("address", None)  # the pinned address belonged to the old URL
        if KEY not in str(changes["url"]) and KEY not in str(changes.get("headers", node.headers)):
            before.pop("key", None)
    document = Document(file="node", data={**before, **changes}, lines={})
    if changes.get("id", node.id) != node.id:
        message = f"cannot be changed; it is {node.id!r}. Add a new node instead"
        raise BadDocument([document.fault(("id",), message)])
    revised = validate(NodeDocument, document).node(source=node.source, version=node.version)
    if node.is_third_party and revised.ownership is None and not revised.is_third_party:
        if node.ownership is not None:
            message = "without it, this third party's node would be trusted; if you mean that, set it to own"
            raise BadDocument([document.fault(("ownership",), message)])
        revised = replace(revised, ownership=Ownership.THIRD_PARTY)
    if revised.key == node.key:
        revised = replace(revised, secret=node.secret)
    if "intent" not in changes:
        revised = replace(revised, by_owner=node.by_owner)
    checked = _KIND_FIELDS & changes.keys()
    if checked and (faults := kind_faults(revised, document)):
        raise BadDocument(faults)
    return revised


def kind_faults(node: Node, document: Document, key: KeyPath = ()) -> list[Fault]:
    """Check that the node's kind exists and accepts the node's options, and return the errors. `key` is the node's path
    in `document`, which gives the errors their location."""
    adapter = adapters().get(node.kind)
    if adapter is None:
        return [document.fault((*key, "kind"), unknown_kind_message(node.kind, adapters()))]
    try:
        messages = option_faults(adapter, node)
    except Malformed:
        return []  # the options cannot be checked now; the node's probes will report this error
    faults = []
    for message in messages:
        if option := _option_named_first(message, node.options):
            detail = message[len(option) :].lstrip(" :")
            faults.append(document.fault((*key, "options", option), detail))
        else:
            faults.append(document.fault((*key, "options"), message))
    return faults


def declared_nodes(settings: Settings, document: Document | None = None) -> tuple[Node, ...]:
    """Build the nodes that the `[[nodes]]` tables of nodegate.toml declare. Raises BadDocument for unknown kinds and
    options; the errors have line numbers if `document` is given."""
    origin = document or Document(file="nodegate.toml", data={}, lines={})
    nodes = tuple(_node(declared, source=Source.FILE) for declared in settings.nodes)
    faults = [
        fault for number, node in enumerate(nodes) for fault in kind_faults(node, origin, ("nodes", number))
    ]
    if faults:
        raise BadDocument(faults)
    return nodes


def _option_named_first(message: str, options: Iterable[str]) -> str:
    """The name of the option that an error `message` is about: the longest of `options` that the message starts with,
    or else the message's first word. Returns "" if that word cannot be an option's name."""
    declared = [
        name for name in options if name and re.match(rf"{re.escape(name)}(?![A-Za-z0-9_-])", message)
    ]
    if declared:
        return max(declared, key=len)
    first = re.match(r"[a-z][a-z0-9_]*(?=[: ])", message)
    return first.group() if first else ""


RECORD_FORMAT = 1
"""Version of the stored record; any other version is an error."""


class _NodeRecord(NodeDocument):
    """A node as a registry stores it."""

    format: Literal[1]
    id: Name
    source: Annotated[Source, Field(strict=False)]
    by_owner: bool = False
    agent: object = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredNode:
    """A node with the rest of its record. Only Consul's records have an `agent`, which names the Consul agent on which
    the node's service is registered."""

    node: Node
    agent: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Records:
    """A registry's records by node id: the valid ones (`stored`), and an error message for each other (`faults`)."""

    stored: Mapping[str, StoredNode] = field(default_factory=dict)
    faults: Mapping[str, str] = field(default_factory=dict)

    @property
    def nodes(self) -> tuple[Node, ...]:
        return tuple(one.node for one in self.stored.values())


def write_record(node: Node, agent: str | None = None) -> str:
    """Serialise as JSON, without the version. Raises BadDocument for what `read_record` would reject."""
    record = {"format": RECORD_FORMAT, **document_of(node), "source": node.source.value}
    if node.by_owner:
        record["by_owner"] = True
    if agent is not None:
        record["agent"] = agent
    validate(_NodeRecord, Document(file=f"node {node.id!r}", data=record, lines={}))
    return json.dumps(record, ensure_ascii=True, allow_nan=False, separators=(",", ":"))


def read_record(text: str | bytes, *, node_id: str, version: int) -> Node:
    return read_stored(text, node_id=node_id, version=version).node


def read_stored(text: str | bytes, *, node_id: str, version: int) -> StoredNode:
    """Parse a record. Raises Malformed, naming the node and its invalid fields."""
    name = f"record of node {node_id!r} (version {version})"
    try:
        data = strict_json(text)
    except ValueError as error:
        raise Malformed(f"{name}: {error}") from error
    if not isinstance(data, dict):
        raise Malformed(f"{name}: not a JSON object")
    if isinstance(data.get("format"), int) and data["format"] > RECORD_FORMAT:
        raise Malformed(
            f"{name}: written by a newer nodegate (format {data['format']}, this one knows {RECORD_FORMAT})"
        )
    try:
        record = _NodeRecord.model_validate(data)
    except ValidationError as error:
        found = faults_of(error, Document(file="", data=data, lines={}))
        details = "; ".join(
            f"{fault.key}: {fault.message}" if fault.key else fault.message for fault in found
        )
        raise Malformed(f"{name}: {details}") from error
    if record.id != node_id:
        raise Malformed(f"{name}: id: it says {record.id!r}")
    return StoredNode(node=record.node(version=version), agent=str(record.agent))


def read_records(
    records: Mapping[str, tuple[str | bytes, int]], memo: Memo[str, StoredNode | str]
) -> Records:
    """Parse stored records, given as JSON and version by node id."""

    def read(node_id: str, text: str | bytes, version: int) -> StoredNode | str:
        try:
            return read_stored(text, node_id=node_id, version=version)
        except Malformed as error:
            return str(error)

    found = memo.renew({node_id: (node_id, *record) for node_id, record in records.items()}, read).items()
    return Records(
        stored={node_id: one for node_id, one in found if isinstance(one, StoredNode)},
        faults={node_id: one for node_id, one in found if isinstance(one, str)},
    )


def conflict_message(node_id: str, found: int, expected: int) -> str:
    """Explain a version mismatch; version 0 means that the record does not exist."""
    if not found:
        return f"node {node_id!r} was deleted meanwhile (it had version {expected})"
    if not expected:
        return f"there is a node {node_id!r} already (version {found})"
    return f"node {node_id!r} was changed meanwhile (version {found}, not {expected}); read it again"
