"""Consul HTTP client: failover between addresses, token, TLS, blocking queries and readable errors.

The client allows for these properties of Consul's API:
- A blocking query may take a sixteenth longer than its wait time.
- Status 500 usually means that Consul is unavailable, so callers should keep the data that they have.
- A server that has just started returns old data while it replays its log, unless the read is `consistent`.
- `X-Consul-Index` is at least 1.

A write whose response was lost is not sent to another address, but aiohttp may repeat it at the same one.
"""

from __future__ import annotations

import asyncio
import json
import os
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Self
from urllib.parse import quote

import aiohttp

from nodegate.base.net.backoff import Backoff, Throttled, retry_after
from nodegate.errors import Malformed, NodegateError, NotFound, Refused, Unavailable
from nodegate.model import Seconds

TIMEOUT = Seconds(5.0)
WAIT = Seconds(60.0)
MAX_CONNECTIONS = 32
"""The connection limit per Consul address. An agent allows 200 per client address
(`limits.http_max_conns_per_client`)."""
RETRY_DELAYS = (Seconds(0.5), Seconds(1.0), Seconds(2.0))
"""Backoff before retrying a request that Consul has rate-limited."""
Token = str | Callable[[], str | None] | None
Params = Mapping[str, str]


class NotSent(Unavailable):
    """Consul did not process the request, so it is safe to send it again to another Consul address."""


class RateLimited(NotSent, Throttled):
    """Consul rate-limited the request and did not process it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reply:
    """A parsed response from Consul. `index` is Consul's change counter (`X-Consul-Index`), or 0 if the endpoint sends
    none. `fresh` is False if no leader was available and any server could respond, so the data may be outdated."""

    value: Any
    index: int
    fresh: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    """A request, independent of the address. Statuses of 300 and above are errors unless they are in `accept`."""

    method: str
    path: str
    params: Params
    body: bytes | None = None
    accept: frozenset[int] = frozenset()

    @property
    def is_for_servers(self) -> bool:
        """True if the Consul agent forwards this request to Consul's servers; False if the agent handles it itself."""
        return not self.path.startswith("/v1/agent/")

    def with_params(self, params: Params) -> _Request:
        return replace(self, params={**self.params, **params})


