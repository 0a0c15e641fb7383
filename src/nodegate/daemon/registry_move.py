"""Copies nodes, policies, bans, API keys and their plans from one registry to another, of any type. The source is not
changed, and may also be a gateway's stored copy of the removed registry `gateways://`."""

from __future__ import annotations

import os
import tempfile
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from urllib.parse import unquote

from nodegate.base.files.private import read_private, write_private
from nodegate.base.memo import Memo
from nodegate.base.text.formats import abridged
from nodegate.daemon import policy_history
from nodegate.daemon.backup.third_parties import suspended_owners
from nodegate.daemon.cluster import first_sync
from nodegate.daemon.cluster.bans import ROUNDING, ban_key
from nodegate.daemon.cluster.membership import MEMBERS_FILE
from nodegate.daemon.cluster.records import (
    ALERTS,
    BANS,
    CHAINS,
    POLICIES,
    SECRET,
    USAGE,
    BanRecord,
    PolicyRecord,
    read_record,
    record_json,
    subject_of,
)
from nodegate.daemon.state import StateDir
from nodegate.errors import Conflict, Malformed, NotFound, Refused, Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.runtime.firewall import BanFile
from nodegate.haproxy.runtime.tables import Ban
from nodegate.keys import formats, notices
from nodegate.keys.usage import sharing as shared_usage
from nodegate.model import Instant, Node, Source, validators
from nodegate.nodes.records.node import read_records
from nodegate.nodes.registry.consul.registry import ConsulRegistry
from nodegate.nodes.registry.embedded.registry import SqliteRegistry
from nodegate.nodes.registry.kubernetes import KubernetesRegistry
from nodegate.nodes.registry.make import REPLICATED_FILE, make_registry
from nodegate.ports import Clock, KeyValues, Registry
from nodegate.settings.removed import move_command
from nodegate.settings.sections import Settings
from nodegate.store.consul.keys import KeyValues as ConsulKeys
from nodegate.store.kubernetes.keys import KubernetesKeys
from nodegate.store.recovery.store import NODES_PREFIX
from nodegate.store.sqlite import SqliteKeys, read_values
from nodegate.trust import suspensions
from nodegate.trust.distrust import keep_distrust

