"""Python bindings for the guard's billing of API keys (`keys/usage.zig`). Calls into the guard raise GuardUnavailable.

Admitting a request reserves its calls in the key's quotas. That reservation is a *hold*, and the *receipt* is the text
by which it is later billed or released."""

from __future__ import annotations

import ctypes
from functools import cache
from pathlib import Path

from nodegate.haproxy.guard.library import load

CHARGED = "charged"
"""The prefix of every billing receipt. On its own, it marks admitted calls for which there is nothing to settle."""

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
    """Make this process share the usage counters and quota reservations of the HAProxy whose files are in
    `directory`."""
    _library().guard_count_in(bytes(directory))


def charge(decision: str) -> str:
    """Reserve a request's calls in its API key's quotas, as HAProxy does at admission. Return a receipt to settle
    later, or the name of the quota's rule that refuses the request."""
    out = ctypes.create_string_buffer(_MAX_RECEIPT_BYTES)
    length = _library().guard_charge(_encode(decision), out)
    return out.raw[:length].decode()


def without_hold(key: str, tally: str) -> str:
    """Return a billing receipt that reserves no quota, for calls whose quota another receipt has reserved."""
    return f"{CHARGED}:{_NO_TICKET}|{key}|{tally}"


def is_served(status: int, *, is_own_error: bool) -> bool:
    """Whether a response is billed: it is no error of the gateway's own, nor from an unavailable or overloaded node."""
    return bool(_library().guard_is_served(status, is_own_error))


def settle(receipt: str, pool: str, *, is_served: bool) -> None:
    """Release the quota that a receipt has reserved, and bill its calls if they were served."""
    _library().guard_settle(_encode(receipt), _encode(pool), is_served)


def adopt(receipt: str) -> bool:
    """Make this process responsible for settling a receipt. Return False if its request is not in flight."""
    return bool(_library().guard_adopt(_encode(receipt)))


def void(receipt: str) -> None:
    """Prevent the billing of a receipt that another process will settle."""
    _library().guard_void(_encode(receipt))


def count_notification(key: str, pool: str, method: str) -> bool:
    """Count one subscription notification for an API key. Return False if the key's quota is exhausted, in which case
    the notification must not be sent."""
    return bool(_library().guard_count_notification(_encode(key), _encode(pool), _encode(method)))
