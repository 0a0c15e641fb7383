"""Keeps track of three HAProxy binaries that may differ: the running one, the one that a reload would execute, and the
one that a start would choose.

A reload makes HAProxy's master execute its own path again, where a package upgrade may have put another build."""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import suppress
from pathlib import Path

from nodegate.common.errors import Refused, Unsafe
from nodegate.common.systemfile.private import Fingerprint
from nodegate.haproxy.contract.internals import ENABLED_VARIABLE, Internal, costs_of
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.reports import Info
from nodegate.haproxy.runtime.binary import (
    PREFERRED_VERSIONS,
    PROGRAM_VARIABLE,
    Binary,
    find_haproxy,
    fingerprint_of,
    inspect_binary,
    is_bundled,
    system_binaries,
)
from nodegate.haproxy.runtime.socket import RuntimeSocket

log = logging.getLogger("nodegate.dataplane")


class Binaries:
    """Chooses the HAProxy binary for each start and reload, and tracks which internals the running worker lacks.

    - `setting`: the operator's choice, `gateway.haproxy`.
    - `fixed`: a binary to use without inspecting any. Without one, raises Unsafe if no usable one is found.
    """

    def __init__(
        self, runtime: RuntimeSocket, setting: Path | None, state: Path, fixed: Binary | None = None
    ) -> None:
        self._runtime = runtime
        self._setting = setting
        self._state = state
        self._is_fixed = fixed is not None
        self.chosen = fixed or find_haproxy(setting, state)
        """The binary that a start would choose, as last inspected."""
        self._last_inspected = self.chosen
        self._worker: Info | None = None
        self._master_path = self.chosen.path
        self._lacking: frozenset[Internal] = frozenset()
        self.obstacle: str | None = None
        """The reason why HAProxy cannot be reloaded, with a remedy."""
        self._reloaded_for: Binary | None = None
        self._master_file: Fingerprint | None = None
        self.is_bundled = False
        """Whether the running worker is the bundled build. Its library path shows that: systemd's sandbox hides its
        executable in /proc."""
        self.next_version = self.chosen.version
        """The version that will read the next configuration."""

    def has(self, internal: Internal) -> bool:
        """Whether the daemon may rely on this internal of the running worker."""
        return internal not in self._lacking

    def notes(self) -> list[str]:
        """Return the warnings about the running worker, and about its next reload."""
        if self._worker is None:
            return []
        name = f"HAProxy {self._worker.version}"
        notes = [f"{name} {cost}" for cost in costs_of(self._lacking)]
        if self._lacking == frozenset(Internal):
            notes = [
                f"{name} has not been tried yet, so it runs without the features that depend on its internals"
            ]
        return [*notes, *filter(None, [self.obstacle])]

    async def observe(self, worker: Info) -> None:
        """Take note of a new worker, and of a new file at its master's path. Raises Unavailable."""
        if self._worker is None or worker.pid != self._worker.pid:
            await self._ask(worker)
        # Inspect a replaced binary before a reload is planned, because the configuration depends on its version.
        if (file := fingerprint_of(self._master_path)) != self._master_file:
            self._master_file = file
            with suppress(Refused):
                await self.for_reload()

    async def _ask(self, worker: Info) -> None:
        """Ask a new worker for its master's path, and for the internals that it has turned on."""
        names = (PROGRAM_VARIABLE, "LD_LIBRARY_PATH", ENABLED_VARIABLE)
        replies = await self._runtime.send([wire.show_variable(name) for name in names])
        program, libraries, enabled = map(wire.variable_value, replies)
        known = self.notes()
        self._worker = worker
        self.is_bundled = is_bundled(libraries or "")
        self.next_version = worker.version
        self._master_file = None
        self._master_path = Path(program) if program else self._guess_master_path(libraries or "")
        # A worker that an earlier release started reports no list of internals, and uses all of them.
        self._lacking = frozenset(
            each for each in Internal if enabled is not None and each not in enabled.split()
        )
        self.obstacle = None
        self._warn(known)

    async def for_start(self) -> Binary:
        """Return the binary to start. The choice is made again if its file has changed. Raises Unsafe."""
        if not self._is_fixed and not self.chosen.is_current():
            self.chosen = await asyncio.to_thread(find_haproxy, self._setting, self._state)
        self.next_version = self.chosen.version
        return self.chosen

    async def for_reload(self) -> Binary:
        """Return the binary that the master would execute. Raises Refused with a remedy if it is unfit."""
        if self._is_fixed or self._worker is None:
            return self.chosen
        worker = self._worker
        known = self.notes()
        try:
            binary = await self._inspect_fit(self._master_path, worker.version)
        except Unsafe as error:
            self.obstacle = (
                f"HAProxy {worker.version} keeps running, but cannot be reloaded: {error}. Put a fit build of "
                f"{PREFERRED_VERSIONS} there, or restart HAProxy at a quiet time to use the one that `nodegate version` names"
            )
            self.next_version = worker.version
            self._warn(known)
            raise Refused(self.obstacle) from error
        self.obstacle = None
        self.next_version = binary.version
        return binary

    async def needs_reload(self) -> bool:
        """Inspect the master's file if it has changed, and return whether a reload would give the running version
        internals that it has not turned on. That happens after a trial was cut short, or after somebody else's reload."""
        with suppress(Refused):
            binary = await self.for_reload()
            is_running = self._worker is not None and binary.version == self._worker.version
            if is_running and binary.internals & self._lacking and binary != self._reloaded_for:
                self._reloaded_for = binary
                return True
        return False

    async def _inspect_fit(self, path: Path, running_version: str) -> Binary:
        """Return the binary at `path`. Raises Unsafe unless it may replace the running version."""
        binary = self._last_inspected
        if binary.path != path or not binary.is_current():
            binary = self._last_inspected = await asyncio.to_thread(inspect_binary, path, self._state)
        # A build with a drawback is good enough if the operator has named it, or if it serves already.
        if binary.drawback and path != self._setting and binary.version != running_version:
            raise Unsafe(binary.drawback)
        # Reloading into an untested binary would turn off the internals that the running worker uses.
        if binary.untried and self._lacking != frozenset(Internal):
            raise Unsafe(f"{path} {binary.shortcomings[0]}")
        return binary

    def _guess_master_path(self, libraries: str) -> Path:
        """Return the likely path of a master that an earlier release has started, from its LD_LIBRARY_PATH."""
        folder = libraries.partition(os.pathsep)[0]
        if is_bundled(folder):
            return Path(folder).with_name("haproxy")
        return self._setting or next(iter(system_binaries()), self.chosen.path)

    def _warn(self, known: list[str]) -> None:
        for note in self.notes():
            if note not in known:
                log.warning("%s", note)
