"""Source `inventory://HOST:PORT/PATH`: polls a web service for `{"hosts": [{"name": "a", "ip": "192.0.2.1"}]}`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence

import aiohttp

from nodegate.ports import SourceSettings

POLL_INTERVAL = 1.0
"""Seconds between requests. If your service can push changes, wait for those instead."""


class Inventory:
    """The source. nodegate creates one for each `[[sources]]` with this scheme."""

    # The keys that `[[sources]]` may have besides `url`, `pool` and `kind`.
    options = ("port",)

    def __init__(self, settings: SourceSettings) -> None:
        self._url = settings.url.replace("inventory://", "http://", 1)
        self._port = settings.options.get("port", 8545)
        if not isinstance(self._port, int):
            raise ValueError("`port` must be a number")  # nodegate adds the line number

    async def lists(self) -> AsyncGenerator[Sequence[Mapping[str, object]], None]:
        """Yield all nodes repeatedly. After an error the last list stays active, and this is called again."""
        async with aiohttp.ClientSession(raise_for_status=True) as client:
            while True:
                async with client.get(self._url) as response:
                    hosts = (await response.json())["hosts"]
                yield [{"id": host["name"], "url": f"http://{host['ip']}:{self._port}"} for host in hosts]
                await asyncio.sleep(POLL_INTERVAL)
