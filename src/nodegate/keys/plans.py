"""Manages plans, the named sets of limits that API keys share: applies operators' changes, and keeps keys consistent
with their plans."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import BadDocument, Conflict, NodegateError, NotFound, Refused, Unavailable
from nodegate.health.formats import listed
from nodegate.keys.definitions import MAX_PLANS, PlanRecord, PlanSettings
from nodegate.keys.store import KeyStore
from nodegate.keys.turns import Peers, wait_for_turn
from nodegate.keys.views.plans import KeyPlanRow, plan_row
from nodegate.model.api_keys import KEY_PREFIX
from nodegate.ports import Clock

UPKEEP_INTERVAL = 2.0


class PlanService:
    """Lists, adds, changes and deletes API key plans. Implements `context.KeyPlans`.

    The callback `publish` sends the current API keys to the guard. The callback `check_pools` raises BadDocument for an
    unknown pool."""

    def __init__(
        self,
        keys: KeyStore,
        clock: Clock,
        *,
        publish: Callable[[], Awaitable[None]],
        check_pools: Callable[[Sequence[str]], None],
    ) -> None:
        self._keys = keys
        self._store = keys.plans
        self._clock = clock
        self._publish = publish
        self._check_pools = check_pools
        self.assigning = asyncio.Lock()
        """A lock that is held while a plan is assigned to a key, so that this gateway does not delete the plan
        meanwhile."""

    async def rows(self) -> Sequence[KeyPlanRow]:
        await self._keys.load()
        counts = self._key_counts()
        return [plan_row(plan, counts[name]) for name, plan in sorted(self._existing().items())]

    async def row(self, name: str) -> KeyPlanRow:
        await self._keys.load()
        return self._row(self._require(name, self._store.records.get(name)))

    async def add(self, name: str, settings: PlanSettings) -> KeyPlanRow:
        def create(old: PlanRecord | None) -> PlanRecord:
            if old is not None and old.deleted_at is None:
                raise Conflict(f"there is already a plan {name}; `nodegate plans set {name}` changes it")
            if len(self._existing()) >= MAX_PLANS:
                raise Refused(f"there are already {MAX_PLANS} plans, which is the limit")
            if old is not None:
                return old.changed(settings=settings, deleted_at=None)
            return PlanRecord(name=name, settings=settings, created_at=self._clock.now())

        if name == "none":
            raise BadDocument.at("request", "is reserved: `--plan none` means no plan", key="name")
        self._check_pools(settings.pools)
        return await self._change(name, "added", create)

    async def update(self, name: str, changes: Mapping[str, Any]) -> KeyPlanRow:
        def apply(old: PlanRecord | None) -> PlanRecord:
            plan = self._require(name, old)
            settings = PlanSettings(**{**dict(plan.settings), **changes})
            self._check_pools([pool for pool in settings.pools if pool not in plan.settings.pools])
            if settings == plan.settings:
                return plan
            return plan.changed(settings=settings)

        return await self._change(name, "changed", apply)

    async def delete(self, name: str) -> KeyPlanRow:
        """Delete a plan that no API key uses. The store has no transactions, so the keys are checked both before and
        after the deletion. If a key got the plan in between, the plan is restored."""

        def apply(old: PlanRecord | None) -> PlanRecord:
            plan = self._require(name, old)
            self._refuse_if_used(name)
            return plan.changed(deleted_at=self._clock.now())

        async with self.assigning:
            await self._keys.sync()
            row = await self._change(name, "deleted", apply)
            await self._restore_used()
            self._refuse_if_used(name)
        return row

    async def require_assignable(self, name: str) -> None:
        """Check against the cluster's current plans that the plan `name` exists. Raises BadDocument if it does not, and
        NodegateError."""
        await self._store.sync()
        try:
            self._require(name, self._store.records.get(name))
        except NotFound as error:
            raise BadDocument.at("request", str(error), key="plan") from error

    async def keep_up(self, peers: Peers | None) -> None:
        """Restore each plan that was deleted while another gateway assigned it to a key, until cancelled."""
        while True:
            await asyncio.sleep(UPKEEP_INTERVAL)
            # Ignore a failure: the key and plan stores report their own faults, and the next round tries again.
            with suppress(NodegateError):
                if self._deleted_in_use():
                    await wait_for_turn(peers, "plans")
                    await self._restore_used()

    async def _restore_used(self) -> None:
        def restore(old: PlanRecord | None) -> PlanRecord:
            assert old is not None
            if old.deleted_at is None:
                return old
            return old.changed(deleted_at=None)

        await self._keys.sync()
        for name in self._deleted_in_use():
            with suppress(Conflict):  # another gateway has just changed or restored this plan
                await self._store.change(name, "restored", restore)

    async def _change(
        self, name: str, action: str, update: Callable[[PlanRecord | None], PlanRecord]
    ) -> KeyPlanRow:
        plan = await self._store.change(name, action, update)
        try:
            await self._publish()
        except Unavailable as error:
            raise Unavailable(
                f"the plan {name} was {action}, but this gateway does not enforce that yet: {error}"
            ) from error
        return self._row(plan)

    def _row(self, plan: PlanRecord) -> KeyPlanRow:
        return plan_row(plan, len(self._keys_of(plan.name)))

    def _existing(self) -> dict[str, PlanRecord]:
        return {name: plan for name, plan in self._store.records.items() if plan.deleted_at is None}

    def _deleted_in_use(self) -> list[str]:
        deleted = [name for name, plan in self._store.records.items() if plan.deleted_at is not None]
        if not deleted:
            return []
        counts = self._key_counts()
        return [name for name in deleted if counts[name]]

    def _key_counts(self) -> Counter[str | None]:
        return Counter(key.settings.plan for key in self._keys.records.values() if key.revoked_at is None)

    def _keys_of(self, name: str) -> list[str]:
        keys = self._keys.records.values()
        return sorted(key.name for key in keys if key.settings.plan == name and key.revoked_at is None)

    def _refuse_if_used(self, name: str) -> None:
        if keys := self._keys_of(name):
            raise Conflict(
                f"the plan {name} is in use by {listed(keys)}; "
                "first run `nodegate keys set KEY --plan OTHER`, or revoke the keys"
            )

    def _require(self, name: str, plan: PlanRecord | None) -> PlanRecord:
        if plan is not None and plan.deleted_at is None:
            return plan
        if KEY_PREFIX in name:
            raise NotFound("that is a key's secret, not a plan's name")
        raise NotFound(f"there is no plan {name!r}{did_you_mean(name, self._existing())}")
