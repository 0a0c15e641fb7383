"""Keccak-256 of short messages, as Ethereum uses it. `hashlib` has only SHA3-256, which pads differently.

All messages are hashed at once: each of the 25 lanes of the state is one integer with 64 bits per message. That makes a
block's thousand addresses and topics cost about as much as ten single hashes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

RATE_BYTES: Final = 136
_LANE_BYTES: Final = 8
_LANE_BITS: Final = 64
_DIGEST_LANES: Final = 4

# FIPS 202, sections 3.2.2 and 3.2.5. The offsets are indexed by x + 5 * y.
_ROTATIONS: Final = (
    0, 1, 62, 28, 27, 36, 44, 6, 55, 20, 3, 10, 43, 25, 39, 41, 45, 15, 21, 8, 18, 2, 61, 56, 14,
)  # fmt: skip
_ROUND_CONSTANTS: Final = (
    0x0000000000000001, 0x0000000000008082, 0x800000000000808A, 0x8000000080008000,
    0x000000000000808B, 0x0000000080000001, 0x8000000080008081, 0x8000000000008009,
    0x000000000000008A, 0x0000000000000088, 0x0000000080008009, 0x000000008000000A,
    0x000000008000808B, 0x800000000000008B, 0x8000000000008089, 0x8000000000008003,
    0x8000000000008002, 0x8000000000000080, 0x000000000000800A, 0x800000008000000A,
    0x8000000080008081, 0x8000000000008080, 0x0000000080000001, 0x8000000080008008,
)  # fmt: skip


def keccak256(messages: Sequence[bytes]) -> list[bytes]:
    """The digest of each message. Raises ValueError for one of `RATE_BYTES` or more."""
    padded = [_pad(message) for message in messages]
    state = [0] * 25
    for lane, start in enumerate(range(0, RATE_BYTES, _LANE_BYTES)):
        state[lane] = int.from_bytes(b"".join(each[start : start + _LANE_BYTES] for each in padded), "little")
    size = len(messages) * _LANE_BYTES
    lanes = [lane.to_bytes(size, "little") for lane in _permute(state, len(messages))[:_DIGEST_LANES]]
    return [
        b"".join(lane[start : start + _LANE_BYTES] for lane in lanes) for start in range(0, size, _LANE_BYTES)
    ]


def _pad(message: bytes) -> bytearray:
    if len(message) >= RATE_BYTES:
        raise ValueError(f"a message of {len(message)} bytes does not fit into one block")
    block = bytearray(message.ljust(RATE_BYTES, b"\0"))
    block[len(message)] |= 0x01
    block[-1] |= 0x80
    return block


def _permute(state: list[int], count: int) -> list[int]:
    """Keccak-f[1600] on `count` interleaved states."""
    ones = int.from_bytes((1).to_bytes(_LANE_BYTES, "little") * count, "little")
    low_bits = {bits: ones * (2**bits - 1) for bits in (*_ROTATIONS, _LANE_BITS)}
    high_bits = {bits: mask ^ low_bits[_LANE_BITS] for bits, mask in low_bits.items()}

    def rotate(lane: int, bits: int) -> int:
        return (lane << bits) & high_bits[bits] | (lane >> (_LANE_BITS - bits)) & low_bits[bits]

    for constant in _ROUND_CONSTANTS:
        parity = [state[x] ^ state[x + 5] ^ state[x + 10] ^ state[x + 15] ^ state[x + 20] for x in range(5)]
        moved = [0] * 25
        for x in range(5):
            theta = parity[x - 1] ^ rotate(parity[(x + 1) % 5], 1)
            for y in range(5):
                moved[y + 5 * ((2 * x + 3 * y) % 5)] = rotate(state[x + 5 * y] ^ theta, _ROTATIONS[x + 5 * y])
        state = [
            moved[row + x] ^ (~moved[row + (x + 1) % 5] & moved[row + (x + 2) % 5])
            for row in range(0, 25, 5)
            for x in range(5)
        ]
        state[0] ^= constant * ones
    return state