class ConsulClient:
    """Client for one Consul cluster.

    `addresses` are base URLs, such as http://127.0.0.1:8500; the first is the local agent. The client stays with one
    address until it fails. `token` may be a function, so that a changed token file applies to the next request. The
    token never appears in a message or `repr`. `datacenter` defaults to the agent's datacenter.

    All requests can raise:
    - Unavailable if no address responds in time, or the cluster has no leader.
    - Refused if the token lacks permission, or Consul rejects the request.
    - NotFound for status 404.
    - Malformed if the response is not JSON.
    """

    def __init__(
        self,
        addresses: tuple[str, ...],
        token: Token = None,
        tls: ssl.SSLContext | None = None,
        timeout: Seconds = TIMEOUT,
        datacenter: str | None = None,
    ) -> None:
        if not addresses:
            raise ValueError("a client needs an address")
        self.addresses = tuple(address.rstrip("/") for address in addresses)
        self.timeout = timeout
        self._token = token
        self._tls = tls
        self._datacenter = datacenter
        self._current = 0
        self._backoff = Backoff(RETRY_DELAYS)
        self._session: aiohttp.ClientSession | None = None
        self._closed = False
        self._needs_consistent_read = True

    def __repr__(self) -> str:
        if self._closed:
            return f"<ConsulClient {self.current} closed>"
        return f"<ConsulClient {self.current}>"

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def current(self) -> str:
        """The address that responded last."""
        return self.addresses[self._current]

    async def get(
        self,
        path: str,
        *,
        params: Params | None = None,
        index: int | None = None,
        wait: Seconds = WAIT,
        stale: bool = False,
        missing_ok: bool = False,
        local: bool = False,
        consistent: bool = False,
        body: object = None,
    ) -> Reply:
        """Read `path` from Consul, such as `/v1/catalog/services`.

        With an `index` of 1 or more, block until Consul's change counter exceeds it, for at most `wait` seconds. The
        read does not block after a failure, or after a failover to another address.

        - `stale`: if there is no leader, let any server respond. The reply is then not `fresh`.
        - `missing_ok`: for a missing object, return a Reply with the value None and an index to wait on.
        - `local`: ask only the first address, which is the local agent.
        - `consistent`: make the leader verify first that it still leads and has replayed its log.
        - `body`: the operations of a read-only transaction.
        """
        self._needs_consistent_read = self._needs_consistent_read or consistent
        blocking = {}
        timeout: float = self.timeout
        if index:
            blocking = {"index": str(index), "wait": f"{max(1, round(wait * 1000))}ms"}
            timeout += wait + wait / 16  # Consul adds up to a sixteenth as jitter
        request = _Request(
            method="GET" if body is None else "PUT",
            path=path,
            params=params or {},
            body=encode_body(body),
            accept=_MISSING_STATUSES if missing_ok else frozenset(),
        )
        if local:
            return await self._send_with_backoff(0, request.with_params(blocking), timeout)
        try:
            reply = await self._send_with_failover(request, blocking, timeout)
            if index and 0 < reply.index < index:
                self._needs_consistent_read = True
                reply = await self._send_with_failover(request)
            return reply
        except Unavailable as error:
            if not stale or isinstance(error, RateLimited):
                raise
        return replace(await self._send_with_failover(request.with_params({"stale": ""})), fresh=False)

    async def put(
        self,
        path: str,
        value: object = None,
        *,
        params: Params | None = None,
        local: bool = False,
        accept: frozenset[int] = frozenset(),
    ) -> Any:
        """Send `value` to `path` with PUT, and return the response's JSON, or None if the response is empty.

        Bytes and strings are sent unchanged, anything else as JSON. Statuses of 300 and above are errors unless they
        are in `accept`. `local` uses only the first address, for agent endpoints (`/v1/agent/…`).

        Raises NotSent if no leader got the request. Any other Unavailable error means that the response was lost. In
        that case the write may have happened, even twice, because aiohttp repeats a PUT on a closed connection.
        """
        request = _Request(
            method="PUT", path=path, params=params or {}, body=encode_body(value), accept=accept
        )
        failures = []
        numbers = [0] if local else self._failover_order()
        for number in numbers:
            try:
                reply = await self._send_with_backoff(number, request, self.timeout)
            except NotSent as error:
                failures.append(str(error))
            except Unavailable:
                # The caller may read next, to learn whether this write took effect. Make that read consistent, because
                # a new leader returns old data while it replays its log.
                self._needs_consistent_read = True
                raise
            else:
                if not local:
                    self._current = number
                return reply.value
        raise NotSent("; ".join(failures))

    async def close(self) -> None:
        """Close all connections; later calls raise Unavailable. Idempotent."""
        self._closed = True
        if self._session is not None:
            session = self._session
            self._session = None
            await session.close()

    def _failover_order(self) -> Sequence[int]:
        return [*range(self._current, len(self.addresses)), *range(self._current)]

    async def _send_with_failover(
        self, request: _Request, blocking: Params | None = None, timeout: float | None = None
    ) -> Reply:
        """Send a read to the current Consul address, then to the others until one responds.

        After a failure, reads use Consul's `consistent` mode until one succeeds. The servers may have restarted, and a
        leader that is replaying its log returns old data without any sign of that in its headers.
        """
        first = self._current
        failures = list[Unavailable]()
        for number in self._failover_order():
            consistent = (
                self._needs_consistent_read and request.is_for_servers and "stale" not in request.params
            )
            attempt = request
            attempt_timeout: float = self.timeout
            if consistent:
                attempt = request.with_params({"consistent": ""})
            elif blocking and number == first:
                attempt = request.with_params(blocking)
                attempt_timeout = timeout or self.timeout
            try:
                reply = await self._send_with_backoff(number, attempt, attempt_timeout)
            except Unavailable as error:
                # A failure may mean that Consul has restarted, so the next read must be consistent. Rate limiting is
                # the exception: it implies no restart, and a consistent read would add to the server's load.
                if not isinstance(error, RateLimited):
                    self._needs_consistent_read = True
                failures.append(error)
            else:
                self._current = number
                if consistent:
                    self._needs_consistent_read = False
                return reply
        message = "; ".join(map(str, failures))
        if all(isinstance(error, RateLimited) for error in failures):
            raise RateLimited(message)
        raise Unavailable(message)

    async def _send_with_backoff(self, number: int, request: _Request, timeout: float) -> Reply:
        """Send one request, retrying with backoff while Consul rate-limits it."""
        return await self._backoff.run((number, request.path), lambda: self._send(number, request, timeout))

    async def _send(self, number: int, request: _Request, timeout: float) -> Reply:
        address = self.addresses[number]
        if self._datacenter and request.is_for_servers:
            params = {"dc": self._datacenter, **request.params}
        else:
            params = dict(request.params)
        try:
            async with self._get_session().request(
                request.method,
                address + request.path,
                params=params,
                data=request.body,
                headers=self._headers(),
                ssl=True if self._tls is None else self._tls,
                timeout=aiohttp.ClientTimeout(total=timeout),
                allow_redirects=False,
            ) as response:
                raw = await response.read()
                status = response.status
                headers = response.headers
        except aiohttp.ClientConnectorError as error:
            raise NotSent(f"Consul at {address}: {describe_error(error)}") from error
        except TimeoutError as error:
            raise Unavailable(f"Consul at {address}: no response within {timeout:.3g} s") from error
        except (aiohttp.ClientError, OSError) as error:
            raise Unavailable(f"Consul at {address}: {describe_error(error)}") from error
        if status >= 300 and status not in request.accept:
            text = raw.decode("utf-8", "replace").strip()
            failure = error_for_status(address, request.method, request.path, status, text)
            if isinstance(failure, RateLimited):
                failure.retry_after = retry_after(headers.get("Retry-After", ""), time.time())
            raise failure
        try:
            value = json.loads(raw) if raw.strip() and status != 404 else None
        except (ValueError, RecursionError) as error:
            what = f"Consul at {address}: the response to {request.method} {request.path}"
            raise Malformed(f"{what} is not JSON: {raw[:80]!r}") from error
        index = headers.get("X-Consul-Index", "")
        return Reply(value=value, index=int(index) if index.isdecimal() else 0)

    def _headers(self) -> dict[str, str]:
        token = self._token() if callable(self._token) else self._token
        if not token:
            return {}
        return {"X-Consul-Token": token}

    def _get_session(self) -> aiohttp.ClientSession:
        if self._closed:
            raise Unavailable("the connection to Consul is closed: nodegate is stopping")
        if self._session is None:
            connector = aiohttp.TCPConnector(limit_per_host=MAX_CONNECTIONS, limit=0)
            self._session = aiohttp.ClientSession(connector=connector, auto_decompress=True)
        return self._session


