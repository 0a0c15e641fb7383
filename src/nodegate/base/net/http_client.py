"""Single HTTP requests, for commands and other occasional callers. Each has a connection of its own, follows no
redirect, and ignores the environment's proxies unless it is given one."""

from __future__ import annotations

import asyncio
import os
from base64 import b64encode
from collections.abc import AsyncIterator, Coroutine, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from aiohttp import ClientResponse, CookieJar
    from yarl import URL

T = TypeVar("T")

MAX_HEADER_BYTES = 2**16
"""The limit for one response header. The default of 8 KiB is too low for some sites' Content-Security-Policy."""


class RequestFailed(Exception):
    """A request got no complete response. The message has neither the URL's path nor its credentials."""


class CannotConnect(RequestFailed):
    """The host's name is unknown, it refuses connections, or the TLS handshake failed."""


@dataclass(frozen=True, slots=True)
class Response:
    url: URL
    method: str
    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode(errors="replace")


@asynccontextmanager
async def stream(
    method: str,
    url: str | URL,
    *,
    timeout: float,
    connect_timeout: float | None = None,
    headers: Mapping[str, str] | None = None,
    local_address: str | None = None,
    cookies: CookieJar | None = None,
    **options: Any,
) -> AsyncIterator[ClientResponse]:
    """Send a request, and yield the response with its body unread. `options` are those of aiohttp's `request`.

    `timeout` limits each wait for the server, not the whole transfer. Raises TimeoutError or RequestFailed."""
    import aiohttp  # late, because it is slow to import
    from yarl import URL

    try:
        target = URL(url)
    except ValueError as error:
        raise RequestFailed("the URL is not valid") from error
    sent = dict(headers or {})
    if target.user or target.password:
        # aiohttp would encode them as Latin-1, and refuse them beside a token.
        login = f"{target.user or ''}:{target.password or ''}"
        sent["Authorization"] = f"Basic {b64encode(login.encode()).decode()}"
        target = target.with_user(None)
    if not options.get("data") and options.get("json") is None:
        # aiohttp would declare the missing body of a POST as binary data.
        options |= {"data": None, "skip_auto_headers": ["Content-Type"]}
    connector = aiohttp.TCPConnector(local_addr=(local_address, 0) if local_address else None)
    limits = aiohttp.ClientTimeout(connect=connect_timeout or timeout, sock_read=timeout)
    try:
        async with (
            aiohttp.ClientSession(
                connector=connector, timeout=limits, cookie_jar=cookies, max_field_size=MAX_HEADER_BYTES
            ) as session,
            session.request(method, target, headers=sent, allow_redirects=False, **options) as response,
        ):
            yield response
    except TimeoutError:
        raise TimeoutError("timed out") from None  # aiohttp's message has the URL
    except (aiohttp.ClientError, ValueError) as error:
        raise _failure(error) from error


def _failure(error: Exception) -> RequestFailed:
    """Describe an error of aiohttp, whose own messages may have the URL with its secrets."""
    import aiohttp

    match error:
        case aiohttp.ClientConnectorCertificateError():
            return CannotConnect(str(error.certificate_error))
        case aiohttp.ClientConnectorError():
            cause, reason = error.os_error, str(error.os_error)
            # asyncio replaces the system's words for a failed connection with "Connect call failed".
            if cause.errno and "Connect call failed" in reason:
                reason = os.strerror(cause.errno)
            return CannotConnect(reason or "the connection was lost")
        case aiohttp.ClientHttpProxyError():
            return CannotConnect(f"the proxy responds with status {error.status}")
        case aiohttp.ClientResponseError():
            return RequestFailed("the response is not valid HTTP")
        case aiohttp.ClientPayloadError():
            return RequestFailed("the response is incomplete or damaged")
        case aiohttp.InvalidURL() | aiohttp.NonHttpUrlClientError() | UnicodeError():
            return RequestFailed("the URL is not valid")
        case ValueError():  # such as a line break in a header
            return RequestFailed(str(error))
    return RequestFailed("the connection was lost")


async def fetch(method: str, url: str | URL, *, limit: int | None = None, **options: Any) -> Response:
    """Send a request as `stream` does, and read the response. Reading stops once the body exceeds `limit` bytes."""
    body = bytearray()
    async with stream(method, url, **options) as response:
        async for chunk in response.content.iter_any():
            body += chunk
            if limit is not None and len(body) > limit:
                break
    return Response(response.url, method, response.status, response.headers, bytes(body))


def blocking(work: Coroutine[Any, Any, T]) -> T:
    """Run `work` to its end, from any thread. Ctrl-C cancels it, unless the thread already runs an event loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, work).result()
    return asyncio.run(work)


def environment_proxy(address: str, *schemes: str) -> str | None:
    """The value of the first `SCHEME_PROXY` variable that is set for `schemes`. None if NO_PROXY exempts `address`,
    which is HOST:PORT."""
    from urllib.request import getproxies, proxy_bypass

    proxy = next(filter(None, map(getproxies().get, schemes)), None)
    return proxy if proxy and not proxy_bypass(address) else None


def proxy_for(url: URL) -> str | None:
    """The proxy for `url` that HTTP_PROXY, HTTPS_PROXY or ALL_PROXY names, unless NO_PROXY exempts the host. Raises
    RequestFailed for one that is not an HTTP proxy.

    aiohttp's `trust_env` would ignore ALL_PROXY, and send the passwords in ~/.netrc."""
    if not (proxy := environment_proxy(f"{url.host}:{url.port}", url.scheme, "all")):
        return None
    scheme, _, address = proxy.rpartition("://")
    if scheme not in {"", "http", "https"}:
        raise RequestFailed(f"{scheme} proxies are not supported; set HTTPS_PROXY to an HTTP proxy")
    return f"{scheme or 'http'}://{address}"
