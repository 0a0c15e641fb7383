"""Python bindings for the guard's billing. `keys/usage.zig` describes each function. All raise GuardUnavailable."""

from __future__ import annotations

import ctypes
from functools import cache
from pathlib import Path

from nodegate.haproxy.guard.library import load

CHARGED = "charged"
"""The start of every receipt. Alone, it marks calls that need none."""

_NO_TICKET = "a" * 16
_MAX_RECEIPT_BYTES = 4096


@cache
def _library() -> ctypes.CDLL:
    library = load()
    text = ctypes.c_char_p
    signatures = {
        "guard_count_in": (None, [text]),
        "guard_charge": (ctypes.c_size_t, [text, text]),
        "guard_is_served": (ctypes.c_bool, [ctypes.c_int64, ctypes.c_bool]),
        "guard_settle": (None, [text, text, ctypes.c_bool]),
        "guard_adopt": (ctypes.c_bool, [text]),
        "guard_void": (None, [text]),
        "guard_count_notification": (ctypes.c_bool, [text, text, text]),
    }
    for name, (result, arguments) in signatures.items():
        function = getattr(library, name)
        function.restype = result
        function.argtypes = arguments
    return library


def _encode(text: str) -> bytes:
    return text.encode(errors="replace")


def count_in(directory: Path) -> None:
    """Use the counters and holds of the HAProxy in `directory`."""
    _library().guard_count_in(bytes(directory))


def charge(decision: str) -> str:
    """What HAProxy does to admit a request: returns a receipt, or the rule of a quota."""
    out = ctypes.create_string_buffer(_MAX_RECEIPT_BYTES)
    length = _library().guard_charge(_encode(decision), out)
    return out.raw[:length].decode()


def without_hold(key: str, tally: str) -> str:
    """A receipt for calls that were admitted with another one."""
    return f"{CHARGED}:{_NO_TICKET}|{key}|{tally}"


def is_served(status: int, *, is_own_error: bool) -> bool:
    return bool(_library().guard_is_served(status, is_own_error))


def settle(receipt: str, pool: str, *, is_served: bool) -> None:
    _library().guard_settle(_encode(receipt), _encode(pool), is_served)


def adopt(receipt: str) -> bool:
    return bool(_library().guard_adopt(_encode(receipt)))


def void(receipt: str) -> None:
    _library().guard_void(_encode(receipt))


def count_notification(key: str, pool: str, method: str) -> bool:
    """False if the key is exhausted, and must not get the notification."""
    return bool(_library().guard_count_notification(_encode(key), _encode(pool), _encode(method)))
