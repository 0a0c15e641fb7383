"""Legacy IOTA transactions: 2673 trytes with fields at fixed offsets, and their Curl-P-81 hash. Pure.

A tryte is one of 27 letters and stands for three balanced trits, least significant first. Transaction hashes
are real (clients compute them themselves), so the sponge is too: its state is held as two integers of 729
bits, one for the trits that are not -1 and one for those that are not +1, because a round over all 729 trits
is then a rotation and a few bitwise operations.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from operator import itemgetter
from typing import Final

ALPHABET: Final = "9ABCDEFGHIJKLMNOPQRSTUVWXYZ"
HASH_TRYTES: Final = 81
NULL_HASH: Final = "9" * HASH_TRYTES

_TRYTES = re.compile(r"[9A-Z]*")
_STATE: Final = 729
_RATE: Final = 243
_ROUNDS: Final = 81
_FULL: Final = (1 << _STATE) - 1
_STEP: Final = 364  # Curl reads trit i from index 364*i mod 729


# The number that each letter stands for (0 to 13, then -13 to -1), and its trits.
_VALUES: Final = {letter: (index + 13) % 27 - 13 for index, letter in enumerate(ALPHABET)}
_TRITS = {letter: [(value + 13) // 3**at % 3 - 1 for at in range(3)] for letter, value in _VALUES.items()}
_NOT_MINUS = {letter: "".join("01"[trit >= 0] for trit in trits) for letter, trits in _TRITS.items()}
_NOT_PLUS = {letter: "".join("01"[trit <= 0] for trit in trits) for letter, trits in _TRITS.items()}
_LETTER = {(_NOT_MINUS[letter], _NOT_PLUS[letter]): letter for letter in ALPHABET}
_NOT_MINUS_TABLE = str.maketrans(_NOT_MINUS)
_NOT_PLUS_TABLE = str.maketrans(_NOT_PLUS)


def is_trytes(text: object, length: int | None = None) -> bool:
    return (
        isinstance(text, str)
        and (length is None or len(text) == length)
        and _TRYTES.fullmatch(text) is not None
    )


def number(value: int, length: int) -> str:
    """`value` in `length` trytes. Raises OverflowError when it does not fit."""
    letters = []
    for _ in range(length):
        digit = (value + 13) % 27 - 13
        letters.append(ALPHABET[digit % 27])
        value = (value - digit) // 27
    if value:
        raise OverflowError(f"the number does not fit in {length} trytes")
    return "".join(letters)


def value_of(trytes: str) -> int:
    """Decode `trytes` as a number; the inverse of `number`."""
    total = 0
    for letter in reversed(trytes):
        total = total * 27 + _VALUES[letter]
    return total


def fake_trytes(seed: str, length: int = HASH_TRYTES) -> str:
    """`length` pseudo-random trytes, deterministic for a given `seed`."""
    # Two bytes for each tryte keep the 27 letters evenly spread.
    stream = hashlib.shake_256(seed.encode()).digest(2 * length)
    return "".join(
        ALPHABET[int.from_bytes(stream[at : at + 2], "big") % 27] for at in range(0, 2 * length, 2)
    )


_ROTATIONS: Final = tuple(pow(_STEP, turn + 1, _STATE) for turn in range(_ROUNDS))
_REORDER = itemgetter(*(_ROTATIONS[-1] * index % _STATE for index in range(_STATE)))
"""Restores the order of the state's trits after all rounds."""


def _transform(low: int, high: int) -> tuple[int, int]:
    """Apply the 81 rounds of the Curl hash function to its state, which is encoded as the bit masks `low` and `high`.

    The specification permutes the trits in every round. This version gets the same result by using a different rotation
    in each round, and reordering the trits once at the end."""
    for turn in _ROTATIONS:
        low_next = (low >> turn) | ((low << (_STATE - turn)) & _FULL)
        high_next = (high >> turn) | ((high << (_STATE - turn)) & _FULL)
        delta = low & (high ^ low_next)
        low, high = ~delta & _FULL, (low ^ high_next) | delta
    return _reordered(low), _reordered(high)


def _reordered(plane: int) -> int:
    bits = format(plane, f"0{_STATE}b")[::-1]
    return int("".join(_REORDER(bits))[::-1], 2)


