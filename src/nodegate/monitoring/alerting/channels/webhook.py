"""Alert channels that POST each notification to a URL, either in nodegate's JSON format or in Slack's."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import socket
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import ClassVar
from urllib.parse import urlsplit
from urllib.request import getproxies

import aiohttp

from nodegate.base.files.pem import system_context
from nodegate.base.net.addresses import PRIVATE_NETWORKS, WILDCARDS, is_address, is_loopback, url_port, within
from nodegate.base.net.backoff import retry_after
from nodegate.base.net.http_client import environment_proxy
from nodegate.errors import Unavailable
from nodegate.monitoring.alerting.channels import on_one_line
from nodegate.monitoring.alerting.notices import for_slack, payload
from nodegate.monitoring.outbox import TryLater
from nodegate.ports.channels import Channel, Document, read_secret

SIGNATURE = "X-Nodegate-Signature"
"""`t=SECONDS,v1=HEX`: HMAC-SHA256 of `SECONDS.BODY`. The time is signed too, to prevent replays."""
DELIVERY = "X-Nodegate-Delivery"
"""The HTTP header with a notification's id. The id is the same for every attempt, so that a receiver can drop
duplicates."""
MAX_QUOTED_BYTES = 300
"""Bytes of a response that messages quote."""


class WebhookChannel(Channel):
    """POST with the document as JSON, signed if there is a key."""

    takes: ClassVar[tuple[str, ...]] = ("secret", "secret_file")

    @staticmethod
    def body(document: Document) -> Document:
        return document

    async def deliver(self, document: Document, number: str) -> None:
        """POST the notification to the webhook.

        Raises TryLater, with the receiver's `Retry-After`, for a non-2xx response. Raises Unavailable if there is no
        response. Redirects are not followed, because they could send the alerts to somebody else.
        """
        url = self.url()
        key = read_secret(self.settings.secret, self.settings.secret_file)
        body = payload(self.body(document)).encode()
        headers = {"Content-Type": "application/json", "User-Agent": "nodegate", DELIVERY: number}
        if key is not None:
            headers[SIGNATURE] = signature(key, body, int(time.time()))
        proxy = await proxy_for(url)
        try:
            await self._post(url, body, headers, proxy)
        except Unavailable as error:
            # Decide whether the error came from the receiver or from the proxy. Over plain HTTP, either can send an
            # error status. A status with `Retry-After` counts as the receiver's, because a proxy that refuses a request
            # does not send that header.
            is_tunnelled = urlsplit(url).scheme == "https"
            is_from_receiver = isinstance(error, TryLater) and (is_tunnelled or error.retry_after > 0)
            if proxy is None or is_from_receiver:
                raise
            # Retry with a direct connection, because the proxy in the environment may be meant for other programs.
            try:
                await self._post(url, body, headers, None)
            except TryLater:
                raise
            except Unavailable:
                raise error from None

    async def _post(self, url: str, body: bytes, headers: Mapping[str, str], proxy: str | None) -> None:
        host = urlsplit(url).hostname  # the rest of the URL may be a secret
        timeout = aiohttp.ClientTimeout(total=self.settings.timeout)
        if proxy:
            host = f"{host} (through the proxy)"
        try:
            async with (
                aiohttp.ClientSession(timeout=timeout, trust_env=False) as session,
                session.post(
                    url, data=body, headers=headers, allow_redirects=False, ssl=system_context(), proxy=proxy
                ) as response,
            ):
                output = on_one_line(
                    (await response.content.read(MAX_QUOTED_BYTES)).decode("utf-8", "replace")
                )
                if not 200 <= response.status < 300:
                    text = f"{host} responded with status {response.status}"
                    if output:
                        text += f": {output}"
                    delay = retry_after(response.headers.get("Retry-After", ""), time.time())
                    raise TryLater(text, retry_after=delay)
        except aiohttp.ClientHttpProxyError as error:
            raise Unavailable(
                f"{host} cannot be reached: the proxy responded with status {error.status}"
            ) from error
        except TimeoutError as error:
            raise Unavailable(f"{host} did not respond within {self.settings.timeout:g} s") from error
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise Unavailable(f"{host} cannot be reached: {type(error).__name__}") from error


class SlackChannel(WebhookChannel):
    """The JSON format of Slack, Mattermost and Rocket.Chat."""

    takes = ()
    body = staticmethod(for_slack)


def signature(key: str, body: bytes, at: int) -> str:
    """The value of the signature header for a body sent at that time (seconds since the epoch)."""
    digest = hmac.new(key.encode(), f"{at}.".encode() + body, hashlib.sha256).hexdigest()
    return f"t={at},v1={digest}"


# Chooses the outgoing proxy for a webhook.
#
# aiohttp's `trust_env` would also send local webhooks to the proxy, and add logins from `~/.netrc`.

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
