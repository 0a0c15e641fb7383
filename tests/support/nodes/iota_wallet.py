"""A wallet for IOTA Rebased, whose transactions both real and simulated nodes accept."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Mapping
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from nodegate.lab.rebased.transaction import from_base58, length_prefixed

IOTA = 10**9
"""In nanos."""

GAS_PRICE = 1000
GAS_BUDGET = 50_000_000

_ED25519 = b"\0"
_TRANSACTION_INTENT = bytes(3)
_GAS_COIN = b"\0"
_FIRST_RESULT = b"\2\0\0"

Coin = Mapping[str, Any]
"""An item of `iotax_getCoins`."""


def _hash(data: bytes) -> bytes:
    return hashlib.blake2b(data, digest_size=32).digest()


def _address(text: str) -> bytes:
    return int(text, 16).to_bytes(32)


def _number(value: int) -> bytes:
    return value.to_bytes(8, "little")


def _list(*items: bytes) -> bytes:
    return bytes([len(items)]) + b"".join(items)


def _pure(value: bytes) -> bytes:
    return b"\0" + length_prefixed(value)


def _input(index: int) -> bytes:
    return b"\1" + index.to_bytes(2, "little")


_SPLIT_FIRST_INPUT = b"\2" + _GAS_COIN + _list(_input(0))


class Wallet:
    """Builds transactions in BCS. Each is returned as the first two arguments of `iota_executeTransactionBlock`."""

    def __init__(self, secret: bytes) -> None:
        self._key = Ed25519PrivateKey.from_private_bytes(secret)
        self._public_key = self._key.public_key().public_bytes_raw()
        self.address = "0x" + _hash(self._public_key).hex()

    def pay(self, coin: Coin, recipient: str, amount: int) -> tuple[str, list[str]]:
        inputs = _list(_pure(_number(amount)), _pure(_address(recipient)))
        transfer = b"\1" + _list(_FIRST_RESULT) + _input(1)
        return self._signed(coin, inputs + _list(_SPLIT_FIRST_INPUT, transfer))

    def stake(self, coin: Coin, validator: str, amount: int = IOTA) -> tuple[str, list[str]]:
        """Unlike a payment, it emits an event."""
        system_state = b"\1\1" + _address("0x5") + _number(1) + b"\1"
        inputs = _list(_pure(_number(amount)), system_state, _pure(_address(validator)))
        function = _address("0x3") + length_prefixed(b"iota_system") + length_prefixed(b"request_add_stake")
        call = b"\0" + function + _list() + _list(_input(1), _FIRST_RESULT, _input(2))
        return self._signed(coin, inputs + _list(_SPLIT_FIRST_INPUT, call))

    def sign(self, transaction: bytes) -> str:
        signature = self._key.sign(_hash(_TRANSACTION_INTENT + transaction))
        return base64.b64encode(_ED25519 + signature + self._public_key).decode()

    def _signed(self, coin: Coin, program: bytes) -> tuple[str, list[str]]:
        owner = _address(self.address)
        digest = length_prefixed(from_base58(coin["digest"]))
        payment = _list(_address(coin["coinObjectId"]) + _number(int(coin["version"])) + digest)
        gas = payment + owner + _number(GAS_PRICE) + _number(GAS_BUDGET)
        transaction = b"\0\0" + program + owner + gas + b"\0"
        return base64.b64encode(transaction).decode(), [self.sign(transaction)]
