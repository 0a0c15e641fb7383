"""What the checker makes of hand-made EVM responses and log streams."""

from __future__ import annotations

from typing import Any

import pytest
from eth_utils import keccak

from consistency.checks import Limits
from consistency.evm.chain import ACCOUNTS, Block, Chain, Json, Transaction, View, provisional_hash
from consistency.evm.interpret import Interpreter
from consistency.evm.streams import Stream, check_stream
from consistency.evm.transport import Exchange
from consistency.history import Guarantee, Operation, Read
from consistency.truth import Truth

BALANCE = ("eth_getBalance", ACCOUNTS[0])


class World:
    """Blocks 1 to 3 appear at those seconds, and `rival` replaces block 3 at second 4. Each has two logs or more."""

    def __init__(self) -> None:
        self.chain = Chain(seed=1)
        self.truth = Truth()
        self.blocks = [self._publish(self.chain.genesis(0))]
        self.blocks += [self._mine(self.chain.views[-1]) for _ in range(3)]
        self.rival = self._mine(self.chain.views[-1].truncated(2))

    def _mine(self, view: View) -> Block:
        sent = [Transaction(account, len(self.chain.views)) for account in ACCOUNTS[:2]]
        return self._publish(self.chain.extend(view, 0, sent))

    def _publish(self, view: View) -> Block:
        self.truth.add_block(view.head.hash, view.head.number, view.head.parent and view.head.parent.hash)
        self.truth.move_node(
            "node", self.truth.announce(view.head.hash, len(self.chain.views)), len(self.chain.views)
        )
        self.chain.views.append(view)
        return view.head

    def interpret(self, method: str, *params: Any, result: Any, cap: int | None = None) -> Operation:
        (operation,) = Interpreter(self.chain, self.truth, cap).operations([exchange(method, params, result)])
        return operation

    def stream_rules(self, logs: list[Json], opened: float = 0.5, last_open: float = 5) -> list[str]:
        deliveries = [exchange("eth_subscription", (), log) for log in logs]
        stream = Stream("alice", {}, opened, last_open, deliveries)
        return [violation.rule for violation in check_stream(stream, self.chain, self.truth, Limits())]


def exchange(method: str, params: Any, result: Any) -> Exchange:
    return Exchange("alice", method, params, invoked=5, completed=5, via="http", result=result)


def logs_of(*blocks: Block) -> list[Json]:
    return [log for block in blocks for log in block.logs]


@pytest.fixture
def world() -> World:
    return World()


def test_a_bloom_has_the_bits_that_the_yellow_paper_gives_its_entries(world: World) -> None:
    bloom = bytearray(256)
    for log in world.blocks[1].logs:
        for entry in (log["address"], *log["topics"]):
            hashed = keccak(hexstr=entry)
            for high, low in (hashed[0:2], hashed[2:4], hashed[4:6]):
                bloom[255 - ((high & 7) << 5 | low >> 3)] |= 1 << (low & 7)
    assert world.blocks[1].header["logsBloom"] == "0x" + bloom.hex()


def test_state_reveals_its_block(world: World) -> None:
    value = hex(int(world.rival.state(BALANCE), 16))
    for name, read in (
        ("latest", Read.HEAD),
        ("0x3", Read.CANONICAL),
        ({"blockHash": world.rival.hash}, Read.KNOWN),
    ):
        operation = world.interpret(*BALANCE, name, result=value)
        assert (operation.block, operation.read, operation.defect) == (world.rival.hash, read, None)


def test_the_state_of_another_block_or_key_is_a_defect_of_the_requested_block(world: World) -> None:
    for value in (world.rival.state(BALANCE), world.blocks[1].state("another key")):
        defect = world.interpret(*BALANCE, "0x1", result=value).defect
        assert (defect.guarantee, defect.block) == (Guarantee.VALID, world.blocks[1].hash)


def test_a_block_of_a_fork_or_with_changed_content_is_a_defect(world: World) -> None:
    document = world.blocks[1].document()
    assert world.interpret("eth_getBlockByNumber", "0x1", False, result=document).defect is None
    for result in ({**document, "hash": "0x" + "12" * 32}, {**document, "transactions": []}, "0x1"):
        assert world.interpret("eth_getBlockByNumber", "0x1", False, result=result).defect is not None


