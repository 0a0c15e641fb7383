"""The stores of API keys and of their plans."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from nodegate.keys.definitions import KeyRecord, PlanRecord
from nodegate.keys.formats import PLANS_PREFIX, PREFIX, decode_key, encode
from nodegate.keys.records import RecordStore
from nodegate.keys.views.keys import key_row
from nodegate.model.api_keys import CallTotals
from nodegate.monitoring.telemetry.audit import audit_event
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.ports import Clock, KeyValues
from nodegate.store.sqlite import SqliteKeys

_DERIVED_FIELDS = {"name", "source", "calls_today", "calls_this_month", "units_today", "units_this_month"}


class PlanStore(RecordStore[PlanRecord]):
    """The stored plans. A deleted plan keeps its record as a tombstone; otherwise other gateways would upload their
    copies again."""

    prefix = PLANS_PREFIX
    noun = "plan"

    def _decode(self, value: bytes) -> PlanRecord:
        return PlanRecord.model_validate_json(value)

    def _encode(self, record: PlanRecord) -> bytes:
        return encode(record)

    def _audit(self, action: str, old: PlanRecord | None, new: PlanRecord) -> None:
        text = f"the plan {new.name} was {action}"
        values = {"old": _plan_values(old), "new": _plan_values(new)}
        self._emit(
            audit_event(
                self._clock.now(), Kind.PLAN_CHANGED, f"plan/{new.name}", text, action=action, **values
            )
        )

    def _peer_action(self, old: PlanRecord | None, new: PlanRecord) -> str:
        if new.deleted_at is not None:
            return "deleted"
        if old is None or old.deleted_at is not None:
            return "added"
        return "changed"


def _plan_values(plan: PlanRecord | None) -> dict[str, object] | None:
    if plan is None or plan.deleted_at is not None:
        return None
    return plan.settings.model_dump(mode="json")


class KeyStore(RecordStore[KeyRecord]):
    """The stored API keys.

    `records` has the keys as they are stored, each with a copy of its plan's limits that may be outdated. `effective`
    applies the current limits, so a change of a plan is a single write, and applies to all its keys at once."""

    prefix = PREFIX
    noun = "API key"

    def __init__(
        self,
        file: Path,
        shared: KeyValues | None,
        *,
        clock: Clock,
        emit: Callable[[Event], None],
        changed: Callable[[], None],
    ) -> None:
        local = SqliteKeys(file, clock)
        super().__init__(file, local, shared, clock=clock, emit=emit, changed=changed)
        self.plans = PlanStore(file, local, shared, clock=clock, emit=emit, changed=changed)
        self._effective: dict[str, tuple[KeyRecord, PlanRecord, KeyRecord]] = {}

    def effective(self, record: KeyRecord) -> KeyRecord:
        """Return the API key with its plan's current limits. If this gateway has not received the plan yet, the limits
        stored in the key's record apply."""
        plan = self.plans.records.get(record.settings.plan or "")
        if plan is None:
            return record
        known = self._effective.get(record.name)
        if known is None or known[0] is not record or known[1] is not plan:
            known = self._effective[record.name] = record, plan, record.on_plan(plan)
        return known[2]

    def effective_records(self) -> dict[str, KeyRecord]:
        return {name: self.effective(record) for name, record in self.records.items()}

    async def change(
        self, name: str, action: str, update: Callable[[KeyRecord | None], KeyRecord]
    ) -> KeyRecord:
        """Replace the API key `name` with `update(key)`, and emit an audit event. A changed key is stored with a fresh
        copy of its plan's limits. Raises what `update` raises, Conflict and Unavailable."""

        def with_current_copy(old: KeyRecord | None) -> KeyRecord:
            new = update(old)
            return new if new is old else self.effective(new)

        return await super().change(name, action, with_current_copy)

    async def load(self) -> None:
        await self.plans.load()
        await super().load()

    async def close(self) -> None:
        await self._local.close()

    def _decode(self, value: bytes) -> KeyRecord:
        return decode_key(value)

    def _encode(self, record: KeyRecord) -> bytes:
        return encode(record)

    def _audit(self, action: str, old: KeyRecord | None, new: KeyRecord) -> None:
        text = f"the API key {new.name} was {action}"
        values = {"old": old and self._values(old), "new": self._values(new)}
        self._emit(
            audit_event(self._clock.now(), Kind.KEY_CHANGED, f"key/{new.name}", text, action=action, **values)
        )

    def _values(self, record: KeyRecord) -> dict[str, object]:
        row = key_row(self.effective(record), CallTotals(), self._clock.now())
        return row.model_dump(mode="json", exclude=_DERIVED_FIELDS)

    def _peer_action(self, old: KeyRecord | None, new: KeyRecord) -> str | None:
        if old is None:
            return "added"
        if new.revoked_at not in {None, old.revoked_at}:
            return "revoked"
        if new.hash != old.hash:
            return "rotated"
        if self._values(old) == self._values(new):  # only the stored copy of its plan's limits differs
            return None
        return "changed"
