"""The record of a data loss. It is in the store, so that every gateway raises the alert until an operator decides.
Pure."""

from __future__ import annotations

import zlib
from collections.abc import Iterable

from pydantic import BaseModel, ConfigDict, ValidationError

from nodegate.nodes.registry.recovery.store import Repair

KEY = "nodegate/recovery/loss"
MAX_BYTES = 300 * 1024
"""The size limit of a compressed report. Consul allows 512 KiB in a transaction, and encodes values in base64."""
MAX_JSON_BYTES = 64 * 2**20


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True, ser_json_bytes="base64", val_json_bytes="base64")


class LostKey(_Model):
    """One key that was written back: the `older` value that the store had (None if it lacked the key), and the `stamp`
    of the restored change."""

    older: bytes | None
    stamp: int


class Report(_Model):
    """The report of a data loss. `at` is when it was detected, in seconds since the epoch. `keys` is empty if no change
    that a gateway knows of was lost, or if the report was too large or damaged; `complete` is False in the latter
    cases."""

    at: float
    keys: dict[str, LostKey] = {}
    complete: bool = True

    def including(self, repairs: Iterable[tuple[Repair, int]]) -> Report:
        """Add these repairs, each with the stamp of what it replaces."""
        keys = dict(self.keys)
        for repair, found_stamp in repairs:
            known = keys.get(repair.key)
            if known is not None and found_stamp <= known.stamp:
                # This repair replaces an earlier write-back by a gateway with an older copy, so the original `older`
                # value stays.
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
