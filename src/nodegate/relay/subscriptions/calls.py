"""The JSON-RPC methods that the relay serves itself: subscriptions (WebSocket only) and filters (any transport)."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Any

import msgspec
from aiohttp import WSCloseCode

from nodegate.errors import Malformed, Unavailable
from nodegate.haproxy.contract.paths import Paths
from nodegate.model.refusals import (
    INTERNAL_ERROR,
    INVALID_PARAMS,
    LIMIT_EXCEEDED,
    NO_SUCH_METHOD,
    SERVER_ERROR,
)
from nodegate.relay.guards import Declaration
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import (
    OVER_BUDGET,
    Buffer,
    Call,
    CallFailed,
    RawJson,
    error,
    error_object,
    result,
)
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.subscriptions.connection import Connection
from nodegate.relay.subscriptions.declared import DeclaredSubscriptions
from nodegate.relay.subscriptions.feed import Charge, Filter, Position, Subscriber, Subscription
from nodegate.relay.subscriptions.filter_journal import FilterJournal
from nodegate.relay.subscriptions.filters import NOT_FOUND, Filters
from nodegate.relay.subscriptions.follower import Follower
from nodegate.relay.subscriptions.graphql import GraphqlSession
from nodegate.relay.subscriptions.queries import QuerySubscriptions
from nodegate.relay.subscriptions.relayed import Limits
from nodegate.relay.subscriptions.topics import (
    HEADS,
    LOGS,
    PENDING,
    RECEIPTS,
    Topic,
    memory_of,
    parse_topic,
    subscription_id,
)

log = logging.getLogger("nodegate.subscriptions")

BUDGET_FRACTION = 0.4
"""The share of the memory budget that all subscriptions and filters may use. They are long-lived, and must leave some
memory for calls."""

TAKEOVER_SECONDS = 5.0
"""Seconds that a new relay process allows for its predecessor to close all client connections."""

MAX_ID_CHARS = 64
"""Characters of a filter poll's JSON-RPC id that are stored, to recognise the poll if HAProxy repeats it."""

_FILTER_TOPICS = {
    "eth_newFilter": LOGS,
    "eth_newBlockFilter": HEADS,
    "eth_newPendingTransactionFilter": PENDING,
}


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
    call: Callable[[str, list[Any]], Any]
    """Calls another JSON-RPC method on the client's behalf."""
    declared: Mapping[str, Declaration] = field(default_factory=dict)
    """The subscription methods that the pool's policy declares, by name."""
    request: str = ""
    """The id of the call's HTTP request. It stays the same if HAProxy repeats the request."""


_Handler = Callable[[Call, Caller], Awaitable[object]]


async def _no_accounts(_call: Call, _caller: Caller) -> object:
    return []


