"""The JSON-RPC methods that the relay serves itself: subscriptions (WebSocket only) and filters (any transport)."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from nodegate.errors import Malformed, Unavailable
from nodegate.model.refusals import (
    INTERNAL_ERROR,
    INVALID_PARAMS,
    NO_SUCH_METHOD,
    SERVER_ERROR,
)
from nodegate.relay.guards import Declaration
from nodegate.relay.jsonrpc import (
    Buffer,
    Call,
    CallFailed,
    error,
    error_object,
    result,
)
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.declared import DeclaredSubscriptions

log = logging.getLogger("nodegate.subscriptions")

TAKEOVER_SECONDS = 5.0
"""Seconds that a new relay process allows for its predecessor to close all client connections."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The client and the connection from which a subscription or filter call has come."""

    client_id: str
    """The client as its limits count it: its API key, or else its address."""
    client: str
    """The identity to which the client's sticky sessions and monotonic reads apply."""
    pool: str
    max_subscriptions: int
    websocket: bool
    """Whether the call came over a WebSocket."""
    connection: Connection | None
    """The client's WebSocket, if it is still open in this process."""
    fetch: Callable[[bytes], Awaitable[HttpResponse]]
    """Sends another call on the client's behalf and within its limits. Raises OSError and OverBudget."""
    declared: Mapping[str, Declaration] = field(default_factory=dict)
    """The subscription methods that the pool's policy declares, by name."""
    request: str = ""
    """The id of the call's HTTP request. It stays the same if HAProxy repeats the request."""

    async def open_connection(self) -> Connection:
        """Return the WebSocket. Raises CallFailed if there is none in this process."""
        if self.connection is not None:
            return self.connection
        # The call came over a WebSocket that this process does not have. After a restart, the old relay process may still
        # hold it.
        if self.websocket:
            # Wait until the old relay has closed the WebSocket: client libraries reconnect after a close, but give up if a
            # subscription is refused.
            await asyncio.sleep(TAKEOVER_SECONDS)
            raise CallFailed(
                error_object(SERVER_ERROR, "the connection is about to be closed, connect again")
            )
        raise CallFailed(error_object(NO_SUCH_METHOD, "notifications not supported"))


Method = Callable[[Call, Caller], Awaitable[object]]
"""Serves a call, and returns its result. Raises CallFailed, Malformed and Unavailable."""


class SubscriptionCalls:
    """Serves the subscription and filter methods of all pools: the chains' `methods`, and those that a policy declares."""

    def __init__(self, methods: Mapping[str, Method], declared: DeclaredSubscriptions) -> None:
        self._methods = methods
        self._declared = declared

    async def handle(self, call: Call, caller: Caller) -> Sequence[Buffer]:
        """Serve a subscription or filter call, and return its response in chunks.

        Raises ConnectionError if a new relay process has taken over the filters. HAProxy then retries the call
        there."""
        try:
            return result(call, await self._handler(call.method, caller.declared)(call, caller))
        except CallFailed as failure:
            return error(call, failure.error)
        except Malformed as cause:
            return error(call, error_object(INVALID_PARAMS, str(cause)))
        except Unavailable as cause:
            return error(call, error_object(INTERNAL_ERROR, str(cause)))
        except ConnectionError:
            raise
        except Exception:
            log.exception("%s failed", call.method)
            return error(call, error_object(INTERNAL_ERROR, "internal error"))

    def _handler(self, method: str, declared: Mapping[str, Declaration]) -> Method:
        """Return the function that serves a method. Raises CallFailed if there is none.

        If the policy declares a pair of methods to subscribe and unsubscribe, they override a chain's
        methods with the same names."""
        is_paired = any(
            each.unsubscribe and method in {name, each.unsubscribe} for name, each in declared.items()
        )
        if method in self._methods and not is_paired:
            return self._methods[method]
        if method in declared:
            return self._call_declared
        raise CallFailed(error_object(NO_SUCH_METHOD, f"the method {method} is not available"))

    async def _call_declared(self, call: Call, caller: Caller) -> object:
        connection = await caller.open_connection()
        return await self._declared.call(connection, call, caller.declared, caller.max_subscriptions)


def count_open(
    connections: Iterable[Connection], filters: Iterable[tuple[str, str]], *, by_client: bool
) -> dict[tuple[str, str], dict[str, Any]]:
    """Count the open WebSockets, subscriptions and filters by pool and client, which is "" unless `by_client` is set."""
    groups: defaultdict[tuple[str, str], dict[str, Any]] = defaultdict(
        lambda: {"websockets": 0, "subscriptions": Counter(), "filters": 0}
    )
    for connection in connections:
        counts = groups[connection.pool, connection.client_id if by_client else ""]
        counts["websockets"] += 1
        counts["subscriptions"].update(each.topic for each in connection.subscriptions.values())
        counts["subscriptions"].update("events" for _ in connection.queries)
    for pool, client in filters:
        groups[pool, client if by_client else ""]["filters"] += 1
    return dict(groups)
