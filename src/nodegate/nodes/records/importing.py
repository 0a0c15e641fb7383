"""Plans the import of a node list, and formats lists for `nodes export`. Pure.

`json` has every field, `toml` the tables of nodegate.toml, and `plain` only a `KIND URL` line per node, with the
ownership and owner of a third party."""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Literal, get_args
from urllib.parse import quote

import tomlkit

from nodegate.base.documents import Document
from nodegate.base.net.addresses import without_final_slash
from nodegate.errors import BadDocument, Fault
from nodegate.model import OWNER_LABEL, Intent, Inventory, Node, Ownership, Source
from nodegate.model.trust import owner_of
from nodegate.nodes.records.node import (
    FIELDS,
    NodeDocument,
    document_of,
    kind_faults,
    portable,
    revise,
)
from nodegate.nodes.records.pools import conflicts
from nodegate.settings.ownership import IN_DOUBT, label_faults
from nodegate.settings.sections import Settings

_DECLARED = {
    Source.FILE: "nodegate.toml declares this node",
    Source.SERVICE: "others registered this node in Consul",
    Source.DISCOVERED: "a source of nodegate.toml lists this node",
}


class ImportStatus(StrEnum):
    """The outcome of importing one node."""

    ADDED = "added"
    UPDATED = "updated"
    UNCHANGED = "unchanged"
    DIFFERS = "differs"  # exists with other values, and is not updated


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportStep:
    """The planned import of one node. `node` is its state afterwards, `former` its state before (None if it is new),
    and `changes` names the fields that differ."""

    outcome: ImportStatus
    node: Node
    former: Node | None = None
    changes: tuple[str, ...] = ()

    @property
    def writes(self) -> bool:
        return self.outcome in {ImportStatus.ADDED, ImportStatus.UPDATED}


def import_steps(
    nodes: Sequence[NodeDocument],
    inventory: Inventory,
    settings: Settings,
    *,
    update: bool,
    suspended: Container[str] = (),
) -> tuple[ImportStep, ...]:
    """Plan the import of `nodes`, with one step for each, in order. Existing nodes are changed only with `update`.

    A node is matched to an existing one by its id, or by its URL if it has no id. Fields that it omits keep their
    values. The nodes of `suspended` owners are drained.

    Raises BadDocument with the errors of all invalid nodes, each with a path such as `nodes[3].kind`.
    """
    by_id = {node.id: node for node in inventory.nodes}
    by_url = {without_final_slash(node.url): node for node in inventory.nodes}
    document = Document(file="list", data={}, lines={})
    steps: list[ImportStep] = []
    faults: list[Fault] = []
    for number, given in enumerate(_with_corrected_labels(nodes, inventory)):
        node = given.node()
        known = by_id.get(node.id)
        if known is None and given.id is None:
            known = by_url.get(without_final_slash(node.url))
        if known is None:
            faults += kind_faults(node, document, ("nodes", number))
            if node.intent is Intent.SERVE and _is_suspended(node, suspended):
                node = replace(node, intent=Intent.DRAIN)
            steps.append(ImportStep(outcome=ImportStatus.ADDED, node=node))
            continue
        try:
            steps.append(_update_step(known, given, update=update, suspended=_is_suspended(known, suspended)))
        except BadDocument as error:
            faults += [_at(number, fault) for fault in error.faults]
            steps.append(ImportStep(outcome=ImportStatus.UNCHANGED, node=known))
    faults += _pool_conflicts(steps, inventory, settings)
    if faults:
        raise BadDocument(faults)
    return tuple(steps)


def _is_suspended(node: Node, owners: Container[str]) -> bool:
    return node.is_third_party and owner_of(node) in owners


def _keeping_trust(known: Node, listed: Node, *, suspended: bool) -> Node:
    """Return the imported (`listed`) version of a third party's node, with the ownership and owner of the existing
    (`known`) version. If the owner is `suspended`, the import cannot put the node back into service.

    Only an explicitly different ownership turns this off: a TOML default or a JSON null is not a decision to trust the
    node.
    """
    if listed.ownership not in {None, Ownership.THIRD_PARTY}:
        return listed
    owner = {name: value for name, value in known.labels.items() if name == OWNER_LABEL}
    intent = known.intent if suspended and listed.intent is Intent.SERVE else listed.intent
    return replace(listed, ownership=known.ownership, labels={**owner, **listed.labels}, intent=intent)


