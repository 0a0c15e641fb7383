"""Signed requests between gateways: an HTTP server, and its client.

A request carries a timestamp and a nonce, which the response's signature also covers, so neither can be replayed later.
The data is not secret, but it must be authentic, because it affects routing."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping

import aiohttp
from aiohttp import web
from yarl import URL

from nodegate.base.net.addresses import split_host_port
from nodegate.errors import Conflict, Malformed, Refused, Unavailable
from nodegate.model import Seconds

TIME_HEADER = "X-Nodegate-Time"
NONCE_HEADER = "X-Nodegate-Nonce"
SIGNATURE_HEADER = "X-Nodegate-Signature"
MAX_CLOCK_SKEW = Seconds(60.0)
"""Maximum clock difference between two gateways, in seconds."""
STATE_HEADER = "X-Nodegate-Known"
MAX_RESPONSE_BYTES = 16_777_216
"""Maximum response size: 10,000 nodes need about 3 MB."""

PeerHandler = Callable[[Mapping[str, str]], Awaitable[tuple[bytes, str]]]
"""A handler for other gateways' requests. It gets the query parameters, and returns the JSON body and the value of the
`X-Nodegate-Known` response header."""


class Link:
    """The HTTP server and client for signed requests between gateways. The server listens on the argument `address`.
    The callback `secret` returns the cluster secret."""

    def __init__(self, address: str, secret: Callable[[], Awaitable[bytes]]) -> None:
        self._address = address
        self._read_secret = secret
        self._secret: bytes | None = None

    async def serve(self, path: str, handler: PeerHandler) -> None:
        """Serve the peers' requests for `path` until cancelled. Raises Conflict if the address is in use."""
        secret = await self._cached_secret()
        app = web.Application(client_max_size=4096)
        app.router.add_get(path, _handler(handler, secret))
        # Long polls stay open on purpose: shutdown must not wait for them.
        runner = web.AppRunner(app, access_log=None, handle_signals=False, shutdown_timeout=0.2)
        await runner.setup()
        host, port = split_host_port(self._address)
        # For a wildcard address, pass None, so that asyncio listens on both IPv4 and IPv6. Given `::`, it would listen
        # on IPv6 only.
        interface = None if host in {"*", "::"} else host
        try:
            site = web.TCPSite(runner, interface, port, reuse_address=True)
            try:
                await site.start()
            except OSError as error:
                raise Conflict(f"cluster.exchange: {self._address}: {error.strerror}") from error
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()

    async def request(self, session: aiohttp.ClientSession, address: str, path: str) -> tuple[bytes, str]:
        """Request `path` from the gateway at `address`. Raises Unavailable, Malformed, or Refused (wrong secret)."""
        secret = await self._cached_secret()
        nonce = secrets.token_hex(12)
        timestamp = f"{time.time():.3f}"
        # The peer verifies the path as it is sent, where an IPv6 address has percent-encoded brackets.
        path = URL(path).raw_path_qs
        headers = {
            TIME_HEADER: timestamp,
            NONCE_HEADER: nonce,
            SIGNATURE_HEADER: request_signature(secret, path=path, time=timestamp, nonce=nonce),
        }
        try:
            async with session.get(
                f"http://{address}{path}", headers=headers, allow_redirects=False
            ) as response:
                raw = await response.content.read(MAX_RESPONSE_BYTES + 1)
                while len(raw) <= MAX_RESPONSE_BYTES and (
                    more := await response.content.read(MAX_RESPONSE_BYTES)
                ):
                    raw += more
                status = response.status
                signature = response.headers.get(SIGNATURE_HEADER, "")
                state = response.headers.get(STATE_HEADER, "")
        except aiohttp.ClientConnectorError as error:
            raise Unavailable(f"{address}: {error.os_error.strerror or 'cannot be reached'}") from error
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise Unavailable(f"{address}: {str(error) or 'timed out'}") from error
        if status == 403:
            raise Refused(f"{address} refuses the request: {raw[:200].decode(errors='replace')}")
        if status != 200 or len(raw) > MAX_RESPONSE_BYTES:
            raise Malformed(f"{address} returned status {status} with {len(raw)} bytes")
        if not signatures_match(signature, response_signature(secret, nonce=nonce, body=raw)):
            raise Refused(f"{address} signs with another secret: see cluster.secret_file")
        return raw, state

    async def _cached_secret(self) -> bytes:
        if self._secret is None:
            self._secret = await self._read_secret()
        return self._secret


def _handler(handler: PeerHandler, secret: bytes) -> Callable[[web.Request], Awaitable[web.Response]]:
    async def respond(request: web.Request) -> web.Response:
        headers = request.headers
        timestamp = headers.get(TIME_HEADER, "")
        nonce = headers.get(NONCE_HEADER, "")
        expected = request_signature(secret, path=request.path_qs, time=timestamp, nonce=nonce)
        if not nonce or not signatures_match(headers.get(SIGNATURE_HEADER, ""), expected):
            return web.Response(
                status=403, text="the signature is wrong: the gateways have different secrets"
            )
        # `float` cannot fail here: the signature has just proven that a gateway wrote the timestamp.
        if abs(time.time() - float(timestamp)) > MAX_CLOCK_SKEW:
            return web.Response(status=403, text=f"the clocks differ by more than {MAX_CLOCK_SKEW:g} s")
        body, state = await handler(request.query)
        signed = {SIGNATURE_HEADER: response_signature(secret, nonce=nonce, body=body), STATE_HEADER: state}
        return web.Response(body=body, content_type="application/json", headers=signed)

    return respond


def request_signature(secret: bytes, *, path: str, time: str, nonce: str) -> str:
    return _sign(secret, "ask", time, nonce, path)


def response_signature(secret: bytes, *, nonce: str, body: bytes) -> str:
    return _sign(secret, "tell", nonce, hashlib.sha256(body).hexdigest())


def signatures_match(given: str, expected: str) -> bool:
    """Compare signatures in constant time."""
    return hmac.compare_digest(given.encode("utf-8", "replace"), expected.encode())


def _sign(secret: bytes, *parts: str) -> str:
    return hmac.new(secret, "\n".join(parts).encode("utf-8", "replace"), hashlib.sha256).hexdigest()
