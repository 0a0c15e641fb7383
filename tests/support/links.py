"""Distance for tests: links with delay, loss, a rate and a forgetful NAT.

    with internet() as net:                    # before anything opens a socket
        ...                                    # start nodes and gateways on 127.0.0.1 as usual
        link = net.link(node.url, rtt=0.2)     # all packets to and from that port now take 100 ms
        link.forget()                          # the node's router loses its table

The calling thread and all that it starts are in a private network namespace, which needs root. Routing rules send a link's
packets through a TUN device. So handshakes, acknowledgements and retransmissions are the kernel's own; a TCP proxy would hide them.
"""

from __future__ import annotations

import fcntl
import heapq
import itertools
import math
import os
import random
import select
import shutil
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

from support.namespaces import private_network

DEVICE = "links"
TUN = "/dev/net/tun"
MTU = 1500

_TUNSETIFF = 0x400454CA
_TUN_WITHOUT_HEADER = 0x1001
_SYN = 0x02
_LONGEST_SLEEP = 0.1
_PACKETS_PER_READ = 100


class Segment(NamedTuple):
    """What a link needs to know of a TCP packet."""

    client: tuple[bytes, int]
    is_to_server: bool
    is_syn: bool
    size: int


@dataclass
class Link:
    """The line between one server and its clients. A test may change its fields at any time."""

    rtt: float = 0.0
    loss: float = 0.0
    """The share of packets that are lost, in each direction."""
    rate: float = math.inf
    """Bytes per second, in each direction."""
    max_queue: float = 1.0
    """Seconds that a packet may wait for the line. It is dropped otherwise."""
    nat_timeout: float = math.inf
    """Idle seconds after which a connection's packets are dropped without notice."""
    bytes: int = 0
    """Carried so far, in both directions and with IP headers."""
    connections: int = 0
    """Opened so far."""
    _last_used: dict[object, float] = field(default_factory=dict)
    _forgotten_at: float = -math.inf
    _busy_until: dict[bool, float] = field(default_factory=dict)

    def forget(self) -> None:
        """Drop all further packets of the present connections. New connections work."""
        self._forgotten_at = time.monotonic()

    def arrival(self, segment: Segment, now: float, chance: float) -> float | None:
        """When a packet reaches the other end; None if never. `chance` is a random number below 1."""
        last_used = now if segment.is_syn else self._last_used.get(segment.client, now)
        if last_used < max(self._forgotten_at, now - self.nat_timeout):
            return None
        self._last_used[segment.client] = now
        start = max(now, self._busy_until.get(segment.is_to_server, now))
        if chance < self.loss or start - now > self.max_queue:
            return None
        self.bytes += segment.size
        self.connections += segment.is_syn and segment.is_to_server
        sent = self._busy_until[segment.is_to_server] = start + segment.size / self.rate
        return sent + self.rtt / 2


class Internet:
    """The links of one namespace, by their servers' ports."""

    def __init__(self, device: int, seed: int) -> None:
        self._device = device
        self._random = random.Random(seed)
        self._links: dict[int, Link] = {}
        self._in_flight: list[tuple[float, int, bytes]] = []
        self._order = itertools.count()

    def link(self, url: str, **properties: float) -> Link:
        """Put the server at this URL behind a new `Link`."""
        port = urlsplit(url).port
        assert port not in self._links, url
        self._links[port] = Link(**properties)
        _ip(*(f"rule add pref 1 iif lo ipproto tcp {end} {port} table 1" for end in ("sport", "dport")))
        return self._links[port]

    def carry(self, stop: threading.Event) -> None:
        """Return each packet to the kernel when it is due."""
        while not stop.is_set():
            pause = self._in_flight[0][0] - time.monotonic() if self._in_flight else _LONGEST_SLEEP
            select.select([self._device], [], [], min(max(pause, 0), _LONGEST_SLEEP))
            with suppress(BlockingIOError):
                for _ in range(_PACKETS_PER_READ):
                    self._send(os.read(self._device, MTU))
            while self._in_flight and self._in_flight[0][0] <= time.monotonic():
                os.write(self._device, heapq.heappop(self._in_flight)[2])

    def _send(self, packet: bytes) -> None:
        version, header_words = divmod(packet[0], 16)
        if version != 4:  # the kernel looks for IPv6 routers
            return
        source, destination, flags = struct.unpack_from("!HH9xB", packet, 4 * header_words)
        is_to_server = destination in self._links
        client = (packet[12:16], source) if is_to_server else (packet[16:20], destination)
        link = self._links[destination if is_to_server else source]
        segment = Segment(client, is_to_server, bool(flags & _SYN), len(packet))
        if (due := link.arrival(segment, time.monotonic(), self._random.random())) is not None:
            heapq.heappush(self._in_flight, (due, next(self._order), packet))


def missing() -> str:
    """Why this machine cannot make links; empty if it can."""
    if not shutil.which("ip") or not os.access(TUN, os.W_OK):
        return f"links need iproute2 and {TUN}"
    try:
        with private_network():
            return ""
    except OSError as error:
        return f"links need root for a network namespace: {error}"


@contextmanager
def internet(seed: int = 1) -> Iterator[Internet]:
    """A private network whose losses follow the seed. Skips the test where it cannot be made."""
    if why := missing():
        pytest.skip(why)
    with private_network(), ExitStack() as stack:
        device = os.open(TUN, os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, device)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _TUN_WITHOUT_HEADER))
        _prepare_routing()
        net = Internet(device, seed)
        stop = threading.Event()
        carrier = threading.Thread(target=net.carry, args=(stop,), name="links")
        carrier.start()
        stack.callback(carrier.join)
        stack.callback(stop.set)
        yield net


def _prepare_routing() -> None:
    """Let loopback packets leave and enter through the device, and let the links' rules precede local delivery."""
    settings = {
        f"conf/{DEVICE}/route_localnet": 1,
        f"conf/{DEVICE}/accept_local": 1,
        f"conf/{DEVICE}/rp_filter": 0,
        "conf/all/rp_filter": 0,
        "tcp_no_metrics_save": 1,  # all links have one address, so one link's round trip would be expected of all
    }
    for name, value in settings.items():
        Path("/proc/sys/net/ipv4", name).write_text(str(value))
    _ip(
        "link set lo up",
        f"link set {DEVICE} up mtu {MTU} txqueuelen 10000",
        f"route add default dev {DEVICE} src 127.0.0.1 table 1",
        "rule add pref 2 table local",
        "rule del pref 0",
    )


def _ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