class SubscriptionCalls:
    """Serves the subscription and filter methods of all pools.

    - `follower`: returns the `Follower` that tracks a pool's chain."""

    def __init__(self, follower: Callable[[str], Follower], budget: MemoryBudget, paths: Paths) -> None:
        self._follower = follower
        # The number of subscriptions and filters that each client has.
        self._count: Counter[str] = Counter()
        self._budgets = (MemoryBudget(int(budget.total * BUDGET_FRACTION)), budget)
        self.filters = Filters(FilterJournal(paths.filters), follower, self._new_charge, self._count)
        self._reads_socket = paths.reads_socket
        self._limits = limits = Limits()
        self._queries = QuerySubscriptions(paths.reads_socket, self._new_charge, limits, budget)
        self._declared = DeclaredSubscriptions(paths.reads_socket, self._new_charge, limits)
        self._methods: dict[str, _Handler] = {
            "subscribe": self._subscribe_query,
            "unsubscribe": self._unsubscribe_query,
            "unsubscribe_all": self._unsubscribe_queries,
            "eth_subscribe": self._subscribe,
            "eth_unsubscribe": self._unsubscribe,
            **dict.fromkeys(_FILTER_TOPICS, self._new_filter),
            "eth_getFilterChanges": self._changes,
            "eth_getFilterLogs": self._logs,
            "eth_uninstallFilter": self._uninstall,
            "eth_accounts": _no_accounts,
        }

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

    def _handler(self, method: str, declared: Mapping[str, Declaration]) -> _Handler:
        """Return the function that serves a method. Raises CallFailed if there is none.

        If the policy declares a pair of methods to subscribe and unsubscribe, they override the built-in EVM or
        CometBFT methods with the same names."""
        is_paired = any(
            each.unsubscribe and method in {name, each.unsubscribe} for name, each in declared.items()
        )
        if method in self._methods and not is_paired:
            return self._methods[method]
        if method in declared:
            return self._call_declared
        raise CallFailed(error_object(NO_SUCH_METHOD, f"the method {method} is not available"))

    def graphql_session(
        self, connection: Connection, gateway: Client, max_subscriptions: int
    ) -> GraphqlSession:
        charge = self._new_charge(connection.client_id)
        return GraphqlSession(
            connection,
            gateway,
            self._reads_socket,
            charge=charge,
            limits=self._limits,
            max_subscriptions=max_subscriptions,
        )

    def forget(self, connection: Connection) -> None:
        """End all subscriptions of a connection that has closed."""
        connection.dropped = True
        self._queries.forget(connection)
        self._declared.forget(connection)
        for name in list(connection.subscriptions):
            self._remove(connection, name)

    async def close(self) -> None:
        await self.filters.close()
        await self._queries.close()
        await self._declared.close()

    # The following methods serve eth_subscribe and eth_unsubscribe.

    async def _subscribe(self, call: Call, caller: Caller) -> str:
        connection = await _connection(caller)
        with self._charged_topic(caller, call.params) as (topic, charge):
            if topic.name == RECEIPTS:
                connection.has_receipts = True
            follower = await self._ready(caller)
            if connection.dropped:
                raise CallFailed(error_object(SERVER_ERROR, "the connection is closed"))
        number = 0
        while (name := subscription_id(caller.pool, topic, number)) in connection.subscriptions:
            number += 1
        close = partial(connection.drop_when_idle, code=WSCloseCode.INTERNAL_ERROR)
        new = Subscription(
            id=name, topic=topic, client=caller.client, notify=connection.notify, close=close, charge=charge
        )
        connection.held[name] = []
        connection.subscriptions[name] = new
        await self._add(caller, follower, new, lambda: self._remove(connection, name))
        return name

    async def _unsubscribe(self, call: Call, caller: Caller) -> bool:
        connection = await _connection(caller)
        if not self._remove(connection, str(_first_param(call))):
            raise CallFailed(error_object(SERVER_ERROR, "subscription not found"))
        return True

    def _remove(self, connection: Connection, name: str) -> bool:
        if (removed := connection.subscriptions.pop(name, None)) is None:
            return False
        connection.held.pop(name, None)
        self._follower(connection.pool).feed.remove(removed)
        removed.charge.try_resize(0)
        self._count[connection.client_id] -= 1
        if not self._count[connection.client_id]:
            del self._count[connection.client_id]
        return True

    # The following methods serve CometBFT's calls to subscribe to an event query, and to unsubscribe.

    async def _subscribe_query(self, call: Call, caller: Caller) -> object:
        await self._queries.subscribe(await _connection(caller), call, caller.max_subscriptions)
        return {}

    async def _unsubscribe_query(self, call: Call, caller: Caller) -> object:
        self._queries.unsubscribe(await _connection(caller), call)
        return {}

    async def _unsubscribe_queries(self, call: Call, caller: Caller) -> object:
        self._queries.unsubscribe_all(await _connection(caller))
        return {}

    # The following method serves the subscriptions that an operator's custom node kind declares.

    async def _call_declared(self, call: Call, caller: Caller) -> object:
        connection = await _connection(caller)
        return await self._declared.call(connection, call, caller.declared, caller.max_subscriptions)

    # The following methods serve EVM's filter calls, such as eth_newFilter and eth_getFilterChanges.

    async def _new_filter(self, call: Call, caller: Caller) -> str:
        await self.filters.ready()
        kind = _FILTER_TOPICS[call.method]
        argument = _first_param(call)
        with self._charged_topic(caller, [kind, argument]) as (topic, charge):
            params = msgspec.json.encode([kind, argument or {}] if kind == LOGS else topic.params)
            if not charge.try_resize(charge.size + len(params)):
                raise CallFailed(OVER_BUDGET)
            follower = await self._ready(caller)
            position = Position(await follower.position(kind))
            # Check the client's limit on subscriptions and filters again, because it may have added others while this
            # call waited.
            self._require_slot(caller)
            new = Filter(
                pool=caller.pool,
                client_id=caller.client_id,
                topic=topic,
                params=params,
                used=asyncio.get_running_loop().time(),
                charge=charge,
                position=position,
            )
            name = self.filters.add(new)
        await self._add(caller, follower, new, lambda: self.filters.remove(name))
        return name

    async def _changes(self, call: Call, caller: Caller) -> RawJson:
        await self.filters.ready()
        if caller.websocket and caller.connection is None:
            # The relay has just been restarted, and this filter poll came over a WebSocket that the old process is
            # about to close. The response may be lost, so return no changes, and keep them for the next poll.
            return RawJson([b"[]"])
        # An HTTP poll is identified by its request id, so that it gets the same changes if HAProxy retries it. A poll
        # over a WebSocket gets no such identity: all calls of a WebSocket share one request id, and HAProxy never
        # retries them.
        is_repeatable = caller.request and not caller.websocket
        changes = await self.filters.poll(
            str(_first_param(call)),
            caller.pool,
            client=caller.client,
            poll_id=f"{caller.request} {call.id[:MAX_ID_CHARS]}" if is_repeatable else "",
            delivery=caller.connection.polls_answered if caller.connection else None,
        )
        return RawJson([b"[", b",".join(changes), b"]"])

    async def _logs(self, call: Call, caller: Caller) -> object:
        await self.filters.ready()
        filter_ = self.filters.use(str(_first_param(call)), caller.pool)
        if filter_.topic.name != LOGS:
            raise CallFailed(NOT_FOUND)
        _, criteria = msgspec.json.decode(filter_.params)
        return await caller.call("eth_getLogs", [criteria])

    async def _uninstall(self, call: Call, caller: Caller) -> bool:
        await self.filters.ready()
        return self.filters.uninstall(str(_first_param(call)), caller.pool)

    # The following helpers are used by the methods for both subscriptions and filters.

    async def _ready(self, caller: Caller) -> Follower:
        """Wait until the pool's head is known, and return the object that tracks the pool's chain. Raises CallFailed if
        the client has too many subscriptions."""
        follower = self._follower(caller.pool)
        await follower.ready()
        self._require_slot(caller)
        return follower

    def _require_slot(self, caller: Caller) -> None:
        if self._count[caller.client_id] >= caller.max_subscriptions:
            text = f"too many subscriptions and filters: one client may have {caller.max_subscriptions} (client.max_subscriptions)"
            raise CallFailed(error_object(LIMIT_EXCEEDED, text))

    def _new_charge(self, client_id: str) -> Charge:
        return Charge(*(budget.reserve(client_id) for budget in self._budgets))

    @contextmanager
    def _charged_topic(self, caller: Caller, params: object) -> Iterator[tuple[Topic, Charge]]:
        """Parse a subscription's topic, and reserve memory for it. Raises CallFailed and Malformed.

        The memory is released if the `with` block fails, and otherwise when the subscription or filter is removed."""
        charge = self._new_charge(caller.client_id)
        if not charge.try_resize(memory_of(params)):
            raise CallFailed(OVER_BUDGET)
        try:
            yield parse_topic(params), charge
        except BaseException:
            charge.try_resize(0)
            raise

    async def _add(
        self, caller: Caller, follower: Follower, new: Subscriber, undo: Callable[[], object]
    ) -> None:
        """Start delivering notifications to a new subscription or filter. If no node supports its type, such as pending
        transactions, call `undo` and raise CallFailed."""
        self._count[caller.client_id] += 1
        is_notified = caller.client in follower.feed.notified_clients
        follower.feed.add(new)
        if new.topic.shows_blocks and not is_notified:
            # Have HAProxy route the client's reads to nodes that have the current head. Notifications begin after that
            # head, so a client that backfills up to `latest` at a lagging node would miss blocks.
            await follower.announce_to(caller.client)
        if not await follower.offers(new.topic):
            undo()
            raise CallFailed(
                error_object(NO_SUCH_METHOD, f"no node of this pool offers {new.topic.name} now")
            )