_COMPARED = (POLICIES, formats.PREFIX, formats.PLANS_PREFIX)
"""The key prefixes for which a move makes the target registry match the source exactly, by overwriting and deleting
values."""
_ADDED = (
    SECRET,
    policy_history.PREFIX,
    shared_usage.PREFIX,
    notices.PREFIX,
    USAGE,
    CHAINS,
    ALERTS,
    suspensions.PREFIX,
    validators.PREFIX,
)
"""The key prefixes of records that gateways write by themselves, such as usage and alerts. A move copies such a record
only if the target registry lacks it."""
_PREFIXES = (*_COMPARED, BANS, *_ADDED)
_DATABASES = {
    formats.PREFIX: "api-keys.db",
    formats.PLANS_PREFIX: "api-keys.db",
    notices.PREFIX: "api-keys.db",
    policy_history.PREFIX: "policy-history.db",
    suspensions.PREFIX: suspensions.FILE,
}
"""The database file in which a single gateway keeps each of these prefixes."""
MAX_LISTED = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Contents:
    """Everything that a move reads from one registry.

    - `nodes`: the nodes, by id.
    - `values`: all other records, under the keys that they have in a cluster's store.
    - `services`: the number of nodes that other programs have registered in Consul, which cannot be moved.
    - `kept`: descriptions of the target registry's sanctions against third parties, which the move has preserved."""

    nodes: Mapping[str, Node]
    values: Mapping[str, bytes]
    services: int = 0
    kept: tuple[str, ...] = ()

    def counts(self, now: Instant) -> dict[str, int]:
        """The numbers of nodes, operators' policies, current bans and API keys. Raises Malformed."""
        bans = (read_record(BanRecord, *each) for each in self.values.items() if each[0].startswith(BANS))
        policies = (_meaning(*each) for each in self.values.items() if each[0].startswith(POLICIES))
        return {
            "nodes": len(self.nodes),
            "policies": sum(text is not None for text in policies),
            "bans": sum(ban.until > now for ban in bans),
            "api_keys": sum(key.startswith(formats.PREFIX) for key in self.values),
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Changes:
    """The writes that a move must make in the target registry. In `values`, None deletes a key. `conflicts` names the
    existing records that the writes would replace or delete."""

    nodes: tuple[Node, ...]
    removed: tuple[Node, ...]
    values: Mapping[str, bytes | None]
    conflicts: tuple[str, ...]


def _keeping_distrust(source: Contents, target: Contents) -> Contents:
    """Return the `source` registry's contents, with the `target` registry's sanctions against third parties applied,
    such as drains and suspensions. Either registry may be outdated, so a node is trusted only as far as both trust
    it."""
    suspended = suspended_owners(target.values.keys() - source.values.keys())
    kept = list(keep_distrust(source.nodes.values(), target.nodes.values(), suspended, labels=False))
    nodes = {**source.nodes, **{node.id: node for node, _ in kept}}
    return replace(source, nodes=nodes, kept=tuple(what for _, what in kept))


def changes_for(source: Contents, target: Contents) -> Changes:
    """The writes that give the `target` the contents of the `source`. Pure. Raises Malformed for an invalid policy
    record."""
    nodes = []
    conflicts = []
    for name, node in source.nodes.items():
        there = target.nodes.get(name)
        if (wanted := replace(node, version=there.version if there else 0)) != there:
            nodes.append(wanted)
            if there:
                conflicts.append(f"node {name}")
    removed = tuple(node for name, node in target.nodes.items() if name not in source.nodes)
    conflicts += [f"node {node.id}" for node in removed]
    values: dict[str, bytes | None] = {}
    for key in sorted({*source.values, *target.values}):
        new = source.values.get(key)
        old = target.values.get(key)
        if _is_later_restriction(key, old, new):
            continue
        if key.startswith(_COMPARED) and _meaning(key, new) != _meaning(key, old):
            values[key] = new
            if _meaning(key, old) is not None:
                conflicts.append(subject_of(key))
        elif new is not None and (old is None or (key.startswith(BANS) and new != old)):
            values[key] = new
    return Changes(nodes=tuple(nodes), removed=removed, values=values, conflicts=tuple(conflicts))


def _is_later_restriction(key: str, target: bytes | None, source: bytes | None) -> bool:
    """Whether the target registry's value at `key` is a revocation or ban that the source registry does not know of. A
    move must not undo it."""
    if key.startswith(BANS) and target and source:
        with suppress(Malformed):
            known = read_record(BanRecord, key, source)
            return read_record(BanRecord, key, target).until > max(known.until, known.replaced) + ROUNDING
    return formats.restricts(formats.parse_record(key, target), formats.parse_record(key, source))


def _meaning(key: str, value: bytes | None) -> object:
    """The part of a stored value by which two registries are compared. For a policy, that is its document without
    author and time. None stands for a missing value, and for the shipped policy."""
    if value and key.startswith(POLICIES):
        return read_record(PolicyRecord, key, value).toml
    return formats.parse_record(key, value) or value


async def move(
    source: Settings, target: Settings, directory: StateDir, clock: Clock, *, overwrite: bool, dry_run: bool
) -> Contents:
    """Copy the state from the registry configured in `source` to the one in `target`, and return what was copied.

    A file-based registry is looked for in `directory`. If it is the target, that directory's gateway must be stopped.
    Raises Conflict, without writing, if the target has different state and `overwrite` is not set. After any other
    error, the move can be repeated."""
    if not _is_external(source):
        file = directory.path / REPLICATED_FILE if source.registry.is_replicated else directory.registry
        if not file.exists():
            raise NotFound(f"there is no {file}: name the gateway's --state and --config")
    async with AsyncExitStack() as stack:
        if not _is_external(target) and not dry_run:
            directory.prepare()
            stack.enter_context(directory.locked())
        if source.registry.is_replicated:
            contents = await _read_replicated(directory, clock)
        else:
            contents = await (await stack.enter_async_context(_opened(source, directory, clock))).read()
        if target.registry.kubernetes:
            contents = _fitting_kubernetes(contents)
        new = await stack.enter_async_context(_opened(target, directory, clock))
        present = await new.read()
        contents = _keeping_distrust(contents, present)
        changes = changes_for(contents, present)
        if changes.conflicts and not overwrite:
            listed = abridged(changes.conflicts, MAX_LISTED)
            raise Conflict(
                f"the target has other state: {listed}. Nothing was moved; --replace overwrites it"
            )
        if not dry_run:
            await new.write(changes)
    if not _is_external(target) and not dry_run:
        os.utime(directory.registry)  # even without a change, because `require_moved` goes by its age
    return contents


def _fitting_kubernetes(contents: Contents) -> Contents:
    """The `contents` without validators' registrations if those exceed their space in Kubernetes. Each gateway has them
    in its own files too, and shares those that fit."""
    others = {key: value for key, value in contents.values.items() if not key.startswith(validators.PREFIX)}
    size = sum(len(value) for key, value in contents.values.items() if key not in others)
    return contents if size <= validators.MAX_KUBERNETES_BYTES else replace(contents, values=others)


async def require_moved(
    settings: Settings, directory: StateDir, clock: Clock, config: Path | None = None
) -> None:
    """Raise Refused if the gateway has last run on `gateways://`, and the registry in `settings` has nothing of that
    state. Raises Unavailable if that registry cannot be read. `config` is the file that selects the registry, if any."""
    if _is_external(settings):
        # Only a member of a cluster records that it uses another registry now, and so is checked only once.
        is_checked = settings.cluster.enabled
    else:
        # An embedded registry that is older than the copy dates from before the gateway joined its cluster.
        changed_at = directory.registry.stat().st_mtime if directory.registry.exists() else 0
        is_checked = changed_at < (directory.path / REPLICATED_FILE).stat().st_mtime
    if not is_checked or not _has_replicated_state(directory):
        return
    missing = _subjects(await _read_replicated(directory, clock))
    if missing and _is_external(settings):
        async with _opened(settings, directory, clock) as store:
            if missing & _subjects(await store.read()):
                return
    if missing:
        # The file also has the registry's credentials.
        target = config or settings.registry.url[0]
        raise Refused(
            f"this gateway has last run on gateways://, and its new registry lacks that state, such as {min(missing)}: "
            f"run `{move_command(str(target), str(directory.path))}`, "
            f"or delete {directory.path / REPLICATED_FILE} to start without it"
        )


def _subjects(contents: Contents) -> set[str]:
    """The names of the nodes, policies, API keys and plans."""
    keys = (key for key in contents.values if key.startswith(_COMPARED))
    return {*map(subject_of, keys), *(f"node {name}" for name in contents.nodes)}


def _has_replicated_state(directory: StateDir) -> bool:
    """Whether `gateways://` is the last registry from which the gateway has received its cluster's state."""
    if (directory.path / first_sync.FILE).exists():
        return first_sync.synced_registry(directory.path) == "gateways"
    return (directory.path / MEMBERS_FILE).exists()  # its release kept no record of the first sync


async def _read_replicated(directory: StateDir, clock: Clock) -> Contents:
    """Read the gateway's stored copy of `gateways://`. Raises Unavailable if it is damaged, incomplete or outdated, and
    Malformed for an invalid node."""
    is_member = any((directory.path / name).exists() for name in (first_sync.FILE, MEMBERS_FILE))
    if is_member and not _has_replicated_state(directory):
        raise Unavailable(
            "this gateway has never had the cluster's state, or has used another registry since: move it from another one"
        )
    async with SqliteKeys(directory.path / REPLICATED_FILE, clock) as keys:
        records = await _values(keys, NODES_PREFIX)
        values = await _values(keys, *_PREFIXES)
    if not is_member:  # with `cluster.enabled = false`, the registry held only the nodes
        values |= await _read_files(directory, clock)
    found = read_records(
        {key.removeprefix(NODES_PREFIX): (value, 0) for key, value in records.items()}, Memo()
    )
    _require_valid(found.faults.values())
    return Contents(nodes={node.id: node for node in found.nodes}, values=values)


def _require_valid(faults: Iterable[str]) -> None:
    if invalid := [fault for fault in faults if fault.startswith("record of node")]:
        raise Malformed(f"{invalid[0]}; nothing was moved")


def _is_external(settings: Settings) -> bool:
    return bool(settings.registry.consul_urls or settings.registry.kubernetes)


@dataclass(frozen=True)
class _Store:
    """The source or the target of a move: a registry of nodes, plus the place of policies, bans and API keys. These are
    in the cluster's store `keys`, or in the files of `directory` if `keys` is None."""

    registry: Registry
    keys: KeyValues | None
    directory: StateDir
    clock: Clock

    async def read(self) -> Contents:
        inventory = await self.registry.read()
        nodes = {node.id: node for node in inventory.nodes if node.source is not Source.SERVICE}
        if isinstance(self.registry, ConsulRegistry):
            # Copy the nodes as they are stored, without the effects of Consul's health checks.
            nodes = {name: self.registry.stored[name].node for name in nodes}
        _require_valid(inventory.faults)
        if self.keys is None:
            values = await _read_files(self.directory, self.clock)
        else:
            values = await _values(self.keys, *_PREFIXES)
        return Contents(nodes=nodes, values=values, services=len(inventory.nodes) - len(nodes))

    async def write(self, changes: Changes) -> None:
        """Apply the changes. Nodes come last, so that a gateway that already uses the target never serves them without
        their policies."""
        if self.keys is None:
            await self._write_files(changes.values)
        else:
            await _write(self.keys, changes.values)
        for node in changes.removed:
            await self.registry.delete(node.id, node.version)
        await self.registry.put_all(changes.nodes)

    async def _write_files(self, values: Mapping[str, bytes | None]) -> None:
        bans = await _ban_file(self.directory)
        for key, value in values.items():
            if key.startswith(POLICIES):
                text = read_record(PolicyRecord, key, value).toml if value else None
                _write_policy(self.directory.policies, key.removeprefix(POLICIES), text)
            elif key.startswith(BANS) and value:
                ban = read_record(BanRecord, key, value)
                client = unquote(key.removeprefix(BANS))
                bans.put(Ban(client=client, until=Instant(ban.until), automatic=False, node=ban.node))
        await bans.save(self.clock.now(), at_once=True)
        if bans.fault is not None:
            raise Unavailable(bans.fault)
        for prefix, name in _DATABASES.items():
            async with SqliteKeys(self.directory.path / name, self.clock) as keys:
                await _write(keys, {key: value for key, value in values.items() if key.startswith(prefix)})


async def _read_files(directory: StateDir, clock: Clock) -> dict[str, bytes]:
    """What a single gateway keeps in its own files, under the keys that it has in a cluster's store."""
    values = {}
    now = clock.now()
    for file in directory.policies.glob("*.toml"):
        record = PolicyRecord(toml=read_private(file), file=file.name, at=now)
        values[POLICIES + file.stem] = record_json(record)
    for ban in (await _ban_file(directory)).bans(now):
        if not ban.automatic:
            values[ban_key(ban.client)] = record_json(BanRecord(until=ban.until, at=now, node=ban.node))
    for prefix, name in _DATABASES.items():
        values |= await read_values(directory.path / name, clock, prefix)
    return values


async def _ban_file(directory: StateDir) -> BanFile:
    file = BanFile(Paths(directory=directory.path / "haproxy").bans)
    await file.load()
    return file


@asynccontextmanager
async def _opened(settings: Settings, directory: StateDir, clock: Clock) -> AsyncIterator[_Store]:
    # A running gateway's cache of an external registry must be neither used nor overwritten.
    with tempfile.TemporaryDirectory() as scratch:
        keys: KeyValues | None = None
        registry: SqliteRegistry | ConsulRegistry | KubernetesRegistry
        made = make_registry(
            settings, Path(scratch) if _is_external(settings) else directory.path, clock, os.environ
        )
        if isinstance(made, ConsulRegistry | KubernetesRegistry):
            registry = made
            keys = ConsulKeys(made.client) if isinstance(made, ConsulRegistry) else made.keys
        else:
            await made.close()
            registry = SqliteRegistry(directory.registry, clock)
        try:
            yield _Store(registry, keys, directory, clock)
        finally:
            await registry.close()


async def _values(keys: KeyValues, *prefixes: str) -> dict[str, bytes]:
    listings = [await keys.below(prefix) for prefix in prefixes]
    return {key: entry.value for listing in listings for key, entry in listing.entries.items()}


async def _write(keys: KeyValues, values: Mapping[str, bytes | None]) -> None:
    """Write `values` to the store; None deletes a key. Bulk writes are used where the store has them, because there may
    be 10,000 values."""
    new = {key: value for key, value in values.items() if value is not None}
    if isinstance(keys, SqliteKeys):
        await keys.put_all([(key, value, None) for key, value in new.items()])
        new = {}
    elif isinstance(keys, KubernetesKeys):
        await keys.put_missing(new)
        stored = await _values(keys, *_PREFIXES)
        new = {key: value for key, value in new.items() if stored.get(key) != value}
    for key, value in new.items():
        await keys.put(key, value)
    for key in (key for key, value in values.items() if value is None):
        await keys.delete(key)


def _write_policy(directory: Path, kind: str, text: str | None) -> None:
    if "/" in kind:
        raise Malformed(f"shared key {POLICIES}{kind} does not name a kind")
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        if text is None:
            (directory / f"{kind}.toml").unlink(missing_ok=True)
    except OSError as error:
        raise Unavailable(f"{error.filename}: {error.strerror}") from error
    if text is not None:
        write_private(directory / f"{kind}.toml", text)
