"""Moves the calling thread between network namespaces. Python has these calls only from 3.12 on."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO

from support import free_port

_CLONE_NEWNET = 0x40000000
_OWN = "/proc/thread-self/ns/net"
_libc = ctypes.CDLL(None, use_errno=True)


def open_network() -> IO[bytes]:
    """The present namespace, for `enter_network`."""
    return open(_OWN, "rb")


def enter_new_network() -> None:
    """Raises OSError without root."""
    _check(_libc.unshare(_CLONE_NEWNET))


def enter_network(descriptor: int) -> None:
    """Needs root, unless the thread is in that namespace already."""
    if not os.path.samestat(os.fstat(descriptor), os.stat(_OWN)):
        _check(_libc.setns(descriptor, _CLONE_NEWNET))


@contextmanager
def private_network() -> Iterator[None]:
    """Run in a new namespace, and return afterwards. Raises OSError without root."""
    # Claim this process's block of ports first. Other test processes would not see a claim in the new namespace.
    free_port()
    with open_network() as original:
        enter_new_network()
        try:
            yield
        finally:
            enter_network(original.fileno())


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
