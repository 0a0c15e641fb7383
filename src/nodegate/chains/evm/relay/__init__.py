"""EVM subscriptions and filters. The relay implements them itself, so that they survive the failure of a node.

This module serves the calls, and `filters` stores the filters. The rest exists once per pool:

- `follower` polls the nodes for new blocks, and listens to one of them through `node_socket`.
- `block_sources` chooses the nodes to ask. `recent_blocks` derives new blocks and reorgs from their heads.
- `block_logs` fetches a block's logs, and checks with `evidence` that they are complete.
- `log_index` makes the same check node by node, so that eth_getLogs can be routed.
- `receipts` fetches and publishes a block's receipts.
- `feed` delivers each notification to the subscribers of its topic."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from http import HTTPStatus
from typing import Any

import msgspec
from aiohttp import WSCloseCode

from nodegate.chains.evm.relay.feed import Filter, Position, Subscriber, Subscription
from nodegate.chains.evm.relay.filter_journal import FilterJournal
from nodegate.chains.evm.relay.filters import NOT_FOUND, Filters
from nodegate.chains.evm.relay.follower import Follower
from nodegate.chains.evm.topics import (
    HEADS,
    LOGS,
    PENDING,
    RECEIPTS,
    Topic,
    memory_of,
    parse_topic,
    subscription_id,
)
from nodegate.errors import Malformed
from nodegate.haproxy.contract.headers import LOG_INDEX, POOL
from nodegate.model.refusals import (
    LIMIT_EXCEEDED,
    NO_SUCH_METHOD,
    SERVER_ERROR,
)
from nodegate.relay.http.server import Request
from nodegate.relay.jsonrpc import (
    NO_RESPONSE,
    OVER_BUDGET,
    Call,
    CallFailed,
    RawJson,
    encode_call,
    error_object,
    items_of,
    json_object,
)
from nodegate.relay.memory.budget import Charge, OverBudget
from nodegate.relay.parts import Endpoint, RelayPart, Services
from nodegate.relay.requests.calls.range_splitting import TOO_LARGE
from nodegate.relay.subscriptions.calls import Caller
from nodegate.relay.subscriptions.connection import Connection, Subscribed
from nodegate.relay.subscriptions.relayed import change_count

MAX_PARSED_BYTES = 2**20
"""The size limit for a node's response to eth_getLogs that is not a list of logs, and so has to be parsed."""

MAX_ID_CHARS = 64
"""Characters of a filter poll's JSON-RPC id that are stored, to recognise the poll if HAProxy repeats it."""

_FILTER_TOPICS = {
    "eth_newFilter": LOGS,
    "eth_newBlockFilter": HEADS,
    "eth_newPendingTransactionFilter": PENDING,
}


