"""One HTTP/2 request, for nodes that support nothing else."""

from __future__ import annotations

import asyncio
import ssl
from dataclasses import dataclass, field
from functools import lru_cache

import h2.config
import h2.connection
import h2.events
import h2.exceptions

from nodegate import __version__
from nodegate.base.files.pem import client_context, system_context
from nodegate.errors import Malformed
from nodegate.model import Question, Seconds
from nodegate.nodes.probe.connections import Connection, Http2Client
from nodegate.nodes.probe.round_trip import round_trip_of
from nodegate.nodes.probe.target import Target

_CHUNK_BYTES = 65_536


@dataclass(slots=True)
class Response:
    """The response so far. `headers` includes trailers."""

    headers: dict[str, str] = field(default_factory=dict)
    body: bytearray = field(default_factory=bytearray)
    complete: bool = False
    round_trip: Seconds | None = None


def tls_context(verified: ssl.SSLContext | bool) -> ssl.SSLContext:
    """A TLS context that offers HTTP/2. `verified` is True to trust the system's CAs, False to skip verification, or a
    pool's own context. A pool's context is modified in place, which is safe because all nodes of that pool need
    HTTP/2."""
    return _tls_context(verified, system_context() if verified is True else None)


@lru_cache(maxsize=8)
def _tls_context(verified: ssl.SSLContext | bool, _system: ssl.SSLContext | None) -> ssl.SSLContext:
    """Build and cache a TLS context that offers HTTP/2. The argument `_system` is unused except as part of the cache
    key, so that a new context is built after the system's CAs were reloaded."""
    context = verified if isinstance(verified, ssl.SSLContext) else client_context(None)
    if verified is False:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    return context


async def _connect(target: Target, address: str, source: tuple[str, int] | None) -> Http2Client:
    tls = name = None
    if target.scheme == "https":
        tls = tls_context(target.tls)
        name = address if target.literal else target.host
    reader, writer = await asyncio.open_connection(
        address, target.port, ssl=tls, server_hostname=name, local_addr=source
    )
    state = h2.connection.H2Connection(h2.config.H2Configuration(header_encoding="utf-8"))
    state.initiate_connection()
    return Http2Client(reader, writer, state)


async def exchange(
    target: Target, address: str, path: str, request: Question, max_bytes: int, connection: Connection
) -> Response:
    """Send an HTTP/2 request and read its response, stopping once the body exceeds `max_bytes`. Raises OSError or
    IncompleteReadError if the connection fails, and Malformed if the node does not speak HTTP/2."""
    if connection.http2 is None or not connection.is_reused:
        connection.http2 = await _connect(target, address, connection.source)
        connection.adopt(connection.http2.writer.transport)
    reader, writer, client = connection.http2
    head = {
        ":method": request.method,
        ":scheme": target.scheme,
        ":authority": target.host_header,
        ":path": path or "/",
        "user-agent": f"nodegate/{__version__}",
        **request.headers,
    }
    try:
        connection.on_ready()
        stream = client.get_next_available_stream_id()
        client.send_headers(
            stream, [*head.items(), *((name.lower(), value) for name, value in target.headers.items())]
        )
        client.send_data(stream, request.body, end_stream=True)
        response = Response(round_trip=round_trip_of(writer.transport))
        while not response.complete and len(response.body) <= max_bytes:
            writer.write(client.data_to_send())
            if not (data := await reader.read(_CHUNK_BYTES)):
                raise asyncio.IncompleteReadError(bytes(response.body), None)
            if data.startswith(b"HTTP/1"):  # h2 would read this as the start of a huge frame
                raise Malformed("the response is HTTP/1, not HTTP/2")
            for event in client.receive_data(data):
                _handle_event(response, client, event)
        if response.complete and connection.open_transport is not None:
            # Flush pending frames now, because the node may be waiting for HTTP/2 acknowledgements.
            writer.write(client.data_to_send())
        else:
            connection.abort()
        return response
    except h2.exceptions.ProtocolError as error:
        raise Malformed(f"the response is not HTTP/2: {error}") from error


def _handle_event(response: Response, client: h2.connection.H2Connection, event: h2.events.Event) -> None:
    if isinstance(event, h2.events.ResponseReceived | h2.events.TrailersReceived):
        response.headers |= {str(name): str(value) for name, value in event.headers or ()}
    elif isinstance(event, h2.events.DataReceived):
        response.body += event.data or b""
        client.acknowledge_received_data(event.flow_controlled_length or 0, event.stream_id)
    elif isinstance(event, h2.events.StreamEnded):
        response.complete = True
    elif isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated) and not response.complete:
        raise ConnectionResetError("the node ended the request")
