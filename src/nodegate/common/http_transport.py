"""A dual-stack transport for httpx's synchronous client. The default transport waits a whole timeout for each
unresponsive address of a host name."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import httpx

from nodegate.common.addresses import DEFAULT_PORTS, has_both_families, is_address
from nodegate.common.dialing import first_reachable, resolve


class DualStackTransport(httpx.HTTPTransport):
    """An httpx transport for hosts that have both IPv4 and IPv6 addresses. It uses whichever address accepts a
    connection first, and keeps using it until a request fails."""

    def __init__(self) -> None:
        super().__init__(trust_env=False)
        self._chosen: dict[tuple[str, int], str] = {}

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        host = request.url.raw_host.decode()
        if is_address(host):
            return super().handle_request(request)
        port = request.url.port or DEFAULT_PORTS.get(request.url.scheme, 80)
        address = self._chosen.pop((host, port), None)
        if address is None:
            # Use another thread, because `asyncio.run` fails if the caller's thread already runs an event loop.
            with ThreadPoolExecutor(1) as thread:
                choosing = _choose(host, port, request.extensions["timeout"]["connect"])
                address = thread.submit(asyncio.run, choosing).result()
        response = super().handle_request(
            httpx.Request(
                request.method,
                request.url.copy_with(host=address),
                headers=request.headers,
                stream=request.stream,
                extensions={**request.extensions, "sni_hostname": host},
            )
        )
        self._chosen[host, port] = address
        return response


async def _choose(host: str, port: int, seconds: float | None) -> str:
    """Return the address of `host` that accepts a connection first. Raises ConnectTimeout after `seconds`.

    Returns `host` itself if it does not have both IPv4 and IPv6 addresses, or if all of them fail. httpx then connects
    as usual, and reports any error."""
    try:
        addresses = await resolve(host)
    except (OSError, UnicodeError):
        return host
    if not has_both_families(addresses):
        return host
    try:
        return await asyncio.wait_for(first_reachable(addresses, port), seconds) or host
    except TimeoutError as error:
        raise httpx.ConnectTimeout("timed out") from error
