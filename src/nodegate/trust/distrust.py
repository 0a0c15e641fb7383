"""Keeps third parties' nodes from gaining trust when the registry is restored from a backup or moved: their ownership,
probation and drained state are preserved. Pure."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator
from dataclasses import replace

from nodegate.base.net.addresses import without_final_slash
from nodegate.model import OWNER_LABEL, PROBATION_LABEL, Intent, Node, Ownership, Source
from nodegate.model.access import stopped_by_operator
from nodegate.model.trust import is_on_probation, owner_of


def keep_distrust(
    incoming: Collection[Node], replaced: Collection[Node], suspended: Container[str], *, labels: bool
) -> Iterator[tuple[Node, str]]:
    """Correct the `incoming` nodes, which are about to overwrite the `replaced` ones, so that no third party gains
    trust. Yield each corrected or additional node to store, with a description of what was preserved.

    A third party's node stays a third party's, and stays drained if an operator has drained it. With `labels`, it also
    keeps its owner and its probation. The nodes of `suspended` owners are drained.
    """
    third_parties = [node for node in replaced if node.is_third_party]
    ids = {node.id for node in incoming}
    by_id = {node.id: node for node in third_parties}
    by_url = {without_final_slash(node.url): node for node in third_parties}
    for node in incoming:
        kept = node
        what = []
        known = by_id.get(node.id) or by_url.get(without_final_slash(node.url))
        if known is not None and not node.is_third_party:
            kept = _with_standing(replace(node, ownership=Ownership.THIRD_PARTY), known)
            what.append("ownership")
        elif known is not None and labels and (kept := _with_standing(node, known)) != node:
            what.append("labels")
        is_stopped = known is not None and stopped_by_operator(known)
        is_suspended = kept.is_third_party and owner_of(kept) in suspended
        if (
            (is_stopped or is_suspended)
            and node.intent is not Intent.REMOVE
            and not stopped_by_operator(node)
        ):
            kept = replace(kept, intent=Intent.DRAIN, by_owner=False)
            what.append("drain")
        if what:
            yield kept, f"the {' and '.join(what)} of the third party {node.id}"
    # Also preserve the drains of nodes from nodegate.toml or service discovery. The registry stores such a node only
    # once an operator or an audit has changed it, so `incoming` may lack it.
    for known in third_parties:
        if known.id not in ids and known.source is not Source.REGISTRY and stopped_by_operator(known):
            yield replace(known, version=0), f"the drain of the third party {known.id}"


def _with_standing(node: Node, known: Node) -> Node:
    labels = dict(node.labels)
    if OWNER_LABEL in known.labels:
        labels[OWNER_LABEL] = known.labels[OWNER_LABEL]
    if is_on_probation(known) and not is_on_probation(node):
        del labels[PROBATION_LABEL]
    if is_on_probation(known) and PROBATION_LABEL in known.labels:
        labels[PROBATION_LABEL] = known.labels[PROBATION_LABEL]
    return replace(node, labels=labels)
