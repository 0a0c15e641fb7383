"""Purge plans: which Neutron resources to delete and in what order, which to keep and why, and a digest. Pure."""

from __future__ import annotations

import hashlib
from collections import Counter, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Any

from nodegate.errors import Malformed
from nodegate.model import Instant, Seconds

Key = tuple[str, str]
"""A resource's kind and id."""


SHARED_BY_POLICY = "shared by an RBAC policy"
"""The `Resource.protection` of a resource that an RBAC policy shares."""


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
    SECURITY_GROUP_RULE = "security-group-rule"
    SECURITY_GROUP = "security-group"
    QOS_POLICY = "qos-policy"
    SUBNET_POOL = "subnet-pool"
    ADDRESS_SCOPE = "address-scope"
    ADDRESS_GROUP = "address-group"


@dataclass(frozen=True, slots=True, kw_only=True)
class Resource:
    """A Neutron resource, and what its deletion does to others."""

    kind: Kind
    id: str
    name: str
    project_id: str
    """Empty if the owner is Neutron itself, or is hidden from these credentials."""
    uses: frozenset[Key] = frozenset()
    """The resources that this one depends on. Deleting one of them first would fail, or would damage this resource."""
    part_of: Key | None = None
    """The parent, such as a subnet's network."""
    alters: frozenset[Key] = frozenset()
    """Resources besides the parent that change when this one is deleted, such as a trunk's ports."""
    cascades: bool = False
    """True if deleting the parent also deletes this resource."""
    implicit: bool = False
    """True if the resource can be deleted only together with its parent, like a DHCP port."""
    permanent: bool = False
    """True for a default security group. Neutron would recreate the group, so a purge deletes only its rules."""
    worker: str = ""
    """The id of the router or floating IP that deleting this resource updates, if any. Resources with the same id here
    are deleted one at a time, because they update the same row in Neutron's database."""
    created_at: str = ""
    """The server's ISO 8601 time, or empty."""
    protection: str = ""
    """The reason to keep the resource unless it is explicitly included."""
    note: str = ""

    @property
    def wholes(self) -> frozenset[Key]:
        """The resources that change when this one is deleted: its parent, and those in `alters`."""
        if self.part_of is None:
            return self.alters
        return self.alters | {self.part_of}

    @property
    def key(self) -> Key:
        return (self.kind.value, self.id)

    def document(self) -> dict[str, str]:
        return {"kind": self.kind.value, "id": self.id, "name": self.name}

    @property
    def label(self) -> str:
        return f"{self.kind.value} {self.name or self.id}"


def levels(resources: Iterable[Resource]) -> tuple[tuple[Resource, ...], ...]:
    """Sort resources into the fewest layers that can be deleted in order, with each layer deleted in parallel.

    A resource that can be deleted only with its parent, such as a DHCP port, is in the parent's layer."""
    left = {each.key: each for each in resources}
    users: dict[Key, set[Key]] = {key: set() for key in left}
    for each in left.values():
        for used in each.uses:
            if used in users and used != each.key:
                users[used].add(each.key)
                if each.cascades and each.part_of in left and each.part_of != used:
                    users[used].add(each.part_of)
    implicit = [each for each in left.values() if each.implicit and each.part_of in left]
    for each in implicit:
        del left[each.key]
    layers: list[tuple[Resource, ...]] = []
    while left:
        free = {key for key in left if not users[key] & left.keys()}
        # Break a dependency cycle, as between security groups, by taking all remaining resources of one kind.
        if not free:
            first = min(left.values(), key=_order)
            free = {key for key, each in left.items() if each.kind is first.kind}
        layer = [left.pop(key) for key in free]
        layer += [each for each in implicit if each.part_of in free]
        layers.append(tuple(sorted(layer, key=_order)))
    return tuple(layers)


def _order(resource: Resource) -> tuple[int, str, str]:
    return (list(Kind).index(resource.kind), resource.name, resource.id)


