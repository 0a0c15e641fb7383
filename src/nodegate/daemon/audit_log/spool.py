"""Audit entries of commands that change the state directory directly, even while no gateway runs.

Only the daemon writes the event log. So a command leaves each entry in a file, which the daemon moves into the log."""

from __future__ import annotations

import asyncio
import logging
import time
from pathlib import Path
from typing import TYPE_CHECKING

from pydantic import TypeAdapter, ValidationError

from nodegate.base.files.private import owner_for, set_aside, write_private
from nodegate.base.pace import Sleep
from nodegate.monitoring.telemetry.events import Event

if TYPE_CHECKING:  # commands import this module, and must start quickly
    from nodegate.monitoring.alerting.service import Alerting

log = logging.getLogger("nodegate.daemon")

POLL_INTERVAL = 1.0
_NAME = "audit-{}.v1.json"
PATTERN = _NAME.format("*")
_EVENT = TypeAdapter(Event)


def spool(directory: Path, entry: Event) -> None:
    """Leave `entry` for the gateway of this state directory. Raises Unavailable."""
    path = directory / _NAME.format(time.time_ns())
    write_private(path, _EVENT.dump_json(entry), owner=owner_for(path))


async def collect_forever(directory: Path, alerting: Alerting, sleep: Sleep = asyncio.sleep) -> None:
    while True:
        # Leave the audit entries in their files while the event log is unwritable, so that none is lost.
        if alerting.fault is None:
            alerting.emit(*collect(directory))
        await sleep(POLL_INTERVAL)


def collect(directory: Path) -> list[Event]:
    """Read and delete the spooled entries, oldest first. An invalid file is renamed."""
    entries = []
    for path in sorted(directory.glob(PATTERN)):
        try:
            try:
                entry = _EVENT.validate_json(path.read_bytes())
            except (ValidationError, PermissionError):
                log.error("%s is not a readable audit entry; it was moved to %s", path, set_aside(path))
                continue
            path.unlink()
        except OSError as error:
            log.error("the audit entry %s cannot be collected: %s", path, error.strerror)
        else:
            entries.append(entry)
    return entries
