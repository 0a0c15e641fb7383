"""The clients. Each repeats steps of a few calls in quick succession, as applications do, and pauses between the steps.

They know the chain only from their responses. Their calls have few distinct arguments, so that caches get hits.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any

from consistency.checks import Limits
from consistency.evm.chain import CONTRACTS, EVENTS, Chain, Json, account_topic
from consistency.evm.faults import LOG_CAP, OLD_BLOCKS
from consistency.evm.heads import check_heads
from consistency.evm.node import FINALITY_DEPTH, marked_account
from consistency.evm.streams import Stream, check_stream
from consistency.evm.transactions import ACCOUNTS, Transaction
from consistency.evm.transport import Call, Exchange, Transport
from consistency.history import Violation
from consistency.workload import Run, client_address, client_session

QUORUM = 2
QUORUM_POLICY = f"""\
kind = "evm"
[methods.eth_getStorageAt]
quorum = {QUORUM}
"""
"""Quorum reads are opt-in. Only `Backend` calls this method."""

FILTERS: Sequence[Json] = (
    {},
    {"address": CONTRACTS[0]},
    {"address": list(CONTRACTS[1:]), "topics": [EVENTS[0]]},
)
RARE_FILTER: Json = {"address": CONTRACTS[0], "topics": [None, account_topic(ACCOUNTS[0])]}

LATEST_BLOCK: Call = ("eth_getBlockByNumber", "latest", False)
BLOCK_NUMBER: Call = ("eth_blockNumber",)

MARK_INTERVAL = 1.0
"""Seconds between a client's calls for a marked account."""


class Client:
    """`sightings` has the blocks that any client has seen last: users tell each other about their transactions."""

    def __init__(self, run: Run, number: int, sightings: deque[Json], *, websocket: bool = False) -> None:
        self.name = f"{type(self).__name__.lower()}-{number}"
        self.exchanges: list[Exchange] = []
        self.streams: list[Stream] = []
        self.host = number + 50 * (run.seed % 1000)
        """The number of its address. That decides a client's node, so it differs between seeds."""
        run.clients_by_address[client_address(self.host)] = self.name
        self.marks_its_node = False
        self.on_failure: Callable[[Exchange], None] = lambda _: None
        self._next_mark = 0.0
        self._run = run
        self._number = number
        self._random = run.random(self.name)
        self._sightings = sightings
        self._uses_websocket = websocket and not run.is_http_only
        self._transport: Transport

    async def work(self, url: str) -> None:
        async with client_session(self.host) as session:
            self._transport = Transport(self.name, url, session, self._run.now, self.on_failure)
            self.exchanges = self._transport.exchanges
            try:
                while not self._run.is_finished:
                    before = len(self.exchanges)
                    if self._uses_websocket and not self._transport.is_connected:
                        await self._connect()
                    await self._mark_node()
                    await self._step()
                    await self._pause(len(self.exchanges) - before)
            finally:
                await self._transport.disconnect()

    def check_streams(self, chain: Chain, limits: Limits) -> Iterator[Violation]:
        for stream in self.streams:
            check = check_heads if stream.query is None else check_stream
            yield from check(stream, chain, self._run.truth, limits)

    async def _mark_node(self) -> None:
        if self.marks_its_node and self._run.now() >= self._next_mark:
            self._next_mark = self._run.now() + MARK_INTERVAL
            await self._call("eth_getBalance", marked_account(self._number, len(self.exchanges)), "latest")

    async def _connect(self) -> None:
        await self._transport.connect(lambda _: None)

    async def _step(self) -> None:
        raise NotImplementedError

    async def _pause(self, operations: int) -> None:
        await self._run.pace(operations)

    async def _call(self, *call: Any) -> Any:
        """The result, or None after an error."""
        (exchange,) = await self._transport.send([call])
        return exchange.result

    async def _batch(self, calls: Sequence[Call]) -> list[Any]:
        return [exchange.result for exchange in await self._transport.send(calls, batch=True)]

    async def _latest_block(self) -> Json | None:
        block = await self._call(*LATEST_BLOCK)
        if block:
            self._sightings.append(block)
        return block

    def _state_read(self, block: object = "latest") -> Call:
        if self._random.random() < 0.5:
            return ("eth_getBalance", self._random.choice(ACCOUNTS[:2]), block)
        return ("eth_call", {"to": self._random.choice(CONTRACTS[:2]), "data": "0x18160ddd"}, block)

    def _head_read(self) -> Call:
        return self._random.choice((BLOCK_NUMBER, LATEST_BLOCK, self._state_read(), self._state_read()))

    def _lookup(self, block: Json) -> Call:
        """A call for something in a block."""
        calls: list[Call] = [
            ("eth_getBlockByNumber", block["number"], False),
            ("eth_getBlockByHash", block["hash"], False),
            ("eth_getBlockReceipts", block["number"]),
        ]
        if block.get("transactions"):
            # Only the first few have logs.
            transaction = self._random.choice(block["transactions"][: self._random.choice((3, None))])
            calls += [("eth_getTransactionReceipt", transaction)] * 2
            calls.append(("eth_getTransactionByHash", transaction))
        return self._random.choice(calls)

    def _logs_of(self, block: Json) -> Call:
        """Only for a block that this client has seen, since a node may end a range at its head."""
        query = self._random.choice(FILTERS)
        if self._random.random() < 0.3:
            return ("eth_getLogs", {**query, "blockHash": block["hash"]})
        return _log_range(
            query, int(block["number"], 16) - self._random.randint(0, 2), int(block["number"], 16)
        )


