"""Reaches every worker of HAProxy: a connection stays with the one that has accepted it."""

from __future__ import annotations

from collections.abc import AsyncIterator

from nodegate.common.errors import Malformed, Unavailable
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.runtime.socket import RuntimeSocket, WorkerSocket


async def all_workers(
    current: RuntimeSocket, master: RuntimeSocket
) -> AsyncIterator[RuntimeSocket | WorkerSocket]:
    """The current worker, and then those that reloads have replaced. Raises Unavailable if the master cannot list them."""
    yield current
    try:
        pids = reports.parse_processes(await master.ask(wire.SHOW_PROCESSES)).old_workers
    except Malformed as error:  # the master is reloading
        raise Unavailable(str(error)) from error
    for pid in pids:
        yield WorkerSocket(master, pid)
