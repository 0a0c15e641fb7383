#!/usr/bin/env python3
"""Chromium that does not hear when the machine gets or loses an address.

It would give up all requests that wait for a connection then (ERR_NETWORK_CHANGED), and a page that lacks one of its
scripts stays blank. Other tests make and remove networks all the time. It hears of them by a netlink socket: here it gets
none, and takes the network as it is.
"""

from __future__ import annotations

import ctypes
import errno
import os
import shutil
import socket
import sys
from contextlib import suppress

ALLOW, FAIL, EQUAL = 0x7FFF0000, 0x00050000, 4  # from seccomp.h


class Argument(ctypes.Structure):
    """What an argument of a system call is compared with."""

    _fields_ = [
        ("place", ctypes.c_uint),
        ("how", ctypes.c_int),
        ("value", ctypes.c_uint64),
        ("more", ctypes.c_uint64),
    ]


def without_netlink() -> None:
    """From now on this process and its children get no such socket."""
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
    call = library.seccomp_syscall_resolve_name(b"socket")
    family = Argument(0, EQUAL, socket.AF_NETLINK, 0)
    refuse = FAIL | errno.EAFNOSUPPORT
    if library.seccomp_rule_add_array(rules, refuse, call, 1, ctypes.byref(family)) or library.seccomp_load(
        rules
    ):
        raise OSError("the kernel takes no rules for system calls")


if __name__ == "__main__":
    # A machine without libseccomp has a Chromium that hears, which mostly does no harm.
    with suppress(OSError):
        without_netlink()
    program = shutil.which("chromium-headless-shell")
    assert program is not None
    os.execv(program, [program, *sys.argv[1:]])
