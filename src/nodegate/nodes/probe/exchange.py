"""One HTTP exchange with a node, bounded in time and bytes, whatever the other side does.

No redirect is followed, no proxy taken from the environment, no cookie kept. A request may be sent twice,
because a kept connection can turn out to be dead."""

from __future__ import annotations

import asyncio
import errno
import os
import ssl
import zlib
from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from time import perf_counter
from typing import Any, Self, TypeVar, cast

import aiohttp
from yarl import URL

from nodegate.base.files.pem import system_context
from nodegate.base.net.addresses import host_port, with_query
from nodegate.base.net.dialing import first_reachable
from nodegate.errors import Malformed, Unavailable
from nodegate.kinds.fields import quote
from nodegate.kinds.url_hints import PLAIN_HTTP_HINT
from nodegate.model import Answer, Failure, FailureKind, Question, Seconds
from nodegate.nodes.probe.addresses import Addresses
from nodegate.nodes.probe.connections import MAX_AGE, Connection, Connections, new_session
from nodegate.nodes.probe.round_trip import MeasuredResponse
from nodegate.nodes.probe.target import Target
from nodegate.settings.nodes import KEY

Result = TypeVar("Result")

REDIRECTS = frozenset({301, 302, 303, 307, 308})

_GZIP_WINDOW_BITS = 16 + zlib.MAX_WBITS

WEBSOCKET_TIME_SHARE = 0.75
"""The share of a probe's remaining time that a WebSocket exchange may use. It needs up to six round trips."""

STALL_CHECK_INTERVAL = 0.25
"""Seconds between checks of whether the event loop was blocked during an exchange."""


@dataclass(slots=True, kw_only=True)
class Deadline:
    """The deadline of a probe. `at` is in the event loop's time, and is postponed for delays that are not the node's
    fault. `seconds` is the original timeout, for messages. `grace` is how many more seconds the deadline may be
    postponed for connection handshakes."""

    at: float
    seconds: float
    grace: float = 0.0

    @classmethod
    def within(cls, seconds: float, *, grace: float = 0.0) -> Deadline:
        """The deadline `seconds` from now, in the running loop."""
        return cls(at=asyncio.get_running_loop().time() + seconds, seconds=seconds, grace=grace)

    def excuse(self, seconds: float) -> None:
        """Postpone the deadline by the `seconds` that a connection handshake took. The total of such extensions is
        limited by `self.grace`."""
        granted = min(self.grace, max(0.0, seconds))
        self.grace -= granted
        self.at += granted


@dataclass(frozen=True, slots=True, kw_only=True)
class ExchangeResult:
    """The outcome of one HTTP request to a node. `address` is the last IP address that was tried, if any. If
    `connected` is False, the node never saw the request."""

    outcome: Answer | Failure
    address: str | None
    connected: bool = False


@dataclass(slots=True)
class _Stage:
    """How far a request to a node has got, so that a timeout can say what did not happen. `connected_at` is a
    `perf_counter` time, because the event loop's clock may be frozen."""

    timeout_message: str = ""
    connected_at: float | None = None

    def connect(self) -> None:
        """Mark the connection as established: from now on, time counts as the node's latency."""
        self.connected_at = perf_counter()
        self.timeout_message = "connected, but no response"


