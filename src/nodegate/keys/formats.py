"""The stored form of API keys and plans. Pure."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Literal

from pydantic import ValidationError

from nodegate.keys.definitions import KeyRecord, PlanRecord

PREFIX = "nodegate/api-keys/"
PLANS_PREFIX = "nodegate/key-plans/"


def encode(record: KeyRecord | PlanRecord) -> bytes:
    """Serialise a key or plan. Default values are omitted, so that 50,000 keys fit into a Kubernetes registry."""
    document = {"format": record.format} | record.model_dump(mode="json", exclude_defaults=True)
    # Write `keeps_unknown`, `trusted_only` and `overrides` even if they have their default values. Without them, a peer
    # of release 0.9.0 assumes that the writer has dropped settings, and puts lifted restrictions back.
    if record.revision > 1:
        document["keeps_unknown"] = True
        document["settings"]["trusted_only"] = record.settings.trusted_only
    if isinstance(record, KeyRecord):
        document["overrides"] = record.overrides
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False).encode()


class _ImpliedQuotas(KeyRecord):
    implied: tuple[Literal["calls_per_day", "calls_per_month"], ...] = ()


def decode_key(value: bytes) -> KeyRecord:
    """Parse a stored API key. Raises ValidationError.

    The stored field `implied` names quotas in calls that nobody has set: releases up to 0.9.0 copy them from the quotas
    in units. No migration can remove them for good, because peers and backups bring such records back."""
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
