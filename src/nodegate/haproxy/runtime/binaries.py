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
    """Chooses the HAProxy binary for each start and reload, and tracks which of HAProxy's private interfaces
    (`Internal`) the running worker lacks.

    - `setting`: the operator's choice, `gateway.haproxy`.
    - `fixed`: a binary that is always used, without inspection. If it is None, the constructor searches for a usable
      binary, and raises Unsafe if there is none.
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
        """Whether the running worker is the HAProxy build bundled from PyPI. This is inferred from its library path,
        because systemd's sandbox hides its executable in /proc."""
        self.next_version = self.chosen.version
        """The version of the HAProxy that will read the next configuration."""

    def has(self, internal: Internal) -> bool:
        """Whether the daemon may rely on this private interface in the running HAProxy worker."""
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
        """Update the record of the running worker if `worker` is new, and inspect the binary at its master's path if
        that file has changed. Raises Unavailable."""
        if self._worker is None or worker.pid != self._worker.pid:
            await self._ask(worker)
        # Inspect a replaced binary before a reload is planned, because the configuration depends on its version.
        if (file := fingerprint_of(self._master_path)) != self._master_file:
            self._master_file = file
            with suppress(Refused):
                await self.for_reload()

    async def _ask(self, worker: Info) -> None:
        """Ask a new worker for the path of its master's binary, and for the private interfaces that it has turned
        on."""
        names = (PROGRAM_VARIABLE, "LD_LIBRARY_PATH", ENABLED_VARIABLE)
        replies = await self._runtime.send([wire.show_variable(name) for name in names])
        program, libraries, enabled = map(wire.variable_value, replies)
        known = self.notes()
        self._worker = worker
        self.is_bundled = is_bundled(libraries or "")
        self.next_version = worker.version
        self._master_file = None
        self._master_path = Path(program) if program else self._guess_master_path(libraries or "")
        self._lacking = frozenset(each for each in Internal if each not in (enabled or "").split())
        self.obstacle = None
        self._warn(known)

    async def for_start(self) -> Binary:
        """Return the binary to start. The choice is made again if its file has changed. Raises Unsafe."""
        if not self._is_fixed and not self.chosen.is_current():
            self.chosen = await asyncio.to_thread(find_haproxy, self._setting, self._state)
        self.next_version = self.chosen.version
        return self.chosen

    async def for_reload(self) -> Binary:
        """Return the binary that HAProxy's master would execute at a reload. Raises Refused, with a remedy, if that
        binary must not replace the running one."""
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
        """Whether a reload would keep HAProxy's version, and turn on private interfaces that the running worker lacks.
        That happens if the binary's test was inconclusive at first, or if another program has reloaded HAProxy. The
        master's binary is inspected again if it has changed."""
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
        # A last-resort build is accepted if the operator has named it, or if its version is already running.
        if binary.drawback and path != self._setting and binary.version != running_version:
            raise Unsafe(binary.drawback)
        # Reloading into an untested binary would turn off the internals that the running worker uses.
        if binary.untried and self._lacking != frozenset(Internal):
            raise Unsafe(f"{path} {binary.shortcomings[0]}")
        return binary

    def _guess_master_path(self, libraries: str) -> Path:
        """Guess the path of the master's binary from its LD_LIBRARY_PATH (`libraries`). A master outlives any
        number of live upgrades, so it may be from a release that did not give it its path."""
        folder = libraries.partition(os.pathsep)[0]
        if is_bundled(folder):
            return Path(folder).with_name("haproxy")
        return self._setting or next(iter(system_binaries()), self.chosen.path)

    def _warn(self, known: list[str]) -> None:
        for note in self.notes():
            if note not in known:
                log.warning("%s", note)