class Exchanger:
    """The HTTP client for probes. An async context manager, for one event loop. It keeps connections for `max_age`
    seconds, and opens them from the IP address `source`, if that is given."""

    def __init__(self, *, max_bytes: int, max_age: float = MAX_AGE, source: str | None = None) -> None:
        self._source = None if source is None else (source, 0)
        self._connections = Connections(max_age, self._source)
        self._max_bytes = max_bytes
        self._addresses = Addresses()
        self._websockets: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        # No connection limit is needed, because the prober limits the probes in flight.
        connector = aiohttp.TCPConnector(
            limit=0, force_close=True, happy_eyeballs_delay=None, local_addr=self._source
        )
        self._websockets = new_session(connector, [_refuse_redirects()])
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self._addresses.close()
        if self._websockets is not None:
            await self._websockets.close()
        await self._connections.close()

    def keep(self, hosts: set[str]) -> None:
        self._addresses.keep(hosts)

    async def send(self, target: Target, request: Question, deadline: Deadline) -> ExchangeResult:
        """Send one request to one node. Node and network errors are returned as a Failure. Raises Unavailable if
        this machine cannot probe (out of file descriptors or memory)."""
        if not request.websocket:
            return await self._try_addresses(target, request, deadline)
        # Give a WebSocket request only part of the remaining time. If a firewall drops its packets, the probe's
        # other requests must still have time to run.
        remaining = deadline.at - asyncio.get_running_loop().time()
        shorter = Deadline.within(Seconds(remaining * WEBSOCKET_TIME_SHARE))
        result = await self._try_addresses(target.at(request.websocket), request, shorter)
        return replace(result, address=None)

    async def _try_addresses(self, target: Target, request: Question, deadline: Deadline) -> ExchangeResult:
        candidates = await self._candidates(target, deadline)
        if isinstance(candidates, Failure):
            return ExchangeResult(outcome=candidates, address=None)
        if len(candidates) > 1:  # race the addresses, so that an unresponsive one cannot use up the deadline
            with suppress(TimeoutError):
                if reachable := await _until(deadline, first_reachable(candidates, target.port)):
                    candidates = (reachable,)
        for address in candidates:
            result = await self.send_to(address, target, request, deadline)
            if isinstance(result.outcome, Answer):
                self._addresses.record_success(target.connect_host, target.port, address)
                break
            self._addresses.record_failure(target.connect_host, target.port, address)
            if result.outcome.kind is not FailureKind.REFUSED:
                break
        return result

    async def _candidates(self, target: Target, deadline: Deadline) -> tuple[str, ...] | Failure:
        """The addresses to try; at least one."""
        if target.literal or target.pinned is not None:
            return (target.connect_host,)
        try:
            return await _until(deadline, self._addresses.candidates(target.host, target.port))
        except TimeoutError:
            return _timed_out(f"the name {target.host} was not resolved", deadline)

    async def send_to(
        self, address: str, target: Target, request: Question, deadline: Deadline
    ) -> ExchangeResult:
        """Send one request to `target` at the given IP `address`, without a DNS lookup. Node and network errors are
        returned as a Failure. Raises Unavailable if this machine is out of file descriptors or memory."""
        peer = host_port(address, target.port)
        stage = _Stage()
        try:
            outcome = await _until(deadline, self._exchange(target, address, request, stage))
        except TimeoutError:
            what = f"no connection to {peer}" if stage.connected_at is None else stage.timeout_message
            outcome = _timed_out(what, deadline)
        except Malformed as error:
            outcome = Failure(kind=FailureKind.MALFORMED, text=str(error))
        except (aiohttp.ClientError, OSError, asyncio.IncompleteReadError) as error:
            outcome = failure_of(error, peer)
        return ExchangeResult(outcome=outcome, address=address, connected=stage.connected_at is not None)

    async def _exchange(
        self, target: Target, address: str, request: Question, stage: _Stage
    ) -> Answer | Failure:
        if request.absolute:
            path = request.path.replace(KEY, target.key)
        else:
            path = target.path_of(request.path)
        path = with_query(path, target.query)
        if request.websocket:
            return await self._over_websocket(target, address, path, request)
        send = self._over_http2 if request.http2 else self._over_http1
        endpoint = (target.scheme, address, target.port, target.host, target.tls, request.http2)
        # Retry if a reused connection turns out to be dead. This happens at most once, because the error also closes
        # the endpoint's other idle connections.
        while True:
            try:
                with self._connections.use(endpoint) as connection:
                    if not connection.is_reused:
                        # Yield to the event loop before opening a socket, so that a socket that was just aborted frees
                        # its file descriptor first.
                        await asyncio.sleep(0)
                    connection.on_ready = stage.connect
                    return await send(connection, target, address, path, request, stage)
            except (aiohttp.ClientConnectionError, OSError, asyncio.IncompleteReadError, Malformed):
                if not connection.is_reused:
                    raise
                stage.connected_at = None

    async def _over_http1(
        self,
        connection: Connection,
        target: Target,
        address: str,
        path: str,
        request: Question,
        stage: _Stage,
    ) -> Answer | Failure:
        async with connection.session.request(
            request.method,
            _url(target.scheme, host_port(address, target.port), path),
            data=request.body or None,
            headers={**request.headers, **target.headers, "Host": target.host_header},
            allow_redirects=False,
            **_tls_arguments(target),
        ) as response:
            coding = response.headers.get("Content-Encoding", "identity").lower()
            if coding not in {"identity", "gzip"}:
                return Failure(
                    kind=FailureKind.MALFORMED,
                    text=f"the response is compressed ({quote(coding, 20)}) although that was not requested",
                )
            # A response to HEAD has a Content-Length but no body.
            length = None if request.method == "HEAD" else response.content_length
            body = await self._read(response, length, stage, partial=request.partial)
            if isinstance(body, Failure):
                return body
            if coding == "gzip" and body:
                body = _decompress(body, self._max_bytes)
                if len(body) > self._max_bytes and not request.partial:
                    return self._too_large()
            assert stage.connected_at is not None
            location = response.headers.get("Location") if response.status in REDIRECTS else None
            return Answer(
                status=response.status,
                body=body,
                duration=Seconds(perf_counter() - stage.connected_at),
                location=location,
                round_trip=cast(MeasuredResponse, response).round_trip,
                partial=len(body) > self._max_bytes,
                headers={name.lower(): value for name, value in response.headers.items()}
                if request.with_headers
                else {},
                content_type=response.headers.get("Content-Type", "").partition(";")[0].strip(),
            )

    async def _over_websocket(self, target: Target, address: str, path: str, request: Question) -> Answer:
        assert self._websockets is not None, "enter the Exchanger first"
        started = perf_counter()
        peer = host_port(address, target.port)
        async with self._websockets.ws_connect(
            _url(target.scheme, peer, path),
            headers={**target.headers, "Host": target.host_header},
            **_tls_arguments(target),
            max_msg_size=self._max_bytes,
        ) as socket:
            await socket.send_str(request.body.decode())
            message = await socket.receive()
        body = message.data.encode() if message.type is aiohttp.WSMsgType.TEXT else b""
        return Answer(status=200, body=body, duration=Seconds(perf_counter() - started), peer=peer)

    async def _over_http2(
        self,
        connection: Connection,
        target: Target,
        address: str,
        path: str,
        request: Question,
        stage: _Stage,
    ) -> Answer | Failure:
        from nodegate.nodes.probe import http2  # imported late, because few gateways need it

        response = await http2.exchange(target, address, path, request, self._max_bytes, connection)
        if len(response.body) > self._max_bytes:
            return self._too_large()
        assert stage.connected_at is not None
        return Answer(
            status=int(response.headers.get(":status", "0")),
            body=bytes(response.body),
            duration=Seconds(perf_counter() - stage.connected_at),
            headers=response.headers,
            round_trip=response.round_trip,
        )

    def _too_large(self) -> Failure:
        return Failure(kind=FailureKind.TOO_LARGE, text=f"the response has more than {self._max_bytes} bytes")

    async def _read(
        self, response: aiohttp.ClientResponse, length: int | None, stage: _Stage, *, partial: bool
    ) -> bytes | Failure:
        """Read the response's body, whose declared size is `length`. A body over the size limit gives a Failure, or
        with `partial` is cut off."""
        body = bytearray()
        if partial or length is None or length <= self._max_bytes:
            stage.timeout_message = "the response was not complete"
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > self._max_bytes:
                    break
            else:
                return bytes(body)
        response.close()
        if partial:
            return bytes(body)
        return self._too_large()


