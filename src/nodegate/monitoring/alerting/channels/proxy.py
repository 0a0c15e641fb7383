"""Chooses the outgoing proxy for a webhook.

aiohttp's `trust_env` would also send local webhooks to the proxy, and add logins from `~/.netrc`."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from urllib.parse import urlsplit
from urllib.request import getproxies

from nodegate.base.net.addresses import PRIVATE_NETWORKS, WILDCARDS, is_address, is_loopback, url_port, within
from nodegate.base.net.http_client import environment_proxy

LOOKUP_TIMEOUT = 2.0
"""Seconds allowed for resolving the receiver's name. Behind a proxy, DNS may not respond for public names."""


async def proxy_for(url: str) -> str | None:
    """The HTTP proxy that the environment names for `url`. None for receivers on this host or in a private network."""
    parts = urlsplit(url)
    host = parts.hostname or ""
    proxy = environment_proxy(f"{host}:{url_port(parts)}", parts.scheme)
    if not proxy or proxy.startswith("socks"):
        return None
    exempt = [entry.strip() for entry in getproxies().get("no", "").split(",")]
    if any(_is_direct(address, exempt) for address in await _addresses_of(host)):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


async def _addresses_of(host: str) -> list[str]:
    if is_address(host):
        return [host]
    try:
        async with asyncio.timeout(LOOKUP_TIMEOUT):
            found = await asyncio.to_thread(socket.getaddrinfo, host, None)
    except OSError:
        return []
    return [str(sockaddr[0]) for *_, sockaddr in found]


def _is_direct(address: str, exempt: list[str]) -> bool:
    for network in (*PRIVATE_NETWORKS, *exempt):
        with suppress(ValueError):  # NO_PROXY also lists names
            if within(address, [network]):
                return True
    return is_loopback(address) or address in WILDCARDS
