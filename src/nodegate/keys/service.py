"""The daemon's API keys: operators' changes, the guard's copy of the keys, and the collection of their usage."""

from __future__ import annotations

import asyncio
import secrets
import string
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from nodegate.base.pace import Pace, wait_at_most
from nodegate.base.text.suggestions import did_you_mean
from nodegate.errors import BadDocument, Conflict, NodegateError, NotFound, Refused, Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.keys.definitions import (
    MAX_KEYS,
    KeyRecord,
    KeySettings,
    PlanRecord,
    day_of,
    has_lost_access,
)
from nodegate.keys.guard_files import KeyFiles
from nodegate.keys.limits import LIMITS
from nodegate.keys.notices import KeyNotices
from nodegate.keys.plans import PlanService
from nodegate.keys.store import KeyStore
from nodegate.keys.turns import Peers
from nodegate.keys.usage.meter import UsageMeter
from nodegate.keys.usage.own import OwnUsageServer
from nodegate.keys.views.keys import IssuedKey, KeyRow, key_row, unknown_settings_notes
from nodegate.keys.views.own_usage import OwnUsage, own_usage
from nodegate.keys.views.usage import Dimension, UsageDocument
from nodegate.model.api_keys import KEY_PREFIX, POOL_KEY_PREFIX, CallTotals, EnforcedKey
from nodegate.monitoring.alerting.service import Alerting
from nodegate.nodes.joining.messages import PoolKey, PoolKeys, capacity_of, membership_proof
from nodegate.policy.active import Policies
from nodegate.policy.values import ApiKey, key_hash
from nodegate.ports import Clock, KeyValues, retention_time, system_clock
from nodegate.settings.companions import companion_pools
from nodegate.settings.sections import Settings
from nodegate.store.kubernetes.layout import USAGE_DAYS
from nodegate.views.models import MembershipRow

UPDATE_INTERVAL = 2.0
"""Seconds between two collections of the usage. The counters are in a file, so nothing is lost if the daemon dies."""

_SECRET_CHARS = string.ascii_letters + string.digits
_SECRET_LENGTH = 32
_NO_CALLS = CallTotals()


class Gateway(Protocol):
    """What API keys need of the running gateway."""

    settings: Settings
    clock: Clock
    directory: Path
    alerting: Alerting
    policies: Policies
    pace: Pace


