"""Keeps a restore from giving back access that was taken away after the backup.

Revocations, new credentials, bans and sanctions against third parties since the backup are copied into the extracted
backup. They are taken from the state directory that is being replaced, and from the cluster's registry. If neither
shows that some access is still valid, the restore warns of it."""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

from nodegate.daemon.audit_log import spool
from nodegate.daemon.backup import third_parties
from nodegate.daemon.state import StateDir
from nodegate.errors import Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.firewall import BanFile
from nodegate.health.formats import listed
from nodegate.keys.definitions import KeyRecord, PlanRecord
from nodegate.keys.formats import PLANS_PREFIX, PREFIX, encode, parse_record
from nodegate.model import Instant, Seconds
from nodegate.monitoring.alerting.store import MAX_ROWS, EventStore, Query
from nodegate.monitoring.telemetry.events import Event, Kind
from nodegate.ports import Clock
from nodegate.store.sqlite import read_values, write_values
from nodegate.web.dashboard import passwords

R = TypeVar("R", KeyRecord, PlanRecord)

KEYS_FILE = "api-keys.db"
EVENTS_FILE = "events.db"
MAX_LISTED = 20

_CREDENTIALS = (
    # Each entry is (file name, description for messages, prefix of the `subject` in its audit log entries).
    ("token", "the admin token", "token/admin"),
    ("metrics-token", "the metrics token", "token/metrics"),
    (passwords.FILE, "the dashboard's passwords", "password/"),
)


