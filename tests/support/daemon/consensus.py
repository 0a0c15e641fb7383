"""A pool of the lab's EVM nodes whose rounds of checks run in simulated time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any, TypeVar

import msgspec

from nodegate.health.consensus.pool import PoolState
from nodegate.health.consensus.schedule import Candidate
from nodegate.kinds.adapter import Conversation
from nodegate.lab.chain import Chain
from nodegate.lab.evm.habits import Habit
from nodegate.lab.evm.node import EvmNode
from nodegate.lab.faults import fault
from nodegate.model import (
    Answer,
    Consensus,
    Instant,
    Node,
    PoolView,
    Reading,
    Seconds,
)
from nodegate.model.trust import Trust
from support.daemon.links import DirectLink, checked_pool, finish, reconcile

Result = TypeVar("Result")
START = Instant(1_800_000_000.0)
PROBE_INTERVAL = 2.0


class Pool:
    """Nodes `n0`, `n1`, … on one chain, which are probed and compared as by the daemon."""

    with_clients: frozenset[str] = frozenset()

    def __init__(self, size: int = 3, block_time: float = 2.0, tick: float = 0.25) -> None:
        self.now = START
        self.block_time = block_time
        self.tick = tick
        self.chain = Chain(seed="test", now=START, step=block_time)
        self.lab = {f"n{n}": EvmNode(self.chain, name=f"n{n}", delay=Seconds(0.0)) for n in range(size)}
        self.nodes = {name: Node(id=name, url=f"http://{name}", kind="evm") for name in self.lab}
        link = DirectLink(
            lambda: self.now, lambda name, start: self.ask(self.nodes[name], start(self.nodes[name]))
        )
        self.checked = checked_pool("evm", link, finality_depth=10)
        self.calls: Counter[str] = Counter()
        self.ever_ejected: set[str] = set()
        self.silent: set[str] = set()
        self._methods: dict[str, Callable[[str, list[Any]], object]] = {}
        self._probed: dict[str, tuple[float, Reading]] = {}
        self._block_at: float = START

    @property
    def state(self) -> PoolState:
        return self.checked.state

    @property
    def consensus(self) -> Consensus:
        return self.state.consensus(self._candidates())

    @property
    def ejected(self) -> frozenset[str]:
        return self.state.disputes.ejected

    def fault(self, kind: str | None, *names: str) -> None:
        for name in names:
            self.lab[name].set_fault(None if kind is None else fault(kind), self.now)

    def override(self, method: str, change: Callable[[Any], Any], *names: str) -> None:
        """Change the results of a method on these nodes."""
        for name in names:
            overrides = {
                **self.lab[name].habit.overrides,
                method: lambda usual, _: {"result": change(usual["result"])},
            }
            self.lab[name].habit = Habit("test", overrides)

    def replace_method(self, method: str, result: Callable[[str, list[Any]], object]) -> None:
        """On all nodes, compute a method's result from the node's name and the parameters."""
        self._methods[method] = result

    def usual_result(self, name: str, method: str, params: list[Any]) -> Any:
        return self.lab[name]._call({"id": 1, "method": method, "params": params}, self.now)["result"]

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> float:
        """Let time pass until the condition holds; return the seconds that passed."""
        began = self.now
        while self.now - began < seconds and not until():
            self.now = Instant(self.now + self.tick)
            while self.now - self._block_at >= self.block_time:
                self._block_at += self.block_time
                self.chain.extend(Instant(self._block_at))
            self._round()
        return self.now - began

    def _candidates(self) -> list[Candidate]:
        for index, (name, node) in enumerate(self.lab.items()):
            if name not in self._probed or self.now >= self._probed[name][0]:
                height = node.height(self.now)
                reading = Reading(
                    height=height, hashes=tuple(node.hash_of(height - n, self.now) for n in (0, 1))
                )
                phase = 0.0 if name in self._probed else index * 0.7 % PROBE_INTERVAL
                self._probed[name] = self.now + PROBE_INTERVAL - phase, reading
        readings = {name: each for name, (_, each) in self._probed.items() if name not in self.silent}
        return [
            Candidate(self.nodes[name], each, each.height or 0, name in self.with_clients)
            for name, each in readings.items()
        ]

    def _round(self) -> None:
        view = PoolView(
            pool="main", chain="1337", step=Seconds(self.block_time), trust=Trust.of(self.nodes.values())
        )
        reconcile(self.checked, self._candidates(), view)
        self.checked.nodes = list(self.nodes.values())
        if planned := self.checked.next_round(self.now):
            finish(self.checked.run_round(planned))
        self.ever_ejected |= self.ejected

    def ask(self, node: Node, conversation: Conversation[Result]) -> Result:
        def respond(call: dict[str, Any]) -> dict[str, Any]:
            self.calls[node.id] += 1
            if (method := self._methods.get(call["method"])) is not None:
                return {"id": call["id"], "result": method(node.id, call["params"])}
            return self.lab[node.id]._call(call, self.now)

        return converse(conversation, respond)


def converse(conversation: Conversation[Result], respond: Callable[[Any], object]) -> Result:
    """Run a conversation with a node that responds to each JSON-RPC call in this way."""

    def answer(body: bytes) -> Answer:
        calls = msgspec.json.decode(body)
        document = list(map(respond, calls)) if isinstance(calls, list) else respond(calls)
        return Answer(status=200, body=msgspec.json.encode(document), duration=Seconds(0.0))

    try:
        requests = next(conversation)
        while True:
            requests = conversation.send(tuple(answer(each.body) for each in requests))
    except StopIteration as stop:
        result: Result = stop.value
        return result
