"""The stored form of API keys and plans. Pure.

Gateways of 0.4.0 read and write the same keys. They know no plans, no quotas in compute units and no limits per address:

- A key's `settings` are complete, with a copy of its plan's limits.
- A quota in units is also stored as one of as many calls, unless the key has its own, and is then listed under `implied`.
- Such a gateway drops the fields that it does not know when it changes a key. `with_dropped_fields` puts them back.

Gateways up to 0.7.0 likewise drop `trusted_only`, from keys and plans. `with_dropped_trust` puts it back.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Literal, TypeVar

from pydantic import ValidationError

from nodegate.core.api_keys import LIMITS, KeyRecord, KeySettings, PlanRecord

PREFIX = "nodegate/api-keys/"
PLANS_PREFIX = "nodegate/key-plans/"

_NEWER_SETTINGS = (
    "plan",
    "address_per_10s",
    "address_per_1m",
    "units_per_day",
    "units_per_month",
    "trusted_only",
)

_Record = TypeVar("_Record", KeyRecord, PlanRecord)


def encode(record: KeyRecord | PlanRecord) -> bytes:
    """Defaults are left out: Kubernetes has little room for 50,000 keys."""
    document = {"format": record.format} | record.model_dump(mode="json", exclude_defaults=True)
    if record.revision > 1:
        # Even if it is false: see `with_dropped_trust`.
        document["settings"]["trusted_only"] = record.settings.trusted_only
    if isinstance(record, KeyRecord):
        document["overrides"] = record.overrides  # even if empty: see `with_dropped_fields`
        if implied := _implied_quotas(record.settings):
            document["settings"] |= implied
            document["implied"] = list(implied)
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode()


class _ImpliedQuotas(KeyRecord):
    implied: tuple[Literal["calls_per_day", "calls_per_month"], ...] = ()


def decode_key(value: bytes) -> KeyRecord:
    """Raises ValidationError."""
    record = KeyRecord.model_validate_json(value)
    if record.settings.units_per_day or record.settings.units_per_month:
        implied = _ImpliedQuotas.model_validate_json(value).implied
        return record.with_settings(dict.fromkeys(implied))
    return record


def parse_record(key: str, value: bytes | None) -> KeyRecord | PlanRecord | None:
    """The API key or plan in an entry of a store; None if the entry is something else, or invalid."""
    with suppress(ValidationError):
        if value is not None and key.startswith(PREFIX):
            return decode_key(value)
        if value is not None and key.startswith(PLANS_PREFIX):
            return PlanRecord.model_validate_json(value)
    return None


def restricts(later: KeyRecord | PlanRecord | None, earlier: KeyRecord | PlanRecord | None) -> bool:
    """`KeyRecord.restricts` or `PlanRecord.restricts`, for two results of `parse_record`."""
    if isinstance(later, KeyRecord) and isinstance(earlier, KeyRecord):
        return later.restricts(earlier)
    return isinstance(later, PlanRecord) and isinstance(earlier, PlanRecord) and later.restricts(earlier)


def with_dropped_fields(known: KeyRecord, stored: KeyRecord) -> KeyRecord:
    """`stored`, or a further version of it if 0.4.0 has made it from `known` and dropped fields. A limit that was changed
    there overrides the plan."""
    if "overrides" in stored.model_fields_set or stored.created_at != known.created_at:
        return stored
    if not any(getattr(known.settings, name) for name in _NEWER_SETTINGS):
        return stored
    as_seen = dict(known.settings) | _implied_quotas(known.settings)
    changes = {
        name: value
        for name, value in stored.settings
        if name not in _NEWER_SETTINGS and value != as_seen[name]
    }
    overrides: tuple[str, ...] = ()
    if known.settings.plan is not None:
        overrides = tuple(name for name in LIMITS if name in known.overrides or name in changes)
    return stored.changed(settings=known.settings.model_copy(update=changes), overrides=overrides)


def with_dropped_trust(known: _Record, stored: _Record) -> _Record:
    """`stored`, or a further version of it if an earlier release has made it from `known` and dropped `trusted_only`."""
    is_stated = "trusted_only" in stored.settings.model_fields_set
    if is_stated or not known.settings.trusted_only or stored.created_at != known.created_at:
        return stored
    settings = stored.settings.model_copy(update={"trusted_only": True})
    if isinstance(known, KeyRecord):
        is_inherited = known.settings.plan is not None and "trusted_only" not in known.overrides
        if is_inherited and stored.settings.plan is not None:
            return stored
        if stored.settings.plan is not None and "trusted_only" not in stored.overrides:
            return stored.changed(settings=settings, overrides=(*stored.overrides, "trusted_only"))
    return stored.changed(settings=settings)


def _implied_quotas(settings: KeySettings) -> dict[str, int]:
    implied = {}
    if settings.units_per_day and not settings.calls_per_day:
        implied["calls_per_day"] = settings.units_per_day
    if settings.units_per_month and not settings.calls_per_month:
        implied["calls_per_month"] = settings.units_per_month
    return implied
