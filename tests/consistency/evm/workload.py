"""Joins the simulated EVM network, its faults and its clients."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial

from consistency.checks import Limits
from consistency.evm.clients import QUORUM_POLICY, Sender, all_clients
from consistency.evm.faults import all_faults
from consistency.evm.interpret import Interpreter
from consistency.evm.network import NODES, Network
from consistency.evm.node import Node, RpcError
from consistency.evm.transactions import Transaction
from consistency.evm.transport import Exchange
from consistency.history import Operation, Violation
from consistency.schedule import Fault
from consistency.workload import Pool, Run, Workload


class EvmWorkload(Workload):
    def __init__(self, run: Run, *, is_fork: bool = False, size: int = len(NODES)) -> None:
        super().__init__(run)
        self.fork = partial(EvmWorkload, is_fork=True)
        self.network = Network(run, is_fork=is_fork, names=(f"node-{each + 1}" for each in range(size)))
        self._clients = all_clients(run)
        self._interpreter = Interpreter(self.network.chain, run.truth)

    @asynccontextmanager
    async def nodes(self) -> AsyncIterator[Pool]:
        async with self.network.running():
            urls = {node.name: server.url for node, server in self.network.servers.items()}
            yield Pool("evm", urls, QUORUM_POLICY)

    def faults(self) -> Sequence[Fault]:
        return all_faults(self.network)

    def clients(self, url: str) -> Iterable[Coroutine[object, object, None]]:
        caps = {node.behaviour.max_logs for node in self.network.nodes}
        if len(caps) == 1:
            self._interpreter.shared_log_cap = caps.pop()
        for client in self._clients:
            client.marks_its_node = True
            client.on_failure = self._record_able_nodes
            if isinstance(client, Sender):
                client.funding = self.network.chain.funding
        return [client.work(url) for client in self._clients]

    def _record_able_nodes(self, exchange: Exchange) -> None:
        exchange.able_nodes = frozenset(node.name for node in able_nodes(self.network, exchange))

    def history(self) -> Sequence[Operation]:
        truth = self.run.truth
        nodes = self.network.nodes
        for at, number, name in sorted((*each, node.name) for node in nodes for each in node.wrong_responses):
            for block in self.network.chain.by_number[number]:
                truth.record_wrong_response(name, block.hash, at)
        for at, number, name in sorted((*each, node.name) for node in nodes for each in node.visits):
            truth.record_visit(self._clients[number].name, name, at)
        return [each for client in self._clients for each in self._interpreter.operations(client.exchanges)]

    def check(self, limits: Limits) -> Iterator[Violation]:
        for client in self._clients:
            yield from client.check_streams(self.network.chain, limits)


def able_nodes(network: Network, exchange: Exchange) -> Sequence[Node]:
    """The nodes that have a correct result for a call that has just failed, whether or not they are alive."""
    if exchange.method == "close":  # no call
        return []
    if exchange.method in {"connect", "eth_subscribe", "eth_newFilter", "eth_newBlockFilter"}:
        return network.nodes
    if exchange.method == "eth_sendRawTransaction":
        name = Transaction.parse(exchange.params[0]).hash
        _, accepted = network.run.truth.writes.get(name, ("", math.inf))
        return [] if accepted < exchange.invoked else network.nodes
    if exchange.method == "eth_getFilterChanges":
        # If the gateway has kept the filter itself, any node would have done.
        return [node for node in network.nodes if node.has_filter(exchange.params[0])] or network.nodes
    results = {}
    for node in network.nodes:
        with suppress(RpcError):
            results[node] = node.dry_run(exchange.method, exchange.params)
    # Null is a result only if no node has more.
    return [node for node, result in results.items() if result is not None] or list(results)
