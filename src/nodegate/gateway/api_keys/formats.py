"""The stored form of API keys and plans. Pure.

Gateways of earlier releases read and write the same records. Those up to 0.8.0 drop the fields that they do not know
when they change one, and `with_dropped_fields` puts them back. Later releases keep unknown fields.

Gateways of release 0.4.0 know no plans and no quotas in compute units. For their sake:

- A key's `settings` include a copy of its plan's limits.
- A key with a quota of N units, and none in calls, is also stored with a quota of N calls. The field `implied` names
  such added quotas.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Literal, TypeVar

from pydantic import ValidationError

from nodegate.core.api_keys import KeyRecord, KeySettings, PlanRecord
from nodegate.core.key_limits import LIMITS

PREFIX = "nodegate/api-keys/"
PLANS_PREFIX = "nodegate/key-plans/"

# The key settings that each earlier release knows. These sets never change.
_KNOWN_TO_0_4 = frozenset(
    {"note", "expires_at", "per_10s", "per_1m", "calls_per_day", "calls_per_month", "pools", "methods", "origins", "quorum"}
)  # fmt: skip
_KNOWN_TO_0_7 = _KNOWN_TO_0_4 | {
    "plan",
    "address_per_10s",
    "address_per_1m",
    "units_per_day",
    "units_per_month",
}
_KNOWN_TO_0_8 = _KNOWN_TO_0_7 | {"trusted_only"}

_Record = TypeVar("_Record", KeyRecord, PlanRecord)


def encode(record: KeyRecord | PlanRecord) -> bytes:
    """Serialise a key or plan. Default values are omitted, so that 50,000 keys fit into a Kubernetes registry."""
    document = {"format": record.format} | record.model_dump(mode="json", exclude_defaults=True)
    # Write `keeps_unknown`, `trusted_only` and `overrides` even if they have their default values. Readers tell from
    # the presence of these fields which release wrote the record.
    if record.revision > 1:
        document["keeps_unknown"] = True
        document["settings"]["trusted_only"] = record.settings.trusted_only
    if isinstance(record, KeyRecord):
        document["overrides"] = record.overrides
        if implied := _implied_quotas(record.settings):
            document["settings"] |= implied
            document["implied"] = list(implied)
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode()


class _ImpliedQuotas(KeyRecord):
    implied: tuple[Literal["calls_per_day", "calls_per_month"], ...] = ()


def decode_key(value: bytes) -> KeyRecord:
    """Parse a stored API key, and remove the quotas that were added only for gateways of release 0.4.0. The stored
    field `implied` names those quotas. Raises ValidationError."""
    record = KeyRecord.model_validate_json(value)
    if "implied" not in record.model_fields_set:
        return record
    document = record.model_dump(mode="json", exclude_unset=True, exclude={"implied"})
    document["settings"] |= dict.fromkeys(_ImpliedQuotas.model_validate_json(value).implied)
    return KeyRecord.model_validate(document)


def parse_record(key: str, value: bytes | None) -> KeyRecord | PlanRecord | None:
    """The API key or plan in an entry of a store; None if the entry is something else, or invalid."""
    with suppress(ValidationError):
        if value is not None and key.startswith(PREFIX):
            return decode_key(value)
        if value is not None and key.startswith(PLANS_PREFIX):
            return PlanRecord.model_validate_json(value)
    return None


def restricts(later: KeyRecord | PlanRecord | None, earlier: KeyRecord | PlanRecord | None) -> bool:
    """Whether the `later` version of a key or plan takes away access that the `earlier` one gave. False unless both are
    keys, or both are plans."""
    if isinstance(later, KeyRecord) and isinstance(earlier, KeyRecord):
        return later.restricts(earlier)
    return isinstance(later, PlanRecord) and isinstance(earlier, PlanRecord) and later.restricts(earlier)


def with_dropped_fields(known: _Record, stored: _Record) -> _Record:
    """Restore the fields that a gateway of release 0.8.0 or earlier has dropped because it does not know them.

    `known` is the record before that gateway's change, and `stored` the record after it. Returns a new revision of
    `stored`, or `stored` itself if nothing was dropped."""
    known_to_writer = _known_to_writer(stored)
    if known_to_writer is None or stored.created_at != known.created_at:
        return stored
    unknown_fields = (known.model_extra or {}).items()
    changes = {name: value for name, value in unknown_fields if name not in stored.model_fields_set}
    changes |= _restored_settings(known, stored, known_to_writer)
    return stored.changed(**changes) if changes else stored


def _restored_settings(
    known: KeyRecord | PlanRecord, stored: KeyRecord | PlanRecord, known_to_writer: frozenset[str]
) -> dict[str, object]:
    """Return the field updates that put back the settings which an older release has dropped from `stored`. `known` is
    the record before that happened, and `known_to_writer` names the settings that the older release knows."""
    missing = known.settings.model_dump(exclude_defaults=True).keys() - stored.settings.model_fields_set
    dropped = {name: value for name, value in known.settings if name in missing - known_to_writer}
    changes: dict[str, object] = {}
    if dropped and isinstance(known, KeyRecord) and isinstance(stored, KeyRecord):
        if known_to_writer == _KNOWN_TO_0_4:
            return _as_changed_by_0_4(known, stored)
        if stored.settings.plan is not None:
            own = [name for name in dropped if known.settings.plan is None or name in known.overrides]
            changes["overrides"] = tuple(dict.fromkeys((*stored.overrides, *own)))
            # Restore a dropped limit only if the key had its own value for it. Its plan supplies the other limits.
            dropped = {name: value for name, value in dropped.items() if name in own or name not in LIMITS}
    if not dropped:
        return {}
    return changes | {"settings": stored.settings.model_copy(update=dropped)}


def _known_to_writer(stored: KeyRecord | PlanRecord) -> frozenset[str] | None:
    """The names of the settings known to the release that wrote this record; None if that release preserves unknown
    settings."""
    if isinstance(stored, KeyRecord) and "overrides" not in stored.model_fields_set:
        return _KNOWN_TO_0_4
    if "trusted_only" not in stored.settings.model_fields_set:
        return _KNOWN_TO_0_7
    return None if "keeps_unknown" in stored.model_fields_set else _KNOWN_TO_0_8


def _as_changed_by_0_4(known: KeyRecord, stored: KeyRecord) -> dict[str, object]:
    """Apply the edits that a gateway of release 0.4.0 made in `stored` to the key's earlier version `known`. Returns
    the resulting `settings` and `overrides` fields. An edited limit overrides the key's plan."""
    as_seen = dict(known.settings) | _implied_quotas(known.settings)
    changes = {
        name: value for name, value in stored.settings if name in _KNOWN_TO_0_4 and value != as_seen[name]
    }
    updated = known.updated(changes)
    return {"settings": updated.settings, "overrides": updated.overrides}


def _implied_quotas(settings: KeySettings) -> dict[str, int]:
    implied = {}
    if settings.units_per_day and not settings.calls_per_day:
        implied["calls_per_day"] = settings.units_per_day
    if settings.units_per_month and not settings.calls_per_month:
        implied["calls_per_month"] = settings.units_per_month
    return implied
