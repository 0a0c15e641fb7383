"""IOTA Rebased transactions: decoding from BCS, and their JSON form. Pure.

Only commands that move or stake coins are supported: a lab has no other Move code.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from nodegate.base.text.base58 import ALPHABET, base58
from nodegate.errors import Malformed
from nodegate.kinds.protobuf import varint

MAX_TRANSACTION_BYTES: Final = 131_072
SYSTEM_PACKAGE: Final = f"0x{3:064x}"
_ID_BYTES: Final = 32


Document = dict[str, Any]
Item = TypeVar("Item")
Name = TypeVar("Name", bound=str)


def digest_of(kind: str, raw: bytes) -> str:
    return base58(hashlib.blake2b(f"{kind}::".encode() + raw, digest_size=_ID_BYTES).digest())


def from_base58(digest: str) -> bytes:
    """Decode a digest to its 32 bytes."""
    number = 0
    for letter in digest:
        number = number * 58 + ALPHABET.index(letter)
    return number.to_bytes(_ID_BYTES)


def length_prefixed(raw: bytes) -> bytes:
    return varint(len(raw)) + raw


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectRef:
    id: str
    version: int
    digest: str

    def document(self) -> Document:
        return {"objectId": self.id, "version": self.version, "digest": self.digest}


@dataclass(frozen=True, slots=True, kw_only=True)
class SharedObject:
    id: str
    initial_version: int
    is_mutable: bool


Input = bytes | ObjectRef | SharedObject


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """One transaction; without a `payment` it can only be dry-run. Amounts are in nanos."""

    digest: str
    sender: str
    inputs: tuple[Input, ...]
    commands: tuple[Document, ...]
    payment: tuple[ObjectRef, ...]
    payer: str
    price: int
    budget: int

    def document(self) -> Document:
        return {
            "messageVersion": "v1",
            "transaction": {
                "kind": "ProgrammableTransaction",
                "inputs": [_input_document(each) for each in self.inputs],
                "transactions": self.commands,
            },
            "sender": self.sender,
            "gasData": {
                "payment": [each.document() for each in self.payment],
                "owner": self.payer,
                "price": str(self.price),
                "budget": str(self.budget),
            },
        }


def decode(raw: bytes) -> Transaction:
    """The transaction in these bytes. Raises Malformed."""
    if len(raw) > MAX_TRANSACTION_BYTES:
        raise Malformed(f"the transaction has more than {MAX_TRANSACTION_BYTES} bytes")
    reader = Reader(raw)
    reader.variant("TransactionData", ("V1",))
    reader.variant("TransactionKind", ("ProgrammableTransaction",))
    inputs = reader.many(_input)
    commands = reader.many(_command)
    sender = reader.address()
    payment = reader.many(_ref)
    payer = reader.address()
    price = reader.number(8)
    budget = reader.number(8)
    if reader.variant("TransactionExpiration", ("None", "Epoch")) == "Epoch":
        reader.number(8)  # a lab's transactions do not expire
    reader.end()
    return Transaction(
        digest=digest_of("TransactionData", raw),
        sender=sender,
        inputs=inputs,
        commands=commands,
        payment=payment,
        payer=payer,
        price=price,
        budget=budget,
    )


class Reader:
    """A sequential reader of little-endian BCS and Stardust values."""

    def __init__(self, raw: bytes) -> None:
        self._raw = raw
        self._at = 0

    def take(self, length: int) -> bytes:
        found = self._raw[self._at : self._at + length]
        if len(found) < length:
            raise Malformed("unexpected end of input")
        self._at += length
        return found

    def number(self, length: int) -> int:
        return int.from_bytes(self.take(length), "little")

    def length(self) -> int:
        """Read a ULEB128 length."""
        found = 0
        for shift in range(0, 35, 7):
            byte = self.number(1)
            found |= (byte & 0x7F) << shift
            if byte < 0x80:
                return found
        raise Malformed("a length has more than 32 bits")

    def many(self, read: Callable[[Reader], Item]) -> tuple[Item, ...]:
        return tuple(read(self) for _ in range(self.length()))

    def variant(self, name: str, known: tuple[Name, ...]) -> Name:
        index = self.length()
        if index >= len(known):
            raise Malformed(f"{name} {index} is not known to this simulated node")
        return known[index]

    def address(self) -> str:
        return "0x" + self.take(_ID_BYTES).hex()

    def end(self) -> None:
        if self._at != len(self._raw):
            raise Malformed("remaining input")


def _ref(reader: Reader) -> ObjectRef:
    object_id = reader.address()
    version = reader.number(8)
    return ObjectRef(id=object_id, version=version, digest=base58(reader.take(reader.length())))


def _input(reader: Reader) -> Input:
    if reader.variant("CallArg", ("Pure", "Object")) == "Pure":
        return reader.take(reader.length())
    if reader.variant("ObjectArg", ("ImmOrOwnedObject", "SharedObject")) == "SharedObject":
        return SharedObject(
            id=reader.address(), initial_version=reader.number(8), is_mutable=bool(reader.number(1))
        )
    return _ref(reader)


def _argument(reader: Reader) -> Document | str:
    """Read a command argument in its JSON form: the gas coin, an input, or an earlier command's result."""
    kind = reader.variant("Argument", ("GasCoin", "Input", "Result", "NestedResult"))
    if kind == "GasCoin":
        return kind
    index = reader.number(2)
    if kind == "NestedResult":
        return {kind: (index, reader.number(2))}
    return {kind: index}


def _command(reader: Reader) -> Document:
    """Read a command in its JSON form."""
    kind = reader.variant("Command", ("MoveCall", "TransferObjects", "SplitCoins", "MergeCoins"))
    if kind == "MoveCall":
        return {kind: _move_call(reader)}
    if kind == "TransferObjects":
        return {kind: (reader.many(_argument), _argument(reader))}
    return {kind: (_argument(reader), reader.many(_argument))}


def _move_call(reader: Reader) -> Document:
    function = (reader.address(), reader.take(reader.length()), reader.take(reader.length()))
    if function != (SYSTEM_PACKAGE, b"iota_system", b"request_add_stake") or reader.length():
        raise Malformed("this simulated node has no Move packages to call, apart from request_add_stake")
    return {
        "package": SYSTEM_PACKAGE,
        "module": "iota_system",
        "function": "request_add_stake",
        "arguments": reader.many(_argument),
    }


def _input_document(value: Input) -> Document:
    if isinstance(value, SharedObject):
        shown = {
            "objectId": value.id,
            "initialSharedVersion": str(value.initial_version),
            "mutable": value.is_mutable,
        }
        return {"type": "object", "objectType": "sharedObject", **shown}
    if isinstance(value, ObjectRef):
        owned = value.document() | {"version": str(value.version)}
        return {"type": "object", "objectType": "immOrOwnedObject", **owned}
    if len(value) == _ID_BYTES:
        return {"type": "pure", "valueType": "address", "value": "0x" + value.hex()}
    if len(value) == 8:
        return {"type": "pure", "valueType": "u64", "value": str(int.from_bytes(value, "little"))}
    return {"type": "pure", "valueType": None, "value": list(value)}
