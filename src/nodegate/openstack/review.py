"""Reviewed purge plans: their saved form, and what is left of one after the cloud has changed. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Any

from nodegate.errors import Malformed
from nodegate.model import Instant
from nodegate.openstack.purgeplan import Key, Kind, PurgePlan, Resource, Selection, plan, to_json


def rechecked(reviewed: PurgePlan, existing: Sequence[Resource], now: Instant) -> PurgePlan:
    """Recompute a plan that the operator has `reviewed`, for the resources `existing` now.

    A deletion stays in the plan only if it still affects nothing but resources that the reviewed plan deletes."""
    plan_again = partial(
        plan, existing, reviewed.selection, project_id=reviewed.project_id, project=reviewed.project, now=now
    )
    listed = {each.key: each for each in reviewed.to_delete}
    held: dict[Key, str] = {}
    for each in plan_again().to_delete:
        if not reviewed.is_detailed and (each.implicit or each.key in listed):
            continue
        if each.key not in listed:
            held[each.key] = "not in the reviewed plan"
        elif each.note and each.note != listed[each.key].note:
            held[each.key] = f"changed since the review: {each.note}"
    current = plan_again(held=held)
    withdrawn = {each.key for each, _ in current.to_keep if each.key in listed}
    return replace(current, blocked=current.blocked | withdrawn)


def to_saved(purge_plan: PurgePlan) -> str:
    document = to_json(purge_plan)
    document["layers"] = [
        [{**each.document(), "note": each.note} for each in layer] for layer in purge_plan.layers
    ]
    document["selection"] = asdict(purge_plan.selection)
    return json.dumps(document, default=sorted)


def from_saved(text: str) -> PurgePlan:
    """Parse the JSON of a saved dry run into a plan, whose resources lack their dependencies. Raises Malformed."""
    try:
        data: Mapping[str, Any] = json.loads(text)
        project_id = data["project_id"]
        saved = PurgePlan(
            project_id=project_id,
            project=data["project"],
            layers=tuple(tuple(_resource(each, project_id) for each in layer) for layer in data["layers"]),
        )
        if "selection" in data:
            return replace(saved, selection=_selection(data["selection"]))
        return replace(saved, selection=_selection_of(saved.to_delete), is_detailed=False)
    except (ValueError, KeyError, TypeError) as error:
        raise Malformed(f"not a saved dry run: {error}") from error


def _selection_of(resources: Sequence[Resource]) -> Selection:
    """Build purge filters that allow deleting `resources`: limited to their kinds, and overriding their protection."""
    return Selection(
        include=frozenset(each.id for each in resources), only=frozenset(each.kind for each in resources)
    )


def _selection(data: Mapping[str, Any]) -> Selection:
    return Selection(
        keep=tuple(data["keep"]),
        include=frozenset(data["include"]),
        only=frozenset(map(Kind, data["only"])),
        older_than=data["older_than"],
    )


def _resource(data: Mapping[str, str], project_id: str) -> Resource:
    return Resource(
        kind=Kind(data["kind"]),
        id=data["id"],
        name=data["name"],
        project_id=project_id,
        note=data.get("note", ""),
    )
