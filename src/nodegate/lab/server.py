"""The server around a simulated node: fault injection, lock, worker pool, connections and request counters."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import Counter
from collections.abc import Callable
from email.utils import formatdate
from functools import lru_cache
from typing import Any, Final, cast

from nodegate.base.pace import wait_at_most
from nodegate.lab import http1
from nodegate.lab.chain import ChainNode
from nodegate.lab.faults import Fault, FaultName
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Handover, Reply, Work
from nodegate.model import Instant, Seconds

Now = Callable[[], Instant]

WORKERS: Final = 64
"""Concurrent requests per node: Undertow's default on eight cores. When all workers wait for the lock, the node
stops responding entirely, as public nodes did in 2018."""
GARBAGE: Final = bytes((index * 73 + 17) % 256 for index in range(256))
_RESET: Final = struct.pack("ii", 1, 0)


class NodeServer:
    def __init__(self, *, host: str, simulated: ChainNode, now: Now, workers: int = WORKERS) -> None:
        self.id = simulated.name
        self.host = host
        self.port = 0
        self.path = ""
        """The API's path, if not the root."""
        self.simulated = simulated
        self.now = now
        self.requests: Counter[str] = Counter()
        """Requests that reached the node, by command."""
        self.accepted = 0
        self.max_open = 0
        self.connections: set[BaseConnection] = set()
        self.tasks: set[asyncio.Task[None]] = set()
        self.lock = asyncio.Lock()
        self.workers = asyncio.Semaphore(workers)
        self._changed = asyncio.Event()
        self._interrupt = asyncio.Event()

    @property
    def url(self) -> str:
        login = f"{self.simulated.login}@" if self.simulated.login else ""
        return f"http://{login}{self.host}:{self.port}{self.path}"

    @property
    def kind(self) -> str:
        return self.simulated.kind

    @property
    def fault(self) -> Fault | None:
        return self.simulated.fault

    @property
    def open(self) -> int:
        return len(self.connections)

    def set_fault(self, fault: Fault | None) -> None:
        """Set or clear the fault, and wake the requests that are waiting for a change."""
        began = 0.0
        if fault is not None and fault.name is FaultName.FROZEN:
            began = fault.seconds
        self.simulated.set_fault(fault, Instant(self.now() - began))
        self._changed.set()
        self._changed = asyncio.Event()

    def reset_all(self) -> None:
        for connection in list(self.connections):
            connection.reset()

    def document(self) -> dict[str, Any]:
        fault_document = None
        if self.fault is not None:
            fault_document = self.fault.document()
        return {
            "id": self.id,
            "url": self.url,
            "kind": self.kind,
            "fault": fault_document,
            "height": self.simulated.height(self.now()),
            "requests": dict(self.requests),
            "open": self.open,
            "max_open": self.max_open,
            "accepted": self.accepted,
        }

    async def handle(self, request: Request, on_start: Callable[[], None] = lambda: None) -> bytes | Handover:
        """Count and handle a request; return the response, with any fault applied, or a connection hand-over.
        `on_start` is called once a client disconnect no longer cancels the request."""
        began = self.now()
        command, outcome = self.simulated.dispatch(request, began)
        self.requests[command] += 1
        if isinstance(outcome, Handover):
            return outcome
        await self.fault_delay()
        async with self.workers:
            on_start()
            if isinstance(outcome, Reply):
                reply = outcome
            elif outcome.serialised:
                async with self.lock:
                    reply = await self._run_serialised(outcome)
            else:
                reply = await self._run_steps(outcome)
        return self._response(request, reply, Seconds(self.now() - began))

    async def fault_delay(self) -> None:
        while (fault := self.fault) is not None and fault.name in {FaultName.HANG, FaultName.SLOW}:
            seconds = fault.seconds if fault.name is FaultName.SLOW else None
            if not await wait_at_most(seconds, self._changed.wait()):
                return

    async def _run_serialised(self, work: Work) -> Reply:
        while self.simulated.has_fault(FaultName.STALL):
            await self._changed.wait()
        seconds = work.hold(self.now())
        if work.interrupted is None:
            await asyncio.sleep(seconds)
            return await self._run_steps(work)
        self._interrupt.clear()
        if await wait_at_most(seconds, self._interrupt.wait()):
            return work.interrupted()
        return await self._run_steps(work)

    async def _run_steps(self, work: Work) -> Reply:
        if work.interrupts:
            self._interrupt.set()
        for _ in work.steps(self.now()) if work.steps is not None else ():
            await asyncio.sleep(0)
        return work.reply(self.now())

    def _response(self, request: Request, reply: Reply, duration: Seconds) -> bytes:
        """Serialise the response, corrupted as the fault requires."""
        fault = self.fault
        headers = {**self.simulated.headers(), **reply.headers}
        status = reply.status
        body = self.simulated.encode(reply, duration)
        if fault is not None and fault.name is FaultName.ERROR:
            # The header distinguishes an injected fault from a bug in the lab.
            headers["X-Lab-Fault"] = "error"
            status = fault.status
            body = b'{"error":"simulated fault"}'
        elif fault is not None and fault.name is FaultName.GARBAGE:
            body = GARBAGE
            if fault.layer == "wire":
                return GARBAGE
        head = http1.head(
            status, {**headers, "Date": _date(int(self.now()))}, len(body), keep_alive=request.keep_alive
        )
        if request.method == "HEAD":
            return head
        end = len(body) // 2 if self.simulated.has_fault(FaultName.HALF) else None
        return head + body[:end]

    @property
    def closes(self) -> bool:
        wire = self.fault is not None and self.fault.layer == "wire"
        return self.simulated.has_fault(FaultName.HALF) or (
            wire and self.simulated.has_fault(FaultName.GARBAGE)
        )

    def __repr__(self) -> str:
        return f"<NodeServer {self.id} {self.url} open={self.open} fault={self.fault and self.fault.name}>"


class BaseConnection(asyncio.Protocol):
    def __init__(self, node: NodeServer) -> None:
        self._node = node
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports implement asyncio.Transport without subclassing it.
        self._transport = cast(asyncio.Transport, transport)
        self._node.connections.add(self)
        self._node.accepted += 1
        self._node.max_open = max(self._node.max_open, len(self._node.connections))

    def connection_lost(self, exc: Exception | None) -> None:
        self._node.connections.discard(self)
        self._transport = None

    def send(self, data: bytes, *, last: bool = False) -> None:
        """Send data if the client is still connected; with `last`, close afterwards."""
        if self._transport is not None:
            self._transport.write(data)
            if last:
                self._transport.close()

    def reset(self) -> None:
        if self._transport is None:
            return
        sock = self._transport.get_extra_info("socket")
        # The socket may already be closed if it served a WebSocket.
        if sock is not None and sock.fileno() >= 0:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
        self._transport.abort()


@lru_cache(maxsize=2)
def _date(seconds: int) -> str:
    """The Date header, cached per second."""
    return formatdate(seconds, usegmt=True)
