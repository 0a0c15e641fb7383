"""Loads, compiles and applies policies. A policy is applied atomically."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from nodegate.base.documents import Document, load
from nodegate.base.files.private import write_private
from nodegate.base.files.reserve import Purpose
from nodegate.base.kind_files import active_kind_files
from nodegate.errors import BadDocument, Conflict, NodegateError, NotFound, Refused, Unavailable
from nodegate.haproxy.config.firewall.counters import KEYLESS
from nodegate.haproxy.config.firewall.identity import PolicyIdentity, document_digest, recalled_identity
from nodegate.haproxy.config.firewall.policies import (
    EnforcedPolicy,
    GuardedPools,
    is_pool_policy,
    pool_policy_name,
)
from nodegate.haproxy.contract.map_files import parse_map_file
from nodegate.haproxy.runtime.alive import until
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.keys.guard_files import KeyFiles
from nodegate.kinds import adapters, conventions_of
from nodegate.kinds.policies import closed_policy, load_policy
from nodegate.policy import active
from nodegate.policy.active import ActivePolicy, PolicyApplied
from nodegate.policy.check import require_valid
from nodegate.policy.compiler.pools import compile_policy
from nodegate.policy.controls import exposures
from nodegate.policy.difference import differences
from nodegate.policy.document import LoadedPolicy
from nodegate.policy.inheritance import access_rules, with_inherited
from nodegate.policy.values import Policy
from nodegate.settings.companions import companion_pools
from nodegate.settings.sections import Settings

log = logging.getLogger("nodegate.daemon")

APPLY_TIMEOUT = 15.0
"""Seconds for HAProxy to apply a new policy, including a reload."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _ActivePolicy:
    """An active policy. `path` is its document's location, which need not exist."""

    path: Path
    loaded: LoadedPolicy
    operator: Document | None
    enforcement: EnforcedPolicy
    inherited: Mapping[str, Any] | None = field(default_factory=dict)
    """The access rules that this policy inherits, if its pool is a companion, which serves another pool's nodes over
    gRPC. None if that pool is closed."""
    is_closed: bool = False
    """Whether its document cannot be loaded, so that nearly all requests are refused."""