_MISSING_STATUSES = frozenset({404, 409})
"""Consul's statuses for a missing object. A transaction that reads a missing key fails with 409."""


def quote_segment(text: str) -> str:
    return quote(text, safe="")


def describe_error(error: BaseException) -> str:
    if isinstance(error, TimeoutError):
        return "timed out"
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return f"its certificate is not accepted: {error.certificate_error}"
    if isinstance(error, aiohttp.ClientConnectorError):
        cause = error.os_error
        if cause.errno is not None and cause.errno > 0:
            # Use the system's text for the errno, because asyncio replaces `strerror` with its own wording.
            return os.strerror(cause.errno).lower()
        return (cause.strerror or str(cause) or "cannot be reached").lower()
    return str(error) or type(error).__name__


async def gather_or_cancel(*awaitables: Any) -> list[Any]:
    """Await all and return their results. The first failure cancels the others and is raised unwrapped."""
    tasks = [asyncio.ensure_future(awaitable) for awaitable in awaitables]
    try:
        return list(await asyncio.gather(*tasks))
    finally:
        for task in tasks:
            task.cancel()


def encode_body(value: object) -> bytes | None:
    """Encode a request body: bytes and strings unchanged, anything else as JSON."""
    if value is None or isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    return json.dumps(value).encode()


NO_LEADER_ERRORS = ("No cluster leader", "No known Consul servers", "failed to get conn")
"""Consul's error messages for a request that never reached a leader, and so is safe to retry elsewhere. The message
"leadership lost while committing log" is left out on purpose: the next leader may have that write."""
RATE_LIMIT_ERROR = "rate limit exceeded"
"""The text of Consul's rate-limit error. It has status 429 if another server could handle the request, and 503 if only
the leader could."""
BAD_REQUEST_ERRORS = ("Scripts are disabled", "Invalid", "Must provide", "missing", "must be")
"""Parts of the error messages for invalid requests, to which Consul 1.8 responds with status 500."""


def error_for_status(address: str, method: str, path: str, status: int, text: str) -> NodegateError:
    """The error for a status of 300 or above. Consul's error bodies are plain text."""
    reason = " ".join(text.split())[:300] or f"status {status}"
    where = f"Consul at {address}: {method} {path}"
    if status == 404:
        return NotFound(f"{where}: {reason}")
    if status == 401:
        return Refused(f"{where}: {reason}")
    if status == 403:
        return Refused(f"{where}: {reason}{_acl_hint(method, path)}")
    if status == 429 or RATE_LIMIT_ERROR in reason:
        return RateLimited(f"Consul at {address} is rate-limiting requests: status {status}, {reason}")
    if status in {502, 503, 504}:
        return Unavailable(f"{where}: status {status}, {reason}")
    if status < 500 or any(word in reason for word in BAD_REQUEST_ERRORS):
        return Refused(f"{where}: {reason}")
    if any(word in reason for word in NO_LEADER_ERRORS):
        return NotSent(f"Consul at {address}: {reason}")
    return Unavailable(f"Consul at {address}: {reason}")


_ACL_RULES = (
    ("/v1/kv/", "key_prefix", "nodegate/"),
    ("/v1/agent/service", "service_prefix", "nodegate"),
    ("/v1/agent/check", "service_prefix", "nodegate"),
    ("/v1/session", "session_prefix", ""),
    ("/v1/agent/self", "agent_prefix", ""),
    ("/v1/catalog", "service_prefix", ""),
    ("/v1/health", "node_prefix", ""),
)


def _acl_hint(method: str, path: str) -> str:
    """The permission that the token lacks, as an ACL policy rule."""
    access = "read" if method == "GET" else "write"
    for start, resource, prefix in _ACL_RULES:
        if path.startswith(start):
            return f'; the token needs {resource} "{prefix}" {{ policy = "{access}" }}'
    return "; the token does not allow it"
