"""`/api/v1/plans`: sets of limits that API keys share."""

from __future__ import annotations

from fastapi import APIRouter
from pydantic import ConfigDict, field_validator
from starlette.responses import Response

from nodegate.keys.definitions import KeyName, PlanSettings
from nodegate.keys.limits import usable_origins
from nodegate.keys.views.plans import KeyPlanRow, KeyPlansDocument
from nodegate.web.api.bodies import StrictRoute
from nodegate.web.api.change_warning import warn_of_unconfirmed
from nodegate.web.api.context import Context
from nodegate.web.api.errors import documented
from nodegate.web.api.keys import Keys

_responses = documented(
    {
        403: "there are too many plans",
        404: "there is no such plan",
        409: "the name is taken, the plan is in use, or it was changed at the same time",
        422: "an invalid name or limit",
        503: "the store cannot be reached",
    }
)


class PlanChanges(PlanSettings):
    """The limits to change; those that are left out stay as they are. Null or an empty list lifts one."""

    model_config = ConfigDict(extra="forbid")
    _origins = field_validator("origins")(usable_origins)


class NewPlan(PlanChanges):
    """A plan's name and limits."""

    name: KeyName


router = APIRouter(prefix="/api/v1/plans", tags=["API keys"], route_class=StrictRoute)


@router.get("", summary="All plans of API keys", responses=_responses(503))
async def list_plans(keys: Keys) -> KeyPlansDocument:
    """Lists each plan with its limits and the number of API keys that use it."""
    return KeyPlansDocument(plans=tuple(await keys.plans.rows()))


@router.post("", summary="Add a plan", status_code=201, responses=_responses(403, 409, 422, 503))
async def add_plan(keys: Keys, new: NewPlan) -> KeyPlanRow:
    """Adds a named set of limits. To give it to an API key, put its name in the key's setting `plan`."""
    return await keys.plans.add(new.name, PlanSettings(**new.model_dump(exclude={"name"})))


@router.get("/{name}", summary="One plan", responses=_responses(404, 503))
async def show_plan(keys: Keys, name: str) -> KeyPlanRow:
    """Returns a plan's limits, and the number of API keys that use it."""
    return await keys.plans.row(name)


@router.patch("/{name}", summary="Change a plan", responses=_responses(404, 409, 422, 503))
async def change_plan(
    context: Context, response: Response, keys: Keys, name: str, changes: PlanChanges
) -> KeyPlanRow:
    """Changes a plan's limits. The change applies at once to all API keys that use the plan, except where a key
    overrides a limit."""
    row = await keys.plans.update(name, changes.model_dump(exclude_unset=True))
    await warn_of_unconfirmed(response, context, f"plan/{name}")
    return row


@router.delete("/{name}", summary="Delete a plan", responses=_responses(404, 409, 503))
async def delete_plan(keys: Keys, name: str) -> KeyPlanRow:
    """Deletes a plan. This fails while an API key that is not revoked uses it."""
    return await keys.plans.delete(name)
