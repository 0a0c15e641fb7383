"""Undoes the automatic recovery from a data loss in the registry.

When the registry reverts to an older state, the gateways write their newer data back. This module restores that older
state for nodes, policies and bans. API keys stay as they are, so that a revoked key never works again."""

from __future__ import annotations

from nodegate.daemon.cluster.records import BANS, POLICIES, BanRecord, PolicyRecord, record_json, subject_of
from nodegate.errors import NotFound, Refused
from nodegate.model import Instant
from nodegate.ports import Clock
from nodegate.store.recovery.keys import RecoveringKeys
from nodegate.store.recovery.losses import revert
from nodegate.store.recovery.store import NODES_PREFIX


async def roll_back(keys: RecoveringKeys, clock: Clock) -> tuple[str, ...]:
    """Restore the registry's state from before the gateways repaired its data loss, and end the alert about that loss.
    Returns what was reverted, such as "node eu-1".

    Raises NotFound if no data loss is open, Refused if the older values were not kept, and Unavailable. After an error,
    the call can be repeated."""
    report = await keys.read_report()
    if report is None:
        raise NotFound("the registry has no open data loss to roll back")
    if not report.complete:
        raise Refused(
            "the older state was too large to keep, or its record is damaged; `nodegate registry restore` ends the alert"
        )
    values: dict[str, bytes | None] = {}
    for key, older in sorted(keys.report.older_values().items()):
        if not key.startswith((NODES_PREFIX, POLICIES, BANS)):
            continue
        if older is None:
            values[key] = _value_for_missing(key, keys.gateway, clock.now())
        else:
            values[key] = older
    await revert(keys, values)
    await keys.report.close()
    return tuple(map(subject_of, values))


def _value_for_missing(key: str, gateway: str, now: Instant) -> bytes | None:
    """The value that a rollback writes for a key that did not exist in the restored state; None deletes the key.
    Deleting the key of a policy or ban would leave it in force on the gateways, so those get a record that ends
    them."""
    if key.startswith(POLICIES):
        return record_json(PolicyRecord(by=gateway, at=now))
    if key.startswith(BANS):
        return record_json(BanRecord(until=Instant(0.0), by=gateway, at=now))
    return None
