"""What the checker makes of hand-made EVM responses and log streams."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from eth_utils import keccak

from consistency.checks import Limits, check_reads
from consistency.evm.chain import Block, Chain, Json, View, provisional_hash
from consistency.evm.heads import check_heads
from consistency.evm.interpret import Interpreter
from consistency.evm.node import UNFUNDED
from consistency.evm.streams import Stream, check_stream
from consistency.evm.transactions import ACCOUNTS, Transaction
from consistency.evm.transport import Exchange
from consistency.history import Guarantee, Harm, Operation, Read
from consistency.truth import Truth

BALANCE = ("eth_getBalance", ACCOUNTS[0])


class World:
    """Blocks 1 to 3 appear at those seconds, and `rival` replaces block 3 at second 4. Each has two logs or more."""

    def __init__(self) -> None:
        self.chain = Chain(seed=1)
        self.truth = Truth()
        self.blocks = [self.publish(self.chain.genesis(0))]
        self.blocks += [self.mine(self.chain.views[-1]) for _ in range(3)]
        self.rival = self.mine(self.chain.views[-1].truncated(2))

    def mine(self, view: View) -> Block:
        sent = [Transaction(account, len(self.chain.views)) for account in ACCOUNTS[:2]]
        return self.publish(self.chain.extend(view, 0, sent))

    def publish(self, view: View) -> Block:
        self.truth.add_block(view.head.hash, view.head.number, view.head.parent and view.head.parent.hash)
        self.truth.move_node(
            "node", self.truth.announce(view.head.hash, len(self.chain.views)), len(self.chain.views)
        )
        self.chain.views.append(view)
        return view.head

    def interpret(self, method: str, *params: Any, result: Any, cap: int | None = None) -> Operation:
        (operation,) = Interpreter(self.chain, self.truth, cap).operations([exchange(method, params, result)])
        return operation

    def broken_after(self, seen: Block, method: str, *params: Any, result: Any) -> list[Guarantee]:
        """What a result violates if its client has seen this block."""
        shown = exchange("eth_getBlockByHash", (seen.hash, False), seen.document())
        exchanges = [
            replace(shown, completed=8),
            replace(exchange(method, params, result), invoked=9, completed=9),
        ]
        history = Interpreter(self.chain, self.truth).operations(exchanges)
        return [violation.guarantee for violation in check_reads(history, self.truth, Limits())]

    def stream_rules(self, logs: list[Json], opened: float = 0.5, last_open: float = 5) -> list[str]:
        deliveries = [exchange("eth_subscription", (), log) for log in logs]
        stream = Stream("alice", {}, opened, last_open, deliveries)
        return [violation.rule for violation in check_stream(stream, self.chain, self.truth, Limits())]


def exchange(method: str, params: Any, result: Any) -> Exchange:
    return Exchange("alice", method, params, invoked=5, completed=5, via="http", result=result)


def logs_of(*blocks: Block) -> list[Json]:
    return [log for block in blocks for log in block.logs]


@pytest.mark.parametrize(
    ("seen", "relay_death", "expected"),
    [(2, None, [Guarantee.MONOTONIC]), (1, None, []), (2, 8.5, [Harm.AVOIDABLE_ERROR])],
)
def test_a_transaction_must_not_be_rejected_for_lack_of_a_block_that_its_client_has_seen(
    world: World, seen: int, relay_death: float | None, expected: list[Guarantee | Harm]
) -> None:
    world.truth.relay_deaths += filter(None, [relay_death])
    block = world.blocks[seen]
    shown = exchange("eth_getBlockByHash", (block.hash, False), block.document())
    sent = exchange("eth_sendRawTransaction", (Transaction(ACCOUNTS[5], 0).raw,), None)
    rejected = replace(sent, invoked=9, completed=9, error=UNFUNDED, funded_by=world.blocks[2].hash)
    history = Interpreter(world.chain, world.truth).operations([shown, rejected])
    assert [each.guarantee for each in check_reads(history, world.truth, Limits())] == expected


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
    for result in (
        None,
        {"transactionHash": transaction, "blockNumber": "0x3", "blockHash": provisional_hash(3)},
    ):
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
    sent = Transaction(ACCOUNTS[5], 0)
    world.truth.writes[sent.hash] = ("node", 5)
    exchanges = [
        exchange("eth_sendRawTransaction", [sent.raw], sent.hash),
        exchange("eth_getTransactionByHash", [sent.hash], None),
        exchange("eth_getTransactionCount", [sent.sender, "pending"], "0x0"),
        exchange("eth_getTransactionCount", [sent.sender, "pending"], "0x1"),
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


def test_logs_up_to_latest_must_reach_the_block_that_the_client_has_seen(world: World) -> None:
    call = ("eth_getLogs", {"fromBlock": "0x2", "toBlock": "latest"})
    assert world.broken_after(world.blocks[1], *call, result=[]) == []
    assert world.broken_after(world.blocks[2], *call, result=[]) == [Guarantee.COMPLETE]
    assert world.broken_after(world.blocks[2], *call, result=world.blocks[2].logs) == []
    assert world.broken_after(world.blocks[3], *call, result=world.blocks[2].logs) == [Guarantee.COMPLETE]


def test_a_range_may_be_cut_short_by_a_rewind_only_until_the_client_sees_the_new_block(world: World) -> None:
    world.publish(world.chain.views[-1].truncated(2))
    regrown = world.mine(world.chain.views[-1])
    call = ("eth_getLogs", {"fromBlock": "0x3", "toBlock": "0x3"})
    assert world.broken_after(world.rival, *call, result=[]) == []
    assert world.broken_after(regrown, *call, result=[]) == [Guarantee.COMPLETE]


def test_an_empty_list_of_receipts_needs_an_empty_block(world: World) -> None:
    assert world.broken_after(world.rival, "eth_getBlockReceipts", "0x0", result=[]) == []
    assert world.broken_after(world.rival, "eth_getBlockReceipts", "0x3", result=[]) == [Guarantee.VALID]


@pytest.mark.parametrize(
    ("tag", "nonce", "expected"),
    [
        ("pending", 6, []),
        ("pending", 7, [Guarantee.VALID]),
        ("latest", 2, [Guarantee.MONOTONIC]),
        ("latest", 3, []),
        ("latest", 5, []),
        ("latest", 6, [Guarantee.VALID]),
    ],
)
def test_a_nonce_counts_the_seen_blocks_and_no_more_than_exists(
    world: World, tag: str, nonce: int, expected: list[Guarantee]
) -> None:
    for sent in range(6):
        world.truth.writes[Transaction(ACCOUNTS[0], sent).hash] = ("node", 0)
    call = ("eth_getTransactionCount", ACCOUNTS[0], tag)
    assert world.broken_after(world.blocks[2], *call, result=hex(nonce)) == expected


def test_a_transaction_is_acknowledged_with_its_own_hash_once_a_node_has_it(world: World) -> None:
    sent = Transaction(ACCOUNTS[5], 0)
    other = Transaction(ACCOUNTS[5], 1)
    assert world.interpret("eth_sendRawTransaction", sent.raw, result=sent.hash).defect is not None
    world.truth.writes[sent.hash] = ("node", 5)
    assert world.interpret("eth_sendRawTransaction", sent.raw, result=sent.hash).defect is None
    assert world.interpret("eth_sendRawTransaction", sent.raw, result=other.hash).defect is not None
    assert world.interpret("eth_getTransactionByHash", sent.hash, result=other.document()).defect is not None


@pytest.mark.parametrize("is_filter", [False, True])
def test_heads_must_not_be_skipped_repeated_or_withheld(world: World, is_filter: bool) -> None:
    def rules(*blocks: Block, opened: float = 0.5, last_open: float = 5) -> list[str]:
        results = [[block.hash] if is_filter else block.header for block in blocks]
        stream = Stream("alice", None, opened, last_open, [exchange("", (), each) for each in results])
        return [violation.rule for violation in check_heads(stream, world.chain, world.truth, Limits())]

    _, first, second, third = world.blocks
    after_rival = world.mine(world.chain.views[-1])
    assert rules(first, second, third, world.rival, after_rival, last_open=60) == []
    assert rules(first, second, world.rival) == []
    assert rules(second, opened=1.5) == []
    assert rules(second) == ["stream skips a head"]
    assert rules(first, third, opened=3.5) == ["stream skips a head"]
    assert rules(first, second, third, after_rival) == ["stream skips a head"]
    assert rules(after_rival, opened=3.5) == ["stream skips a head"]  # a reorg just after a reconnect
    assert rules(first, second, first) == ["stream repeats a head"]
    assert rules(first, last_open=60) == ["stream is silent"]
