"""Blocks, logs and state of the simulated chain, and their JSON. Pure.

A value of the state is the start of its block's hash followed by a checksum of its key, so each read reveals its block.
"""

from __future__ import annotations

import hashlib
import zlib
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from random import Random
from typing import Any

from consistency.evm.transactions import ACCOUNTS, GAS_PRICE, Transaction, background_document, keccak256

Json = dict[str, Any]

ZERO_HASH = "0x" + "00" * 32
CONTRACTS = tuple("0x" + digit * 40 for digit in "abc")
EVENTS = tuple("0x" + digit * 64 for digit in "de")
SYSTEM_CONTRACT = f"0x{0x1010:040x}"
MINER = f"0x{0xFEE:040x}"

FORK_HEIGHT = 100
"""The first block in which a fork differs from the chain of the same seed."""

MAINNET_TRANSACTIONS = range(100, 350)
"""Per block. On average it then has 17 kB, 190 kB with whole transactions, and 230 kB of receipts."""

NO_UNCLES = "0x1dcc4de8dec75d7aab85b567b6ccd41ad312451b948a7413f0a142fd40d49347"
EMPTY_ROOT = "0x56e81f171bcc55a6ff8345e692c0f86e5b48e01b996cadc001622fb5e363b421"
SATURATED_BLOOM = (1 << 2048) - 1
_STATE_PREFIX = 58
"""Characters of the block's hash in a value of the state."""


def digest(*parts: object) -> str:
    return "0x" + hashlib.sha256(repr(parts).encode()).hexdigest()


@cache
def _bloom_bits(entry: str) -> int:
    hashed = keccak256(bytes.fromhex(entry[2:]))
    return sum({1 << (int.from_bytes(hashed[start : start + 2]) % 2048) for start in (0, 2, 4)})


def bloom_of(logs: Sequence[Json]) -> int:
    bloom = 0
    for log in logs:
        for entry in (log["address"], *log["topics"]):
            bloom |= _bloom_bits(entry)
    return bloom


def matches(log: Json, query: Json) -> bool:
    """True if the log passes the addresses and topics of a filter."""
    wanted = (query.get("address"), *(query.get("topics") or ()))
    present = (log["address"], *log["topics"])
    if len(wanted) > len(present):
        return False
    # `in` also compares with a single address or topic, which has the same length.
    return all(not choices or value in choices for choices, value in zip(wanted, present, strict=False))


class Block:
    def __init__(
        self, chain: Chain, parent: Block | None, number: int, timestamp: int, sent: Sequence[Transaction]
    ) -> None:
        self._chain = chain
        self.parent = parent
        self.number = number
        self.timestamp = timestamp
        self.hash = digest(chain.seed, len(chain.by_hash), chain.is_fork and number >= FORK_HEIGHT)
        self.nonces: Mapping[str, int] = parent.nonces if parent else {}
        if sent:
            self.nonces = {**self.nonces, **{each.sender: each.nonce + 1 for each in sent}}
        self.sent = {each.hash: each for each in sent}
        others = int(self.hash[-2:], 16) % 4 if parent else 0
        self.with_logs = [*(digest(self.hash, index) for index in range(others)), *self.sent]
        """The hashes of the first transactions. The others have no logs."""
        self.is_rogue = False
        """It belongs to the private fork of a faulty node."""

    @cached_property
    def transactions(self) -> list[str]:
        """All hashes. Most old blocks are never read, so the rest are made and indexed only now."""
        if self.parent is None or self._chain.has_small_blocks:
            return self.with_logs
        random = Random(self.hash)
        others = ["0x" + random.randbytes(32).hex() for _ in range(random.choice(MAINNET_TRANSACTIONS))]
        self._chain.index(self, others)
        return self.with_logs + others

    @cached_property
    def logs(self) -> list[Json]:
        random = Random(self.hash)
        logs: list[Json] = []
        for index in range(len(self.with_logs)):
            for _ in range(random.randint(1, 2)):
                topics = [random.choice(EVENTS), account_topic(random.choice(ACCOUNTS))]
                logs.append(self._log(random.choice(CONTRACTS), topics, index, len(logs)))
        return logs

    @cached_property
    def system_log(self) -> Json:
        """A log outside the bloom and the receipts, which only some nodes return."""
        return self._log(SYSTEM_CONTRACT, [digest("system")], len(self.transactions), len(self.logs))

    def _log(self, address: str, topics: list[str], transaction: int, index: int) -> Json:
        is_system = address == SYSTEM_CONTRACT
        return {
            "address": address,
            "topics": topics,
            "data": f"0x{index:064x}",
            "blockNumber": hex(self.number),
            "blockHash": self.hash,
            "transactionHash": digest(self.hash, "system") if is_system else self.with_logs[transaction],
            "transactionIndex": hex(transaction),
            "logIndex": hex(index),
            "removed": False,
        }

    @cached_property
    def header(self) -> Json:
        return {
            "number": hex(self.number),
            "hash": self.hash,
            "parentHash": self.parent.hash if self.parent else ZERO_HASH,
            "timestamp": hex(self.timestamp),
            "miner": MINER,
            "stateRoot": digest(self.hash, "state"),
            "transactionsRoot": digest(self.hash, "transactions") if self.transactions else EMPTY_ROOT,
            "receiptsRoot": digest(self.hash, "receipts") if self.transactions else EMPTY_ROOT,
            "sha3Uncles": NO_UNCLES,
            "mixHash": ZERO_HASH,
            "nonce": "0x0000000000000000",
            "difficulty": "0x0",
            "extraData": "0x",
            "baseFeePerGas": "0x7",
            "gasLimit": hex(30_000_000),
            "gasUsed": hex(21_000 * len(self.transactions)),
            "logsBloom": self._format_bloom(self.logs),
        }

    def document(self, *, full: bool = False) -> Json:
        transactions = self._full_transactions if full else self.transactions
        return {**self.header, "transactions": transactions, "uncles": []}

    def transaction(self, index: int) -> Json:
        return self._full_transactions[index]

    @cached_property
    def _full_transactions(self) -> list[Json]:
        documents = []
        for index, name in enumerate(self.transactions):
            pending = self.sent[name].document() if name in self.sent else background_document(name)
            documents.append({**pending, **self._position(index)})
        return documents

    @cached_property
    def receipts(self) -> list[Json]:
        receipts = []
        for index, transaction in enumerate(self.transactions):
            logs = [log for log in self.logs if log["transactionHash"] == transaction]
            receipts.append(
                {
                    "transactionHash": transaction,
                    **self._position(index),
                    "from": self.transaction(index)["from"],
                    "to": self.transaction(index)["to"],
                    "contractAddress": None,
                    "type": "0x2",
                    "effectiveGasPrice": hex(GAS_PRICE),
                    "status": "0x1",
                    "gasUsed": hex(21_000),
                    "cumulativeGasUsed": hex(21_000 * (index + 1)),
                    "logs": logs,
                    "logsBloom": self._format_bloom(logs),
                }
            )
        return receipts

    def _position(self, index: int) -> Json:
        return {"blockNumber": hex(self.number), "blockHash": self.hash, "transactionIndex": hex(index)}

    def _format_bloom(self, logs: Sequence[Json]) -> str:
        bloom = self._chain.constant_bloom
        return f"0x{bloom_of(logs) if bloom is None else bloom:0512x}"

    def state(self, key: object) -> str:
        """The 32 bytes that this block's state has under a key."""
        return f"{self.hash[:_STATE_PREFIX]}{zlib.crc32(repr(key).encode()):08x}"


