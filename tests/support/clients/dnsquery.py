"""A minimal DNS query over UDP: enough to see which addresses Consul returns."""

from __future__ import annotations

import secrets
import socket
import struct
from contextlib import suppress

from support import until_sync

A = 1
SRV = 33


def addresses(name: str, server: tuple[str, int]) -> list[str]:
    """The IPv4 addresses of `name`, in the order of the answer; empty when there are none."""
    return [socket.inet_ntoa(data) for data, _ in _ask(name, A, server)]


def services(name: str, server: tuple[str, int]) -> list[int]:
    """The ports in the SRV records of `name`, sorted."""
    return sorted(struct.unpack(">HHH", data[:6])[2] for data, _ in _ask(name, SRV, server))


def _ask(name: str, kind: int, server: tuple[str, int]) -> list[tuple[bytes, int]]:
    """The answers of that kind: data, and the time to live in seconds. Asks again while there is no reply."""
    number = secrets.randbits(16)
    labels = b"".join(bytes([len(part)]) + part.encode() for part in name.rstrip(".").split(".")) + b"\0"
    question = struct.pack(">HHHHHH", number, 0x0100, 1, 0, 0, 0) + labels + struct.pack(">HH", kind, 1)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.settimeout(2.0)

        def replied() -> bytes:
            sock.sendto(question, server)
            with suppress(TimeoutError):
                while (reply := sock.recv(65_535))[:2] != question[:2]:
                    pass
                return reply
            return b""

        return _answers(until_sync(replied, what=f"{server} replies"), kind)


def _answers(reply: bytes, kind: int) -> list[tuple[bytes, int]]:
    questions, answers = struct.unpack(">HH", reply[4:8])
    at = 12
    for _ in range(questions):
        at = _skip_name(reply, at) + 4
    found: list[tuple[bytes, int]] = []
    for _ in range(answers):
        at = _skip_name(reply, at)
        this, _, ttl, length = struct.unpack(">HHIH", reply[at : at + 10])
        if this == kind:
            found.append((reply[at + 10 : at + 10 + length], ttl))
        at += 10 + length
    return found


def _skip_name(reply: bytes, at: int) -> int:
    while reply[at]:
        if reply[at] >= 0xC0:
            return at + 2
        at += 1 + reply[at]
    return at + 1