class ApiKeyService:
    """The operations on API keys (`components.ApiKeys`), for the HAProxy at `paths`. `shared` is the cluster's store, if
    there is one."""

    def __init__(
        self, context: Gateway, paths: Paths, shared: KeyValues | None, peers: Peers | None = None
    ) -> None:
        self._context = context
        self._peers = peers
        self._clock = system_clock(context.clock)
        self._files = KeyFiles(paths)
        self._wake = asyncio.Event()
        self._store = KeyStore(
            context.directory / "api-keys.db",
            shared,
            clock=self._clock,
            emit=context.alerting.emit,
            changed=self._wake.set,
        )
        self._meter = UsageMeter(
            context.directory / "key-usage.db",
            self._files,
            shared,
            clock=self._clock,
            peers=peers,
            shared_days=USAGE_DAYS if context.settings.registry.kubernetes else None,
            changed=self._wake.set,
        )
        self.plans = PlanService(
            self._store, self._clock, publish=self._publish, check_pools=self._check_pools
        )
        self._notices = KeyNotices(
            self._store, lambda: self._recent_totals, self._clock, context.alerting.emit
        )
        self._own_usage = OwnUsageServer(paths.usage_socket, self.own_usage)
        # The day of the last collection, and the usage by key as of then.
        self._recent_totals: tuple[date, Mapping[str, CallTotals]] | None = None
        self._notes: tuple[str, ...] = ()
        self._published_plans: Mapping[str, PlanRecord] = {}
        self._publishing = asyncio.Lock()
        # The API keys as they were when open connections were last checked for lost access, and the time of that check.
        self._enforced: tuple[Mapping[str, EnforcedKey], float] | None = None
        self._published: Mapping[str, KeyRecord] = {}
        self._pool_keys: Sequence[KeyRecord] = ()
        self._cleaned_on: date | None = None
        self._faults: dict[str, str] = {}

    @property
    def faults(self) -> tuple[str, ...]:
        shared = self._meter.shared.fault if self._meter.shared else None
        stores = (*self._store.faults.values(), *self._store.plans.faults.values())
        return (
            *self._faults.values(),
            *stores,
            *filter(None, (shared, self._notices.fault, self._own_usage.fault)),
        )

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        jobs: dict[str, Callable[[], Awaitable[None]]] = {
            "API keys": self._enforce_forever,
            "API key usage": self._collect_forever,
            "plans": partial(self.plans.keep_up, self._peers),
            "API key events": partial(self._notices.run, self._peers),
            "clients' own usage": self._own_usage.run,
        }
        if self._meter.shared is None:
            return jobs
        return {
            **jobs,
            "shared API keys": self._store.follow,
            "shared plans": self._store.plans.follow,
            "shared API key usage": partial(self._meter.shared.follow, self._meter.share_progress),
        }

    async def start(self) -> None:
        """Give the guard the keys and their usage so far. Errors become `faults`."""
        await self._attempt("the usage of API keys cannot be stored", self._collect)
        await self._attempt("API keys cannot be updated", self._publish)

    async def sync(self) -> None:
        """Read the cluster's keys and give them to the guard. Raises NodegateError."""
        await self._store.plans.sync()
        await self._store.sync()
        await self._publish()

    async def close(self) -> None:
        await self._meter.close()
        await self._store.close()

    # Reading API keys and their usage

    async def rows(self) -> Sequence[KeyRow]:
        await self._store.load()
        totals = await self._totals()
        now = self._clock.now()
        rows = {
            name: _policy_row(name, key, totals.get(name, _NO_CALLS))
            for name, key in self._policy_keys().items()
        }
        records = self._store.effective_records().values()
        stored = await asyncio.to_thread(
            lambda: {each.name: key_row(each, totals.get(each.name, _NO_CALLS), now) for each in records}
        )
        return [row for _, row in sorted((rows | stored).items())]

    async def row(self, name: str) -> KeyRow:
        await self._store.load()
        return self._row(name, (await self._totals()).get(name, _NO_CALLS))

    async def own_usage(self, name: str) -> OwnUsage:
        """A key's usage and limits, as its holder may read them. They come from memory, because any customer can
        request them."""
        if self._recent_totals is None:
            raise Unavailable("the usage of API keys has not been read yet")
        day, totals = self._recent_totals
        return own_usage(self._row(name, totals.get(name, _NO_CALLS)), day)

    def _row(self, name: str, totals: CallTotals) -> KeyRow:
        if name not in self._store.records and (key := self._policy_keys().get(name)) is not None:
            return _policy_row(name, key, totals)
        record = self._require(name, self._store.records.get(name))
        return key_row(self._store.effective(record), totals, self._clock.now())

    def memberships(self) -> tuple[MembershipRow, ...]:
        totals = self._recent_totals[1] if self._recent_totals else {}
        return tuple(
            MembershipRow(
                page=record.settings.note,
                pools=record.settings.pools,
                key=record.name,
                capacity=capacity_of(record.settings.per_10s),
                calls_today=totals.get(record.name, _NO_CALLS).day,
            )
            for record in self._pool_keys
            if record.state(self._clock.now()) == "active"
        )

    def pool_keys(self) -> PoolKeys:
        keys = (
            PoolKey(
                name=record.name,
                page=record.settings.note,
                pools=record.settings.pools,
                proof=membership_proof(record.name, record.hash),
            )
            for record in sorted(self._pool_keys, key=lambda record: -record.created_at)
        )
        return PoolKeys(keys=tuple(keys))

    def notes(self) -> tuple[str, ...]:
        return self._notes

    def enforced_version(self, name: str) -> str:
        record = self._published.get(name)
        if record is None:
            return ""
        return f"{record.revision}/{record.hash[:8]}/{record.revoked_at}"

    def enforced_plan_version(self, name: str) -> str:
        plan = self._published_plans.get(name)
        if plan is None:
            return ""
        return f"{plan.revision}/{plan.created_at}"

    async def usage(
        self, since: date | None, until: date | None, key: str | None, by: Sequence[Dimension]
    ) -> UsageDocument:
        until = until or self._today
        since = since or until.replace(day=1)
        if since > until:
            raise BadDocument.at("request", f"{since} is after {until}", key="since")
        report = await self._meter.report(since, until, key, by)
        if key is not None and not report.rows:
            await self.row(key)
        return report

    # Adding, changing, rotating and revoking API keys

    async def add(self, name: str, settings: KeySettings) -> IssuedKey:
        secret, stored = _new_secret()

        def create(old: KeyRecord | None) -> KeyRecord:
            if old is not None:
                raise Conflict(
                    f"there is already a key {name}; `nodegate keys rotate {name}` gives it a new secret"
                )
            if name in self._policy_keys():
                raise Conflict(f"a policy already has a key {name}; choose another name")
            if len(self._store.records) >= MAX_KEYS:
                raise Refused(f"there are already {MAX_KEYS:,} API keys, which is the limit")
            given = (limit for limit in LIMITS if settings.plan and limit in settings.model_fields_set)
            now = self._clock.now()
            return KeyRecord(name=name, settings=settings, overrides=tuple(given), created_at=now, **stored)

        self._check_pools(settings.pools)
        return IssuedKey(secret=secret, key=await self._change(name, "added", create, plan=settings.plan))

    async def update(self, name: str, changes: Mapping[str, Any], inherit: Collection[str] = ()) -> KeyRow:
        def apply(old: KeyRecord | None) -> KeyRecord:
            record = self._require(name, old)
            current = self._store.effective(record)
            new = current.updated(changes, inherit)
            if inherit and new.settings.plan is None:
                raise BadDocument.at("request", f"the key {name} has no plan", key="inherit")
            self._check_pools([pool for pool in new.settings.pools if pool not in current.settings.pools])
            return record if new is current else new

        if both := [limit for limit in inherit if limit in changes]:
            raise BadDocument.at("request", f"{both[0]} cannot be both set and inherited", key="inherit")
        return await self._change(name, "changed", apply, plan=changes.get("plan"))

    async def rotate(self, name: str, grace: float) -> IssuedKey:
        secret, stored = _new_secret()

        def apply(old: KeyRecord | None) -> KeyRecord:
            record = self._require(name, old)
            plan = self._store.plans.records.get(record.settings.plan or "")
            if record.revoked_at is not None and plan is not None and plan.deleted_at is not None:
                raise Conflict(
                    f"its plan {plan.name} was deleted; first run `nodegate keys set {name} --plan OTHER`"
                )
            return record.rotated(now=self._clock.now(), grace=grace, **stored)

        return IssuedKey(secret=secret, key=await self._change(name, "rotated", apply))

    async def revoke(self, name: str) -> KeyRow:
        def apply(old: KeyRecord | None) -> KeyRecord:
            record = self._require(name, old)
            if record.revoked_at is not None:
                return record
            return record.changed(revoked_at=self._clock.now())

        return await self._change(name, "revoked", apply)

    async def _change(
        self,
        name: str,
        action: str,
        update: Callable[[KeyRecord | None], KeyRecord],
        *,
        plan: str | None = None,
    ) -> KeyRow:
        """Apply `update` to a key, and give the result to the guard. `plan` names the plan that the change assigns, if
        any."""
        async with self.plans.assigning:
            if plan is not None:
                await self.plans.require_assignable(plan)
            record = await self._store.change(name, action, update)
        try:
            await self._publish()
        except Unavailable as error:
            raise Unavailable(
                f"the key {name} was {action}, but this gateway does not enforce it yet: {error}"
            ) from error
        totals = {} if action == "added" else await self._totals(or_none=True)
        return key_row(self._store.effective(record), totals.get(name, _NO_CALLS), self._clock.now())

    def _require(self, name: str, record: KeyRecord | None) -> KeyRecord:
        if record is not None:
            return record
        if name in self._policy_keys():
            raise Refused(f"the key {name} belongs to a policy: change it there, under [keys.{name}]")
        if KEY_PREFIX in name:
            raise NotFound(
                "that is a secret, not a key's name; `nodegate keys list` shows how each secret ends"
            )
        raise NotFound(f"there is no key {name!r}{did_you_mean(name, self._store.records)}")

    def _check_pools(self, pools: Sequence[str]) -> None:
        guarded = {pool for each in self._context.policies.in_use() for pool in each.pools}
        for pool in pools:
            if pool not in guarded:
                message = f"there is no pool {pool!r} with a policy{did_you_mean(pool, guarded)}"
                raise BadDocument.at("request", message, key="pools")

    def _policy_keys(self) -> dict[str, ApiKey]:
        policies = (each.loaded.policy for each in self._context.policies.in_use())
        return {name: key for policy in policies for name, key in policy.keys.items()}

    # Sending API keys to the guard, and collecting its usage counters

    @property
    def _today(self) -> date:
        return day_of(self._clock.now())

    async def _totals(self, *, or_none: bool = False) -> Mapping[str, CallTotals]:
        try:
            return await self._meter.totals()
        except Unavailable:
            if or_none:
                return {}
            raise

    async def _attempt(self, what: str, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
            self._faults.pop(what, None)
        except NodegateError as error:
            self._faults[what] = f"{what}: {error}"

    async def _collect(self) -> None:
        day = self._today
        totals = await self._meter.totals()
        if day == self._today:
            self._recent_totals = day, totals

    async def _collect_forever(self) -> None:
        while True:
            await self._context.pace.sleep(UPDATE_INTERVAL)
            await self._attempt("the usage of API keys cannot be stored", self._collect)
            await self._attempt("API keys cannot be stored", self._store.check_file)
            await self._attempt("old usage of API keys cannot be deleted", self._clean_up)
            # Ignore a failure here: its cause is already reported, by the `_attempt` calls above or by the reconciler.
            with suppress(NodegateError):
                await self._close_exhausted_tunnels()

    async def _close_exhausted_tunnels(self) -> None:
        """Close the WebSockets and event streams that keys with an exhausted quota have open directly to a node. Calls
        in these tunnels are not counted, so the quota would not stop them."""
        if self._recent_totals is None:
            return
        _, totals = self._recent_totals
        records = self._store.effective_records()
        exhausted = {
            name for name, used in totals.items() if name in records and used.exhausts(records[name].enforced)
        }
        if exhausted:
            await self._files.close_tunnels(exhausted)

    async def _clean_up(self) -> None:
        if (today := day_of(retention_time(self._clock))) != self._cleaned_on:
            await self._meter.forget_expired()
            await self._store.forget_obsolete()
            await self._store.plans.forget_obsolete()
            self._cleaned_on = today

    async def _enforce_forever(self) -> None:
        """Update the guard after each change of a key. Close the connections of keys that have lost access, by a change
        or by expiry."""
        while True:
            self._wake.clear()
            await self._attempt("API keys cannot be updated", self._publish)
            now = self._clock.now()
            is_done = "API keys cannot be updated" not in self._faults
            try:
                await self._close_tunnels(now)
            except NodegateError:  # the reconciler reports that HAProxy does not respond
                is_done = False
            keys = (record.enforced for record in self._store.effective_records().values())
            waits = (end - now for key in keys for end in (key.expires, key.previous_expires) if end > now)
            await wait_at_most(min(waits, default=None) if is_done else UPDATE_INTERVAL, self._wake.wait())

    async def _publish(self) -> None:
        async with self._publishing:
            await self._store.load()
            day, others = self._meter.others
            records = self._store.effective_records()
            plans = dict(self._store.plans.records)
            companions = companion_pools(self._context.settings)
            keys = [_with_companions(each.enforced, companions) for each in records.values()]
            await self._files.publish(keys, others, day)
            self._published = records
            self._notes = unknown_settings_notes(records.values())
            self._pool_keys = [each for name, each in records.items() if name.startswith(POOL_KEY_PREFIX)]
            self._published_plans = plans

    async def _close_tunnels(self, now: float) -> None:
        keys = {name: record.enforced for name, record in self._store.effective_records().items()}
        if (
            self._enforced is None
        ):  # keys may have expired or been revoked elsewhere while the daemon was down
            lost = {name for name, record in self._store.records.items() if record.state(now) != "active"}
        else:
            before, then = self._enforced
            suspects = (
                old
                for old in before.values()
                if old.expires or old.previous_expires or old is not keys.get(old.name)
            )
            lost = {old.name for old in suspects if has_lost_access(old, then, keys.get(old.name), now)}
        if lost:
            await self._files.close_tunnels(lost)
        self._enforced = keys, now


def _new_secret() -> tuple[str, dict[str, Any]]:
    """Generate an API key's secret of 190 random bits. Returns the secret, and the fields to store for it: its hash and
    its last four characters."""
    secret = KEY_PREFIX + "".join(secrets.choice(_SECRET_CHARS) for _ in range(_SECRET_LENGTH))
    return secret, {"hash": key_hash(secret.encode()), "ends_with": secret[-4:]}


def _policy_row(name: str, key: ApiKey, totals: CallTotals) -> KeyRow:
    limits = key.model_dump(include=set(KeySettings.model_fields), exclude_none=True)
    return KeyRow.model_construct(
        **limits,
        name=name,
        source="policy",
        state="revoked" if key.disabled else "active",
        calls_today=totals.day,
        calls_this_month=totals.month,
        units_today=totals.day_units,
        units_this_month=totals.month_units,
    )


def _with_companions(key: EnforcedKey, companions: Mapping[str, str]) -> EnforcedKey:
    """Extend a key's allowed pools by their companions, the pools that serve the same nodes' gRPC API. `companions`
    maps a pool's name to its companion's."""
    added = [companions[pool] for pool in key.pools if pool in companions]
    if not added:
        return key
    return key._replace(pools=tuple(dict.fromkeys((*key.pools, *added))))
