"""Capture sources: a file, a stream such as tcpdump's output, or a local interface."""

from __future__ import annotations

import errno
import os
import select
import socket
import struct
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ctypes import addressof, create_string_buffer
from pathlib import Path

from nodegate.errors import Malformed, NotFound, Refused, Unavailable
from nodegate.host.capture.pcapfile import CaptureReader, Frame

CHUNK_BYTES = 1 << 18
SOCKET_BUFFER_BYTES = 16 << 20
"""Socket buffer: one second at 130 Mbit/s, while Python is busy."""
MAX_FRAME_BYTES = 1 << 19
RAW_IP = 101
BATCH = 512
STOP_GRACE_SECONDS = 1.0
"""Seconds that a stream has to end after Ctrl-C."""
MAX_DRAIN_BATCHES = 200
"""Maximum batches to read after the capture stops: enough to drain the buffer, but bounded under constant traffic."""
ETH_P_ALL = 3
SO_ATTACH_FILTER = 26
SO_RCVBUFFORCE = 33
SO_TIMESTAMPNS = 35
SOL_PACKET = 263
PACKET_STATISTICS = 6
STAMP = struct.Struct("@qq")

Instruction = tuple[int, int, int, int]
"""A BPF instruction: opcode, jump offsets if true and if false, and operand."""


class _Source:
    """Base class of capture sources.

    `dropped` counts lost packets, and `damage` describes any corruption. `done` and `total` are the progress in bytes
    (0: unknown)."""

    dropped = done = total = 0
    damage: str | None = None
    _end: float | None = None


