"""The simulated EVM network with a lying owner, and clients that also call for what does not exist."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any

from aiohttp import web

from consistency.checks import Limits
from consistency.evm.chain import CONTRACTS, Block, Json, View, digest
from consistency.evm.clients import Client, all_clients
from consistency.evm.faults import OLD_BLOCKS
from consistency.evm.hashing import HashedBlock
from consistency.evm.interpret import Interpreter
from consistency.evm.network import Network
from consistency.evm.node import REVERTING, Node
from consistency.evm.server import NodeServer
from consistency.evm.transport import Exchange
from consistency.evm.workload import able_nodes
from consistency.history import Operation, Violation
from consistency.volunteers.evm_lies import forge_call, forge_document, forge_logs
from consistency.volunteers.plan import LIAR, Lie, Plan
from consistency.volunteers.workload import Caller, Calls, caller_of
from consistency.workload import Pool, Run

LAG_LIMIT = 8
REORG_CHANCE = 0.15
"""Per second."""

_HEADERS: ContextVar[Mapping[str, str]] = ContextVar("headers")


class VolunteerNetwork(Network):
    """The liar gets each block first. When it lies, it responds from `false_node`, which may be on a branch of its own."""

    def __init__(self, run: Run, plan: Plan, calls: Calls) -> None:
        names = [each.name for each in plan.members]
        super().__init__(run, names=names, block_type=HashedBlock if plan.has_real_hashes else Block)
        self.chain.has_small_blocks = True
        self.plan = plan
        self.calls = calls
        self.false_node = Node(LIAR, self.chain, run.now, self._broadcast)
        self._fork: View | None = None
        for node in self.nodes:
            if node.name in plan.nodes_of(LIAR):
                self.lag[node] = 0.0
            elif Lie.CLAIMS in plan.lies:
                node.behaviour.first_block = OLD_BLOCKS.start // 2

    def _create_server(self, node: Node) -> NodeServer:
        return VolunteerServer(node, self)

    def _publish(self, view: View, recipients: Iterable[Node]) -> None:
        super()._publish(view, recipients)
        self.false_node.adopt(self._false_view(view) if self.run.clients_running.is_set() else view)

    def _false_view(self, view: View) -> View:
        height = view.head.number + self.plan.lead(LAG_LIMIT)
        if Lie.FORK not in self.plan.lies:
            return self._grow_fork(view.truncated(view.head.number), height)
        self._fork = self._grow_fork(self._fork or view.truncated(view.head.number - 2), height)
        return self._fork


class VolunteerServer(NodeServer):
    def __init__(self, node: Node, network: VolunteerNetwork) -> None:
        super().__init__(node, network.run.random(node.name))
        self._network = network
        self._calls = network.calls
        self._lies = network.plan.lies

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        _HEADERS.set(request.headers)
        return await super()._handle(request)

    def _call(self, method: str, params: Sequence[Any]) -> Any:
        headers = _HEADERS.get()
        self._calls.record(self.node.name, headers, f"{method} {params}")
        has_session = "Filter" in method or method in {"eth_sendRawTransaction", "eth_unsubscribe"}
        if has_session or not self._calls.should_lie(self.node.name, caller_of(headers)):
            return self.node.call(method, params)
        return forge_call(self._network.false_node, method, params, self._lies)

    def _subscribe(self, query: Json | None, notify: Callable[[str, Json], None]) -> str:
        def deliver(name: str, event: Json) -> None:
            if not self._calls.should_lie(self.node.name, Caller.TRACKING):
                notify(name, event)
            elif query is None:
                notify(name, forge_document(self._network.false_node.view.head.header, self._lies))
            else:
                for log in forge_logs([event], query, self._lies):
                    notify(name, log)

        return super()._subscribe(query, deliver)


class Shop(Client):
    """Waits for payments that were never made, and tries a call that reverts."""

    async def _step(self) -> None:
        unknown = digest("unknown", self._random.randrange(4))
        calls = (
            ("eth_getTransactionReceipt", unknown),
            ("eth_getTransactionByHash", unknown),
            ("eth_getBlockByHash", unknown, False),
            ("eth_call", {"to": CONTRACTS[0], "data": REVERTING}, "latest"),
        )
        await self._call(*self._random.choice(calls))
        await self._call("eth_getBalance", "0x" + self._random.randbytes(20).hex(), "latest")


class EvmVolunteers:
    def __init__(self, run: Run, plan: Plan) -> None:
        self.calls = Calls(run, plan)
        self.hosts: dict[str, int] = {}
        self._run = run
        self._network = VolunteerNetwork(run, plan, self.calls)
        self._nodes = {node.name: node for node in self._network.nodes}
        clients = all_clients(run)
        clients += [Shop(run, len(clients) + index, deque()) for index in range(8)]
        self._clients = {client.name: client for client in clients}

    @asynccontextmanager
    async def nodes(self) -> AsyncIterator[Pool]:
        async with self._network.running():
            yield Pool("evm", {node.name: server.url for node, server in self._network.servers.items()})

    def tasks(self, url: str, hosts: Iterator[int]) -> Iterator[Coroutine[object, object, None]]:
        for client in self._clients.values():
            client.host = self.hosts[client.name] = next(hosts)
            client.on_failure = self._record_able_nodes
            yield client.work(url)
        yield self._reorganise()

    async def _reorganise(self) -> None:
        random = self._run.random("reorgs")
        while not self._run.is_finished:
            await asyncio.sleep(1.0)
            if random.random() < REORG_CHANCE:
                self._network.reorg(depth=random.choice((1, 1, 2)), growth=random.choice((0, 1)))

    def _record_able_nodes(self, exchange: Exchange) -> None:
        if exchange.method != "close":
            able = frozenset(node.name for node in able_nodes(self._network, exchange))
            exchange.able_nodes = able - self._network.plan.nodes_of(LIAR)

    async def kill(self, node: str) -> None:
        await self._network.servers[self._nodes[node]].kill()

    async def stall(self, node: str) -> None:
        self._network.stalled.add(self._nodes[node])

    def history(self) -> Sequence[Operation]:
        interpreter = Interpreter(self._network.chain, self._run.truth)
        return [
            each for client in self._clients.values() for each in interpreter.operations(client.exchanges)
        ]

    def check_streams(self, client: str, limits: Limits) -> Iterable[Violation]:
        return self._clients[client].check_streams(self._network.chain, limits)
