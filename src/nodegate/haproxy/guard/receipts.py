"""Python bindings for the guard's quota checks and usage counting for API keys (`keys/usage.zig`). They raise
GuardUnavailable if the guard cannot be loaded.

Admitting a request reserves its calls in the key's quotas. That reservation is a *hold*. A *receipt* is the string that
names the hold and the calls, so that they can be added to the key's usage after the response."""

from __future__ import annotations

import ctypes
from functools import cache
from pathlib import Path

from nodegate.haproxy.guard.library import load

CHARGED = "charged"
"""The word that starts the result of a quota check if the API key's quota admits the request. Normally the id of the
quota reservation, the key's name and the calls follow. The word alone means that the request will not count as
usage."""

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
    """Reserve a request's calls in its API key's quotas, as HAProxy does at admission. Return the string to pass to
    `settle` after the response, or the name of the exceeded quota, such as `key-quota-day`."""
    out = ctypes.create_string_buffer(_MAX_RECEIPT_BYTES)
    length = _library().guard_charge(_encode(decision), out)
    return out.raw[:length].decode()


def without_hold(key: str, tally: str) -> str:
    """Build the string that makes `settle` add calls to the usage of the API key named `key`. It names no quota
    reservation, so use it only for calls that another reservation already covers.

    - `tally`: the calls, as `METHOD CALLS UNITS` for each method."""
    return f"{CHARGED}:{_NO_TICKET}|{key}|{tally}"


def is_served(status: int, *, is_own_error: bool) -> bool:
    """True if a call with this response counts towards its API key's usage. It does not if the gateway itself generated
    an error, or if the HTTP status says that the node was unavailable or overloaded."""
    return bool(_library().guard_is_served(status, is_own_error))


def settle(receipt: str, pool: str, *, is_served: bool) -> None:
    """Finish a request's billing: release its quota reservation and, if it was served, add its calls to the API key's
    usage. `receipt` is the string that `charge` returned for the request."""
    _library().guard_settle(_encode(receipt), _encode(pool), is_served)


def adopt(receipt: str) -> bool:
    """Take over a request's quota reservation from HAProxy, which this process must then end with `settle`. `receipt`
    is the value of the response header in which HAProxy names the reservation. Return False if there is no such
    reservation, for example because a node has forged the header."""
    return bool(_library().guard_adopt(_encode(receipt)))


def void(receipt: str) -> None:
    """Mark a request in flight as free of charge, so that HAProxy adds nothing to its API key's usage when the response
    is sent. `receipt` is the string that names the request's quota reservation."""
    _library().guard_void(_encode(receipt))


def count_notification(key: str, pool: str, method: str) -> bool:
    """Count one subscription notification for an API key. Return False if the key's quota is exhausted, in which case
    the notification must not be sent."""
    return bool(_library().guard_count_notification(_encode(key), _encode(pool), _encode(method)))
