"""Ends long-lived connections whose stored API key is no longer valid. `Admission` does that for the keys of policies."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from aiohttp import web

from nodegate.common.model.api_keys import KEY_PREFIX
from nodegate.haproxy.contract.headers import ROUTE
from nodegate.haproxy.guard.library import key_refusal, refresh_keys

CHECK_INTERVAL = 0.2
"""Seconds. A check takes about 5 µs for each key in use."""

Close = Callable[[str], None]
"""Closes a connection, and takes the reason for the client."""


class _Use(NamedTuple):
    secret: str
    pool: str
    origin: str


class Revocations:
    """`file` has the stored keys. They are polled only while a connection uses one."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._open: dict[_Use, set[Close]] = {}
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def watching(self, request: web.BaseRequest, close: Close | None = None) -> Iterator[None]:
        """Call `close`, or else cut the connection, if the request's key becomes invalid during the block."""
        headers = request.headers
        transport = request.transport
        secret = headers.get("x-api-key", "")
        if not secret.startswith(KEY_PREFIX) or transport is None:
            yield
            return
        use = _Use(secret, headers[ROUTE].partition("/")[0], headers.get("origin", ""))
        close = close or (lambda _: transport.abort())
        self._open.setdefault(use, set()).add(close)
        self._schedule()
        try:
            yield
        finally:
            self._open[use].discard(close)
            if not self._open[use]:
                del self._open[use]

    def _schedule(self) -> None:
        if self._timer is None and self._open:
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        self._timer = None
        self._schedule()
        refresh_keys(self._file)
        for use, connections in self._open.items():
            if rule := key_refusal(*use):
                for close in connections:
                    close(f"the API key is no longer valid (rule {rule})")