def _log_range(query: Json, first: int, last: int) -> Call:
    return ("eth_getLogs", {**query, "fromBlock": hex(first), "toBlock": hex(last)})


class Wallet(Client):
    """Polls the head and balances, and follows links to what others have seen."""

    async def _step(self) -> None:
        choice = self._random.random()
        if choice < 0.25 and self._sightings:
            await self._call(*self._lookup(self._sightings[-1]))
        elif choice < 0.5:
            if block := await self._latest_block():
                await self._call(*self._lookup(block))
        else:
            await self._call(*self._head_read())
        await self._call(*self._head_read())


class Backend(Client):
    """Sends batches, and makes quorum reads."""

    async def _step(self) -> None:
        calls = [self._head_read() for _ in range(self._random.randint(2, 24))]
        if self._sightings and self._random.random() < 0.5:
            calls += [self._lookup(self._random.choice(self._sightings)) for _ in range(3)]
        await self._batch(calls)
        block = await self._latest_block()
        if block and self._random.random() < 0.5:
            pinned = self._random.choice((block["number"], {"blockHash": block["hash"]}))
            await self._batch([self._lookup(block), self._logs_of(block), self._state_read(pinned)])
        else:
            await self._call("eth_getStorageAt", CONTRACTS[0], "0x0", "latest")


class Indexer(Client):
    """Backfills old blocks, follows the head, and reads each block again once it is final."""

    _cursor = 0

    async def _step(self) -> None:
        await self._random.choice((self._backfill_logs, self._backfill_blocks, self._follow))()

    async def _backfill_logs(self) -> None:
        """Most ranges recur, and overlap with others."""
        query = self._random.choice(FILTERS)
        choice = self._random.random()
        first = self._random.choice(OLD_BLOCKS[::50])
        if choice < 0.05:
            await self._fetch_logs(RARE_FILTER, first, first + 600)
        elif choice < 0.25:
            first += self._random.randrange(50)
            await self._fetch_logs(query, first, first + self._random.randint(0, 30))
        else:
            await self._fetch_logs(query, first, first + self._random.choice((4, 20, 55)))

    async def _fetch_logs(self, query: Json, first: int, last: int) -> None:
        """Halve a range whose result may be capped."""
        logs = await self._call(*_log_range(query, first, last))
        if logs and len(logs) == LOG_CAP and first < last:
            middle = (first + last) // 2
            await self._fetch_logs(query, first, middle)
            await self._fetch_logs(query, middle + 1, last)

    async def _backfill_blocks(self) -> None:
        await self._read_blocks(self._random.sample(OLD_BLOCKS[::15], 3))

    async def _read_blocks(self, numbers: Sequence[int]) -> None:
        blocks = await self._batch([("eth_getBlockByNumber", hex(number), False) for number in numbers])
        calls = []
        for block in filter(None, blocks):
            calls += [self._lookup(block), self._state_read(block["number"])]
        if calls:
            await self._batch(calls)

    async def _follow(self) -> None:
        number = await self._call(*BLOCK_NUMBER)
        if number is None:
            return
        head = int(number, 16)
        first = min(max(self._cursor, head - 2 * FINALITY_DEPTH), head)
        self._cursor = head + 1
        query = FILTERS[self._number % len(FILTERS)]
        if self._random.random() < 0.2:
            await self._call("eth_getLogs", {**query, "fromBlock": hex(first), "toBlock": "latest"})
        else:
            await self._fetch_logs(query, first, head)
        final = head - FINALITY_DEPTH - self._random.randint(0, 12)
        if self._random.random() < 0.5:
            await self._fetch_logs(query, final - 8, self._random.choice((final, head)))
        elif self._random.random() < 0.5:
            await self._read_blocks([final])
        else:
            await self._call("eth_getBlockByNumber", hex(self._random.choice((final, head))), True)


