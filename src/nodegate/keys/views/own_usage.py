"""The document that the holder of an API key may read about that key. Its fields are listed explicitly, so that no
other field of the key is revealed by accident."""

from __future__ import annotations

from datetime import UTC, date, datetime, time
from typing import Literal

from pydantic import BaseModel

from nodegate.keys.limits import Limits
from nodegate.keys.views.keys import KeyRow


class Served(BaseModel):
    calls: int
    units: int


class OwnQuota(BaseModel):
    measure: Literal["calls", "units"]
    period: Literal["day", "month"]
    limit: int
    used: int
    remaining: int
    renews_at: datetime


class OwnUsage(BaseModel):
    """An API key's usage, quotas and limits, as its holder may see them. Limits that are not set are left out."""

    key: str
    status: str
    plan: str | None
    expires_at: datetime | None
    today: Served
    this_month: Served
    quotas: tuple[OwnQuota, ...]
    limits: dict[str, object]


def own_usage(row: KeyRow, today: date) -> OwnUsage:
    quotas = tuple(
        OwnQuota(
            **quota._asdict(),
            remaining=max(0, quota.limit - quota.used),
            renews_at=datetime.combine(quota.renews_on(today), time(), UTC),
        )
        for quota in row.quotas
    )
    return OwnUsage(
        key=row.name,
        status=row.status,
        plan=row.plan,
        expires_at=row.expires_at,
        today=Served(calls=row.calls_today, units=row.units_today),
        this_month=Served(calls=row.calls_this_month, units=row.units_this_month),
        quotas=quotas,
        limits=row.model_dump(include=set(Limits.model_fields), exclude_defaults=True),
    )
