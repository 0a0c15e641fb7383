"""Load generator: a stream of client requests, counted and timed.

It implements HTTP/1.1 itself because a client library may silently retry on a broken connection, hiding the very
failures that this measures. Targets must be on the loopback: this is a lab tool, not one for other people's nodes.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field, replace
from itertools import accumulate
from typing import Any, Final, Self

from nodegate.base.net.addresses import is_loopback, url_port, with_query
from nodegate.base.pace import wait_at_most
from nodegate.base.text.redaction import shown_url
from nodegate.errors import Malformed, Refused, Unsafe
from nodegate.lab.http1 import Response, read_response
from nodegate.model import Seconds
from nodegate.settings.checks import split_url

NODE_HEADER: Final = "x-nodegate-node"
# Bypass the gateway's cache, so that the nodes are measured.
IRI_HEADERS: Final = {
    "Content-Type": "application/json", "X-IOTA-API-Version": "1", "Cache-Control": "no-cache",
}  # fmt: skip
GET_NODE_INFO: Final = b'{"command":"getNodeInfo"}'
_TIMEOUT: Final = Seconds(10.0)
_DURATION: Final = Seconds(600.0)
_NO_TIME: Final = Seconds(0.0)
_MAX_CONNECTIONS: Final = 5_000
_RETRY_DELAY: Final = 0.05  # after a failure; avoids a busy loop when connections are refused
_MAX_SAMPLES: Final = 20
_MAX_HEAD_BYTES: Final = 64 * 1024
_MAX_NODES: Final = 20_000


@dataclass(frozen=True, slots=True, kw_only=True)
class LoadOptions:
    """The requests to send, and how many.

    `bodies` are sent in turn. `rate` is requests per second over all connections (None: unlimited). With a rate,
    latency counts from when a request was due, so that a stall is not hidden by coordinated omission. The stream
    ends after `duration` or `requests`, whichever comes first. A successful response must contain `expect`. `tls` is
    for https URLs (None: default certificate checks). `clients` is the number of source addresses, each a separate
    client to a gateway (None: one per connection).
    """

    url: str
    method: str = "POST"
    bodies: Sequence[bytes] = (GET_NODE_INFO,)
    headers: Mapping[str, str] = field(default_factory=lambda: dict(IRI_HEADERS))
    connections: int = 10
    clients: int | None = None
    rate: float | None = None
    timeout: Seconds = _TIMEOUT
    duration: Seconds = _DURATION
    requests: int | None = None
    expect: bytes = b""
    tls: ssl.SSLContext | None = None


@dataclass(slots=True, kw_only=True)
class LoadReport:
    """The results of a load so far.

    `failed` counts by reason (`refused`, `timeout`, `closed`, `status 503`, `malformed`, `unexpected`, …). Successes
    are counted in `by_node` by the node that the gateway reports, and in `latencies` by seconds (three significant
    digits). `samples` describes the first failures.
    """

    ok: int = 0
    failed: Counter[str] = field(default_factory=Counter)
    by_status: Counter[int] = field(default_factory=Counter)
    by_node: Counter[str] = field(default_factory=Counter)
    latencies: Counter[float] = field(default_factory=Counter)
    samples: list[str] = field(default_factory=list)
    seconds: Seconds = _NO_TIME

    @property
    def failures(self) -> int:
        return self.failed.total()

    @property
    def per_second(self) -> float:
        """Successful responses per second."""
        if self.seconds > 0:
            return self.ok / self.seconds
        return 0.0

    @property
    def p99(self) -> Seconds | None:
        return self.percentile(0.99)

    def percentile(self, share: float) -> Seconds | None:
        """The latency at quantile `share` (0 to 1); None without data."""
        ordered = sorted(self.latencies)
        counts = list(accumulate(self.latencies[each] for each in ordered))
        if not counts:
            return None
        return Seconds(ordered[bisect_left(counts, max(1, share * counts[-1]))])

    def milliseconds(self, share: float, digits: int = 3) -> float | None:
        """The latency at quantile `share` (0 to 1) in milliseconds, rounded to `digits`; None without data."""
        value = self.percentile(share)
        if value is None:
            return None
        return round(value * 1000, digits)

    def document(self) -> dict[str, Any]:
        """JSON form, with latencies in milliseconds."""
        shares = {"p50": 0.5, "p90": 0.9, "p99": 0.99, "max": 1.0}
        return {
            "ok": self.ok,
            "failed": self.failures,
            "failures": dict(self.failed),
            "by_status": {str(status): count for status, count in sorted(self.by_status.items())},
            "by_node": dict(sorted(self.by_node.items())),
            "seconds": round(self.seconds, 3),
            "per_second": round(self.per_second, 1),
            "latency_ms": {name: self.milliseconds(share) for name, share in shares.items()},
            "samples": self.samples,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    host: str
    port: int
    path: str
    name: str  # the value of the Host header
    tls: ssl.SSLContext | None


class ClientConnection:
    """A keep-alive connection, opened on demand from the local address `source` (None: the system's choice)."""

    def __init__(self, target: Target, *, without_body: bool, source: str | None = None) -> None:
        self._target = target
        self._source = None if source is None else (source, 0)
        self._without_body = without_body
        self._streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def exchange(self, head: bytes, body: bytes) -> Response:
        """Send one request and read its response. Raises OSError, EOFError or Malformed."""
        if self._streams is not None and self._streams[0].at_eof():
            self.close()  # the server closed it while idle: no request is lost
        if self._streams is None:
            target = self._target
            self._streams = await asyncio.open_connection(
                target.host, target.port, ssl=target.tls, limit=_MAX_HEAD_BYTES, local_addr=self._source
            )
        reader, writer = self._streams
        writer.write(head + body)
        response = await read_response(reader, without_body=self._without_body)
        if not response.keep_alive:
            self.close()
        return response

    def close(self) -> None:
        if self._streams is not None:
            self._streams[1].close()
            self._streams = None


class Load:
    """A background stream of requests on keep-alive connections.

    Use it as an async context manager, or call `start` and `stop`. It ends by itself after
    `LoadOptions.duration` or `LoadOptions.requests`.
    """

    def __init__(self, options: LoadOptions) -> None:
        """Raises Unsafe for a target off the loopback, Refused for invalid options."""
        self.options = options
        self._target = _target(options)
        self._request_heads = heads(options, self._target)
        self._counts = LoadReport()
        self._workers: list[asyncio.Task[None]] = []
        self._began = 0.0
        self._ended = 0.0
        self._started = 0.0
        self._next_index = 0
        self._stopping = asyncio.Event()

    @property
    def running(self) -> bool:
        return any(not worker.done() for worker in self._workers)

    async def start(self) -> None:
        """Start in the background. Raises Refused if already started."""
        if self._workers:
            raise Refused("a load runs once: make another one")
        self._began = self._started = time.monotonic()
        self._workers = [
            asyncio.create_task(self._work(index), name=f"load {index}")
            for index in range(self.options.connections)
        ]

    async def stop(self) -> LoadReport:
        """Stop sending, wait for in-flight requests, and report. Re-raises any worker's exception."""
        self._stopping.set()
        return await self.wait()

    async def wait(self) -> LoadReport:
        try:
            await asyncio.gather(*self._workers)
        finally:
            for worker in self._workers:
                worker.cancel()
            self._ended = self._ended or time.monotonic()
        return self.report()

    def report(self) -> LoadReport:
        until = self._ended or time.monotonic()
        elapsed = 0.0
        if self._began:
            elapsed = until - self._began
        return replace(deepcopy(self._counts), seconds=Seconds(elapsed))

    def restart_counts(self) -> LoadReport:
        """Report and reset the counters, to measure one phase at a time."""
        report = self.report()
        self._counts = LoadReport()
        self._began = time.monotonic()
        return report

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def _work(self, number: int) -> None:
        options = self.options
        source = _source(self._target.host, number % (options.clients or options.connections))
        connection = ClientConnection(self._target, without_body=options.method == "HEAD", source=source)
        try:
            while not self._finished():
                index = self._next_index
                self._next_index = self._next_index + 1
                due = await self._wait_until_due(index)
                if due is None:
                    return
                if not await self._exchange(connection, index, due):
                    await asyncio.sleep(_RETRY_DELAY)
        finally:
            connection.close()

    def _finished(self) -> bool:
        options = self.options
        return (
            self._stopping.is_set()
            or time.monotonic() >= self._started + options.duration
            or (options.requests is not None and self._next_index >= options.requests)
        )

    async def _wait_until_due(self, index: int) -> float | None:
        """Wait until request `index` is due and return that time; None if the stream ends first."""
        if self.options.rate is None:
            return time.monotonic()
        due = self._started + index / self.options.rate
        if due >= self._started + self.options.duration:
            return None
        await wait_at_most(max(0.0, due - time.monotonic()), self._stopping.wait())
        if self._stopping.is_set():
            return None
        return due

    async def _exchange(self, connection: ClientConnection, index: int, due: float) -> bool:
        """Send and count one request. Returns False if it failed."""
        head, body = self._request_heads[index % len(self._request_heads)]
        try:
            async with asyncio.timeout(self.options.timeout):
                response = await connection.exchange(head, body)
        except (OSError, EOFError, Malformed, TimeoutError) as error:
            connection.close()
            self._record_failure(_reason(error), f"{type(error).__name__}: {error}")
            return False
        self._counts.by_status[response.status] += 1
        is_success = 200 <= response.status < 300
        if not is_success or self.options.expect not in response.body:
            reason = "unexpected" if is_success else f"status {response.status}"
            self._record_failure(reason, response.body[:200].decode("utf-8", "replace"))
            return False
        self._counts.ok += 1
        self._counts.latencies[float(f"{time.monotonic() - due:.3g}")] += 1
        node = response.headers.get(NODE_HEADER)
        if node is not None and (node in self._counts.by_node or len(self._counts.by_node) < _MAX_NODES):
            self._counts.by_node[node] += 1
        return True

    def _record_failure(self, reason: str, detail: str) -> None:
        self._counts.failed[reason] += 1
        if len(self._counts.samples) < _MAX_SAMPLES:
            self._counts.samples.append(f"{time.monotonic() - self._began:.3f} s: {reason}: {detail}")


def _reason(error: BaseException) -> str:
    reasons: tuple[tuple[type[BaseException], str], ...] = (
        (TimeoutError, "timeout"),
        (ConnectionRefusedError, "refused"),
        (ConnectionResetError, "reset"),
        (BrokenPipeError, "reset"),
        (EOFError, "closed"),
        (ssl.SSLError, "tls"),
        (Malformed, "malformed"),
    )
    return next((reason for kind, reason in reasons if isinstance(error, kind)), "network")


def _target(options: LoadOptions) -> Target:
    if not 1 <= options.connections <= _MAX_CONNECTIONS:
        raise Refused(f"connections: from 1 to {_MAX_CONNECTIONS}, not {options.connections}")
    if options.clients is not None and options.clients < 1:
        raise Refused(f"clients: at least 1, not {options.clients}")
    if options.rate is not None and options.rate <= 0:
        raise Refused(f"rate: a number above 0, not {options.rate}")
    if not options.bodies:
        raise Refused("bodies: at least one (an empty one for GET)")
    return target_of(options.url, tls=options.tls)


def target_of(
    url: str, schemes: Collection[str] = ("http", "https"), tls: ssl.SSLContext | None = None
) -> Target:
    """Parse a target URL. Raises Unsafe off the loopback, Refused for an invalid URL or scheme."""
    try:
        parts = split_url(url)
    except ValueError as error:
        raise Refused(str(error)) from error
    if parts.scheme not in schemes or not parts.hostname:
        raise Refused(f"{shown_url(url)!r} is not a URL such as http://127.0.0.1:14267")
    context = None
    if parts.scheme == "https":
        context = tls or ssl.create_default_context()
    return Target(
        host=loopback(parts.hostname),
        port=url_port(parts),
        path=with_query(parts.path or "/", parts.query),
        name=parts.netloc,
        tls=context,
    )


def loopback(host: str) -> str:
    """The loopback address for `host`. Raises Unsafe for any other host, whatever it would resolve to."""
    if host == "localhost" or host.endswith(".localhost"):
        return "127.0.0.1"
    if is_loopback(host):
        return host
    raise Unsafe(f"{host} is not on this machine: load is for lab nodes and gateways on the loopback only")


def _source(target: str, number: int) -> str | None:
    """The source address of client `number`. On Linux all of 127.0.0.0/8 is local; IPv6 has only one loopback."""
    if "." in target:
        return f"127.0.{number // 250}.{number % 250 + 1}"
    return None


def heads(options: LoadOptions, target: Target) -> list[tuple[bytes, bytes]]:
    """Encode one HTTP request for each of `options.bodies`, as a pair of its head and its body."""
    given = {name.lower() for name in options.headers}
    lines = [f"{options.method} {target.path} HTTP/1.1"]
    if "host" not in given:
        lines.append(f"Host: {target.name}")
    lines += [f"{name}: {value}" for name, value in options.headers.items()]
    if any(char in line for line in lines for char in "\r\n\0"):
        raise Refused("headers: a line break in a header")
    lengths = ([f"Content-Length: {len(body)}"] if body else [] for body in options.bodies)
    encoded = ("\r\n".join([*lines, *length, "", ""]).encode("latin-1") for length in lengths)
    return list(zip(encoded, options.bodies, strict=True))