def with_dependencies(
    resources: Mapping[Key, Resource], kept: Mapping[Key, str], *, whole: bool = True
) -> dict[Key, str]:
    """Extend `kept`, which maps resources to the reason for keeping them, with all that they depend on or contain.

    If `whole` is false, contained resources that can be deleted separately, such as a network's subnets, are not added.
    """
    parts: dict[Key, list[Key]] = {}
    for each in resources.values():
        if whole or each.implicit:
            for key in each.wholes:
                parts.setdefault(key, []).append(each.key)
    stay = dict(kept)
    waiting = deque(kept)
    while waiting:
        keeper = resources[waiting.popleft()]
        needed = dict.fromkeys(sorted(keeper.uses), "used by")
        parent = resources.get(keeper.part_of) if keeper.part_of else None
        if parent is not None and not parent.permanent:
            needed[parent.key] = "used by"
        needed |= dict.fromkeys(parts.get(keeper.key, ()), "part of")
        for key, relation in needed.items():
            if key in resources and key not in stay:
                stay[key] = f"{relation} {keeper.label}, which is kept"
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
    to_keep: tuple[tuple[Resource, str], ...] = ()
    blocked: frozenset[Key] = frozenset()
    """The resources that the operator wanted deleted, but that the plan has to keep."""
    selection: Selection = Selection()
    is_detailed: bool = True
    """False for a plan saved by release 0.7.0, which has no notes and omits implicit deletions."""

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
    resources: Iterable[Resource],
    selection: Selection,
    *,
    project_id: str,
    project: str,
    now: Instant,
    held: Mapping[Key, str] | None = None,
) -> PurgePlan:
    """Build the plan. Resources of other projects are always kept, and so are those in `held`, for the given reasons."""
    everything = {each.key: each for each in resources}
    own = {key: each for key, each in everything.items() if each.project_id == project_id}
    chosen = {key: why for key, each in own.items() if (why := _why_kept(each, selection, now))}
    chosen.update(held or {})
    foreign = {
        key: "belongs to another project" if each.project_id else "belongs to Neutron or another project"
        for key, each in everything.items()
        if key not in own
    }
    stay = _staying(everything, chosen | foreign, selection.only)
    deletable = {key for key, each in own.items() if not each.permanent}
    wanted = deletable - _staying(own, chosen, selection.only).keys()
    return PurgePlan(
        project_id=project_id,
        project=project,
        layers=levels(own[key] for key in wanted - stay.keys()),
        to_keep=tuple((everything[key], why) for key, why in stay.items()),
        blocked=frozenset(wanted & stay.keys()),
        selection=selection,
    )


def _staying(
    resources: Mapping[Key, Resource], kept: Mapping[Key, str], only: frozenset[Kind]
) -> dict[Key, str]:
    stay = with_dependencies(resources, kept)
    if not only:
        return stay
    for key, each in resources.items():
        if each.kind not in only and not each.implicit and not each.permanent:
            stay.setdefault(key, "excluded by --only")
    # Pass `whole=False`, so that a resource excluded by `--only` does not protect what it contains. `--only subnet`
    # must keep networks but delete their subnets.
    return with_dependencies(resources, stay, whole=False)


def _why_kept(resource: Resource, selection: Selection, now: Instant) -> str:
    ends_share = resource.protection == SHARED_BY_POLICY and selection.only == {Kind.RBAC}
    if resource.protection and not ends_share and not {resource.id, resource.name} & selection.include:
        return f"{resource.protection}; name it with --include to have it deleted"
    for pattern in selection.keep:
        # Ignore the names of resources that Neutron made itself, such as DHCP ports: a pattern would match by accident.
        named = not resource.implicit and fnmatchcase(resource.name, pattern)
        if named or resource.id == pattern:
            return f"kept by --keep {pattern}"
    if selection.older_than is not None:
        if not resource.created_at:
            return "" if resource.implicit else "its age is not known"
        if now - _instant(resource.created_at) < selection.older_than:
            return f"too recent for --older-than (created {resource.created_at})"
    return ""


def _instant(text: str) -> Instant:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError as error:
        raise Malformed(f"the cloud returned an invalid time: {text!r}") from error
    return Instant((moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp())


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
