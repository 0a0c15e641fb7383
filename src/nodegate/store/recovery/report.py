"""The report of a data loss in the shared store (Consul or Kubernetes). The report is itself a key in that store, so
that every gateway raises an alert until an operator decides what to keep. Pure."""

from __future__ import annotations

import zlib
from collections.abc import Iterable

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.store.recovery.store import Repair

KEY = "nodegate/recovery/loss"
MAX_BYTES = 300 * 1024
"""The size limit of a compressed report. Consul allows 512 KiB in a transaction, and encodes values in base64."""
MAX_JSON_BYTES = 64 * 2**20


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True, ser_json_bytes="base64", val_json_bytes="base64")


class LostKey(_Model):
    """One key that was written back after a data loss. `older` is the value that the store had instead, or None if it
    lacked the key. `stamp` is the time of the restored change, in microseconds."""

    older: bytes | None
    stamp: int


class Report(_Model):
    """The report of a data loss, which was detected `at` this time in seconds since the epoch.

    `keys` lists the keys that were written back; it may be empty if no gateway knew of a lost change. If the report was
    too large or damaged, `keys` is empty and `complete` is False.
    """

    at: float
    keys: dict[str, LostKey] = {}
    complete: bool = True

    def including(self, repairs: Iterable[tuple[Repair, int]]) -> Report:
        """Return this report with lost changes added. Each comes with the timestamp of the outdated entry that the
        store had instead."""
        keys = dict(self.keys)
        for repair, found_stamp in repairs:
            known = keys.get(repair.key)
            if known is not None and found_stamp <= known.stamp:
                # The store's value is itself a write-back, by a gateway whose copy was less recent. Keep the `older`
                # value that is already in the report: it is what the store had right after the loss.
                keys[repair.key] = LostKey(older=known.older, stamp=max(known.stamp, repair.stamp))
            else:
                older = None if repair.found is None else repair.found.value
                keys[repair.key] = LostKey(older=older, stamp=repair.stamp)
        if not self.complete:
            return self
        return Report(at=self.at, keys=keys)


def encode(report: Report) -> bytes:
    value = zlib.compress(report.model_dump_json().encode())
    if len(value) <= MAX_BYTES:
        return value
    return encode(Report(at=report.at, complete=False))


def decode(value: bytes) -> Report:
    try:
        return Report.model_validate_json(zlib.decompressobj().decompress(value, MAX_JSON_BYTES))
    except (zlib.error, ValidationError):
        return Report(at=0.0, complete=False)
