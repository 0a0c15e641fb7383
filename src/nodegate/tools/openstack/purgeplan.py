"""Purge plans: which Neutron resources to delete and in what order, which to keep and why, and a digest. Pure."""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Any

from nodegate.common.errors import Malformed
from nodegate.common.model import Instant, Seconds

Key = tuple[str, str]
"""A resource's kind and id."""


class Kind(StrEnum):
    """Resource kinds, in the order in which one would delete them by hand."""

    PORT_FORWARDING = "port-forwarding"
    FLOATING_IP = "floating-ip"
    TRUNK = "trunk"
    ROUTE = "route"  # all static routes of one router; its id is the router's
    ROUTER_INTERFACE = "router-interface"
    ROUTER = "router"  # includes its gateway
    PORT = "port"
    SUBNET = "subnet"
    NETWORK = "network"
    RBAC = "rbac-policy"
    SECURITY_GROUP_RULE = "security-group-rule"  # default group only; others are deleted with their group
    SECURITY_GROUP = "security-group"
    QOS_POLICY = "qos-policy"
    SUBNET_POOL = "subnet-pool"
    ADDRESS_SCOPE = "address-scope"
    ADDRESS_GROUP = "address-group"


@dataclass(frozen=True, slots=True, kw_only=True)
class Resource:
    """A Neutron resource. `uses` lists resources that cannot be deleted while this one exists. `part_of` is its parent
    (a subnet's network): keeping the parent keeps this too, and with `cascades` deleting the parent deletes this.
    Resources with the same `worker` are deleted sequentially, since a router's interfaces update the same row.
    `created_at` is the server's ISO 8601 time, or empty. `protection` is the reason to keep the resource unless it is
    explicitly included: shared, external, or tagged as protected."""

    kind: Kind
    id: str
    name: str
    project_id: str
    uses: frozenset[Key] = frozenset()
    part_of: Key | None = None
    cascades: bool = False
    worker: str = ""
    created_at: str = ""
    protection: str = ""
    note: str = ""

    @property
    def key(self) -> Key:
        return (self.kind.value, self.id)

    def document(self) -> dict[str, str]:
        return {"kind": self.kind.value, "id": self.id, "name": self.name}

    @property
    def label(self) -> str:
        return f"{self.kind.value} {self.name or self.id}"


def levels(resources: Iterable[Resource]) -> tuple[tuple[Resource, ...], ...]:
    """Sort resources topologically into the fewest layers, each of which can be deleted in parallel after the earlier
    ones. Cycles, which Neutron does not create, end up in a last layer for the server to sort out."""
    left = {each.key: each for each in resources}
    users: dict[Key, set[Key]] = {key: set() for key in left}
    for each in left.values():
        for used in each.uses:
            if used in users and used != each.key:
                users[used].add(each.key)
                if each.cascades and each.part_of in left and each.part_of != used:
                    users[used].add(each.part_of)
    layers: list[tuple[Resource, ...]] = []
    while left:
        free = [each for key, each in left.items() if not users[key] & left.keys()]
        layer = tuple(sorted(free or left.values(), key=_order))
        layers.append(layer)
        for each in layer:
            del left[each.key]
    return tuple(layers)


def _order(resource: Resource) -> tuple[int, str, str]:
    return (list(Kind).index(resource.kind), resource.name, resource.id)


def with_dependencies(resources: Mapping[Key, Resource], kept: Mapping[Key, str]) -> dict[Key, str]:
    """Extend `kept` with its transitive dependencies, each with a reason."""
    stay = dict(kept)
    waiting = list(kept)
    while waiting:
        keeper = resources[waiting.pop()]
        for key in keeper.uses | ({keeper.part_of} if keeper.part_of is not None else set()):
            if key in resources and key not in stay:
                stay[key] = f"used by {keeper.label}, which is kept"
                waiting.append(key)
    return stay