class Subscriber(Client):
    """Subscribes to heads and logs, and reads each block as soon as it is announced."""

    def __init__(self, run: Run, number: int, sightings: deque[Json]) -> None:
        super().__init__(run, number, sightings, websocket=True)
        self._announced: asyncio.Queue[Json] = asyncio.Queue()

    async def _connect(self) -> None:
        stream = Stream(self.name, FILTERS[self._number % len(FILTERS)])
        heads = Stream(self.name, None)

        def notified(notification: Exchange) -> None:
            if "logIndex" in notification.result:
                stream.deliveries.append(notification)
            else:
                heads.deliveries.append(notification)
                self._announced.put_nowait(notification.result)

        await self._transport.connect(notified)
        for each, topic in ((heads, ["newHeads"]), (stream, ["logs", stream.query])):
            if not self._transport.is_connected or not await self._call("eth_subscribe", *topic):
                await self._transport.disconnect()
                return
            each.opened = self._run.now()
            self.streams.append(each)

    async def _step(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(0.5):
                header = await self._announced.get()
            self._sightings.append(header)
            calls = [self._head_read(), self._lookup(header), self._logs_of(header), self._head_read()]
            self._random.shuffle(calls)
            for call in calls:
                await self._call(*call)
        if self._transport.is_connected:
            for stream in self.streams[-2:]:
                stream.last_open = self._run.now()

    async def _pause(self, operations: int) -> None:
        """The chain sets the pace."""
        self._run.operations += operations


class Poller(Client):
    """Polls a log filter, and reads the state after each change."""

    _filter: str | None = None

    async def _install(self) -> Stream:
        query = FILTERS[self._number % len(FILTERS)]
        self._filter = await self._call("eth_newFilter", query)
        return Stream(self.name, query)

    async def _step(self) -> None:
        if self._filter is None:
            stream = await self._install()
            stream.opened = self._run.now()
            self.streams.append(stream)
            return
        (poll,) = await self._transport.send([("eth_getFilterChanges", self._filter)])
        if poll.error is not None:
            # The response may have been lost, with its logs.
            self._filter = None
            return
        self.streams[-1].deliveries.append(poll)
        self.streams[-1].last_open = poll.invoked
        if poll.result:
            await self._call(*self._head_read())


class BlockPoller(Poller):
    """Polls a block filter."""

    async def _install(self) -> Stream:
        self._filter = await self._call("eth_newBlockFilter")
        return Stream(self.name, None)


class Sender(Client):
    """Sends a transaction, looks it up at once, and polls for its receipt."""

    funding: dict[str, str] | None = None
    """`Chain.funding`, if the transactions are to depend on a block that the client has just seen."""
    _nonce = 0
    _unconfirmed: Transaction | None = None

    async def _step(self) -> None:
        if self._unconfirmed is None:
            await self._send()
        elif await self._call("eth_getTransactionReceipt", self._unconfirmed.hash):
            self._unconfirmed = None
            nonce_read = ("eth_getTransactionCount", ACCOUNTS[self._number], "latest")
            await self._call(*self._random.choice((self._state_read(), nonce_read)))
            await self._call(*self._head_read())

    async def _send(self) -> None:
        transaction = Transaction(ACCOUNTS[self._number], self._nonce)
        funded_by = await self._await_funds(transaction)
        (sent,) = await self._transport.send([("eth_sendRawTransaction", transaction.raw)])
        sent.funded_by = funded_by
        # After any other error it is sent again, because a gap in the nonces would block all later ones.
        if sent.error is None or "already known" in sent.error:
            self._nonce += 1
            self._unconfirmed = transaction
            await self._call("eth_getTransactionByHash", transaction.hash)
            await self._call("eth_getTransactionCount", transaction.sender, "pending")

    async def _await_funds(self, transaction: Transaction) -> str | None:
        """Look up the newest block that any client has seen. If it is found, make the transaction depend on it, and
        return its hash."""
        if self.funding is None or not self._sightings:
            return None
        self.funding.pop(transaction.hash, None)
        if block := await self._call("eth_getBlockByNumber", self._sightings[-1]["number"], False):
            self.funding[transaction.hash] = block["hash"]
        return self.funding.get(transaction.hash)


def all_clients(run: Run) -> list[Client]:
    sightings: deque[Json] = deque(maxlen=8)
    clients: list[Client] = []
    for role, over_http, over_websocket in ((Wallet, 7, 1), (Backend, 3, 1), (Indexer, 6, 1), (Sender, 2, 1)):
        for websocket in [False] * over_http + [True] * over_websocket:
            clients.append(role(run, len(clients), sightings, websocket=websocket))
    subscribers = [] if run.is_http_only else [Subscriber] * 3
    for role in (*subscribers, Poller, Poller, BlockPoller):
        clients.append(role(run, len(clients), sightings))
    return clients
