"""Thousands of WebSocket clients in one child process, cheap enough not to distort the measurement.

Frames are parsed by hand, and arrival times come from the kernel, so reading a socket late adds no latency. The child
responds to each line on its stdin with a report of the period since the last one.
"""

from __future__ import annotations

import asyncio
import json
import os
import select
import socket
import struct
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Self, TypeVar
from urllib.parse import urlsplit

from bench.harness.child import Child
from nodegate.errors import Unavailable
from nodegate.lab.evm.node import TRANSFER, token

CONNECT_BATCH_SIZE = 200
SOCKET_TIMEOUT = 60.0
PARENT = 0  # standard input
TIMESTAMP = 35  # SO_TIMESTAMPNS, which the socket module does not name
BIND_NO_PORT = 24  # IP_BIND_ADDRESS_NO_PORT: each pair of addresses has ports of its own
RECV_BYTES = 262_144
HANDSHAKE = (
    "GET / HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: bm9kZWdhdGUgYmVuY2ghIQ==\r\n\r\n"
)


T = TypeVar("T")


@dataclass(eq=False, slots=True)
class Client:
    """One WebSocket: the `first` and `last` block it received, the number of `heads`, and the `logs` it received."""

    socket: socket.socket
    reference: bool = False
    buffer: bytes = b""
    first: int = 0
    last: int = 0
    heads: int = 0
    logs: set[tuple[int, int]] = field(default_factory=set)


