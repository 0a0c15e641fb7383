"""gRPC client connections of a lab node: cleartext HTTP/2, with fault injection."""

from __future__ import annotations

import asyncio
from typing import Final
from urllib.parse import quote

import h2.config
import h2.connection
import h2.events
import h2.exceptions

from nodegate.errors import Malformed
from nodegate.kinds.protobuf import GRPC_PREFIX_BYTES, framed
from nodegate.lab.faults import Fault, FaultName
from nodegate.lab.rebased.grpc import INVALID_ARGUMENT, RebasedGrpcNode, Status
from nodegate.lab.server import GARBAGE, BaseConnection, NodeServer

MAX_MESSAGE_BYTES: Final = 4 * 1024 * 1024
_CONTENT_TYPE: Final = ("content-type", "application/grpc")
_POLL_INTERVAL: Final = 0.05
"""Seconds between polls of a call for more messages."""


class GrpcConnection(BaseConnection):
    """One HTTP/2 connection, with any number of concurrent calls."""

    def __init__(self, node: NodeServer) -> None:
        super().__init__(node)
        self._http2 = h2.connection.H2Connection(
            h2.config.H2Configuration(client_side=False, header_encoding="utf-8")
        )
        self._paths: dict[int, str] = {}
        self._bodies: dict[int, bytearray] = {}
        self._calls: dict[int, asyncio.Task[None]] = {}
        self._writable = asyncio.Event()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._http2.initiate_connection()
        self._flush()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        for call in self._calls.values():
            call.cancel()

    def data_received(self, data: bytes) -> None:
        try:
            events = self._http2.receive_data(data)
        except h2.exceptions.ProtocolError:  # includes HTTP/1.1 clients
            self.send(self._http2.data_to_send(), last=True)
            return
        for event in events:
            self._handle_event(event)
        self._flush()

    def resume_writing(self) -> None:
        self._writable.set()

    def _handle_event(self, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived) and event.stream_id is not None:
            headers = {str(name): str(value) for name, value in event.headers or ()}
            self._paths[event.stream_id] = headers.get(":path", "")
            self._bodies[event.stream_id] = bytearray()
        elif isinstance(event, h2.events.DataReceived) and event.stream_id in self._bodies:
            self._bodies[event.stream_id] += event.data or b""
            self._http2.acknowledge_received_data(event.flow_controlled_length or 0, event.stream_id)
        elif isinstance(event, h2.events.StreamEnded) and event.stream_id in self._bodies:
            self._begin(event.stream_id)
        elif isinstance(event, h2.events.StreamReset) and event.stream_id in self._calls:
            self._calls[event.stream_id].cancel()
        elif isinstance(event, h2.events.WindowUpdated):
            self._writable.set()

    def _begin(self, stream: int) -> None:
        node = self._node
        path = self._paths.pop(stream)
        body = bytes(self._bodies.pop(stream))
        call = asyncio.get_running_loop().create_task(self._respond(node, stream, path, body))
        self._calls[stream] = call
        node.tasks.add(call)

        def ended(call: asyncio.Task[None]) -> None:
            self._calls.pop(stream, None)
            node.tasks.discard(call)

        call.add_done_callback(ended)

    async def _respond(self, node: NodeServer, stream: int, path: str, body: bytes) -> None:
        simulated = node.simulated
        assert isinstance(simulated, RebasedGrpcNode)
        message = body[GRPC_PREFIX_BYTES:]
        complete = (
            len(body) >= GRPC_PREFIX_BYTES
            and not body[0]
            and int.from_bytes(body[1:GRPC_PREFIX_BYTES]) == len(message)
        )
        received = message if complete else b""
        name, call = simulated.begin(path, received, node.now())
        node.requests[name] += 1
        await node.fault_delay()
        if node.simulated.has_fault(FaultName.ERROR, FaultName.GARBAGE, FaultName.HALF):
            await self._send_faulty(stream, node.fault)
            return
        head = [(":status", "200"), _CONTENT_TYPE]
        metadata = simulated.metadata(node.now())
        if not complete or len(message) > MAX_MESSAGE_BYTES:
            self._end(stream, Status(INVALID_ARGUMENT, "one whole message was expected"), head)
            return
        try:
            messages = next(call)
        except StopIteration as end:
            if not end.value.is_bare:
                # They arrive together with the error. A gateway can fail a call over only before its response starts.
                self._http2.send_headers(stream, [*head, *metadata.items()])
            self._end(stream, end.value, head if end.value.is_bare else None)
            return
        except Malformed as error:
            self._end(stream, Status(INVALID_ARGUMENT, str(error)), head)
            return
        self._http2.send_headers(stream, [*head, *metadata.items()])
        try:
            while True:
                for each in messages:
                    await self._send(stream, framed(each))
                if not messages:
                    self._flush()
                    await asyncio.sleep(_POLL_INTERVAL)
                    await node.fault_delay()
                messages = call.send(node.now())
        except StopIteration as end:
            self._end(stream, end.value)

    async def _send_faulty(self, stream: int, fault: Fault | None) -> None:
        if fault is not None and fault.name is FaultName.ERROR:
            self._http2.send_headers(stream, [(":status", str(fault.status)), _CONTENT_TYPE], end_stream=True)
            self._flush()
            return
        self._http2.send_headers(stream, [(":status", "200"), _CONTENT_TYPE])
        await self._send(stream, GARBAGE)
        self._flush()
        self.reset()

    def _end(self, stream: int, status: Status, head: list[tuple[str, str]] | None = None) -> None:
        """Send the status as trailers or, with `head`, as a trailers-only response."""
        trailers = [("grpc-status", str(status.code))]
        if status.message:
            trailers.append(("grpc-message", quote(status.message, safe=" !\"#$&'()*+,/:;<=>?@[]^`{|}")))
        self._http2.send_headers(stream, [*(head or ()), *trailers], end_stream=True)
        self._flush()

    async def _send(self, stream: int, data: bytes) -> None:
        while data:
            window = min(self._http2.local_flow_control_window(stream), self._http2.max_outbound_frame_size)
            if window <= 0:
                self._flush()
                self._writable.clear()
                await self._writable.wait()
                continue
            self._http2.send_data(stream, data[:window])
            data = data[window:]

    def _flush(self) -> None:
        self.send(self._http2.data_to_send())
