"""The admin API's JSON documents about API keys."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import date, timedelta
from typing import Literal, NamedTuple

from pydantic import BaseModel, ConfigDict, Field

from nodegate.base.text.formats import iso
from nodegate.health.formats import listed
from nodegate.keys.definitions import KeyRecord, KeySettings, State
from nodegate.keys.limits import RATE_LIMIT, Limits, describe
from nodegate.model import Instant
from nodegate.model.api_keys import CallTotals


# This base class duplicates `models.View`, because importing that large module would slow the start of `nodegate keys`.
class _View(BaseModel):
    model_config = ConfigDict(frozen=True, extra="ignore")


class Quota(NamedTuple):
    """One daily or monthly quota of an API key, and how much of it has been used on all gateways together."""

    measure: Literal["calls", "units"]
    period: Literal["day", "month"]
    used: int
    limit: int

    def renews_on(self, today: date) -> date:
        if self.period == "day":
            return today + timedelta(1)
        return (today.replace(day=28) + timedelta(4)).replace(day=1)

    @property
    def share(self) -> float:
        return self.used / self.limit

    @property
    def label(self) -> str:
        when = {"day": "today", "month": "this month"}[self.period]
        return f"{self.measure} {when}"


class KeyRow(KeySettings):
    """An API key, without its secret."""

    model_config = ConfigDict(extra="ignore")

    name: str
    source: Literal["store", "policy"] = Field(
        "store", description="a policy's key is changed in that policy"
    )
    state: State
    overrides: tuple[str, ...] = Field((), description="the limits that the key does not take from its plan")
    ends_with: str | None = Field(None, description="the last four characters of the secret")
    created_at: str | None = None
    revoked_at: str | None = None
    previous_expires_at: str | None = Field(None, description="until when the secret before a rotation works")
    calls_today: int = Field(0, description="in the whole cluster")
    calls_this_month: int = 0
    units_today: int = 0
    units_this_month: int = 0

    @property
    def quotas(self) -> tuple[Quota, ...]:
        """The API key's daily and monthly quotas with their usage, without those that are not set."""
        totals = CallTotals(self.calls_today, self.calls_this_month, self.units_today, self.units_this_month)
        return quotas_of(self, totals)

    @property
    def rate_limits(self) -> tuple[str, ...]:
        return describe(self, RATE_LIMIT)

    @property
    def quota_used(self) -> float | None:
        """The highest used share among the key's quotas; None if it has no quota."""
        return max((quota.share for quota in self.quotas), default=None)

    @property
    def status(self) -> str:
        """The API key's state for display, such as `active` or `revoked`. An active key whose quota is used up is
        `exhausted`."""
        if self.state == "active" and (self.quota_used or 0) >= 1:
            return "exhausted"
        return self.state


class KeysDocument(_View):
    """All API keys, by name."""

    keys: tuple[KeyRow, ...]


class IssuedKey(_View):
    """An API key that was just created or rotated, with its secret. Only a hash is stored, so the secret cannot be
    shown again."""

    secret: str
    key: KeyRow


def key_row(record: KeyRecord, totals: CallTotals, now: float) -> KeyRow:
    in_grace = record.revoked_at is None and record.previous_expires_at > now
    # Validation is skipped, because repeating it for 10,000 keys would take a third of a second.
    return KeyRow.model_construct(
        **record.settings.known(),
        name=record.name,
        state=record.state(now),
        overrides=record.overrides,
        ends_with=record.ends_with,
        created_at=iso(Instant(record.created_at)),
        revoked_at=None if record.revoked_at is None else iso(Instant(record.revoked_at)),
        previous_expires_at=iso(Instant(record.previous_expires_at)) if in_grace else None,
        calls_today=totals.day,
        calls_this_month=totals.month,
        units_today=totals.day_units,
        units_this_month=totals.month_units,
    )


def unknown_settings_notes(records: Iterable[KeyRecord]) -> tuple[str, ...]:
    """Return a note for the operator if any unrevoked API key has settings that a newer nodegate release has stored,
    and that this gateway cannot enforce."""
    affected = [each for each in records if each.settings.unknown() and each.revoked_at is None]
    if not affected:
        return ()
    names = listed(sorted(each.name for each in affected))
    settings = listed(sorted({name for each in affected for name in each.settings.unknown()}))
    return (
        f"these API keys have settings of a newer release, which this gateway cannot enforce: {names} ({settings})",
    )


def quotas_of(limits: Limits, totals: CallTotals) -> tuple[Quota, ...]:
    possible = (
        Quota("calls", "day", totals.day, limits.calls_per_day or 0),
        Quota("calls", "month", totals.month, limits.calls_per_month or 0),
        Quota("units", "day", totals.day_units, limits.units_per_day or 0),
        Quota("units", "month", totals.month_units, limits.units_per_month or 0),
    )
    return tuple(quota for quota in possible if quota.limit)


def describe_quotas(limits: Limits) -> tuple[str, ...]:
    return tuple(
        f"{each.limit:,} {each.measure} per {each.period}" for each in quotas_of(limits, CallTotals())
    )


def of_quota(calls: int, quota: int | None) -> str:
    return f"{calls:,}" if quota is None else f"{calls:,} of {quota:,}"