class Policies(active.Policies):
    """Owns the policies of all pools: one for each kind, and one for each document that nodegate.toml names.

    The argument `directory` holds the operator's policy documents, one per kind. `stored_map` is the guard's map file,
    which has the policies' checksums from before this daemon started."""

    def __init__(
        self, settings: Settings, directory: Path, driver: HaproxyDriver, stored_map: Path | None = None
    ) -> None:
        self._previous = _read_identities(stored_map) if stored_map else {}
        self._settings = settings
        self._directory = directory
        self._driver = driver
        self._active: dict[str, _ActivePolicy] = {}
        self._names: dict[str, str] = {}
        self._crowded: frozenset[str] = frozenset()
        self._faults: dict[str, str] = {}
        self._keyed_pools: Set[str] = frozenset()
        self._swept_pools: Set[str] = frozenset()
        self._lock = asyncio.Lock()

    @property
    def faults(self) -> tuple[str, ...]:
        """Problems with documents on disk; their pools are closed."""
        return tuple(self._faults.values())

    def guarded(self, pools: Mapping[str, str], crowded: Set[str] = frozenset()) -> GuardedPools:
        """Load the policies that the `pools` (name → kind) need, and return which pool has which policy. The pools in
        `crowded` have too many nodes for lanes, and get none."""
        names = {pool: self._name(pool, kind) for pool, kind in pools.items() if self._has_policy(pool, kind)}
        self._names = names
        self._crowded = frozenset(crowded & names.keys())
        for pool, name in sorted(names.items()):
            if name not in self._active:
                self._active[name] = self._load_first(name, pools[pool], self._configured_path(pool))
        return self._current()

    def inherit(self, previous: Policies) -> None:
        """Take over the active policies of the `previous` daemon, even if their files have changed. This is for a
        failed reload that returns to the old settings."""
        self._active = {**self._active, **previous._active}
        self._faults = previous._faults

    def of_pool(self, pool: str) -> Policy | None:
        found = self._active.get(self._names.get(pool, ""))
        return found.loaded.policy if found else None

    def in_use(self) -> tuple[ActivePolicy, ...]:
        """The policies in use, each with its pools, sorted by kind. Within a kind, the default policy precedes the
        pools' own ones."""
        pools: dict[str, list[str]] = {}
        for pool, name in sorted(self._names.items()):
            pools.setdefault(name, []).append(pool)
        return tuple(
            ActivePolicy(
                kind=item.enforcement.kind,
                pools=tuple(pools[name]),
                own=is_pool_policy(name),
                loaded=item.loaded,
                operator=item.operator,
                version=item.enforcement.version,
                key_required_pools=tuple(filter(self._settings.gateway.requires_key, pools[name])),
                document_digest=item.enforcement.identity.document,
            )
            for name, item in sorted(self._active.items())
            if name in pools
        )

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        async with self._lock:
            before = self._of(kind)
            if is_pool_policy(before.enforcement.name):
                raise Conflict(f"nodegate.toml names {before.path} as the policy of {kind}: change that file")
            loaded = load_policy(kind, document)
            warnings = require_valid(loaded)
            file = self._file(kind)
            after = _ActivePolicy(
                path=file, loaded=loaded, operator=document, enforcement=self._compile(loaded, kind, document)
            )
            old_text = await asyncio.to_thread(_read, file)
            await asyncio.to_thread(_write, file, document.text if document is not None else None)
            # Make the new policy the desired one first, so that a concurrent reconciliation does not revert it in
            # HAProxy.
            self._active[kind] = after
            try:
                reload = await self._driver.set_policies(self._current())
                # Read the policy again: `_current` may have recompiled it with access rules inherited from another
                # pool.
                after = self._active[kind]
                if not await until(
                    partial(self._driver.obeys, kind, after.enforcement.version), APPLY_TIMEOUT
                ):
                    raise Refused(
                        f"HAProxy did not activate version {after.enforcement.version} of the policy of {kind} "
                        f"within {APPLY_TIMEOUT:g} s; see its log. The previous policy is active again"
                    )
            except BaseException:
                self._active[kind] = before
                await asyncio.to_thread(_write, file, old_text)
                try:
                    await self._driver.set_policies(self._current())
                except NodegateError as error:
                    log.error("the policy of %s could not be rolled back immediately: %s", kind, error)
                raise
            self._faults.pop(kind, None)
            if before.is_closed and old_text:
                # No revision in the policy's history has this document.
                with suppress(Unavailable):
                    await asyncio.to_thread(_write, file.with_suffix(".replaced"), old_text)
            if revoked := _revoked_keys(before.loaded.policy, after.loaded.policy):
                # Close the streams of API keys that have lost access. If HAProxy does not respond, the reconciler
                # replaces it, which closes them too.
                with suppress(Unavailable):
                    await KeyFiles(self._driver.paths).close_tunnels(revoked)
            return PolicyApplied(
                kind=kind,
                version=after.enforcement.version,
                before=before.enforcement.version,
                differences=tuple(differences(before.loaded.policy, after.loaded.policy)),
                warnings=warnings,
                reload=reload,
            )

    async def stage(self, kind: str, document: Document | None) -> None:
        """Store the document for a kind that has no pool yet, so that its first pool starts with it. Raises BadDocument
        and Unavailable."""
        async with self._lock:
            await asyncio.to_thread(lambda: require_valid(load_policy(kind, document)))
            await asyncio.to_thread(_write, self._file(kind), document.text if document is not None else None)
            if kind not in self._names.values():
                self._active.pop(kind, None)

    async def close_keyless_streams(self) -> None:
        """Close the streams without an API key in the pools that require one. Call this regularly: it acts once for
        each change, at the second call, when HAProxy admits no more of them."""
        pools = {pool for pool in self._settings.pools if self._settings.gateway.requires_key(pool)}
        for each in self.in_use():
            pools.update(each.pools if each.loaded.policy.client.key_required else each.key_required_pools)
        is_due = pools == self._keyed_pools != self._swept_pools
        self._keyed_pools = pools
        if is_due:
            with suppress(Unavailable):  # it is tried again
                await KeyFiles(self._driver.paths).close_tunnels({KEYLESS + pool for pool in pools})
                self._swept_pools = pools

    def _current(self) -> GuardedPools:
        closed = {pool for pool, name in self._names.items() if self._active[name].is_closed}
        for pool, companion in companion_pools(self._settings).items():
            if pool in self._names and companion in self._names:
                self._inherit_access(self._names[companion], self._active[self._names[pool]])
                if pool in closed:
                    closed.add(companion)
        policies = {name: item.enforcement for name, item in self._active.items()}
        return GuardedPools(
            names=self._names, policies=policies, crowded=self._crowded, closed=frozenset(closed)
        )

    def _inherit_access(self, name: str, primary: _ActivePolicy) -> None:
        """Recompile the policy `name` of a companion pool, which serves another pool's nodes over gRPC. It inherits the
        access rules of that other pool's policy, `primary`. Does nothing if these rules are unchanged."""
        before = self._active[name]
        rules = None if primary.is_closed else access_rules(primary.operator)
        if before.is_closed or rules == before.inherited:
            return
        kind = before.enforcement.kind
        if rules is None:
            # The rule `pool-closed` needs a reload, but a policy applies at once. Without its inherited rules, this one
            # would open the pool meanwhile.
            loaded, enforcement = self._closed(name, kind)
            self._active[name] = replace(before, loaded=loaded, enforcement=enforcement, inherited=None)
            return
        document = with_inherited(before.operator, rules, load_policy(kind, before.operator).policy)
        try:
            loaded = load_policy(kind, document)
            require_valid(loaded)
            enforcement = self._compile(loaded, name, document)
            self._faults.pop(f"{name} inherited", None)
        except BadDocument as error:
            fault = (
                f"the policy of {kind} cannot take over the rules of access, nearly all is refused: {error}"
            )
            self._faults[f"{name} inherited"] = fault
            loaded, enforcement = self._closed(name, kind)
        self._active[name] = replace(before, loaded=loaded, enforcement=enforcement, inherited=rules)

    def _of(self, kind: str) -> _ActivePolicy:
        # Sorting prefers the kind's default policy, whose name comes before those of pools' own policies.
        for name in sorted(set(self._names.values())):
            if self._active[name].enforcement.kind == kind:
                return self._active[name]
        raise NotFound(f"no pool of kind {kind!r} has a policy")

    def _has_policy(self, pool: str, kind: str) -> bool:
        choice = self._settings.pool(pool).policy
        if choice is not None:
            return choice != "off"
        # A pool of an unknown kind (its kind file or plug-in is missing) gets a policy too, because safety checks may
        # keep its nodes in service.
        return kind not in adapters() or conventions_of(kind).guarded

    def _configured_path(self, pool: str) -> Path | None:
        choice = self._settings.pool(pool).policy
        if isinstance(choice, Path):
            return choice
        return None

    def _name(self, pool: str, kind: str) -> str:
        """The name of a pool's policy: its kind, unless the pool has its own policy file. Pools with the same file
        share one policy, named after the alphabetically first of them."""
        document = self._configured_path(pool)
        if document is None:
            return kind
        return pool_policy_name(
            kind, min(each for each in self._settings.pools if self._configured_path(each) == document)
        )

    def _file(self, kind: str) -> Path:
        return self._directory / f"{kind}.toml"

    def _compile(self, loaded: LoadedPolicy, name: str, operator: Document | None) -> EnforcedPolicy:
        """Compile a policy for the guard, adding the gateway's setting that requires API keys. That setting also
        applies if the policy is the fallback for an invalid document.

        `operator` is the operator's document."""
        gateway = self._settings.gateway
        keyless_pools = gateway.keyless_pools if gateway.key_required else None
        compiled = compile_policy(loaded.policy, name, keyless_pools=keyless_pools)
        kind_file = active_kind_files().digests.get(compiled.kind, "")
        document = document_digest(compiled.kind, operator.data if operator else {}, kind_file, keyless_pools)
        return replace(compiled, identity=recalled_identity(self._previous, name, document))

    def _closed(self, name: str, kind: str) -> tuple[LoadedPolicy, EnforcedPolicy]:
        """The last-resort policy that refuses nearly all requests, in its loaded and its compiled form. It has no
        digests for comparison with other gateways, because no document defines it."""
        loaded = closed_policy(kind)
        return loaded, replace(self._compile(loaded, name, None), identity=PolicyIdentity())

    def _load_first(self, name: str, kind: str, named: Path | None) -> _ActivePolicy:
        """Load a policy when the first pool needs it, from the file `named` or else the kind's default file. If that is
        invalid, the policy is closed: the shipped one would lack the operator's restrictions."""
        path = named or self._file(kind)
        try:
            operator = load(path) if named or path.exists() else None
            if named is None and operator is not None and not operator.text:
                raise BadDocument.at(str(path), "the file has lost its content; apply the policy again")
            loaded = load_policy(kind, operator)
            require_valid(loaded)
            for exposure in exposures(loaded.policy):
                log.warning("%s: %s", path, exposure)
            enforcement = self._compile(loaded, name, operator)
            return _ActivePolicy(path=path, loaded=loaded, operator=operator, enforcement=enforcement)
        except (BadDocument, Unavailable, OSError) as error:
            self._faults[name] = f"the policy of {name} cannot be loaded, so its pools are closed: {error}"
            log.error("%s", self._faults[name])
        loaded, enforcement = self._closed(name, kind)
        return _ActivePolicy(path=path, loaded=loaded, operator=None, enforcement=enforcement, is_closed=True)


