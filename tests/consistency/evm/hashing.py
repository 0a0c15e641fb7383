"""Blocks with Ethereum's hashes and roots, as of the London fork. Independent of the gateway's checks of them. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from os.path import commonprefix
from typing import Any

from rlp.codec import encode_raw

from consistency.evm.chain import Block, Chain, Json
from consistency.evm.transactions import Transaction, background_document, keccak256

_HEADER = (
    "parentHash", "sha3Uncles", "miner", "stateRoot", "transactionsRoot", "receiptsRoot", "logsBloom", "difficulty",
    "number", "gasLimit", "gasUsed", "timestamp", "extraData", "mixHash", "nonce", "baseFeePerGas",
)  # fmt: skip
_HEADER_NUMBERS = frozenset({"difficulty", "number", "gasLimit", "gasUsed", "timestamp", "baseFeePerGas"})
_TYPE = b"\x02"

SPARSE_BLOCKS = range(2900)
"""Four in five of these are empty, because every block must be hashed before a run."""


class HashedBlock(Block):
    """A small block. The made-up hash of a plain block only seeds its content."""

    def __init__(
        self, chain: Chain, parent: Block | None, number: int, timestamp: int, sent: Sequence[Transaction]
    ) -> None:
        super().__init__(chain, parent, number, timestamp, sent)
        if number in SPARSE_BLOCKS and number % 5:
            self.with_logs = []
        documents = [
            self.sent[name].document() if name in self.sent else background_document(name)
            for name in self.with_logs
        ]
        encoded = [encode_transaction(each) for each in documents]
        self.transactions = self.with_logs = [_hash(each) for each in encoded]
        self._full_transactions = [
            {**document, "hash": self.transactions[index], **self._position(index)}
            for index, document in enumerate(documents)
        ]
        self.header["transactionsRoot"] = trie_root(encoded)
        self.header["receiptsRoot"] = trie_root([encode_receipt(each) for each in self.receipts])
        self.hash = self.header["hash"] = header_hash(self.header)
        for document in (*self._full_transactions, *self.receipts, *self.logs):
            document["blockHash"] = self.hash


def header_hash(header: Json) -> str:
    fields = [_number(header[name]) if name in _HEADER_NUMBERS else _data(header[name]) for name in _HEADER]
    return _hash(encode_raw(fields))


def encode_transaction(document: Json) -> bytes:
    """Of EIP-1559, without an access list."""
    terms = [
        _number(document[name])
        for name in ("chainId", "nonce", "maxPriorityFeePerGas", "maxFeePerGas", "gas")
    ]
    call = [_data(document["to"]), _number(document["value"]), _data(document["input"])]
    signature = [_number(document[name]) for name in ("yParity", "r", "s")]
    return _TYPE + encode_raw([*terms, *call, [], *signature])


def encode_receipt(receipt: Json) -> bytes:
    logs = [
        [_data(log["address"]), list(map(_data, log["topics"])), _data(log["data"])]
        for log in receipt["logs"]
    ]
    outcome = [_number(receipt["status"]), _number(receipt["cumulativeGasUsed"])]
    return _TYPE + encode_raw([*outcome, _data(receipt["logsBloom"]), logs])


def trie_root(values: Sequence[bytes]) -> str:
    """The root of the Merkle Patricia trie of a list. Each value has at least 32 bytes, so no node is inlined."""
    items = {encode_raw(_number(hex(index))).hex(): value for index, value in enumerate(values)}
    return _hash(encode_raw(_trie_node(items) if items else b""))


def _trie_node(items: Mapping[str, bytes]) -> list[Any]:
    prefix = commonprefix(list(items))  # noqa: RUF071 (nibbles, not paths)
    if len(items) == 1:
        return [_path(prefix, flag=2), items[prefix]]
    if prefix:
        return [_path(prefix, flag=0), _child(items, prefix)]
    return [*(_child(items, nibble) for nibble in "0123456789abcdef"), b""]


def _child(items: Mapping[str, bytes], prefix: str) -> bytes:
    below = {key.removeprefix(prefix): value for key, value in items.items() if key.startswith(prefix)}
    return keccak256(encode_raw(_trie_node(below))) if below else b""


def _path(nibbles: str, flag: int) -> bytes:
    return bytes.fromhex(f"{flag + 1}{nibbles}" if len(nibbles) % 2 else f"{flag}0{nibbles}")


def _hash(data: bytes) -> str:
    return "0x" + keccak256(data).hex()


def _data(text: str) -> bytes:
    return bytes.fromhex(text[2:])


def _number(text: str) -> bytes:
    return int(text, 16).to_bytes(32).lstrip(b"\0")
