"""Serves HAProxy workers of release 0.4.0 and earlier, which outlive an upgrade.

See `nodegate.haproxy.contract.compat`."""

from __future__ import annotations

import time
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

from multidict import CIMultiDict

from nodegate.haproxy.contract.compat import FORMER_NAMES
from nodegate.haproxy.contract.headers import CACHED_CALLS, CLIENT_NETWORK, SUBSCRIPTION_LIMIT
from nodegate.relay.http.client import Client, Reply
from nodegate.relay.http.messages import Fields

OLD_WORKER_LIFETIME = 600.0
"""Seconds after a reload until HAProxy ends the old worker."""


class CompatibleClient(Client):
    """An HTTP client that sends the header names of release 0.4.0 while HAProxy workers of that release may be running.

    It uses the old names for every request in that time, because it cannot know which worker a connection leads to, and
    new workers accept them too."""

    def __init__(self, socket: Path) -> None:
        super().__init__(socket)
        self._old_workers_until = 0.0

    def accept(self, headers: CIMultiDict[str]) -> None:
        """If an incoming request is from an HAProxy worker of release 0.4.0 or earlier, copy its internal headers to
        their current names. Outgoing requests then use the old names for as long as that worker may live."""
        if CLIENT_NETWORK in headers or FORMER_NAMES[CLIENT_NETWORK] not in headers:
            return
        self._old_workers_until = time.monotonic() + OLD_WORKER_LIFETIME
        for name in (CACHED_CALLS, CLIENT_NETWORK, SUBSCRIPTION_LIMIT):
            if (value := headers.get(FORMER_NAMES[name])) is not None:
                headers[name] = value

    def request(
        self, method: str, target: str, headers: Fields, body: bytes, *, reuse: bool
    ) -> Coroutine[Any, Any, Reply]:
        if time.monotonic() < self._old_workers_until:
            headers = [(FORMER_NAMES.get(name, name), value) for name, value in headers]
        return super().request(method, target, headers, body, reuse=reuse)
