"""Audit entries for changes of nodes and bans, with old and new values and without secrets. Pure."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from nodegate.base.text.formats import iso
from nodegate.base.text.redaction import without_secrets
from nodegate.haproxy.runtime.tables import Ban
from nodegate.model import Instant, Intent, Node, Source
from nodegate.model.actor import Actor, ActorType, peer
from nodegate.monitoring.telemetry.events import Event, Kind, event
from nodegate.nodes.records.node import FIELDS, document_of

_INTENT_PHRASES = {Intent.SERVE: "back in service", Intent.DRAIN: "draining", Intent.REMOVE: "being removed"}
_BAN_REASONS = {
    "policy": "too many refused requests (budget.ban_after)",
    "node": "the node blocks this client",
}
_HIDDEN = "…"


def node_events(old: Node | None, new: Node | None, now: Instant) -> Iterator[Event]:
    """Yield the events that describe how a node's record changed from `old` to `new`. `old` is None for an added node,
    and `new` for a removed one. The events do not say who made the change."""
    if new is None:
        assert old is not None
        yield removed_event(old.id, old.pool, now, old=_shown(old))
    elif old is None:
        yield added_event(new, now)
    elif changed := _changed_fields(old, new):
        before, after = ({name: shown[name] for name in changed} for shown in (_shown(old), _shown(new)))
        text = "; ".join(_describe(name, before[name], after[name]) for name in changed)
        yield event(
            now,
            Kind.NODE_CHANGED,
            f"node/{new.id}",
            f"{new.id} was changed: {text}",
            pool=new.pool,
            old=before,
            new=after,
        )
    if old is None:
        was = Intent.SERVE
    else:
        was = old.intent
    if new is not None and new.intent is not was:
        yield intent_event(new, was.value, now)


def added_event(node: Node, now: Instant) -> Event:
    shown = _shown(node)
    text = f"{node.id} was declared in pool {node.pool}"
    return event(
        now,
        Kind.NODE_ADDED,
        f"node/{node.id}",
        text,
        pool=node.pool,
        kind=node.kind,
        url=shown["url"],
        new=shown,
    )


def removed_event(node_id: str, pool: str, now: Instant, old: Mapping[str, Any] | None = None) -> Event:
    text = f"{node_id} is no longer declared in pool {pool}"
    return event(now, Kind.NODE_REMOVED, f"node/{node_id}", text, pool=pool, old=old)


def intent_event(node: Node, was: str, now: Instant) -> Event:
    intent = node.intent.value
    text = f"{node.id} is {_INTENT_PHRASES[node.intent]}"
    return event(
        now,
        Kind.INTENT,
        f"node/{node.id}",
        text,
        pool=node.pool,
        intent=intent,
        old={"intent": was},
        new={"intent": intent},
    )


def ban_event(ban: Ban, now: Instant, *, previous: Ban | None = None, reason: str | None = None) -> Event:
    if ban.node is not None:
        by = "node"
    elif ban.automatic:
        by = "policy"
    else:
        by = "operator"
    who = by
    if ban.node:
        who += f" {ban.node}"
    until = iso(ban.until)
    text = f"{ban.client} is banned by the {who} until {until}"
    if reason:
        text += f": {reason}"
    return event(
        now,
        Kind.BANNED,
        f"client/{ban.client}",
        text,
        by=by,
        node=ban.node,
        until=until,
        reason=reason or _BAN_REASONS.get(by),
        old=previous and {"until": iso(previous.until)},
        new={"until": until},
    )


def attributed(change: Event, node: Node, *, clustered: bool) -> Event:
    """Infer who made a change to `node` that this gateway only observed, and return the event with that actor. The
    actor is the node's source, such as nodegate.toml, or else another gateway if `clustered`. Otherwise it stays
    None."""
    actor = None
    if clustered:
        actor = peer()
    # Do not attribute a drain or a return to service to the node's source, such as nodegate.toml. Those changes are
    # always made in the registry.
    if change.kind is not Kind.INTENT or node.intent is Intent.REMOVE:
        actor = _SOURCE_ACTORS.get(node.source, actor)
    return replace(change, actor=actor)


_SOURCE_ACTORS = {
    Source.FILE: Actor(ActorType.OPERATOR, via="nodegate.toml"),
    Source.SERVICE: Actor(ActorType.AUTOMATIC, via="consul"),
    Source.DISCOVERED: Actor(ActorType.AUTOMATIC, via="discovery"),
}


def _changed_fields(old: Node, new: Node) -> list[str]:
    """The names of the fields that differ between two records of a node, apart from `intent`.

    `key` is also listed if only the secret behind it was replaced, because the field holds just a reference to that
    secret.
    """
    rekeyed = old.version != new.version and old.secret.value != new.secret.value
    return [
        name
        for name in FIELDS
        if name != "intent" and (getattr(old, name) != getattr(new, name) or (name == "key" and rekeyed))
    ]


def _shown(node: Node) -> dict[str, Any]:
    """All fields of a node for the audit log. URLs, headers and options are redacted, because they may hold a key that
    was not declared as one."""
    document = {name: getattr(node, name) for name in FIELDS} | document_of(node)
    return document | {
        "url": without_secrets(node.url),
        "labels": dict(node.labels),
        "headers": dict.fromkeys(node.headers, _HIDDEN),
        "options": {
            name: without_secrets(value) if isinstance(value, str) else value
            for name, value in node.options.items()
        },
    }


def _describe(name: str, old: object, new: object) -> str:
    if old == new:
        return f"{name} replaced"
    return f"{name} {json.dumps(new, ensure_ascii=False)}, was {json.dumps(old, ensure_ascii=False)}"
