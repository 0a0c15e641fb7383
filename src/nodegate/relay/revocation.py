"""Ends long-lived connections whose API key is no longer valid, or is now limited to trusted nodes.

This covers both stored keys and keys that a policy declares."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from aiohttp import web

from nodegate.haproxy.contract.decision import TrustNeed
from nodegate.haproxy.contract.headers import ROUTE
from nodegate.haproxy.guard.library import Guard, key_refusal, refresh_keys
from nodegate.model.api_keys import KEY_PREFIX
from nodegate.relay.http.messages import encode
from nodegate.relay.requests.results.pools import Pools

CHECK_INTERVAL = 0.2
"""Seconds between checks of the open connections' API keys. A check takes about 5 µs for each key in use."""

Close = Callable[[str], None]
"""A callback that closes a connection. Its argument is the reason to give to the client."""


class _KeyUse(NamedTuple):
    """An API key with the context in which it was presented. Connections with equal values share one check."""

    secret: str
    pool: str
    origin: str
    opened_under: Guard | None
    """The pool's policy, as loaded into the guard when the connection opened. Comparing it with the current one shows
    whether the policy has changed since."""
    excluded_third_parties: bool = False
    """Whether the pool had third parties, and the API key was limited to trusted nodes, when the connection opened. If
    both become true only later, the relay closes the connection, because it may be using a third party."""


class Revocations:
    """Closes connections whose API key has been revoked or restricted. It polls only while a connection uses a key.

    - `file`: the stored API keys.
    - `guards`: the pools' policies, which may declare further keys."""

    def __init__(self, file: Path, guards: Pools) -> None:
        self._file = file
        self._guards = guards
        self._open: dict[_KeyUse, set[Close]] = {}
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def watching(self, request: web.BaseRequest, close: Close | None = None) -> Iterator[None]:
        """Watch the request's API key while the context is open. If the key becomes invalid, call `close`, which by
        default aborts the connection."""
        headers = request.headers
        transport = request.transport
        secret = headers.get("x-api-key", "")
        if not secret or transport is None:
            yield
            return
        pool = headers[ROUTE].partition("/")[0]
        use = _KeyUse(secret, pool, headers.get("origin", ""), self._guards.for_pool(pool))
        refresh_keys(self._file)
        use = use._replace(
            excluded_third_parties=self._has_third_parties(pool) and _is_trusted_only(use, use.opened_under)
        )
        close = close or (lambda _: transport.abort())
        self._open.setdefault(use, set()).add(close)
        self._schedule()
        try:
            yield
        finally:
            self._open[use].discard(close)
            if not self._open[use]:
                del self._open[use]

    def _has_third_parties(self, pool: str) -> bool:
        return bool(self._guards.members.of(pool).trust.owners)

    def _schedule(self) -> None:
        if self._timer is None and self._open:
            self._timer = asyncio.get_running_loop().call_later(CHECK_INTERVAL, self._check)

    def _check(self) -> None:
        self._timer = None
        self._schedule()
        refresh_keys(self._file)
        guards = {pool: self._guards.for_pool(pool) for pool in {use.pool for use in self._open}}
        mixed = set(filter(self._has_third_parties, guards))
        for use, connections in self._open.items():
            if rule := _refusal(use, guards[use.pool]):
                for close in connections:
                    close(f"the API key is no longer valid (rule {rule})")
            elif (
                use.pool in mixed
                and not use.excluded_third_parties
                and _is_trusted_only(use, guards[use.pool])
            ):
                for close in connections:
                    close("the API key is now limited to trusted nodes, connect again")


def _is_trusted_only(use: _KeyUse, guard: Guard | None) -> bool:
    """Whether an API key is limited to trusted nodes. To find out, this has the guard validate a dummy request with the
    key. The guard's decision states the key's restriction even if it refuses the request."""
    headers = [("x-api-key", encode(use.secret)), ("origin", encode(use.origin))]
    return guard is not None and guard.validate("GET", b"/", headers, b"").call.trust is TrustNeed.ONLY


def _refusal(use: _KeyUse, guard: Guard | None) -> str:
    """Return the name of the firewall rule that now refuses a connection's API key, or an empty string if it is valid.

    A key from the gateway's key store is always checked. A key that is declared in a policy is checked only if the
    policy has changed since the connection opened. Until then, the relay's copy of the policy may be older than
    HAProxy's, and lack a key that has just been added."""
    has_new_policy = guard is not None and guard is not use.opened_under
    if has_new_policy or use.secret.startswith(KEY_PREFIX):
        return key_refusal(use.secret, use.pool, use.origin, guard)
    return ""