@dataclass(slots=True)
class Tally:
    """Events since the last report: when nodes `announced` each block, and when clients `received` it."""

    announced: dict[int, float] = field(default_factory=dict)
    received: defaultdict[int, list[float]] = field(default_factory=lambda: defaultdict(list))
    closed: Counter[str] = field(default_factory=Counter)
    """Closed WebSockets by close reason."""

    def document(self) -> dict[str, Any]:
        """Per block, the number of receivers and their delay after the node's announcement in milliseconds (p50, p99,
        max). The first and last block may be incomplete and are omitted."""
        blocks = {}
        for number in sorted(self.announced.keys() & self.received.keys())[1:-1]:
            late = sorted((at - self.announced[number]) * 1000 for at in self.received[number])
            blocks[number] = {
                "heard": len(late),
                "late_ms": [late[len(late) // 2], late[len(late) * 99 // 100], late[-1]],
            }
        return {"blocks": blocks, "closed": self.closed, "cpu": time.process_time()}


def batched(items: Iterable[T], size: int) -> Iterator[list[T]]:
    """Split into lists of `size` items; the last may be shorter."""
    rest = iter(items)
    while group := list(islice(rest, size)):
        yield group


class Crowd:
    """All clients of the child process."""

    def __init__(self) -> None:
        self.clients: dict[int, Client] = {}
        self.poll = select.epoll()
        self.tally = Tally()
        self._duplicates = 0
        self._all: list[Client] = []
        self._heads: dict[bytes, int] = {}  # a frame with a head is the same for all

    def join(self, url: str, calls: Sequence[dict[str, Any]], first: int, *, reference: bool = False) -> None:
        """Open one WebSocket per call, from loopback addresses numbered from `first`, then send the calls. Raises
        Unavailable if one is refused."""
        opened: list[Client] = []
        for group in batched(range(first, first + len(calls)), CONNECT_BATCH_SIZE):
            clients = [self._open(url, number, reference=reference) for number in group]
            for client in clients:
                head, _, client.buffer = self._until(client, b"\r\n\r\n").partition(b"\r\n\r\n")
                if b" 101 " not in head:
                    raise Unavailable(f"no WebSocket: {head.decode(errors='replace')}")
                self.clients[client.socket.fileno()] = client
                self.poll.register(client.socket, select.EPOLLIN)
            opened += clients
            self._all += [] if reference else clients
            self.read_ready(0)
        for pairs in batched(zip(opened, calls, strict=True), CONNECT_BATCH_SIZE):
            for client, call in pairs:
                client.socket.sendall(masked(0x81, json.dumps(call).encode()))
            for client, _ in pairs:
                if b'"error"' in self._until(client, b'"id":'):
                    raise Unavailable(f"no subscription: {client.buffer.decode(errors='replace')}")
                for _ in self._frames(client):  # a ping may have arrived with the response
                    pass
            self.read_ready(0)
        for client in opened:
            client.socket.setblocking(False)

    def read_ready(self, timeout: float) -> bool:
        """Wait up to `timeout` seconds (-1: forever) and read all ready clients. False if the parent sent a request."""
        ready = self.poll.poll(timeout, 20_000)
        for number, _ in ready:
            if number in self.clients:
                self.read(self.clients[number])
        return all(number != PARENT for number, _ in ready)

    def read(self, client: Client) -> None:
        """Read one client's pending data."""
        try:
            data, ancillary, _, _ = client.socket.recvmsg(RECV_BYTES, 64)
        except OSError:
            data = b""
            ancillary = []
        if not data:
            if not client.reference:
                self.tally.closed[client.buffer[4:].decode(errors="replace") or "no reason"] += 1
            del self.clients[client.socket.fileno()]
            client.socket.close()
            return
        seconds, nanoseconds = struct.unpack("qq", ancillary[0][2])
        at = seconds + nanoseconds / 1e9
        if not client.buffer and (number := self._heads.get(data)) is not None:
            self._head(client, number, at)
            return
        client.buffer += data
        for frame, text in self._frames(client):
            if not text:
                continue
            message = json.loads(text)
            if "params" not in message:
                continue
            found = message["params"]["result"]
            if "logIndex" in found:
                self._log(client, int(found["blockNumber"], 16), int(found["logIndex"], 16))
            else:
                self._heads[frame] = int(found["number"], 16)
                self._head(client, self._heads[frame], at)

    def report(self) -> dict[str, Any]:
        """The tally since the last report, plus totals: heads due and received, logs per block, and duplicates."""
        done = self.tally
        self.tally = Tally()
        newest = max(done.announced, default=0)
        self._heads = {frame: number for frame, number in self._heads.items() if number >= newest}
        clients = [client for client in self._all if client.heads]
        return done.document() | {
            "sent": sum(client.last - client.first + 1 for client in clients),
            "received": sum(client.heads for client in clients),
            "logs": Counter(block for client in self._all for block, _ in client.logs),
            "doubled": self._duplicates,
        }

    def _open(self, url: str, number: int, *, reference: bool) -> Client:
        parts = urlsplit(url)
        each = socket.socket()
        each.settimeout(SOCKET_TIMEOUT)
        each.setsockopt(socket.SOL_SOCKET, TIMESTAMP, 1)
        each.setsockopt(socket.IPPROTO_IP, BIND_NO_PORT, 1)
        each.bind((f"127.9.{number // 250}.{number % 250 + 1}", 0))
        each.connect((parts.hostname, parts.port))
        each.sendall(HANDSHAKE.format(host=parts.netloc).encode())
        return Client(each, reference)

    def _until(self, client: Client, wanted: bytes) -> bytes:
        """Read until the client's buffer contains `wanted`, and return the buffer."""
        while wanted not in client.buffer:
            data = client.socket.recv(RECV_BYTES)
            if not data:
                last = client.buffer[-100:].decode(errors="replace")
                raise Unavailable(f"a WebSocket was closed before it was subscribed: {last!r}")
            client.buffer += data
        return client.buffer

    def _frames(self, client: Client) -> Iterator[tuple[bytes, bytes]]:
        """Yield complete frames with their text, handling control frames."""
        while len(client.buffer) >= 2:
            kind = client.buffer[0] & 15
            size = client.buffer[1]
            start = 2
            if size >= 126:
                start = 4 if size == 126 else 10
                size = int.from_bytes(client.buffer[2:start], "big")
            if len(client.buffer) < start + size:
                return
            frame = client.buffer[: start + size]
            client.buffer = client.buffer[start + size :]
            if kind == 9:
                client.socket.send(masked(0x8A, frame[start:]))
            if kind == 8:
                client.buffer = frame
                return
            yield frame, frame[start:] if kind == 1 else b""

    def _head(self, client: Client, number: int, at: float) -> None:
        if client.reference:
            self.tally.announced[number] = min(at, self.tally.announced.get(number, at))
            return
        self.tally.received[number].append(at)
        client.first = client.first or number
        self._duplicates += number <= client.last
        client.last = number
        client.heads += 1

    def _log(self, client: Client, block: int, index: int) -> None:
        self._duplicates += (block, index) in client.logs
        client.logs.add((block, index))


def masked(first: int, text: bytes) -> bytes:
    """A client frame with an all-zero mask, which leaves the payload unchanged."""
    size = bytes((0x80 | len(text),)) if len(text) < 126 else b"\xfe" + len(text).to_bytes(2, "big")
    return bytes((first,)) + size + bytes(4) + text


def log_filter(number: int) -> dict[str, Any]:
    """One of 1,000 filters: ten tokens, and ten of eleven receivers."""
    receivers = [f"0x{each:064x}" for each in range(11) if each != number // 100 % 10]
    tokens = [token(number % 100 + 100 * index) for index in range(10)]
    return {"address": tokens, "topics": [TRANSFER, None, receivers]}


def subscribe(*params: object) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 1, "method": "eth_subscribe", "params": params}


def _serve(url: str, heads: int, logs: int, *nodes: str) -> None:
    """The child's side, until its standard input ends."""
    crowd = Crowd()
    for index, node in enumerate(nodes):
        crowd.join(node, [subscribe("newHeads")], index, reference=True)
    calls = [subscribe("newHeads")] * heads + [subscribe("logs", log_filter(each)) for each in range(logs)]
    crowd.join(url, calls, len(nodes))
    crowd.poll.register(PARENT, select.EPOLLIN)
    while True:
        if not crowd.read_ready(-1):
            if not os.read(PARENT, 1):
                return
            print(json.dumps(crowd.report()), flush=True)


class Subscribers:
    """The parent's side, an async context manager that subscribes `heads` clients to heads and `logs` clients to a log
    filter each. It also subscribes directly to `nodes`, to get the time at which they announce each block."""

    def __init__(self, url: str, *, heads: int, logs: int, nodes: Sequence[str]) -> None:
        self._child = Child("bench.scale.subscribers", url, str(heads), str(logs), *nodes)

    async def __aenter__(self) -> Self:
        await self._child.start()
        await self.report()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._child.kill()

    async def report(self) -> dict[str, Any]:
        """The report since the last call. Raises Unavailable if the child has exited."""
        document: dict[str, Any] = json.loads(await self._child.request())
        return document

    async def during(self, seconds: float) -> dict[str, Any]:
        """The report of the next `seconds`."""
        await self.report()
        await asyncio.sleep(seconds)
        return await self.report()


if __name__ == "__main__":
    _, _url, _heads, _logs, *_nodes = sys.argv
    _serve(_url, int(_heads), int(_logs), *_nodes)