def _decompress(body: bytes, max_bytes: int) -> bytes:
    """Decode gzip, up to one byte more than `max_bytes`. Raises Malformed."""
    decoder = zlib.decompressobj(wbits=_GZIP_WINDOW_BITS)
    try:
        decoded = decoder.decompress(body, max_bytes + 1)
    except zlib.error as error:
        raise Malformed("the response is not valid gzip") from error
    if len(decoded) <= max_bytes and (not decoder.eof or decoder.unused_data):
        raise Malformed("the response is not one complete gzip stream")
    return decoded


async def _until(deadline: Deadline, work: Awaitable[Result]) -> Result:
    """Await `work`. Raises TimeoutError at the `deadline`."""
    async with asyncio.timeout(None) as timeout:
        timer = _Timer(timeout, deadline)
        try:
            return await work
        finally:
            timer.cancel()


def _timed_out(what: str, deadline: Deadline) -> Failure:
    return Failure(kind=FailureKind.TIMEOUT, text=f"{what} within {deadline.seconds:g} s")


class _Timer:
    """Enforces an exchange's deadline. Time during which the event loop is blocked, as when the daemon starts on a busy
    machine, postpones the deadline, because it is not the node's fault."""

    def __init__(self, timeout: asyncio.Timeout, deadline: Deadline) -> None:
        self._timeout = timeout
        self._deadline = deadline
        self._handle = self._schedule()

    def cancel(self) -> None:
        self._handle.cancel()

    def _schedule(self) -> asyncio.TimerHandle:
        loop = asyncio.get_running_loop()
        due = loop.time() + STALL_CHECK_INTERVAL
        if due < self._deadline.at:
            return loop.call_at(due, self._check, due)
        return loop.call_at(self._deadline.at, _expire, self._timeout, self._deadline.at)

    def _check(self, due: float) -> None:
        self._deadline.at += max(0.0, asyncio.get_running_loop().time() - due)
        self._handle = self._schedule()


