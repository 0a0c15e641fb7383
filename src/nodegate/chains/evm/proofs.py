"""Checks EVM data, as JSON-RPC returns it, against the hashes that commit to it. Malformed input never raises.

A match covers only the hashed fields: not `from`, a receipt's `gasUsed` or a log's `logIndex`, for example. Nor does it
show that the block is canonical. Many chains hash differently, so a mismatch is proof only if another copy of that
block passes.
"""

from __future__ import annotations

from binascii import unhexlify
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from sha3 import keccak_256

_Encoder = Callable[[Any], bytes]
"""Converts a JSON value to RLP."""

_MALFORMED: Final = (AttributeError, LookupError, TypeError, ValueError)
_HASH_BYTES: Final = 32


def header_matches(block: Mapping[str, Any]) -> bool:
    """Whether the header's fields, and so its bloom and roots, hash to its `hash`."""
    try:
        # Each hard fork has appended fields to the header. Count those that this header has, to hash only them.
        count = sum(block.get(name) is not None for name in _LATER_HEADER)
        encoded = _record(block, (*_HEADER, *_LATER_HEADER[:count]), _HEADER_ENCODERS)
        return _keccak(encoded) == _bytes(block["hash"])
    except _MALFORMED:
        return False


def transactions_match(block: Mapping[str, Any]) -> bool:
    """Whether each transaction matches its hash, and all match the header's `transactionsRoot`. False for a block that
    lists only hashes."""
    try:
        encoded = [_transaction(each) for each in _items(block["transactions"])]
        hashes = [_bytes(each["hash"]) for each in block["transactions"]]
        return hashes == list(map(_keccak, encoded)) and _root(encoded) == _bytes(block["transactionsRoot"])
    except _MALFORMED:
        return False


def withdrawals_match(block: Mapping[str, Any]) -> bool:
    """Whether the withdrawals match the header's `withdrawalsRoot`. A block without that root must have none."""
    try:
        if block.get("withdrawalsRoot") is None:
            return not block.get("withdrawals")
        encoded = [_record(each, _WITHDRAWAL) for each in _items(block["withdrawals"])]
        return _root(encoded) == _bytes(block["withdrawalsRoot"])
    except _MALFORMED:
        return False


def receipts_match(block: Mapping[str, Any], receipts: object) -> bool:
    """Whether these are all the receipts of the block, with all their logs."""
    try:
        return _root([_receipt(each) for each in _items(receipts)]) == _bytes(block["receiptsRoot"])
    except _MALFORMED:
        return False


def are_standard(items: object) -> bool:
    """Whether this list of transactions or receipts has only standard types, and no system transactions. Chain-specific
    types and system transactions are encoded differently or left out of the roots, even on chains whose other blocks
    can be verified."""
    try:
        # A system transaction has no signature, and uses no gas.
        return all(
            _type_of(each) in _TRANSACTIONS and _number(each.get("r") or each["gasUsed"])
            for each in _items(items)
        )
    except _MALFORMED:
        return False


# RLP (Yellow Paper, appendix B). Importing the `rlp` package would cost each process 18 MB.


def _prefixed(payload: bytes, offset: int) -> bytes:
    if len(payload) < 56:
        return (offset + len(payload)).to_bytes() + payload
    length = _big_endian(len(payload))
    return (offset + 55 + len(length)).to_bytes() + length + payload


_SHORT_PREFIXES: Final = tuple((0x80 + length).to_bytes() for length in range(56))


def _string(value: bytes) -> bytes:
    length = len(value)
    if length >= 56:
        return _prefixed(value, 0x80)
    if length == 1 and value[0] < 0x80:
        return value
    return _SHORT_PREFIXES[length] + value


def _list(encoded: Iterable[bytes]) -> bytes:
    return _prefixed(b"".join(encoded), 0xC0)