@dataclass(kw_only=True)
class LaterRestrictions:
    """Copies the access restrictions made since a backup into the extracted backup, before it is installed.

    Fields:

    - `backup`: the extracted state, which was saved at the time `created`.
    - `previous`: the state that is being replaced. It may be empty or damaged, and is read only through copies in the
      folder `scratch`.
    - `kept`, `warnings`: the results, which say what was carried over and which access may be open again."""

    backup: StateDir
    previous: StateDir
    scratch: Path
    created: Instant
    clock: Clock
    kept: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    async def carry_over(self, saved: Mapping[str, bytes], registry: Mapping[str, bytes]) -> dict[str, bytes]:
        """Apply the restrictions made since the backup to the extracted files, and return `saved` with them applied
        too.

        `saved` has the entries of the cluster's key-value store as of the backup, and `registry` has its current
        entries. Raises OSError, and Unavailable if the backup cannot be changed."""
        self.scratch.mkdir(mode=0o700)
        newer_keys = await self._carry_over_keys(saved, registry)
        await self._carry_over_credentials()
        await self._carry_over_bans()
        self._compare_policies()
        distrusted = await self._carry_over_distrust(saved, registry)
        return {key: newer_keys.get(key, value) for key, value in saved.items()} | distrusted

    async def _carry_over_distrust(
        self, saved: Mapping[str, bytes], registry: Mapping[str, bytes]
    ) -> dict[str, bytes]:
        try:
            for name in third_parties.FILES:
                self._copy(f"{name}*")
        except OSError as error:
            self.warnings.append(f"later decisions about third parties may be lost: {error}")
        later = third_parties.LaterDistrust(
            backup=self.backup.path,
            previous=self.scratch,
            clock=self.clock,
            kept=self.kept,
            warnings=self.warnings,
        )
        return await later.carry_over(saved, registry)

    async def _carry_over_keys(
        self, saved: Mapping[str, bytes], registry: Mapping[str, bytes]
    ) -> dict[str, bytes]:
        """Copy into the backup the API keys and plans that were revoked or restricted after it was made. Returns the
        copied records, by their key in the key-value store."""
        local: Mapping[str, bytes] = {}
        try:
            self._copy(f"{KEYS_FILE}*")
            local = await self._read_keys(self.scratch)
        except (Unavailable, OSError) as error:
            self.warnings.append(f"the API keys of the previous state cannot be read: {error}")
        restored = (await self._read_keys(self.backup.path), saved)
        known = _effective_keys(local, registry)
        newer = {}
        needed_plans = set()
        unverified = []
        for identity, old in sorted(_effective_keys(*restored).items()):
            new = known.get(identity)
            if new is not None and new.restricts(old):
                newer[PREFIX + new.name] = encode(new)
                needed_plans.add(new.settings.plan)
                self.kept.append(
                    f"the {'revocation' if new.revoked_at else 'later version'} of the API key {new.name}"
                )
            elif (new is None or old.supersedes(new)) and old.state(self.clock.now()) == "active":
                unverified.append(old.name)
        old_plans = _newest(PlanRecord, *restored)
        for identity, plan in sorted(_newest(PlanRecord, local, registry).items()):
            older = old_plans.get(identity)
            is_missing = older is None and plan.name in needed_plans
            if is_missing or (older is not None and plan.restricts(older)):
                newer[PLANS_PREFIX + plan.name] = encode(plan)
                self.kept.append(f"the later version of the plan {plan.name}")
        await write_values(self.backup.path / KEYS_FILE, self.clock, newer)
        if unverified:
            self.warnings.append(
                f"these API keys may work again even if they were revoked or rotated after the backup: {listed(unverified, limit=MAX_LISTED)}; "
                "check `nodegate keys list`"
            )
        return newer

    async def _carry_over_credentials(self) -> None:
        """Keep the tokens and passwords that were replaced after the backup. This relies on the audit log, because
        nothing else distinguishes a replaced token from one that a new installation has generated."""
        changes = await self._credential_changes()
        reverted = []
        for name, description, subject in _CREDENTIALS:
            restored = self.backup.path / name
            current = self.previous.path / name
            if _content(restored) == _content(current):
                continue
            entries = [entry for entry in changes if entry.subject.startswith(subject)]
            if entries and current.exists():
                shutil.copy(current, restored)
                # Keep the audit entry too: a later restore needs it to see that this credential was replaced.
                spool.spool(self.backup.path, entries[-1])
                self.kept.append(description)
            elif restored.exists():
                reverted.append(description)
        if reverted:
            self.warnings.append(
                f"these are the backup's, so replace them again if you did after it: {', '.join(reverted)}"
            )

    async def _credential_changes(self) -> list[Event]:
        """The previous state's audit entries about tokens and passwords since the backup, oldest first."""
        kinds = (Kind.TOKEN_CHANGED.value, Kind.PASSWORD_CHANGED.value)
        entries: list[Event] = []
        store = EventStore(self.scratch / EVENTS_FILE, keep_events=MAX_ROWS, keep=Seconds(0))
        # If the audit log is unreadable, go on without it. The restore then warns of each credential that it reverts.
        with suppress(Unavailable, OSError):
            self._copy(f"{EVENTS_FILE}*")
            entries += await store.events(Query(kinds=kinds, limit=MAX_ROWS))
        await store.close()
        with suppress(OSError):
            self._copy(spool.PATTERN)
        entries += spool.collect(self.scratch)
        return [entry for entry in entries if entry.at >= self.created]

    async def _carry_over_bans(self) -> None:
        now = self.clock.now()
        with suppress(OSError):
            self._copy(_ban_file(self.previous.path).name)
        current = BanFile(_ban_file(self.scratch))
        restored = BanFile(_ban_file(self.backup.path))
        await current.load()
        await restored.load()
        ends = {ban.client: ban.until for ban in restored.bans(now)}
        for ban in current.bans(now):
            if not ban.automatic and ban.until > ends.get(ban.client, 0):
                restored.put(ban)
                self.kept.append(f"the ban of {ban.client}")
        await restored.save(now, at_once=True)
        if restored.fault is not None:
            raise Unavailable(restored.fault)

    def _compare_policies(self) -> None:
        """Warn of each current policy that differs from the backup's. The backup's policy is restored all the same,
        because getting an older policy back is often the purpose of a restore."""
        for current in sorted(self.previous.policies.glob("*.toml")):
            if _content(current) != _content(self.backup.policies / current.name):
                self.warnings.append(
                    f"the policy of {current.stem} is the backup's, without the later restrictions, if any; "
                    "check `nodegate policy show`"
                )

    def _copy(self, pattern: str) -> None:
        for path in self.previous.path.glob(pattern):
            copy = shutil.copyfile(path, self.scratch / path.name)
            os.utime(copy, (0, path.stat().st_mtime))

    async def _read_keys(self, directory: Path) -> dict[str, bytes]:
        return await read_values(directory / KEYS_FILE, self.clock, PREFIX, PLANS_PREFIX)


def _newest(kind: type[R], *stores: Mapping[str, bytes]) -> dict[tuple[str, float], R]:
    """The latest version of each valid record of the type `kind` (API key or plan) in the `stores`. The result is keyed
    by the record's name and creation time."""
    newest: dict[tuple[str, float], R] = {}
    for record in (parse_record(key, value) for store in stores for key, value in store.items()):
        if isinstance(record, kind):
            identity = record.name, record.created_at
            if identity not in newest or record.supersedes(newest[identity]):
                newest[identity] = record
    return newest


def _effective_keys(*stores: Mapping[str, bytes]) -> dict[tuple[str, float], KeyRecord]:
    """The latest version of each key, with its plan's limits."""
    plans = {plan.name: plan for plan in _newest(PlanRecord, *stores).values()}
    keys = _newest(KeyRecord, *stores)
    for identity, key in keys.items():
        if (plan := plans.get(key.settings.plan or "")) is not None:
            keys[identity] = key.on_plan(plan)
    return keys


def _ban_file(directory: Path) -> Path:
    return Paths(directory=directory / "haproxy").bans


def _content(file: Path) -> bytes | None:
    try:
        return file.read_bytes()
    except OSError:
        return None