class FileSource(_Source):
    """A capture file, or a stream of one (`-` is standard input)."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._stream = path == "-"
        if self._stream and sys.stdin.isatty():
            raise Malformed(
                "standard input is a terminal: `tcpdump -U -s 0 -w - 'tcp port P' | nodegate capture -`"
            )

    def frames(self, wait: float) -> Iterator[list[Frame]]:
        """Yield batches of frames, and an empty one after `wait` idle seconds. Raises Malformed if the input is not a
        capture, Unavailable if it is unreadable, and NotFound if it is missing."""
        descriptor = sys.stdin.fileno() if self._stream else self._open()
        try:
            yield from self._frames(descriptor, wait)
        finally:
            if not self._stream:
                os.close(descriptor)

    def stop(self) -> None:
        """Stop after the data received so far. Safe to call from a signal handler."""
        # Keep reading briefly: Ctrl-C also stops tcpdump, which then writes out the packets in its buffer.
        self._end = time.monotonic() + STOP_GRACE_SECONDS

    def _open(self) -> int:
        try:
            descriptor = os.open(self._path, os.O_RDONLY)
            self.total = os.fstat(descriptor).st_size
        except FileNotFoundError:
            raise NotFound(f"{self._path}: no such file") from None
        except OSError as error:
            raise Unavailable(f"{self._path}: {error.strerror}") from error
        return descriptor

    def _frames(self, descriptor: int, wait: float) -> Iterator[list[Frame]]:
        name = "standard input" if self._stream else self._path
        reader = CaptureReader()
        while self._end is None or (self._stream and time.monotonic() < self._end):
            if self._stream and not select.select([descriptor], [], [], wait)[0]:
                yield []
                continue
            try:
                data = os.read(descriptor, CHUNK_BYTES)
            except OSError as error:
                raise Unavailable(f"{name}: {error.strerror}") from error
            try:
                if not data:
                    reader.finish()
                    self.damage = reader.damage
                    return
                self.done += len(data)
                frames = reader.feed(data)
            except Malformed as error:
                raise Malformed(f"{name}: {error}") from None
            self.damage = reader.damage
            yield frames
            if reader.damage is not None:
                return


class InterfaceSource(_Source):
    """An interface, or `any`. The kernel filters by port before copying packets.

    Needs only CAP_NET_RAW. Frames start at the IP header. Loopback packets appear twice, so outgoing ones are skipped.
    """

    def __init__(self, interface: str, ports: Sequence[int], seconds: float | None = None) -> None:
        self._end = None if seconds is None else time.monotonic() + seconds
        self._interface = interface
        self._ports = ports

    def frames(self, wait: float) -> Iterator[list[Frame]]:
        """Yield batches of frames, and an empty one after `wait` idle seconds.

        Raises Refused without CAP_NET_RAW, NotFound for an unknown interface, and Unavailable for other errors."""
        # Open the socket here, not in `__init__`: the caller's Ctrl-C handler must be in place before capturing starts.
        with _open(self._interface, self._ports) as sock:
            sock.setblocking(False)
            while self._end is None or time.monotonic() < self._end:
                if self._end is None:
                    left = wait
                else:
                    left = max(0.0, min(wait, self._end - time.monotonic()))
                yield self._batch(sock) if select.select([sock], [], [], left)[0] else []
                self._count_drops(sock)
            for _ in range(MAX_DRAIN_BATCHES):
                if not (frames := self._batch(sock)):
                    break
                yield frames
            self._count_drops(sock)

    def stop(self) -> None:
        self._end = time.monotonic()

    def _batch(self, sock: socket.socket) -> list[Frame]:
        frames: list[Frame] = []
        for _ in range(BATCH):
            try:
                data, control, _, sender = sock.recvmsg(MAX_FRAME_BYTES, 64)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno == errno.ENETDOWN:
                    continue
                raise Unavailable(f"capturing: {error.strerror}") from error
            if sender[0] == "lo" and sender[2] == socket.PACKET_OUTGOING:
                continue
            frames.append((_stamp(control), RAW_IP, data))
        return frames

    def _count_drops(self, sock: socket.socket) -> None:
        _, drops = struct.unpack("=II", sock.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
        self.dropped += drops  # the kernel resets the counter on each read


FrameSource = FileSource | InterfaceSource


def _stamp(control: list[tuple[int, int, bytes]]) -> float:
    for level, kind, data in control:
        if level == socket.SOL_SOCKET and kind == SO_TIMESTAMPNS and len(data) >= STAMP.size:
            seconds, nanoseconds = STAMP.unpack_from(data)
            return float(seconds + nanoseconds * 1e-9)
    return time.time()


def _open(interface: str, ports: Sequence[int]) -> socket.socket:
    try:
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0)
    except PermissionError:
        raise Refused(
            f"capturing on {interface} needs CAP_NET_RAW: run it as root, or let tcpdump do that part: "
            f"`sudo tcpdump -i {interface} -U -s 0 -w - 'tcp port {ports[0]}' | nodegate capture - --port {ports[0]}`"
        ) from None
    try:
        # Attach the filter before binding, so that no other packet is ever received.
        program = port_filter(ports)
        code = b"".join(struct.pack("HBBI", *step) for step in program)
        held = create_string_buffer(code)
        sock.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HL", len(program), addressof(held)))
        # The kernel caps SO_RCVBUF at rmem_max.
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES)
        with suppress(PermissionError):
            sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, SOCKET_BUFFER_BYTES)
        sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        device = ""
        if interface != "any":
            device = interface
        sock.bind((device, ETH_P_ALL))
    except OSError as error:
        sock.close()
        if error.errno == errno.ENODEV:
            available = ", ".join(sorted(path.name for path in Path("/sys/class/net").iterdir()))
            raise NotFound(f"there is no interface {interface}; there are {available} and any") from None
        raise Unavailable(f"cannot capture on {interface}: {error.strerror}") from error
    return sock


LD_BYTE = 0x30
LD_HALF = 0x28
LD_HALF_AT = 0x48
LDX = 0x01
LDX_HEADER = 0xB1
RIGHT = 0x74
JUMP_EQUAL = 0x15
JUMP_SET = 0x45
TAKE = 0x06
ALL = 0xFFFFFFFF
EXTENSIONS = (0, 43, 44, 51, 60)
"""IPv6 extension headers that may precede TCP."""


def port_filter(ports: Sequence[int]) -> list[Instruction]:
    """Build a classic BPF program that accepts TCP to or from `ports`, for packets that start at the IP header.

    IPv6 packets with extension headers all pass, because BPF has no loops. Non-first IPv4 fragments are dropped.
    Raises ValueError for more than 50 ports, which would exceed the jump range.
    """
    if not 0 < len(ports) <= 50:
        raise ValueError("1 to 50 ports")
    take = (TAKE, 0, 0, ALL)
    drop = (TAKE, 0, 0, 0)

    def take_any(numbers: Sequence[int]) -> list[Instruction]:
        return [step for number in numbers for step in ((JUMP_EQUAL, 0, 1, number), take)]

    by_ports = [(LD_HALF_AT, 0, 0, 0), *take_any(ports), (LD_HALF_AT, 0, 0, 2), *take_any(ports), drop]
    only_tcp = [(JUMP_EQUAL, 1, 0, 6), drop]
    no_fragment = [(LD_HALF, 0, 0, 6), (JUMP_SET, 0, 1, 0x1FFF), drop]
    four = [(LD_BYTE, 0, 0, 9), *only_tcp, *no_fragment, (LDX_HEADER, 0, 0, 0), *by_ports]
    six = [(LD_BYTE, 0, 0, 6), *take_any(EXTENSIONS), *only_tcp, (LDX, 0, 0, 40), *by_ports]
    version = [(LD_BYTE, 0, 0, 0), (RIGHT, 0, 0, 4)]
    return [*version, (JUMP_EQUAL, 0, len(four), 4), *four, (JUMP_EQUAL, 1, 0, 6), drop, *six]
