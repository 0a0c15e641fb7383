"""Python bindings for the guard's billing of API keys (`keys/usage.zig`). Calls into the guard raise GuardUnavailable.

Admitting a request reserves its calls in the key's quotas. That reservation is a *hold*, and the *receipt* is the text
by which it is later billed or released."""

from __future__ import annotations

import ctypes
from functools import cache
from pathlib import Path

from nodegate.haproxy.guard.library import load

CHARGED = "charged"
"""The word with which `charge` reports that an API key's quota admits a request. It is followed by the data for billing
the request later, unless there is nothing to bill."""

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
    """Build the string with which `settle` bills calls to the API key named `key`. Unlike `charge`, this reserves no
    quota, so it is for calls that are reserved already.

    - `tally`: the calls, as `METHOD CALLS UNITS` for each method."""
    return f"{CHARGED}:{_NO_TICKET}|{key}|{tally}"


def is_served(status: int, *, is_own_error: bool) -> bool:
    """Whether a response is billed: it is no error of the gateway's own, nor from an unavailable or overloaded node."""
    return bool(_library().guard_is_served(status, is_own_error))


def settle(receipt: str, pool: str, *, is_served: bool) -> None:
    """Finish a request's billing: release its quota reservation and, if it was served, add its calls to the API key's
    usage. `receipt` is the string that identifies both, as `charge` returns it."""
    _library().guard_settle(_encode(receipt), _encode(pool), is_served)


def adopt(receipt: str) -> bool:
    """Take over a request's quota reservation from HAProxy, so that this process must bill or release it with `settle`.
    Return False if `receipt` names no current reservation, for example because a node has forged it."""
    return bool(_library().guard_adopt(_encode(receipt)))


def void(receipt: str) -> None:
    """Mark the request that `receipt` identifies as free of charge, so that HAProxy adds nothing to its API key's usage
    when the response is sent."""
    _library().guard_void(_encode(receipt))


def count_notification(key: str, pool: str, method: str) -> bool:
    """Count one subscription notification for an API key. Return False if the key's quota is exhausted, in which case
    the notification must not be sent."""
    return bool(_library().guard_count_notification(_encode(key), _encode(pool), _encode(method)))
