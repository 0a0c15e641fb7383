"""Lists all of HAProxy's workers for runtime commands. After a reload, existing connections stay with an old worker."""

from __future__ import annotations

from collections.abc import AsyncIterator

from nodegate.errors import Malformed, Unavailable
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.runtime.socket import RuntimeSocket, WorkerSocket


async def all_workers(
    current: RuntimeSocket, master: RuntimeSocket
) -> AsyncIterator[RuntimeSocket | WorkerSocket]:
    """Yield a command socket for the current worker, and then for each worker that a reload has replaced. Raises
    Unavailable if the master cannot list its workers."""
    yield current
    try:
        pids = reports.parse_processes(await master.ask(wire.SHOW_PROCESSES)).old_workers
    # The master's reply is incomplete while it reloads.
    except Malformed as error:
        raise Unavailable(str(error)) from error
    for pid in pids:
        yield WorkerSocket(master, pid)