def _update_step(known: Node, given: NodeDocument, *, update: bool, suspended: bool) -> ImportStep:
    """Plan the step for an existing node. Raises BadDocument."""
    before = document_of(known)
    # If the imported entry's only label is the mark "possibly a third party's", which the list parser has added, add
    # that mark to the node's existing labels instead of replacing them.
    if given.labels == IN_DOUBT:
        given = given.model_copy(update={"labels": known.labels}).with_trust_labels(IN_DOUBT)
    listed = given.node()
    if known.is_third_party:
        listed = _keeping_trust(known, listed, suspended=suspended)
    wanted = document_of(listed)
    if known.key is not None and given.key == known.secret.value:
        wanted["key"] = known.key  # the list spells out the API key that the node already has
    defaults = {name: field.default for name, field in NodeDocument.model_fields.items()}
    changes: dict[str, Any] = {
        name: value
        for name in given.model_fields_set - {"id"}
        if (value := wanted.get(name, defaults[name])) != before.get(name, defaults[name])
    }
    # Ignore a difference in the URL's trailing slash unless the node can be updated. Both forms name the same node, and
    # earlier releases stored URLs without the slash.
    may_write = update and known.source is Source.REGISTRY
    if not may_write and without_final_slash(listed.url) == without_final_slash(known.url):
        changes.pop("url", None)
    if known.intent is Intent.REMOVE:
        changes.setdefault("intent", wanted["intent"])
    names = tuple(name for name in FIELDS if name in changes)
    if not changes:
        return ImportStep(outcome=ImportStatus.UNCHANGED, node=known, former=known, changes=names)
    if not update:
        return ImportStep(outcome=ImportStatus.DIFFERS, node=known, former=known, changes=names)
    if known.source is not Source.REGISTRY and names != ("intent",):
        raise BadDocument.at("list", f"{_DECLARED[known.source]}: change it there", key=names[0])
    return ImportStep(outcome=ImportStatus.UPDATED, node=revise(known, changes), former=known, changes=names)


def _pool_conflicts(steps: Sequence[ImportStep], inventory: Inventory, settings: Settings) -> list[Fault]:
    """Errors for imported nodes that cannot join their pool, for example because it holds another kind. Each pool is
    checked both as it is now and as it will be after the import."""
    incoming = {step.node.id: step.node for step in steps if step.writes}
    before = replace(inventory, nodes=tuple(node for node in inventory.nodes if node.id not in incoming))
    after = replace(before, nodes=(*before.nodes, *incoming.values()))
    checked: dict[tuple[str, str], Fault | None] = {}
    first: dict[str, int] = {}
    faults = []
    for number, step in enumerate(steps):
        if not step.writes:
            continue
        node = step.node
        if (other := first.setdefault(node.id, number)) != number:
            message = f"the node {node.id!r} is also matched by nodes[{other}]"
            faults.append(_at(number, Fault(file="list", line=None, key="id", message=message)))
        group = (node.pool, node.kind)
        if group not in checked:  # nodes of the same pool and kind share one result
            # Blank the id, or `conflicts` would skip the node because the inventory `after` already has it.
            unnamed = replace(node, id="")
            checked[group] = conflicts(node, before, settings) or conflicts(unnamed, after, settings)
        if (fault := checked[group]) is not None:
            faults.append(_at(number, fault))
    return faults


def _with_corrected_labels(listed: Sequence[NodeDocument], inventory: Inventory) -> list[NodeDocument]:
    """Return the nodes to be imported (`listed`), with their owner labels corrected to the spelling that the nodes in
    `inventory` use."""
    nodes = [each.node() for each in listed]
    ids = {node.id for node in nodes}
    others = (node for node in inventory.nodes if node.id not in ids)
    corrections = {fault.node.id: fault.correction for fault in label_faults(nodes, others)}
    return [
        each.with_trust_labels(corrections[each.node_id]) if each.node_id in corrections else each
        for each in listed
    ]


def _at(number: int, fault: Fault) -> Fault:
    return replace(fault, key=f"nodes[{number}].{fault.key}")


Format = Literal["json", "toml", "plain"]
FORMATS: tuple[Format, ...] = get_args(Format)

_DEFAULTS: Mapping[str, object] = {
    name: field.get_default(call_default_factory=True)
    for name, field in NodeDocument.model_fields.items()
    if name not in {"url", "kind", "id", "pool"}
}


def format_of(filename: str) -> Format:
    """The format for a file name: `.json`, `.toml`, otherwise plain."""
    suffix = filename.lower().rpartition(".")[2]
    return next((each for each in FORMATS if each == suffix), "plain")


def format_nodes(nodes: Iterable[Node], format: Format) -> str:
    """Format the nodes as a list that can be imported again. JSON and TOML keep every field except `source` and
    `version`."""
    if format == "plain":
        return "".join(map(_plain_line, nodes))
    documents = [document_of(portable(node)) for node in nodes]
    if format == "toml":
        text = tomlkit.dumps({"nodes": list(map(_without_defaults, documents))})
        return text.replace("\n\n[nodes.", "\n[nodes.")
    complete = [
        document | {name: _DEFAULTS[name] for name in _DEFAULTS if name not in document}
        for document in documents
    ]
    return json.dumps({"nodes": complete}, ensure_ascii=False, allow_nan=False, indent=2) + "\n"


def _plain_line(node: Node) -> str:
    words = [node.kind, node.url]
    if node.is_third_party:
        words.append(Ownership.THIRD_PARTY)
        if OWNER_LABEL in node.labels:
            words.append(f"{OWNER_LABEL}={quote(node.labels[OWNER_LABEL], safe='@')}")
    return " ".join(words) + "\n"


def _without_defaults(document: dict[str, Any]) -> dict[str, Any]:
    """Omit default values and put the options last, as an operator would."""
    written = {name: value for name, value in document.items() if value != _DEFAULTS.get(name)}
    if "options" in written:
        written["options"] = written.pop("options")
    return written