def account_topic(account: str) -> str:
    return "0x" + account[2:].zfill(64)


def state_key(method: str, params: Sequence[Any]) -> object:
    """What a state call reads, apart from the block."""
    if method == "eth_call":
        return params[0].get("to"), params[0].get("data")
    if method == "eth_getStorageAt":
        return params[0], int(params[1], 16)
    return method, params[0]


def provisional_hash(number: int) -> str:
    """The block hash in a preconfirmed receipt, which no block will have. Node software differs in whether it is zero."""
    return digest("provisional", number) if number % 2 else ZERO_HASH


@dataclass(frozen=True, slots=True)
class View:
    """The canonical chain up to a head."""

    branch: list[Block | None]
    """Blocks by number, with None for a null round. Later views of the same branch append to this list."""
    head: Block

    def at(self, number: int) -> Block | None:
        return self.branch[number] if number <= self.head.number else None

    def at_or_below(self, number: int) -> Block:
        number = max(0, min(number, self.head.number))
        while (block := self.branch[number]) is None:
            number -= 1
        return block

    def contains(self, block: Block) -> bool:
        return self.at(block.number) is block

    def blocks(self, first: int, last: int) -> Iterator[Block]:
        return filter(None, self.branch[first : min(last, self.head.number) + 1])

    def beyond(self, other: View) -> list[Block]:
        """The blocks that the other view lacks, oldest first."""
        blocks = []
        block: Block | None = self.head
        while block is not None and not other.contains(block):
            blocks.append(block)
            block = block.parent
        return blocks[::-1]

    def truncated(self, number: int) -> View:
        """A new branch that ends at or below this number."""
        head = self.at_or_below(number)
        return View(self.branch[: head.number + 1], head)


class Chain:
    """All blocks that were ever made, on any branch."""

    def __init__(self, seed: int, *, is_fork: bool = False, block_type: type[Block] = Block) -> None:
        self._block_type = block_type
        self.seed = seed
        self.is_fork = is_fork
        self.constant_bloom: int | None = None
        """The bloom of every block, on a chain that computes none."""
        self.has_small_blocks = False
        """Blocks have only the few transactions with logs."""
        self.by_hash: dict[str, Block] = {}
        self.by_number: dict[int, list[Block]] = defaultdict(list)
        self.inclusions: dict[str, list[Block]] = defaultdict(list)
        """The blocks that contain a transaction, by its hash."""
        self.funding: dict[str, str] = {}
        """The hash of the block that funds a transaction, by the transaction's hash. Most need no recent block."""
        self.views: list[View] = []
        """The network's view, by version."""
        self._by_state_prefix: dict[str, Block] = {}

    def genesis(self, timestamp: int) -> View:
        block = self._add(self._block_type(self, None, 0, timestamp, ()))
        return View([block], block)

    def extend(self, view: View, timestamp: int, sent: Sequence[Transaction] = (), skip: int = 0) -> View:
        """Append a block to the newest view of a branch, after `skip` null rounds."""
        assert view.branch[-1] is view.head
        block = self._add(self._block_type(self, view.head, view.head.number + 1 + skip, timestamp, sent))
        self.index(block, block.with_logs)
        view.branch.extend([*[None] * skip, block])
        return View(view.branch, block)

    def _add(self, block: Block) -> Block:
        self.by_hash[block.hash] = block
        self.by_number[block.number].append(block)
        self._by_state_prefix[block.hash[:_STATE_PREFIX]] = block
        return block

    def index(self, block: Block, transactions: Sequence[str]) -> None:
        for transaction in transactions:
            self.inclusions[transaction].append(block)

    def block_of_state(self, value: str) -> Block | None:
        return self._by_state_prefix.get(value[:_STATE_PREFIX])
