"""Keeps track of three HAProxy binaries that may differ: the running one, the one that a reload would execute, and the
one that a start would choose.

A reload makes HAProxy's master execute its own path again, where a package upgrade may have put another build."""

from __future__ import annotations

import asyncio
import logging
import os
from contextlib import suppress
from pathlib import Path

from nodegate.base.files.private import Fingerprint
from nodegate.errors import Refused, Unsafe
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.reports import Info
from nodegate.haproxy.runtime.binary import (
    ACCEPTED_LINES,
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


OWN_OPENSSL = "HAProxy still runs with the OpenSSL that is bundled with it; restart it at a quiet time to use the system's"


class Binaries:
    """Chooses the HAProxy binary for each start and reload.

    - `setting`: the operator's choice, `gateway.haproxy`.
    - `chosen`: the binary for the next start. If it `is_fixed`, it is always used, without inspection.
    """

    def __init__(
        self, runtime: RuntimeSocket, setting: Path | None, state: Path, chosen: Binary, *, is_fixed: bool
    ) -> None:
        self._runtime = runtime
        self._setting = setting
        self._state = state
        self._is_fixed = is_fixed
        self._chosen = chosen
        self._last_inspected = self._chosen
        self._worker: Info | None = None
        self._master_path = self._chosen.path
        self.obstacle: str | None = None
        """The reason why HAProxy cannot be reloaded, with a remedy."""
        self._master_file: Fingerprint | None = None
        self._has_own_openssl = False
        self.next_version = self._chosen.version
        """The version of the HAProxy that will read the next configuration."""

    def notes(self) -> list[str]:
        """Return the warnings about the running worker, and about its next reload."""
        return list(filter(None, (OWN_OPENSSL if self._has_own_openssl else None, self.obstacle)))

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
        """Ask a new worker for the path of its master's binary."""
        names = (PROGRAM_VARIABLE, "LD_LIBRARY_PATH")
        replies = await self._runtime.send([wire.show_variable(name) for name in names])
        program, libraries = map(wire.variable_value, replies)
        known = self.notes()
        self._worker = worker
        # A master keeps the environment that an earlier release has started it with.
        self._has_own_openssl = is_bundled(libraries or "")
        self.next_version = worker.version
        self._master_file = None
        self._master_path = Path(program) if program else self._guess_master_path(libraries or "")
        self.obstacle = None
        self._warn(known)

    async def for_start(self) -> Binary:
        """Return the binary to start. The choice is made again if its file has changed. Raises Unsafe."""
        if not self._is_fixed and not self._chosen.is_current():
            self._chosen = await asyncio.to_thread(find_haproxy, self._setting, self._state)
        self.next_version = self._chosen.version
        return self._chosen

    async def for_reload(self) -> Binary:
        """Return the binary that HAProxy's master would execute at a reload. Raises Refused, with a remedy, if that
        binary must not replace the running one."""
        if self._is_fixed or self._worker is None:
            return self._chosen
        worker = self._worker
        known = self.notes()
        binary = self._last_inspected
        try:
            if binary.path != self._master_path or not binary.is_current():
                binary = await asyncio.to_thread(inspect_binary, self._master_path, self._state)
        except Unsafe as error:
            self.obstacle = (
                f"HAProxy {worker.version} keeps running, but cannot be reloaded: {error}. Put a fit build of "
                f"{ACCEPTED_LINES} there, or restart HAProxy at a quiet time to use the one that `nodegate version` names"
            )
            self.next_version = worker.version
            self._warn(known)
            raise Refused(self.obstacle) from error
        self._last_inspected = binary
        self.obstacle = None
        self.next_version = binary.version
        return binary

    def _guess_master_path(self, libraries: str) -> Path:
        """Guess the path of the master's binary from its LD_LIBRARY_PATH (`libraries`). A master outlives any
        number of live upgrades, so it may be from a release that did not give it its path."""
        folder = libraries.partition(os.pathsep)[0]
        if is_bundled(folder):
            return Path(folder).with_name("haproxy")
        return self._setting or next(iter(system_binaries()), self._chosen.path)

    def _warn(self, known: list[str]) -> None:
        for note in self.notes():
            if note not in known:
                log.warning("%s", note)
