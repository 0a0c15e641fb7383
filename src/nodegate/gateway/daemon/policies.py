"""Loads, compiles and applies policies. A policy is applied as a whole or not at all."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping, Set
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from nodegate.common.documents import Document, load
from nodegate.common.errors import BadDocument, Conflict, NodegateError, NotFound, Refused, Unavailable
from nodegate.common.settings import Settings
from nodegate.common.systemfile.private import read_private, write_private
from nodegate.core.policy import inforce
from nodegate.core.policy.check import require_sound
from nodegate.core.policy.controls import exposures
from nodegate.core.policy.difference import differences
from nodegate.core.policy.document import LoadedPolicy
from nodegate.core.policy.inforce import InUse, PolicyApplied
from nodegate.enforcement.compiler import enforce
from nodegate.haproxy.config.firewall.policies import Enforcement, Guarded, is_own, own_name
from nodegate.haproxy.runtime.alive import until
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.nodes.kinds import conventions_of
from nodegate.nodes.kinds.policies import closed_policy, load_policy

log = logging.getLogger("nodegate.daemon")

PATIENCE = 15.0
"""Seconds for HAProxy to apply a new policy, including a reload."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _InForce:
    """`path` is where its document lies, or would lie."""

    path: Path
    loaded: LoadedPolicy
    operator: Document | None
    enforcement: Enforcement


class Policies(inforce.Policies):
    """Owns the policies of all pools: one for each kind, and one for each document that nodegate.toml names.
    `directory` is STATE/policies, where the operator's documents for whole kinds lie."""

    def __init__(self, settings: Settings, directory: Path, driver: HaproxyDriver) -> None:
        self._settings = settings
        self._directory = directory
        self._driver = driver
        self._in_force: dict[str, _InForce] = {}
        self._names: dict[str, str] = {}
        self._crowded: frozenset[str] = frozenset()
        self._faults: dict[str, str] = {}
        self._lock = asyncio.Lock()

    @property
    def faults(self) -> tuple[str, ...]:
        """What is wrong with documents on disk; the shipped or the last good policy is in force instead."""
        return tuple(self._faults.values())

    def guarded(self, pools: Mapping[str, str], crowded: Set[str] = frozenset()) -> Guarded:
        """The pools under a policy, out of all pools (name → kind); `crowded` ones get no lanes."""
        names = {pool: self._name(pool, kind) for pool, kind in pools.items() if self._wants(pool, kind)}
        self._names, self._crowded = names, frozenset(crowded & names.keys())
        for pool, name in sorted(names.items()):
            if name not in self._in_force:
                self._in_force[name] = self._load_first(name, pools[pool], self._named(pool))
        return self._present()

    def in_use(self) -> tuple[InUse, ...]:
        """Each policy with the pools that are under it, in order of kind, the kind's default first."""
        pools: dict[str, list[str]] = {}
        for pool, name in sorted(self._names.items()):
            pools.setdefault(name, []).append(pool)
        return tuple(
            InUse(
                kind=item.enforcement.kind,
                pools=tuple(pools[name]),
                own=is_own(name),
                loaded=item.loaded,
                operator=item.operator,
                version=item.enforcement.version,
            )
            for name, item in sorted(self._in_force.items())
            if name in pools
        )

    async def put(self, kind: str, document: Document | None) -> PolicyApplied:
        async with self._lock:
            before = self._of(kind)
            if is_own(before.enforcement.name):
                raise Conflict(f"nodegate.toml names {before.path} as the policy of {kind}: change that file")
            loaded = load_policy(kind, document)
            warnings = require_sound(loaded)
            file = self._file(kind)
            after = _InForce(path=file, loaded=loaded, operator=document, enforcement=enforce(loaded.policy))
            old_text = await asyncio.to_thread(read_private, file)
            await asyncio.to_thread(_write, file, document.text if document is not None else None)
            # The passes want the new policy from here on, so none of them undoes what is done now.
            self._in_force[kind] = after
            try:
                reload = await self._driver.set_policies(self._present())
                if not await until(partial(self._driver.obeys, kind, after.enforcement.version), PATIENCE):
                    raise Refused(
                        f"HAProxy does not obey version {after.enforcement.version} of the policy of {kind} "
                        f"after {PATIENCE:g} s; see its log. The former policy is in force again"
                    )
            except BaseException:
                self._in_force[kind] = before
                await asyncio.to_thread(_write, file, old_text)
                try:
                    await self._driver.set_policies(self._present())
                except NodegateError as error:
                    log.error("the policy of %s could not be put back at once: %s", kind, error)
                raise
            self._faults.pop(kind, None)
            return PolicyApplied(
                kind=kind,
                version=after.enforcement.version,
                before=before.enforcement.version,
                differences=tuple(differences(before.loaded.policy, loaded.policy)),
                warnings=warnings,
                reload=reload,
            )

    def _present(self) -> Guarded:
        policies = {name: item.enforcement for name, item in self._in_force.items()}
        return Guarded(names=self._names, policies=policies, crowded=self._crowded)

    def _of(self, kind: str) -> _InForce:
        # A kind stands before the pools with documents of their own.
        for name in sorted(set(self._names.values())):
            if self._in_force[name].enforcement.kind == kind:
                return self._in_force[name]
        raise NotFound(f"no pool of kind {kind!r} has a policy")

    def _wants(self, pool: str, kind: str) -> bool:
        choice = self._settings.pool(pool).policy
        return conventions_of(kind).guarded if choice is None else choice != "off"

    def _named(self, pool: str) -> Path | None:
        """The document that nodegate.toml names for a pool."""
        choice = self._settings.pool(pool).policy
        return choice if isinstance(choice, Path) else None

    def _name(self, pool: str, kind: str) -> str:
        """The name of a pool's policy. Pools with the same document share one, which is called after the first."""
        document = self._named(pool)
        if document is None:
            return kind
        return own_name(kind, min(each for each in self._settings.pools if self._named(each) == document))

    def _file(self, kind: str) -> Path:
        return self._directory / f"{kind}.toml"

    def _load_first(self, name: str, kind: str, named: Path | None) -> _InForce:
        """A policy at its first use. A faulty document leaves the shipped policy in force, which is the stricter one for
        most: no policy at all would be worse."""
        path = named or self._file(kind)
        try:
            operator = load(path) if path.exists() else None
            loaded = load_policy(kind, operator)
            require_sound(loaded)
            for exposure in exposures(loaded.policy):
                log.warning("%s: %s", path, exposure)
            enforcement = enforce(loaded.policy, name)
            return _InForce(path=path, loaded=loaded, operator=operator, enforcement=enforcement)
        except (BadDocument, Unavailable, OSError) as error:
            self._faults[name] = f"the policy in {path} is not in force: {error}"
            log.error("%s; the shipped policy of %s is", self._faults[name], kind)
        try:
            loaded = load_policy(kind)
            enforcement = enforce(loaded.policy, name)
        except BadDocument as error:
            self._faults[name] = (
                f"the shipped policy of {kind} cannot be used, nearly all is refused: {error}"
            )
            log.error("%s", self._faults[name])
            loaded = closed_policy(kind)
            enforcement = enforce(loaded.policy, name)
        return _InForce(path=path, loaded=loaded, operator=None, enforcement=enforcement)


def _write(file: Path, text: str | None) -> None:
    """Replace or remove the file in one step."""
    try:
        if text is None:
            file.unlink(missing_ok=True)
            return
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError as error:
        raise Unavailable(f"{file} cannot be written: {error.strerror}") from error
    write_private(file, text)
