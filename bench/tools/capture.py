"""`nodegate capture`: throughput and accuracy under packet loss; and the cost of scanning 4,000 sockets."""

from __future__ import annotations

import asyncio
import random
import resource
import socket
import statistics
import time
from collections.abc import Iterator
from contextlib import contextmanager

from bench.harness.environment import use_tests
from bench.harness.figures import Figure, Outcome

REQUESTS = 20_000
HUNG = 50
CHUNK_BYTES = 1 << 18
SOCKETS = 4000
HALF_CLOSED = 1000
ROUNDS = 5


async def run() -> Outcome:
    """Runs in memory and on the loopback; times are CPU times."""
    return await asyncio.to_thread(_measure)


def _measure() -> Outcome:
    use_tests()
    from support.hosts.captures import Packet, daily, pcap

    packets = daily(REQUESTS, hung=HUNG).sorted()
    whole = pcap(packets)
    seconds = min(_read(whole)[0] for _ in range(ROUNDS))
    figures = [
        Figure(
            what="requests a second and core, from a file",
            value=(REQUESTS + HUNG) / seconds,
            unit="/s",
            at_least=20_000,
            note=f"{len(packets):,} packets, {len(whole) / 1e6:.0f} MB",
        ),
    ]
    for share in (0.001, 0.01, 0.05):
        rng = random.Random(11)
        kept: list[Packet] = [packet for packet in packets if rng.random() >= share]
        _, unanswered, hung = _read(pcap(kept))
        figures += [
            Figure(
                what=f'false "never answered", {share:.1%} of packets lost',
                value=unanswered - hung,
                at_most=0,
            ),
            Figure(what=f"stalls found of {HUNG}, {share:.1%} lost", value=hung),
        ]
    return Outcome(figures=(*figures, *_sockets()))


def _read(data: bytes) -> tuple[float, int, int]:
    """CPU seconds, requests reported as unanswered, and those among them that really are."""
    from nodegate.host.capture.analysis import Analysis
    from nodegate.host.capture.pcapfile import CaptureReader
    from nodegate.host.capture.report import report_of

    began = time.process_time()
    analysis = Analysis([14265])
    reader = CaptureReader()
    for offset in range(0, len(data), CHUNK_BYTES):
        analysis.add(reader.feed(data[offset : offset + CHUNK_BYTES]))
    reader.finish()
    analysis.finish()
    found = report_of(analysis, after=0.0, top=10)
    seconds = time.process_time() - began
    hung = sum(row.unanswered for row in found.commands if row.command == "getTransactionsToApprove")
    return seconds, found.unanswered, hung


def _sockets() -> Iterator[Figure]:
    from nodegate.host.sockets.gauge import Gauge

    with _connections() as port:
        gauge = Gauge([port])
        try:
            gauge.read()
            wall = []
            cpu = []
            for _ in range(4 * ROUNDS):
                began, used = time.perf_counter(), time.process_time()
                (reading,) = gauge.read()
                wall.append((time.perf_counter() - began) * 1000)
                cpu.append((time.process_time() - used) * 1000)
        finally:
            gauge.close()
    note = f"{reading.sockets.established:,} established, {reading.sockets.close_wait:,} CLOSE_WAIT"
    yield Figure(what=f"scan of {SOCKETS:,} sockets", value=min(wall), unit="ms", at_most=10, note=note)
    yield Figure(what="its CPU, median", value=statistics.median(cpu), unit="ms")


@contextmanager
def _connections() -> Iterator[int]:
    """Open connections, some of them closed by the client."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, 2 * SOCKETS + 1000), hard))
    sockets = []
    try:
        server = socket.create_server(("127.0.0.1", 0), backlog=SOCKETS)
        sockets.append(server)
        for number in range(SOCKETS):
            client = socket.create_connection(server.getsockname())
            sockets.append(server.accept()[0])
            if number < HALF_CLOSED:
                client.close()
            else:
                sockets.append(client)
        yield server.getsockname()[1]
    finally:
        for each in sockets:
            each.close()
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