def _read_identities(file: Path) -> dict[str, str]:
    """Read the entries of the guard's map file, without the compiled policies. An unreadable file counts as empty."""
    try:
        entries = parse_map_file(file.read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return {}
    return {key: text for key, text in entries.items() if not text.startswith("{")}


def _revoked_keys(before: Policy, after: Policy) -> set[str]:
    """The names of the API keys in the policy `before` that `after` removes, disables, or gives another secret or other
    methods. Their open streams may no longer be allowed."""

    def access(policy: Policy) -> set[tuple[object, ...]]:
        return {(name, key.hash, key.methods) for name, key in policy.keys.items() if not key.disabled}

    return {str(name) for name, *_ in access(before) - access(after)}


def _read(file: Path) -> bytes | None:
    """The file's content, even if it is no text; None if it does not exist."""
    try:
        return file.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise Unavailable(f"{file} cannot be read: {error.strerror}") from error


def _write(file: Path, text: str | bytes | None) -> None:
    """Replace or remove the file atomically."""
    try:
        if text is None:
            file.unlink(missing_ok=True)
            return
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Unavailable(f"{file} cannot be written: {error.strerror}") from error
    # Write a newline for an empty document, because an empty file counts as damaged.
    write_private(file, text or "\n", reserve=Purpose.CHANGES)
