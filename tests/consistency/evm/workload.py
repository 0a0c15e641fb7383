"""Joins the simulated EVM network, its faults and its clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

from consistency.checks import Limits
from consistency.evm.clients import QUORUM_POLICY, all_clients
from consistency.evm.faults import all_faults
from consistency.evm.interpret import Interpreter
from consistency.evm.network import Network
from consistency.evm.streams import check_stream
from consistency.history import Operation, Violation
from consistency.schedule import Fault
from consistency.workload import Pool, Run, Workload


class EvmWorkload(Workload):
    def __init__(self, run: Run, *, is_fork: bool = False) -> None:
        super().__init__(run)
        self.fork = partial(EvmWorkload, is_fork=True)
        self.network = Network(run, is_fork=is_fork)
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
        return [client.work(url) for client in self._clients]

    def history(self) -> Sequence[Operation]:
        for at, number in sorted(each for node in self.network.nodes for each in node.wrong_responses):
            for block in self.network.chain.by_number[number]:
                self.run.truth.record_wrong_response(block.hash, at)
        return [each for client in self._clients for each in self._interpreter.operations(client.exchanges)]

    def check(self, limits: Limits) -> Iterator[Violation]:
        for client in self._clients:
            for stream in client.streams:
                yield from check_stream(stream, self.network.chain, self.run.truth, limits)