def _expire(timeout: asyncio.Timeout, at: float) -> None:
    """Make `timeout` expire, now that the deadline `at` has come. If this callback runs late, the machine was busy and
    the response may be waiting unread, so the expiry is postponed by the same delay."""
    now = asyncio.get_running_loop().time()
    timeout.reschedule(now + (now - at))


def _refuse_redirects() -> aiohttp.TraceConfig:
    async def redirected(*_: object) -> None:
        # Raise to stop the redirect, because a node must not direct probes to other hosts, and aiohttp's `ws_connect`
        # has no option to turn redirects off.
        raise aiohttp.ClientConnectionError("redirects are not followed")

    trace = aiohttp.TraceConfig()
    trace.on_request_redirect.append(redirected)
    return trace


@lru_cache(maxsize=16_384)
def _url(scheme: str, address: str, path: str) -> URL:
    """Build a URL. The result is cached, because parsing one takes a tenth of a probe's CPU time."""
    return URL(f"{scheme}://{address}{path}", encoded=True)


# Local resource shortages, which must not affect a node's health state.
_LOCAL_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
# The failure kind and message for each errno of a connection. After a failure of the kind REFUSED, the probe tries the
# node's next IP address.
_CONNECT_ERRORS: dict[int, tuple[FailureKind, str]] = {
    errno.ECONNREFUSED: (FailureKind.REFUSED, "connection refused"),
    errno.EHOSTUNREACH: (FailureKind.REFUSED, "no route to the host"),
    errno.ENETUNREACH: (FailureKind.REFUSED, "network unreachable"),
    errno.EADDRNOTAVAIL: (FailureKind.REFUSED, "no local address to connect from"),
    errno.EAFNOSUPPORT: (FailureKind.REFUSED, "this machine does not have that address family"),
    errno.EACCES: (FailureKind.REFUSED, "connection not permitted on this machine"),
    errno.EPERM: (FailureKind.REFUSED, "connection not permitted on this machine"),
    errno.ECONNRESET: (FailureKind.CLOSED, "connection reset"),
    errno.EPIPE: (FailureKind.CLOSED, "connection reset"),
    errno.ETIMEDOUT: (FailureKind.TIMEOUT, "no connection: timed out"),
}


def failure_of(error: Exception, address: str) -> Failure:
    """Convert an exception to a Failure. Raises Unavailable for a local resource shortage."""
    cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
    if isinstance(cause, ssl.SSLError) or isinstance(error, aiohttp.ClientSSLError):
        return Failure(kind=FailureKind.TLS, text=_tls_error_text(cause))
    if isinstance(error, aiohttp.ClientResponseError):
        return Failure(kind=FailureKind.MALFORMED, text=f"the response is not HTTP: {quote(error.message)}")
    if isinstance(error, (aiohttp.ServerDisconnectedError, asyncio.IncompleteReadError)):
        return Failure(kind=FailureKind.CLOSED, text="connection closed without a response")
    if isinstance(error, aiohttp.ClientPayloadError):
        return Failure(kind=FailureKind.CLOSED, text="connection closed in the middle of the response")
    number = cause.errno if isinstance(cause, OSError) and cause.errno is not None else 0
    if number in _LOCAL_ERRNOS:
        raise Unavailable(f"this machine cannot probe: {os.strerror(number)}") from error
    kind, message = _CONNECT_ERRORS.get(number, (FailureKind.CLOSED, ""))
    if not message and number > 0:
        message = os.strerror(number)
    message = message or quote(str(cause) or "connection lost")
    return Failure(kind=kind, text=f"{message} ({address})")


def _tls_arguments(target: Target) -> dict[str, Any]:
    """The keyword arguments that make aiohttp verify the certificate of `target` by its host name, although it connects
    to an IP address."""
    if target.scheme == "http":  # avoids loading the system's CAs, which takes a tenth of a second
        return {}
    context = system_context() if target.tls is True else target.tls
    name = None if target.literal else target.host
    return {"ssl": context, "server_hostname": name}


def _tls_error_text(error: Exception) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the TLS certificate is not trusted: {error.verify_message}"
    inner = getattr(error, "certificate_error", None)
    if isinstance(inner, Exception):
        return _tls_error_text(inner)
    reason = getattr(error, "reason", None) or "handshake refused"
    message = str(reason).replace("_", " ").lower()
    if "wrong version" in message or "record layer" in message:
        message += f"; {PLAIN_HTTP_HINT}"
    return f"the TLS handshake failed: {message}"
