"""Creates the daemon's parts and connects them: the only package that knows the concrete class behind each port."""

from __future__ import annotations

import asyncio
import gc
import os
import signal
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from nodegate.base.files.kept import keep
from nodegate.base.files.reserve import Purpose, release_inodes
from nodegate.base.process.event_loop import EventLoop
from nodegate.daemon.clock import SystemClock
from nodegate.daemon.config_source import ConfigSource
from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.daemon.state import StateDir
from nodegate.daemon.wiring.daemon import Announce
from nodegate.daemon.wiring.supervisor import Supervisor
from nodegate.errors import Refused, Unavailable
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.nodes.registry.make import REPLICATED_FILE
from nodegate.settings.sections import Settings
from nodegate.store.migrations import migrate_files

GC_THRESHOLDS = (20_000, 20, 20)
"""Thresholds that make Python's garbage collector run rarely. With 10,000 nodes there are some 300,000 objects, hardly
any of them garbage; with the defaults, scanning them every few seconds took a fifth of the daemon's CPU."""
STOP_TIMEOUT = 40.0
"""Seconds that `shut_down` waits for a graceful exit."""


def run(
    settings: Settings,
    state: Path,
    *,
    announce: Announce,
    source: ConfigSource | None = None,
    registry_config: Path | None = None,
    restart_command: Sequence[str] = (),
) -> None:
    """Run the daemon until a signal ends it. SIGINT stops HAProxy too, and SIGTERM leaves it serving. SIGHUP reloads
    the configuration from `source`. `registry_config` is the file that selects the registry, if any.

    `announce` gets the lines to print for the operator. If the daemon hangs, `restart_command` is executed in its
    place. Raises NodegateError if the daemon cannot start, and then leaves nothing half-started."""
    directory = StateDir(state)

    async def serve() -> None:
        await Supervisor(settings, directory, source).serve(announce, restart_command)

    directory.prepare()
    if (directory.path / REPLICATED_FILE).exists():
        from nodegate.daemon.registry_move import require_moved

        asyncio.run(require_moved(settings, directory, SystemClock(), registry_config))
    release_inodes(directory.lock)
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    with directory.locked(), asyncio.Runner(loop_factory=EventLoop) as runner:
        migrate_files(directory.path)
        config_path = "" if source is None else f"{source.path.absolute()}\n"
        with suppress(Unavailable):  # a full disk must not prevent a start
            keep(directory.config, config_path, reserve=Purpose.SERVING)
        runner.run(serve())


async def shut_down(state: Path) -> str:
    """Stop nodegate and its HAProxy on the state directory; return a sentence about what was stopped. Raises
    Unavailable on a timeout or if its process is unknown, and Refused if it belongs to another user."""
    directory = StateDir(state)
    owner = directory.owner()
    if owner is not None:
        try:
            os.kill(owner, signal.SIGINT)
        except PermissionError as error:
            raise Refused(f"process {owner} belongs to another user; stop it as that user") from error
        for _ in range(round(STOP_TIMEOUT / 0.05)):
            if not directory.is_locked():
                return "nodegate and its HAProxy are stopped"
            await asyncio.sleep(0.05)
        raise Unavailable(f"process {owner} does not stop within {STOP_TIMEOUT:g} s")
    if directory.is_locked():
        raise Unavailable(
            f"a nodegate runs on {directory.path}, but {directory.lock.name} lacks its process id, as on a full disk: "
            "free some space and try again, or send SIGINT to that process"
        )
    driver = HaproxyDriver(Settings(), directory.path)
    await RelayProcess(driver.paths, lambda: False).stop()
    if await driver.stop():
        return "HAProxy is stopped; nodegate was not running"
    return "; ".join(filter(None, (f"nothing runs on {directory.path}", directory.service_advice())))
