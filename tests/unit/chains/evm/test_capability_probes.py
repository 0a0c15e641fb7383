"""The probes for log retention and the block parameter, against nodes that hide their limits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.health.consensus.schedule import Candidate
from nodegate.model import (
    BlockParameter,
    Consensus,
    Instant,
    LogAbsence,
    Node,
    PoolView,
    Provider,
    Reading,
)
from support.daemon.consensus import converse
from support.daemon.links import DirectLink, checked_pool, reconcile, run_due_tests

TOKEN = "0x" + "aa" * 20
HEAD = 1_000_000


@dataclass
class Chain:
    """Every `spacing`th block from `first_log` on has a transaction with a log."""

    head: int = HEAD
    first_log: int = 1
    spacing: int = 1
    has_blooms: bool = True

    def has_log(self, height: int) -> bool:
        return self.first_log <= height <= self.head and height % self.spacing == 0


@dataclass
class Simulated:
    """A node that has logs from `first_log` on, or for the last `kept_logs` blocks. For blocks that are `kept_state` or
    more below the head, it returns the latest balance."""

    chain: Chain
    first_log: int = 0
    kept_logs: int = 2**60
    kept_state: int = 2**60
    has_receipts: bool = False
    provider: Provider | None = None
    calls: int = 0

    @property
    def limit(self) -> int:
        return max(self.first_log, self.chain.head - self.kept_logs)

    def respond(self, call: dict[str, Any]) -> dict[str, Any]:
        self.calls += 1
        return {"id": call["id"], "result": getattr(self, call["method"])(*call["params"])}

    def _height(self, name: str) -> int:
        return self.chain.head if name == "latest" else int(name, 16)

    def _logs(self, height: int) -> list[dict[str, str]]:
        log = {"address": TOKEN, "blockNumber": hex(height), "blockHash": f"0x{height:064x}"}
        return [log] if self.chain.has_log(height) else []

    def eth_getBlockByNumber(self, name: str, full: bool) -> object:
        height = self._height(name)
        has_log = self.chain.has_log(height)
        return {
            "number": hex(height),
            "hash": f"0x{height:064x}",
            "logsBloom": f"0x{has_log and self.chain.has_blooms:0512x}",
            "transactions": [f"0x{height:064x}"] if has_log else [],
        }

    def eth_getLogs(self, query: dict[str, str]) -> object:
        heights = range(max(self.limit, int(query["fromBlock"], 16)), int(query["toBlock"], 16) + 1)
        return [log for height in heights for log in self._logs(height)]

    def eth_getTransactionReceipt(self, transaction: str) -> object:
        return {"logs": self._logs(int(transaction, 16))} if self.has_receipts else None

    def eth_getBalance(self, account: str, name: str) -> str:
        height = self._height(name)
        return hex(height if self.chain.head - height < self.kept_state else self.chain.head)


@dataclass
class Pool:
    """Probes its nodes as the daemon does. The chain has one block a second."""

    chain: Chain
    nodes: dict[str, Simulated]
    now: Instant = Instant(0.0)  # noqa: RUF009

    def __post_init__(self) -> None:
        self.checked = checked_pool("evm", DirectLink(lambda: self.now, self._converse), recent_state=128)

    def reconcile(self) -> Consensus:
        candidates = [Candidate(self._declared(name), Reading(), self.chain.head) for name in self.nodes]
        return reconcile(self.checked, candidates, PoolView(pool="main", height=self.chain.head))

    @property
    def first_logs(self) -> Mapping[str, int]:
        return self.reconcile().first_logs

    def run(self, seconds: int, tick: int = 1) -> None:
        for _ in range(seconds // tick):
            self.now = Instant(self.now + tick)
            self.chain.head += tick
            self.reconcile()
            run_due_tests(self.checked)

    def _declared(self, name: str) -> Node:
        return Node(id=name, url="http://a", kind="evm", provider=self.nodes[name].provider)

    def _converse(self, name: str, start: Callable[[Node], Any]) -> Any:
        found = converse(start(self._declared(name)), self.nodes[name].respond)
        assert found is not LogAbsence.FAILED
        return found


def pool_of(chain: Chain | None = None, **nodes: dict[str, Any]) -> Pool:
    chain = chain or Chain()
    return Pool(chain, {name: Simulated(chain, **fields) for name, fields in nodes.items()})


@settings(max_examples=30, deadline=None)
@given(limit=st.integers(2, HEAD - 10), has_blooms=st.booleans())
def test_a_nodes_own_blooms_or_receipts_reveal_its_exact_limit(limit: int, has_blooms: bool) -> None:
    pool = pool_of(Chain(has_blooms=has_blooms), a={"first_log": limit, "has_receipts": not has_blooms})
    pool.run(1)
    assert pool.first_logs["a"] >= limit
    pool.run(10)
    assert pool.first_logs == {"a": limit}


@settings(max_examples=30, deadline=None)
@given(first_log=st.integers(1, 2 * HEAD), spacing=st.sampled_from([1, 7, 5000]))
def test_blocks_without_logs_are_not_a_gap(first_log: int, spacing: int) -> None:
    pool = pool_of(Chain(first_log=first_log, spacing=spacing), a={}, b={})
    pool.run(12)
    assert pool.first_logs == {"a": 0, "b": 0}


@pytest.mark.parametrize("order", ["abc", "cab"])
def test_one_complete_node_reveals_the_limit_of_a_majority_without_blooms_and_receipts(order: str) -> None:
    limits = {"a": 5000, "b": 5000, "c": 0}
    pool = pool_of(Chain(has_blooms=False), **{name: {"first_log": limits[name]} for name in order})
    pool.run(30)
    assert pool.first_logs == limits


def test_a_limit_that_moves_is_never_underestimated() -> None:
    pool = pool_of(a={"kept_logs": 5000})
    for _ in range(60):
        pool.run(1)
        assert 0 <= pool.first_logs["a"] - pool.nodes["a"].limit <= 32


def test_a_node_that_loses_its_old_logs_and_gets_them_back_is_noticed_both_times() -> None:
    pool = pool_of(a={})
    pool.run(5)
    pool.nodes["a"].first_log = 5000
    pool.run(9)
    assert 5000 <= pool.first_logs["a"] <= 5050
    pool.nodes["a"].first_log = 0
    pool.run(9)
    assert pool.first_logs == {"a": 0}


def test_further_nodes_need_no_search_of_their_own() -> None:
    pool = pool_of(Chain(first_log=50_000), a={}, b={})
    pool.run(2)
    assert pool.first_logs == {"a": 0, "b": 0}
    assert pool.nodes["b"].calls <= 10 < pool.nodes["a"].calls


@pytest.mark.parametrize("quota", [300, 100_000])
def test_probes_take_at_most_half_a_percent_of_a_quota(quota: int) -> None:
    pool = pool_of(a={"kept_logs": 5000, "provider": Provider(requests_per_day=quota)})
    pool.run(86_400, tick=60)
    assert pool.nodes["a"].calls <= quota / 200


def test_a_declared_limit_replaces_the_search() -> None:
    node = Node(id="a", url="http://a", kind="evm", options={"first_receipt": 700})
    members = [Candidate(node, Reading(first_receipt=700), HEAD)]
    pool = pool_of(a={})
    pool.nodes["a"].eth_getLogs = lambda _: pytest.fail("the probe has searched for logs")
    view = PoolView(pool="main", height=HEAD)
    reconcile(pool.checked, members, view)
    run_due_tests(pool.checked)
    assert reconcile(pool.checked, members, view).first_logs == {"a": 700}


def test_nodes_that_return_the_latest_state_are_found_in_two_probes() -> None:
    pool = pool_of(archive={}, old={"kept_state": 128}, never={"kept_state": 0})
    pool.run(2)
    assert "never" not in pool.reconcile().block_parameter
    pool.run(5)
    assert pool.reconcile().block_parameter == {
        "archive": BlockParameter.HONOURED,
        "old": BlockParameter.RECENT_ONLY,
        "never": BlockParameter.IGNORED,
    }
    pool.nodes["never"] = replace(pool.nodes["never"], kept_state=2**60)
    pool.run(9)
    assert pool.reconcile().block_parameter["never"] is BlockParameter.HONOURED


@pytest.mark.parametrize("balance", ["0x0", "0x5"])
def test_a_constant_balance_does_not_indicate_an_ignored_block_parameter(balance: str) -> None:
    pool = pool_of(a={})
    pool.nodes["a"].eth_getBalance = lambda account, name: balance  # type: ignore[method-assign]
    pool.run(20)
    assert pool.reconcile().block_parameter == {"a": BlockParameter.HONOURED}
