"""The accounts of the simulated chain, and their transactions. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from random import Random
from typing import Any

import rlp
from Crypto.Hash import keccak
from eth_keys.datatypes import PrivateKey, Signature

CHAIN_ID = 1337
GAS_LIMIT = 1_000_000
GAS_PRICE = 10**9
LARGE_EVERY = 5
LARGE_BYTES = 20_000
"""Every fifth transaction of a sender has this much data, as a deployment or a rollup's batch has."""

_TYPE = b"\x02"
_KEYS = {
    key.public_key.to_address(): key for key in (PrivateKey(number.to_bytes(32)) for number in range(1, 41))
}
ACCOUNTS = tuple(_KEYS)


def keccak256(data: bytes) -> bytes:
    return keccak.new(data=data, digest_bits=256).digest()


@dataclass(frozen=True, slots=True)
class Transaction:
    """A signed EIP-1559 transaction. Its sender is also its recipient, which spares nodes the slow recovery."""

    sender: str
    nonce: int

    @classmethod
    def parse(cls, raw: str) -> Transaction:
        _, nonce, _, _, _, recipient, *_ = rlp.decode(bytes.fromhex(raw[4:]))
        return cls("0x" + recipient.hex(), int.from_bytes(nonce))

    @property
    def data(self) -> bytes:
        is_large = (self.nonce + 1) % LARGE_EVERY == 0
        return Random(self.nonce).randbytes(LARGE_BYTES if is_large else 68)

    @property
    def raw(self) -> str:
        encoded, _ = _sign(self)
        return "0x" + encoded.hex()

    @property
    def hash(self) -> str:
        encoded, _ = _sign(self)
        return "0x" + keccak256(encoded).hex()

    def document(self) -> dict[str, Any]:
        """As a node returns it while it is pending."""
        _, signature = _sign(self)
        return _document(self.hash, self.sender, self.nonce, self.data, signature.vrs)


@cache
def _sign(transaction: Transaction) -> tuple[bytes, Signature]:
    recipient = bytes.fromhex(transaction.sender[2:])
    fields = [
        CHAIN_ID,
        transaction.nonce,
        GAS_PRICE,
        GAS_PRICE,
        GAS_LIMIT,
        recipient,
        0,
        transaction.data,
        [],
    ]
    signature = _KEYS[transaction.sender].sign_msg_hash(keccak256(_TYPE + rlp.encode(fields)))
    return _TYPE + rlp.encode([*fields, *signature.vrs]), signature


def background_document(name: str) -> dict[str, Any]:
    """A transaction with this hash that no client has sent. It has all fields, but no valid signature."""
    number = int(name, 16)
    return _document(name, name[:42], 0, number.to_bytes(68), (0, number >> 1, number >> 2))


def _document(
    name: str, sender: str, nonce: int, data: bytes, signature: tuple[int, int, int]
) -> dict[str, Any]:
    parity, r, s = signature
    return {
        "blockHash": None,
        "blockNumber": None,
        "from": sender,
        "gas": hex(GAS_LIMIT),
        "gasPrice": hex(GAS_PRICE),
        "maxFeePerGas": hex(GAS_PRICE),
        "maxPriorityFeePerGas": hex(GAS_PRICE),
        "hash": name,
        "input": "0x" + data.hex(),
        "nonce": hex(nonce),
        "to": sender,
        "transactionIndex": None,
        "value": "0x0",
        "type": "0x2",
        "accessList": [],
        "chainId": hex(CHAIN_ID),
        "v": hex(parity),
        "r": hex(r),
        "s": hex(s),
        "yParity": hex(parity),
    }