def _big_endian(number: int) -> bytes:
    return number.to_bytes((number.bit_length() + 7) // 8)


# Decoders and encoders for the hex strings and lists in JSON-RPC results.


def _bytes(text: str) -> bytes:
    if text[:2] != "0x":
        raise ValueError("not hexadecimal")
    return unhexlify(text[2:])


def _number(text: str) -> int:
    # `int` also accepts spaces, underscores and the digits of other scripts.
    if not (text.startswith("0x") and text.isascii() and text.isalnum()):
        raise ValueError("not hexadecimal")
    return int(text, 16)


def _items(value: object) -> list[Any]:
    if not isinstance(value, list):
        raise TypeError("not a list")
    return value


def _data(text: str) -> bytes:
    return _string(_bytes(text))


def _quantity(text: str) -> bytes:
    if text[:2] != "0x" or text == "0x":
        raise ValueError("not hexadecimal")
    digits = text[2:].lstrip("0")
    return _string(unhexlify("0" + digits if len(digits) % 2 else digits))


def _list_of(encode: _Encoder) -> _Encoder:
    return lambda value: _list(map(encode, _items(value)))


def _records(*names: str) -> _Encoder:
    return _list_of(lambda each: _record(each, names))


# The field names of headers, withdrawals and transactions, in the order in which they are RLP-encoded for hashing.

_HEADER: Final = (
    "parentHash", "sha3Uncles", "miner", "stateRoot", "transactionsRoot", "receiptsRoot", "logsBloom", "difficulty",
    "number", "gasLimit", "gasUsed", "timestamp", "extraData", "mixHash", "nonce",
)  # fmt: skip
_LATER_HEADER: Final = (
    "baseFeePerGas", "withdrawalsRoot", "blobGasUsed", "excessBlobGas", "parentBeaconBlockRoot", "requestsHash",
    "blockAccessListHash", "slotNumber",
)  # fmt: skip
HEADER_FIELDS: Final = (*_HEADER, *_LATER_HEADER)
_WITHDRAWAL: Final = ("index", "validatorIndex", "address", "amount")
_CALL: Final = ("gas", "to", "value", "input")
_DYNAMIC_FEE: Final = ("chainId", "nonce", "maxPriorityFeePerGas", "maxFeePerGas", *_CALL, "accessList")
_TRANSACTIONS: Final = {
    0: ("nonce", "gasPrice", *_CALL),
    1: ("chainId", "nonce", "gasPrice", *_CALL, "accessList"),  # EIP-2930
    2: _DYNAMIC_FEE,  # EIP-1559
    3: (*_DYNAMIC_FEE, "maxFeePerBlobGas", "blobVersionedHashes"),  # EIP-4844
    4: (*_DYNAMIC_FEE, "authorizationList"),  # EIP-7702
}
HASHED_FIELDS: Final = frozenset(HEADER_FIELDS).union(
    *_TRANSACTIONS.values(),
    ("hash", "type", "v", "r", "s", "yParity", "transactions", "withdrawals"),
    ("root", "status", "cumulativeGasUsed", "logs", "address", "topics", "data"),
)
"""The fields of blocks, transactions, receipts and logs that the hashes and roots cover."""
_DATA_FIELDS: Final = (
    "address", "blockAccessListHash", "data", "extraData", "input", "logsBloom", "miner", "mixHash",
    "parentBeaconBlockRoot", "parentHash", "receiptsRoot", "requestsHash", "root", "sha3Uncles", "stateRoot",
    "transactionsRoot", "withdrawalsRoot",
)  # fmt: skip
_ENCODERS: Final[Mapping[str, _Encoder]] = {
    **dict.fromkeys(_DATA_FIELDS, _data),
    **dict.fromkeys(("blobVersionedHashes", "storageKeys", "topics"), _list_of(_data)),
    "to": lambda address: _data("0x" if address is None else address),
    "accessList": _records("address", "storageKeys"),
    "authorizationList": _records("chainId", "address", "nonce", "yParity", "r", "s"),
    "logs": _records("address", "topics", "data"),
}
"""The RLP encoder for each field name. Fields that are not listed are encoded as quantities."""

_HEADER_ENCODERS: Final = {**_ENCODERS, "nonce": _data}


def _record(
    record: Mapping[str, Any], names: Iterable[str], encoders: Mapping[str, _Encoder] = _ENCODERS
) -> bytes:
    return _list([encoders.get(name, _quantity)(record.get(name)) for name in names])


def _type_of(record: Mapping[str, Any]) -> int:
    return _number(record.get("type") or "0x0")


def _transaction(transaction: Mapping[str, Any]) -> bytes:
    kind = _type_of(transaction)
    parity = "yParity" if kind and "yParity" in transaction else "v"
    return _big_endian(kind) + _record(transaction, (*_TRANSACTIONS[kind], parity, "r", "s"))


def _receipt(receipt: Mapping[str, Any]) -> bytes:
    # Before Byzantium, a receipt had a state root in place of its status.
    has_root = len(_bytes(receipt.get("root") or "0x")) == _HASH_BYTES
    names = ("root" if has_root else "status", "cumulativeGasUsed", "logsBloom", "logs")
    return _big_endian(_type_of(receipt)) + _record(receipt, names)


# The Merkle Patricia trie (Yellow Paper, appendix D)


def _keccak(data: bytes) -> bytes:
    digest: bytes = keccak_256(data).digest()
    return digest


def _root(values: Sequence[bytes]) -> bytes:
    """Return the root hash of the Merkle Patricia trie that maps each list index to its value, as in a block's
    `transactionsRoot`."""
    if not values:
        return _keccak(_string(b""))
    entries = sorted((_string(_big_endian(index)).hex(), value) for index, value in enumerate(values))
    return _keccak(_trie_node(entries, 0))


def _trie_node(entries: Sequence[tuple[str, bytes]], depth: int) -> bytes:
    """Encode the trie node for sorted entries whose keys share their first `depth` nibbles. No key may be a prefix of
    another."""
    first, value = entries[0]
    if len(entries) == 1:
        return _list([_path(first[depth:], is_leaf=True), _string(value)])
    last = entries[-1][0]
    shared = next(index for index, nibble in enumerate(first) if nibble != last[index])
    if shared > depth:
        return _list([_path(first[depth:shared], is_leaf=False), _reference(_trie_node(entries, shared))])
    branch = [_string(b"")] * 17
    for nibble, group in groupby(entries, lambda entry: entry[0][depth]):
        branch[int(nibble, 16)] = _reference(_trie_node(list(group), depth + 1))
    return _list(branch)


def _path(nibbles: str, *, is_leaf: bool) -> bytes:
    flags = 2 if is_leaf else 0
    prefix = f"{flags + 1}" if len(nibbles) % 2 else f"{flags}0"
    return _string(unhexlify(prefix + nibbles))


def _reference(node: bytes) -> bytes:
    return node if len(node) < _HASH_BYTES else _string(_keccak(node))
