"""The genesis and transactions of the real chain, and its blocks as the builder returned them. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from eth_account import Account

from consistency.evm.chain import CONTRACTS, EVENTS, Chain, Json, account_topic, digest
from consistency.evm.transactions import ACCOUNTS
from consistency.evm.transport import Call

CHAIN_ID = 31337
MAX_BRANCHES = 32
"""Each branch has its own sender, so that orphaned transactions never conflict with new ones."""

_CODE = "".join(
    (
        "0x36602014601257",  # jump to 0x12 if the call data has 32 bytes
        "5f545f5260205ff3000000",  # otherwise return storage slot 0
        "5b425f55",  # 0x12: store the timestamp in slot 0
        f"5f357f{EVENTS[0][2:]}5f5fa2",  # log the event, with the call data as its second topic
        "5f5f5f5f42808002025f355af100",  # pay the cube of the timestamp to the account in the call data
    )
)
"""No two blocks have the same timestamp, so the storage and the accounts' balances reveal the block."""

_HEADER_FIELDS = ("number", "hash", "parentHash", "timestamp", "stateRoot", "gasUsed", "logsBloom")


def genesis(timestamp: int) -> Json:
    forks = ("homestead", "eip150", "eip155", "eip158", "byzantium", "constantinople", "petersburg")
    forks += ("istanbul", "berlin", "london")
    config = {f"{fork}Block": 0 for fork in forks}
    config |= {"chainId": CHAIN_ID, "terminalTotalDifficulty": 0, "shanghaiTime": 0}
    funds = {"balance": hex(10**40)}
    accounts = {Account.from_key(_key(branch)).address: funds for branch in range(MAX_BRANCHES)}
    accounts |= {contract: {**funds, "code": _CODE} for contract in CONTRACTS}
    return {
        "config": config,
        "timestamp": hex(timestamp),
        "gasLimit": hex(30_000_000),
        "difficulty": "0x0",
        "alloc": accounts,
    }


def _key(branch: int) -> str:
    return digest("sender", branch)


def sign_transactions(branch: int, position: int) -> list[str]:
    """The raw transactions of the block at this position in a branch. They change all the state that clients read."""
    signed = []
    for index in range(2):
        transaction = {
            "chainId": CHAIN_ID,
            "nonce": 2 * position + index,
            "to": bytes.fromhex(CONTRACTS[index][2:]),
            "data": account_topic(ACCOUNTS[index]),
            "gas": 200_000,
            "gasPrice": 10**10,
        }
        signed.append(Account.sign_transaction(transaction, _key(branch)).raw_transaction.to_0x_hex())
    return signed


def state_reads(block: str) -> list[Call]:
    """The state that clients read."""
    return [
        ("eth_getStorageAt", CONTRACTS[0], "0x0", block),
        *(("eth_call", {"to": contract, "data": "0x18160ddd"}, block) for contract in CONTRACTS[:2]),
        *(("eth_getBalance", account, block) for account in ACCOUNTS[:2]),
    ]


@dataclass(frozen=True, kw_only=True, eq=False)
class RecordedBlock:
    """Has the interface of the simulated chain's `Block`."""

    parent: RecordedBlock | None
    summary: Json
    """The block with the hashes of its transactions."""
    full_transactions: Sequence[Json]
    receipts: Sequence[Json]
    logs: Sequence[Json]
    values: Mapping[object, str]
    """The state, by `state_key`."""
    payload: Any
    """What another node needs to import the block."""
    is_rogue: bool = False

    @property
    def hash(self) -> str:
        return self.summary["hash"]

    @property
    def number(self) -> int:
        return int(self.summary["number"], 16)

    @property
    def timestamp(self) -> int:
        return int(self.summary["timestamp"], 16)

    @property
    def transactions(self) -> list[str]:
        return self.summary["transactions"]

    @property
    def header(self) -> Json:
        return {name: self.summary[name] for name in _HEADER_FIELDS}

    def document(self, *, full: bool = False) -> Json:
        return {**self.summary, "transactions": self.full_transactions} if full else self.summary

    def transaction(self, index: int) -> Json:
        return self.full_transactions[index]

    def state(self, key: object) -> str:
        return self.values[key]


class RecordedChain(Chain):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._by_value: dict[str, RecordedBlock] = {}

    def record(self, block: RecordedBlock) -> None:
        self._add(block)
        self.index(block, block.transactions)
        self._by_value |= dict.fromkeys(block.values.values(), block)

    def block_of_state(self, value: str) -> RecordedBlock | None:
        return self._by_value.get(value)