DIGEST_HEX_DIGITS = 16
"""Length of a plan's digest. It only distinguishes one operator's plans; it is not a signature."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Selection:
    """The operator's filters. `keep` are name patterns or ids, `include` names or ids of protected resources to delete
    anyway, `only` the kinds to delete (empty: all), and `older_than` the minimum age in seconds."""

    keep: tuple[str, ...] = ()
    include: frozenset[str] = frozenset()
    only: frozenset[Kind] = frozenset()
    older_than: Seconds | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PurgePlan:
    """The resources to delete, in layers, and those to keep, with reasons."""

    project_id: str
    project: str
    layers: tuple[tuple[Resource, ...], ...]
    to_keep: tuple[tuple[Resource, str], ...] = field(default=())

    @property
    def to_delete(self) -> tuple[Resource, ...]:
        return tuple(each for layer in self.layers for each in layer)

    @property
    def digest(self) -> str:
        """Identifies exactly this set of deletions in this project."""
        keys = sorted("/".join(each.key) for each in self.to_delete)
        return hashlib.sha256("\n".join([self.project_id, *keys]).encode()).hexdigest()[:DIGEST_HEX_DIGITS]

    def counts(self) -> dict[Kind, int]:
        found = Counter(each.kind for each in self.to_delete)
        return {kind: found[kind] for kind in Kind if found[kind]}


def plan(
    resources: Iterable[Resource], selection: Selection, *, project_id: str, project: str, now: Instant
) -> PurgePlan:
    """Build the plan. Resources of other projects are always kept."""
    everything = {each.key: each for each in resources}
    kept = {
        key: why for key, each in everything.items() if (why := _why_kept(each, selection, project_id, now))
    }
    for key, each in everything.items():
        if key not in kept and each.part_of in kept:
            kept[key] = f"part of {everything[each.part_of].label}, which is kept"
    unwanted = {
        key: "excluded by --only"
        for key, each in everything.items()
        if selection.only and each.kind not in selection.only and key not in kept
    }
    stay = with_dependencies(everything, kept | unwanted)
    to_delete = [each for key, each in everything.items() if key not in stay]
    return PurgePlan(
        project_id=project_id,
        project=project,
        layers=levels(to_delete),
        to_keep=tuple((everything[key], why) for key, why in stay.items() if key in everything),
    )


def _why_kept(resource: Resource, selection: Selection, project_id: str, now: Instant) -> str:
    if resource.project_id != project_id:
        return "belongs to another project"
    if resource.protection and not {resource.id, resource.name} & selection.include:
        return f"{resource.protection}; name it with --include to have it deleted"
    for pattern in selection.keep:
        if fnmatchcase(resource.name, pattern) or resource.id == pattern:
            return f"kept by --keep {pattern}"
    if selection.older_than is not None:
        if not resource.created_at:
            return "its age is not known"
        if now - _instant(resource.created_at) < selection.older_than:
            return f"too recent for --older-than (created {resource.created_at})"
    return ""


def _instant(text: str) -> Instant:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError as error:
        raise Malformed(f"the cloud returned an invalid time: {text!r}") from error
    return Instant((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())


def without_gone(reviewed: PurgePlan, existing: Iterable[Resource]) -> PurgePlan:
    """Restrict a reviewed plan to the resources that still exist, ordered by their current dependencies."""
    wanted = {each.key for each in reviewed.to_delete}
    left = [each for each in existing if each.key in wanted and each.project_id == reviewed.project_id]
    return PurgePlan(
        project_id=reviewed.project_id,
        project=reviewed.project,
        layers=levels(left),
        to_keep=reviewed.to_keep,
    )


def to_json(purge_plan: PurgePlan) -> dict[str, Any]:
    return {
        "project_id": purge_plan.project_id,
        "project": purge_plan.project,
        "digest": purge_plan.digest,
        "total": len(purge_plan.to_delete),
        "counts": {kind.value: count for kind, count in purge_plan.counts().items()},
        "layers": [[each.document() for each in layer] for layer in purge_plan.layers],
        "stays": [{**each.document(), "why": why} for each, why in purge_plan.to_keep],
    }


def from_json(text: str) -> PurgePlan:
    """Parse the output of `to_json`, which has names but no dependencies. Raises Malformed."""
    try:
        data: Mapping[str, Any] = json.loads(text)
        layers = tuple(
            tuple(_resource(each, data["project_id"]) for each in layer) for layer in data["layers"]
        )
        return PurgePlan(project_id=data["project_id"], project=data["project"], layers=layers)
    except (ValueError, KeyError, TypeError) as error:
        raise Malformed(f"not a saved dry run: {error}") from error


def _resource(data: Mapping[str, str], project_id: str) -> Resource:
    return Resource(kind=Kind(data["kind"]), id=data["id"], name=data["name"], project_id=project_id)
