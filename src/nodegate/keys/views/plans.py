"""Documents about the plans of API keys."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict, Field

from nodegate.keys.definitions import PlanRecord, PlanSettings


class KeyPlanRow(PlanSettings):
    """A plan: limits that API keys share."""

    model_config = ConfigDict(extra="ignore")

    name: str
    keys: int = Field(description="keys that have this plan and are not revoked")


class KeyPlansDocument(BaseModel):
    """All customer plans for API keys, sorted by name."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    plans: tuple[KeyPlanRow, ...]


def plan_row(plan: PlanRecord, keys: int) -> KeyPlanRow:
    return KeyPlanRow(**plan.settings.known(), name=plan.name, keys=keys)
