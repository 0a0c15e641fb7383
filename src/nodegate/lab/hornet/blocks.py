"""Blocks of the Stardust protocol (IOTA's TIP-24), as bytes and as JSON. Pure.

Payloads are tagged data (TIP-23) or none: a lab has no ledger that transactions could change.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from nodegate.errors import Malformed
from nodegate.lab.rebased.transaction import Reader

PROTOCOL: Final = 2
MAX_BLOCK_BYTES: Final = 32_768
_MAX_PARENTS: Final = 8
_MAX_TAG_BYTES: Final = 64
_TAGGED_DATA: Final = 5
_ID_BYTES: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class TaggedData:
    tag: bytes = b""
    data: bytes = b""


@dataclass(frozen=True, slots=True, kw_only=True)
class Block:
    """One block. Empty `parents` leaves their choice to the node; `nonce` 0 means no proof of work."""

    parents: tuple[bytes, ...] = ()
    payload: TaggedData | None = None
    nonce: int = 0

    @property
    def id(self) -> str:
        return "0x" + hashlib.blake2b(self.encode(), digest_size=_ID_BYTES).hexdigest()

    def encode(self) -> bytes:
        payload = b""
        if self.payload is not None:
            tag = self.payload.tag
            data = self.payload.data
            payload = struct.pack("<IB", _TAGGED_DATA, len(tag)) + tag + struct.pack("<I", len(data)) + data
        head = struct.pack("<BB", PROTOCOL, len(self.parents)) + b"".join(self.parents)
        return head + struct.pack("<I", len(payload)) + payload + struct.pack("<Q", self.nonce)

    def document(self) -> dict[str, Any]:
        document: dict[str, Any] = {
            "protocolVersion": PROTOCOL,
            "parents": [_hex(each) for each in self.parents],
        }
        if self.payload is not None:
            tagged = {"tag": _hex(self.payload.tag), "data": _hex(self.payload.data)}
            document["payload"] = {"type": _TAGGED_DATA, **tagged}
        return document | {"nonce": str(self.nonce)}


def decode(raw: bytes) -> Block:
    """The block in these bytes. Raises Malformed."""
    reader = Reader(raw)
    _check_protocol(reader.number(1))
    parents = tuple(reader.take(_ID_BYTES) for _ in range(reader.number(1)))
    length = reader.number(4)
    payload = None
    if length:
        payload = _payload(Reader(reader.take(length)))
    block = Block(parents=parents, payload=payload, nonce=reader.number(8))
    reader.end()
    return _validate(block)


def from_document(document: object) -> Block:
    """Parse a block from JSON; only the version is required. Raises Malformed."""
    if not isinstance(document, Mapping):
        raise Malformed("the block is not an object")
    _check_protocol(document.get("protocolVersion"))
    parents = document.get("parents") or ()
    payload = document.get("payload")
    if not isinstance(parents, list | tuple) or not (payload is None or isinstance(payload, Mapping)):
        raise Malformed("parents or payload have the wrong type")
    if payload is not None:
        _check_payload(payload.get("type"))
        payload = TaggedData(tag=_bytes(payload.get("tag", "0x")), data=_bytes(payload.get("data", "0x")))
    nonce = str(document.get("nonce") or "0")
    if not nonce.isascii() or not nonce.isdecimal() or len(nonce) > 20 or int(nonce) >= 2**64:
        raise Malformed("the nonce is not a string with a 64-bit number")
    return _validate(
        Block(parents=tuple(_bytes(each) for each in parents), payload=payload, nonce=int(nonce))
    )


def _payload(reader: Reader) -> TaggedData:
    _check_payload(reader.number(4))
    tag = reader.take(reader.number(1))
    data = reader.take(reader.number(4))
    reader.end()
    return TaggedData(tag=tag, data=data)


def _validate(block: Block) -> Block:
    parents = block.parents
    tag = block.payload.tag if block.payload is not None else b""
    if any(len(each) != _ID_BYTES for each in parents):
        raise Malformed(f"a parent's id does not have {_ID_BYTES} bytes")
    if sorted(set(parents)) != list(parents):
        raise Malformed("the parents are not sorted, or one is there twice")
    if len(parents) > _MAX_PARENTS:
        raise Malformed(f"more than {_MAX_PARENTS} parents")
    if len(tag) > _MAX_TAG_BYTES:
        raise Malformed(f"the tag has more than {_MAX_TAG_BYTES} bytes")
    if len(block.encode()) > MAX_BLOCK_BYTES:
        raise Malformed(f"the block has more than {MAX_BLOCK_BYTES} bytes")
    return block


def _check_protocol(version: object) -> None:
    if version != PROTOCOL:
        raise Malformed(f"protocolVersion invalid: {version}")


def _check_payload(kind: object) -> None:
    if kind != _TAGGED_DATA:
        raise Malformed(f"payload type {kind}: this simulated node takes tagged data (5) only")


def _hex(raw: bytes) -> str:
    return "0x" + raw.hex()


def _bytes(text: object) -> bytes:
    try:
        if not isinstance(text, str) or not text.startswith("0x"):
            raise ValueError
        return bytes.fromhex(text[2:])
    except ValueError as error:
        raise Malformed("not a 0x-prefixed hexadecimal string") from error