class Part(RelayPart):
    """Serves the subscription and filter methods of all pools."""

    def __init__(self, services: Services) -> None:
        super().__init__(services)
        self._followers: dict[str, Follower] = {}
        self._subscriptions: dict[tuple[Connection, str], Subscription] = {}
        # The number of subscriptions and filters that each client has.
        self._count: Counter[str] = Counter()
        journal = FilterJournal(services.paths.filters)
        self._filters = Filters(journal, self._follower, services.limits.new_charge, self._count)
        self.jobs = (self._filters.maintain,)
        self.methods = {
            "eth_subscribe": self._subscribe,
            "eth_unsubscribe": self._unsubscribe,
            **dict.fromkeys(_FILTER_TOPICS, self._new_filter),
            "eth_getFilterChanges": self._changes,
            "eth_getFilterLogs": self._logs,
            "eth_uninstallFilter": self._uninstall,
            "eth_accounts": _no_accounts,
        }

    def endpoint_for(self, request: Request) -> Endpoint | None:
        return self._log_index if LOG_INDEX in request.headers else None

    def forget(self, connection: Connection) -> None:
        for name in list(connection.subscriptions):
            self._remove(connection, name)

    def filters(self) -> Iterable[tuple[str, str]]:
        return ((each.pool, each.client_id) for each in self._filters.installed)

    def heads(self) -> Mapping[str, Mapping[str, object]]:
        return {
            pool: {"head": follower.chain.head and follower.chain.head.number, "node": follower.reads.node}
            for pool, follower in self._followers.items()
        }

    def stop(self) -> None:
        self._filters.hand_over()

    async def close(self) -> None:
        for follower in self._followers.values():
            await follower.close()
        await self._filters.close()

    def _follower(self, pool: str) -> Follower:
        if pool not in self._followers:
            services = self.services
            self._followers[pool] = Follower(
                pool, services.paths.reads_socket, services.budget, services.guards
            )
        return self._followers[pool]

    async def _log_index(self, request: Request) -> None:
        """Serve a request that asks which of some servers have indexed a block's logs. The response has one line per
        server, `STATE HEIGHT HASH SERVER`, with a state such as `indexed`, `late` or `absent`."""
        block, *servers = request.headers[LOG_INDEX].split(" ")
        states = await self._follower(request.headers[POOL]).log_index.states(block, servers)
        lines = (f"{index.state} {index.height} {index.hash} {server}\n" for server, index in states.items())
        await request.respond(HTTPStatus.OK, {"content-type": "text/plain"}, "".join(lines).encode())

    # The following methods serve eth_subscribe and eth_unsubscribe.

    async def _subscribe(self, call: Call, caller: Caller) -> str:
        connection = await caller.open_connection()
        with self._charged_topic(caller, call.params) as (topic, charge):
            if topic.name == RECEIPTS:
                connection.has_bursts = True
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
        connection.subscriptions[name] = Subscribed(call.method, topic.name)
        self._subscriptions[connection, name] = new
        await self._add(caller, follower, new, lambda: self._remove(connection, name))
        return name

    async def _unsubscribe(self, call: Call, caller: Caller) -> bool:
        connection = await caller.open_connection()
        if not self._remove(connection, str(_first_param(call))):
            raise CallFailed(error_object(SERVER_ERROR, "subscription not found"))
        return True

    def _remove(self, connection: Connection, name: str) -> bool:
        if (removed := self._subscriptions.pop((connection, name), None)) is None:
            return False
        del connection.subscriptions[name]
        connection.held.pop(name, None)
        self._follower(connection.pool).feed.remove(removed)
        removed.charge.try_resize(0)
        change_count(self._count, connection.client_id, -1)
        return True

    # The following methods serve filter calls, such as eth_newFilter and eth_getFilterChanges.

    async def _new_filter(self, call: Call, caller: Caller) -> str:
        await self._filters.ready()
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
            name = self._filters.add(new)
        await self._add(caller, follower, new, lambda: self._filters.remove(name))
        return name

    async def _changes(self, call: Call, caller: Caller) -> RawJson:
        await self._filters.ready()
        if caller.websocket and caller.connection is None:
            # The relay has just been restarted, and this filter poll came over a WebSocket that the old process is
            # about to close. The response may be lost, so return no changes, and keep them for the next poll.
            return RawJson([b"[]"])
        # An HTTP poll is identified by its request id, so that it gets the same changes if HAProxy retries it. A poll
        # over a WebSocket gets no such identity: all calls of a WebSocket share one request id, and HAProxy never
        # retries them.
        is_repeatable = caller.request and not caller.websocket
        changes = await self._filters.poll(
            str(_first_param(call)),
            caller.pool,
            client=caller.client,
            poll_id=f"{caller.request} {call.id[:MAX_ID_CHARS]}" if is_repeatable else "",
            delivery=caller.connection.polls_answered if caller.connection else None,
        )
        return RawJson([b"[", b",".join(changes), b"]"])

    async def _logs(self, call: Call, caller: Caller) -> object:
        await self._filters.ready()
        filter_ = self._filters.use(str(_first_param(call)), caller.pool)
        if filter_.topic.name != LOGS:
            raise CallFailed(NOT_FOUND)
        _, criteria = msgspec.json.decode(filter_.params)
        return await _fetch_logs(caller, criteria)

    async def _uninstall(self, call: Call, caller: Caller) -> bool:
        await self._filters.ready()
        return self._filters.uninstall(str(_first_param(call)), caller.pool)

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

    @contextmanager
    def _charged_topic(self, caller: Caller, params: object) -> Iterator[tuple[Topic, Charge]]:
        """Parse a subscription's topic, and reserve memory for it. Raises CallFailed and Malformed.

        The memory is released if the `with` block fails, and otherwise when the subscription or filter is removed."""
        charge = self.services.limits.new_charge(caller.client_id)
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


async def _no_accounts(_call: Call, _caller: Caller) -> object:
    return []


async def _fetch_logs(caller: Caller, criteria: object) -> object:
    """Call eth_getLogs for a client, and return the logs unparsed. Raises CallFailed."""
    try:
        response = await caller.fetch(encode_call("eth_getLogs", [criteria]))
    except OSError as cause:
        raise CallFailed(NO_RESPONSE) from cause
    except OverBudget:
        raise CallFailed(TOO_LARGE) from None
    if (items := items_of(response.body, "1")) is not None:
        return RawJson([b"[", items, b"]"])
    if len(response.body) > MAX_PARSED_BYTES:
        raise CallFailed(OVER_BUDGET)
    document = json_object(response.body)
    if document.get("error") or "result" not in document:
        raise CallFailed(document.get("error") or NO_RESPONSE)
    return document["result"]


def _first_param(call: Call) -> Any:
    """The first parameter, None when there is none. Raises Malformed."""
    params = call.params or []
    if not isinstance(params, list):
        raise Malformed("non-array args")
    return params[0] if params else None
