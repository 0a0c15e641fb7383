"""The stored form of API keys and customer plans, and the changes to a key, such as rotation and revocation. Pure.

Only a hash of a key's secret is stored. A revoked key stays stored for as long as its usage statistics are kept. A
record keeps the fields that this nodegate release does not know, so that editing it does not drop a restriction that a
newer release has stored.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from datetime import UTC, date, datetime
from functools import cached_property
from typing import Annotated, Any, Literal, Self

from pydantic import AfterValidator, AwareDatetime, BaseModel, ConfigDict, Field

from nodegate.keys.limits import DEFAULTS, LIMITS, LISTS, Limits, is_narrower, matching
from nodegate.model.api_keys import EnforcedKey

MAX_KEYS = 50_000
MAX_PLANS = 200
RETENTION_MONTHS = 13
"""The number of complete months for which API keys' usage statistics are kept, besides the current month."""
MAX_GRACE_SECONDS = 90 * 86_400
QUOTA_WARNING = 0.8
"""The used share of a quota at which the operator is warned."""

State = Literal["active", "expired", "revoked"]


def _in_range(moment: datetime) -> datetime:
    if not 2000 <= moment.year < 9999:
        raise ValueError("must be between the years 2000 and 9998")
    return moment.astimezone(UTC).replace(microsecond=0)


KeyName = Annotated[
    str,
    matching(r"[A-Za-z][A-Za-z0-9_.-]{0,63}", "a letter and up to 63 more letters, digits, '_', '.' or '-'"),
]
Note = Annotated[str, matching(r".{0,200}", "one line of at most 200 characters")]


class PlanSettings(Limits):
    """A customer plan's settings: the limits that its API keys inherit, and a note."""

    note: Note = ""


class KeySettings(Limits):
    """An API key's settings: its limits, plan, note and expiry."""

    plan: KeyName | None = Field(
        None, description="the plan that supplies the limits that the key does not override"
    )
    note: Note = ""
    expires_at: Annotated[AwareDatetime, AfterValidator(_in_range)] | None = None


_Hash = Annotated[str, Field(pattern="^[0-9a-f]{64}$")]


class _Record(BaseModel):
    model_config = ConfigDict(frozen=True, extra="allow")

    keeps_unknown: bool = True
    """Whether this record's writer preserves the fields that it does not know. Peers of release 0.9.0 read it."""

    def _replaced(self, **changes: Any) -> Self:
        """Return a copy with the given fields changed. It avoids pydantic's `model_copy`, which would carry over cached
        properties, computed from the old fields."""
        known = {name: getattr(self, name) for name in type(self).model_fields}
        return type(self)(**(self.model_extra or {}) | known | changes)


class PlanRecord(_Record):
    """A customer plan as it is stored. Times are seconds since the epoch."""

    format: Literal[1] = 1
    name: KeyName
    settings: PlanSettings
    created_at: float
    deleted_at: float | None = None
    revision: int = 1
    """The record's version number, which grows with every change."""

    def changed(self, **fields: Any) -> PlanRecord:
        return self._replaced(**fields, revision=self.revision + 1)

    def supersedes(self, other: PlanRecord) -> bool:
        """True if this is a later version of the same plan."""
        return self.created_at == other.created_at and self.revision > other.revision

    def restricts(self, older: PlanRecord) -> bool:
        """True if this is a later version of the plan that allows less. A changed field that only a newer release knows
        counts as a restriction; rate limits and quotas do not."""
        return self.supersedes(older) and _may_allow_less(self, older)

    def is_obsolete(self, today: date) -> bool:
        return self.deleted_at is not None and day_of(self.deleted_at) < first_retained_day(today)