async def _connection(caller: Caller) -> Connection:
    """Return the caller's WebSocket. Raises CallFailed if the caller has none in this process."""
    if caller.connection is not None:
        return caller.connection
    # The call came over a WebSocket that this process does not have. After a restart, the old relay process may still
    # hold it.
    if caller.websocket:
        # Wait until the old relay has closed the WebSocket: client libraries reconnect after a close, but give up if a
        # subscription is refused.
        await asyncio.sleep(TAKEOVER_SECONDS)
        raise CallFailed(error_object(SERVER_ERROR, "the connection is about to be closed, connect again"))
    raise CallFailed(error_object(NO_SUCH_METHOD, "notifications not supported"))


def _first_param(call: Call) -> Any:
    """The first parameter, None when there is none. Raises Malformed."""
    params = call.params or []
    if not isinstance(params, list):
        raise Malformed("non-array args")
    return params[0] if params else None


def count_open(
    connections: Iterable[Connection], filters: Iterable[Filter], *by: str
) -> dict[Any, dict[str, Any]]:
    """Count the open WebSockets, subscriptions and filters, grouped by the given attributes, such as "pool"."""
    key = attrgetter(*by)
    groups: defaultdict[Any, dict[str, Any]] = defaultdict(
        lambda: {"websockets": 0, "subscriptions": Counter(), "filters": 0}
    )
    for connection in connections:
        counts = groups[key(connection)]
        counts["websockets"] += 1
        counts["subscriptions"].update(each.topic.name for each in connection.subscriptions.values())
        counts["subscriptions"].update("events" for _ in (*connection.queries, *connection.declared))
    for each in filters:
        groups[key(each)]["filters"] += 1
    return dict(groups)