def curl(trytes: str) -> str:
    """The Curl-P-81 hash (81 trytes) of `trytes`."""
    low = high = _FULL  # all trits are zero: neither -1 nor +1
    # Skip leading blocks of nines (zero trits), which leave the initial state unchanged. Most transactions begin with
    # thousands of nines.
    begin = (len(trytes) - len(trytes.lstrip("9"))) // HASH_TRYTES * HASH_TRYTES
    for start in range(begin, len(trytes), HASH_TRYTES):
        block = trytes[start : start + HASH_TRYTES]
        kept = _FULL ^ ((1 << len(block) * 3) - 1)
        # `low` holds "not +1" and `high` "not -1"; bit 0 is the first trit.
        low = (low & kept) | int(block.translate(_NOT_PLUS_TABLE)[::-1], 2)
        high = (high & kept) | int(block.translate(_NOT_MINUS_TABLE)[::-1], 2)
        low, high = _transform(low, high)
    low_bits = format(low, f"0{_STATE}b")[::-1]
    high_bits = format(high, f"0{_STATE}b")[::-1]
    return "".join(_LETTER[high_bits[at : at + 3], low_bits[at : at + 3]] for at in range(0, _RATE, 3))


TRANSACTION_TRYTES: Final = 2673
SUPPLY: Final = 2_779_530_283_277_761
"""The total supply of iotas: (3**33 - 1) / 2."""

# Field: (first tryte, length), as the protocol lays a transaction out.
_FIELD_SPANS: Final[Mapping[str, tuple[int, int]]] = {
    "address": (2187, 81),
    "value": (2268, 27),
    "obsolete_tag": (2295, 27),
    "timestamp": (2322, 9),
    "current_index": (2331, 9),
    "last_index": (2340, 9),
    "bundle": (2349, 81),
    "trunk": (2430, 81),
    "branch": (2511, 81),
    "tag": (2592, 27),
    "attached_at": (2619, 9),
    "attached_after": (2628, 9),
    "attached_before": (2637, 9),
    "nonce": (2646, 27),
}
_MAX_TIMESTAMP = (3**27 - 1) // 2  # the largest number that 9 trytes hold


def field(trytes: str, name: str) -> str:
    start, length = _FIELD_SPANS[name]
    return trytes[start : start + length]


def with_fields(trytes: str, **fields: str) -> str:
    """The transaction with some fields replaced; each value is padded with 9 to its field's length."""
    for name, value in fields.items():
        start, length = _FIELD_SPANS[name]
        trytes = trytes[:start] + value[:length].ljust(length, "9") + trytes[start + length :]
    return trytes


@dataclass(frozen=True, slots=True, kw_only=True)
class Transaction:
    """A transaction that some node knows. `value` is in iota."""

    hash: str
    trytes: str
    address: str
    value: int
    bundle: str
    tag: str
    obsolete_tag: str
    trunk: str
    branch: str
    current_index: int
    last_index: int


@lru_cache(maxsize=1024)
def hash_of(trytes: str) -> str:
    """The transaction hash. Cached: each costs about 4 ms, and clients attach, store and broadcast the same one."""
    return curl(trytes)


def parse(trytes: str) -> Transaction:
    """`trytes` (2673 of them) as a transaction."""
    return Transaction(
        hash=hash_of(trytes),
        trytes=trytes,
        address=field(trytes, "address"),
        value=value_of(field(trytes, "value")),
        bundle=field(trytes, "bundle"),
        tag=field(trytes, "tag"),
        obsolete_tag=field(trytes, "obsolete_tag"),
        trunk=field(trytes, "trunk"),
        branch=field(trytes, "branch"),
        current_index=value_of(field(trytes, "current_index")),
        last_index=value_of(field(trytes, "last_index")),
    )


def attached(trytes: str, *, trunk: str, branch: str, milliseconds: int, nonce: str) -> str:
    """Fill in the fields that attachToTangle sets. The nonce is fake: a lab does no proof of work."""
    tag = field(trytes, "tag")
    effective_tag = tag if tag.strip("9") else field(trytes, "obsolete_tag")
    return with_fields(
        trytes,
        trunk=trunk,
        branch=branch,
        tag=effective_tag,
        attached_at=number(milliseconds, 9),
        attached_after="9" * 9,
        attached_before=number(_MAX_TIMESTAMP, 9),
        nonce=nonce,
    )


def milestone(*, coordinator: str, index: int, trunk: str, branch: str, bundle: str, seconds: int) -> str:
    """The trytes of the milestone `index`, issued at `seconds` since the epoch."""
    return with_fields(
        "9" * TRANSACTION_TRYTES,
        address=coordinator,
        obsolete_tag=number(index, 27),
        timestamp=number(seconds, 9),
        current_index=number(0, 9),
        last_index=number(0, 9),
        bundle=bundle,
        trunk=trunk,
        branch=branch,
        tag=number(index, 27),
        attached_at=number(seconds * 1000, 9),
    )


GENESIS: Final = parse("9" * TRANSACTION_TRYTES)