class KeyRecord(_Record):
    """An API key as it is stored. Times are seconds since the epoch."""

    format: Literal[1] = 1
    name: KeyName
    settings: KeySettings
    """The API key's effective settings. If the key is on a customer plan, they include a copy of the plan's limits,
    except for the limits that the key sets itself."""
    hash: _Hash
    ends_with: str
    """The secret's last four characters, for display."""
    created_at: float
    revoked_at: float | None = None
    previous_hash: _Hash | None = None
    """The hash of the secret before the last rotation, if that secret got a grace period."""
    previous_expires_at: float = 0
    generation: int = 1
    """The number of secrets that the API key has had: 1 for a new key, and one more with each rotation."""
    revision: int = 1
    """The record's version number, which grows with every change."""
    overrides: tuple[str, ...] = ()
    """The names of the limits that the key sets itself, instead of inheriting them from its plan."""

    def changed(self, **fields: Any) -> KeyRecord:
        return self._replaced(**fields, revision=self.revision + 1)

    def with_settings(self, settings: Mapping[str, Any]) -> KeyRecord:
        """Return a copy with the given settings and the same revision, or the record itself if nothing differs. The
        settings are not validated."""
        if settings.items() <= (vars(self.settings) | self.settings.unknown()).items():
            return self
        return self._replaced(settings=self.settings.model_copy(update=settings))

    def on_plan(self, plan: PlanRecord) -> KeyRecord:
        """Return this API key with its customer plan's limits filled in, except for the limits that the key sets
        itself. The key's revision number does not change."""
        limits = {name: getattr(plan.settings, name) for name in LIMITS} | plan.settings.unknown()
        return self.with_settings(
            {name: value for name, value in limits.items() if name not in self.overrides}
        )

    def updated(self, changes: Mapping[str, Any], inherit: Collection[str] = ()) -> KeyRecord:
        """Return the next revision of this API key with changed settings, or `self` if nothing differs. The caller must
        then apply the limits of the key's customer plan with `on_plan`.

        When a key without a plan is put on one, its existing limits become overrides. When a key leaves its plan, it
        keeps the limits that it has inherited. So neither change silently lifts a restriction.

        - `changes`: the new settings. A changed limit overrides the plan's.
        - `inherit`: the names of the limits that no longer override the plan's.
        """
        settings = KeySettings(**{**dict(self.settings), **changes})
        own = {*self.overrides, *(name for name in changes if name in LIMITS)}
        if self.settings.plan is None:
            own |= {name for name in LIMITS if getattr(self.settings, name) != DEFAULTS[name]}
            own |= self.settings.unknown().keys()
        in_order = (*LIMITS, *sorted(own.difference(LIMITS)))
        overrides = tuple(name for name in in_order if settings.plan and name in own and name not in inherit)
        if settings == self.settings and overrides == self.overrides:
            return self
        return self.changed(settings=settings, overrides=overrides)

    def rotated(self, *, hash: str, ends_with: str, now: float, grace: float) -> KeyRecord:
        """Return the next revision of this API key, with a new secret. The old secret works for `grace` more seconds.
        Rotating a revoked key makes it valid again, but its old secret gets no grace period."""
        keeps_old = grace > 0 and self.revoked_at is None
        return self.changed(
            hash=hash,
            ends_with=ends_with,
            generation=self.generation + 1,
            revoked_at=None,
            previous_hash=self.hash if keeps_old else None,
            previous_expires_at=now + grace if keeps_old else 0,
        )

    def state(self, now: float) -> State:
        if self.revoked_at is not None:
            return "revoked"
        return "expired" if 0 < self.enforced.expires <= now else "active"

    def supersedes(self, other: KeyRecord) -> bool:
        """True if this is a later version of the same key. If one gateway has revoked the key while another has changed
        its settings, the revoked version counts as the later one."""
        return self.created_at == other.created_at and self._order > other._order

    def restricts(self, older: KeyRecord) -> bool:
        """True if this is a later version of the API key that takes access away: it revokes or replaces a secret,
        expires sooner, or allows less. A changed field that only a newer release knows counts as a restriction too.
        Rate limits and quotas do not.

        When state is copied or restored from a backup, such a version must not be overwritten with `older`, which would
        give the access back.
        """
        if not self.supersedes(older):
            return False
        new = self.enforced
        old = older.enforced
        expires_sooner = 0 < new.expires < (old.expires or math.inf)
        return (
            self.revoked_at is not None
            or new.hashes != old.hashes
            or expires_sooner
            or _may_allow_less(self, older)
        )

    @property
    def _order(self) -> tuple[int, bool, int]:
        return self.generation, self.revoked_at is not None, self.revision

    def is_obsolete(self, today: date) -> bool:
        return self.revoked_at is not None and day_of(self.revoked_at) < first_retained_day(today)

    @cached_property
    def enforced(self) -> EnforcedKey:
        """The key in the form that the guard enforces, where 0 stands for an unset limit."""
        settings = self.settings
        values = {name: getattr(settings, name) for name in LIMITS}
        limits: dict[str, Any] = {
            name: value if name in LISTS else int(value or 0) for name, value in values.items()
        }
        return EnforcedKey(
            name=self.name,
            revoked=int(self.revoked_at is not None),
            expires=int(settings.expires_at.timestamp()) if settings.expires_at else 0,
            previous_expires=int(self.previous_expires_at),
            hashes=(self.hash, *filter(None, [self.previous_hash])),
            has_plan=int(settings.plan is not None),
            **limits,
        )


def valid_hashes(key: EnforcedKey, now: float) -> tuple[str, ...]:
    """Return the hashes of an API key's secrets that work now. There are two during the grace period after a
    rotation."""
    if key.revoked or 0 < key.expires <= now:
        return ()
    return key.hashes if now < key.previous_expires else key.hashes[:1]


def has_lost_access(old: EnforcedKey, then: float, new: EnforcedKey | None, now: float) -> bool:
    """True if a connection that an API key admitted earlier might be refused now.

    - `old`, `then`: the key and the time when the connection was admitted.
    - `new`: the key now; None if it no longer exists.
    """
    if new is None or not set(valid_hashes(old, then)) <= set(valid_hashes(new, now)):
        return True
    return is_narrower(new, old)


def _may_allow_less(new: KeyRecord | PlanRecord, old: KeyRecord | PlanRecord) -> bool:
    """Whether `new` may allow less than `old`: its limits are narrower, or it has set or changed a field that this
    nodegate release does not know, which could be a restriction."""
    for after, before in ((new, old), (new.settings, old.settings)):
        if not (after.model_extra or {}).items() <= (before.model_extra or {}).items():
            return True
    return is_narrower(new.settings, old.settings)


def day_of(instant: float) -> date:
    return datetime.fromtimestamp(instant, UTC).date()


def first_retained_day(today: date) -> date:
    year, month = divmod(today.year * 12 + today.month - 1 - RETENTION_MONTHS, 12)
    return date(year, month + 1, 1)