def test_null_or_a_preconfirmed_receipt_shows_no_block_and_lacks_the_real_one(world: World) -> None:
    transaction = world.rival.transactions[0]
    for result in (None, {"blockNumber": "0x3", "blockHash": provisional_hash(3)}):
        operation = world.interpret("eth_getTransactionReceipt", transaction, result=result)
        assert (operation.block, operation.missing, operation.defect) == (None, world.rival.hash, None)


def test_a_range_may_be_that_of_either_branch(world: World) -> None:
    for last in (world.blocks[3], world.rival):
        query = {"fromBlock": "0x2", "toBlock": "0x3"}
        operation = world.interpret("eth_getLogs", query, result=logs_of(world.blocks[2], last))
        assert (operation.block, operation.defect) == (last.hash, None)


def test_a_range_with_missing_repeated_or_mixed_logs_is_incomplete(world: World) -> None:
    _, first, second, third = world.blocks
    query = {"fromBlock": "0x1", "toBlock": "0x3"}
    for logs in (
        logs_of(first, second),
        logs_of(first, third),
        logs_of(first, second, third)[1:],
        logs_of(first, second, second, third),
        logs_of(second, first, third),
        logs_of(first, second, third, world.rival),
    ):
        assert world.interpret("eth_getLogs", query, result=logs).defect.guarantee is Guarantee.COMPLETE


def test_a_capped_range_is_right_only_if_all_nodes_have_that_cap(world: World) -> None:
    query = {"fromBlock": "0x1", "toBlock": "0x2"}
    logs = logs_of(*world.blocks[1:3])
    assert world.interpret("eth_getLogs", query, result=logs[:3], cap=3).defect is None
    assert world.interpret("eth_getLogs", query, result=logs[:2], cap=3).defect is not None


def test_a_lookup_or_nonce_without_the_clients_transaction_lacks_its_write(world: World) -> None:
    sent = Transaction(ACCOUNTS[5], 7)
    exchanges = [
        exchange("eth_sendRawTransaction", [sent.raw], sent.hash),
        exchange("eth_getTransactionByHash", [sent.hash], None),
        exchange("eth_getTransactionCount", [sent.sender, "pending"], "0x7"),
        exchange("eth_getTransactionCount", [sent.sender, "pending"], "0x8"),
    ]
    operations = Interpreter(world.chain, world.truth).operations(exchanges)
    assert [operation.missing_write for operation in operations] == [None, sent.hash, sent.hash, None]


def test_a_stream_must_remove_an_orphans_logs_before_it_sends_the_new_ones(world: World) -> None:
    before = logs_of(*world.blocks)
    removed = [{**log, "removed": True} for log in world.blocks[3].logs]
    assert world.stream_rules(before + removed + world.rival.logs) == []
    assert world.stream_rules(before + world.rival.logs) == ["stream keeps an orphaned or later log"]


def test_a_stream_must_not_skip_or_repeat_a_log(world: World) -> None:
    logs = logs_of(*world.blocks)
    assert world.stream_rules(logs[:1] + logs[2:]) == ["stream skips a log"]
    assert world.stream_rules(logs + logs[-1:]) == ["stream repeats a log"]


def test_a_stream_starts_with_the_first_block_after_its_acknowledgement(world: World) -> None:
    assert world.stream_rules(logs_of(*world.blocks[2:]), opened=1.5) == []
    assert world.stream_rules(logs_of(*world.blocks[2:]), opened=0.5) == ["stream skips a log"]


def test_an_open_stream_must_not_fall_silent(world: World) -> None:
    assert world.stream_rules(world.blocks[1].logs, last_open=5) == []
    assert world.stream_rules(world.blocks[1].logs, last_open=60) == ["stream is silent"]


def test_a_stream_is_not_silent_about_a_log_that_it_has_removed_since_it_was_last_checked(
    world: World,
) -> None:
    removed = [{**log, "removed": True} for log in world.blocks[3].logs]
    deliveries = [exchange("eth_subscription", (), log) for log in logs_of(*world.blocks) + removed]
    stream = Stream("alice", {}, opened=0.5, last_open=3.5, deliveries=deliveries)
    assert list(check_stream(stream, world.chain, world.truth, Limits(stream_delay=0))) == []
