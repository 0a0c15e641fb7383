"""Samples the newest lines of the access log, for charts and alerts."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import msgspec

from nodegate.model.access_line import ABSENT
from nodegate.model.api_keys import POOL_KEY_PREFIX
from nodegate.monitoring.telemetry.access_log import without_repeated_failures

MAX_SAMPLE_BYTES = 65_536
"""Maximum bytes read per sample: about the newest 130 requests."""

MAX_SEARCH_BYTES = 4 * 2**20


class _Line(msgspec.Struct):
    """The few fields that a sample needs. Parsing all of them would be a quarter of a busy daemon's work."""

    verdict: str
    client: str = "-"
    key: str = "-"
    pool: str = "-"
    http: str = "-"
    path: str = "-"
    rule: str = "-"
    termination: str = "-"
    status: int = -1
    total_ms: int = -1


_DECODER = msgspec.json.Decoder(_Line)


@dataclass(slots=True)
class Sample:
    """Statistics about a sample of requests from the access log. `latencies` has the served requests' durations in
    seconds. `ended` counts by pool the requests that went to nodes, and `failed` those that failed."""

    latencies: list[float] = field(default_factory=list)
    ended: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    clients: list[str] = field(default_factory=list)
    """The client address of each sampled request. Health checks are left out, and so are calls from other gateways that
    use this one as a volunteer's node."""
    joined_pools: set[str] = field(default_factory=set)
    """The source addresses of other gateways that use this one as a volunteer's node."""
    pool_latencies: defaultdict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    refused: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """The refused requests by pool and rule."""
    weight: float = 1.0
    """How many requests each sampled one stands for."""

    def add(self, line: _Line, jsonrpc_1_pools: Container[str]) -> None:
        """Add one request to the sample. Nodes in `jsonrpc_1_pools` return status 500 for any error, including a
        client's mistake, so that status is no failure there."""
        pool = "" if line.pool in ABSENT else line.pool
        if line.key.startswith(POOL_KEY_PREFIX):
            self.joined_pools.add(line.client)
        elif line.http not in ABSENT and (line.http not in {"GET", "HEAD"} or line.path != "/"):
            self.clients.append(line.client)
        if line.verdict == "served" and line.total_ms >= 0:
            self.latencies.append(line.total_ms / 1000)
            self.pool_latencies[pool].append(line.total_ms / 1000)
        if line.verdict == "refused" and line.rule not in ABSENT:
            self.refused[pool][line.rule] += 1
        aborted = line.termination.startswith("C")  # a client abort is not a node failure
        if pool and line.verdict != "refused" and not aborted:
            self.ended[pool] += 1
            is_rpc_error = line.status == 500 and pool in jsonrpc_1_pools
            is_server_error = line.status >= 500 and not is_rpc_error
            self.failed[pool] += line.verdict == "failed" or is_server_error


class LogTail:
    """Reads the end of the access log at `path`. HAProxy appends to it, and it is truncated when it is rotated."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset: int | None = None

    def refused_clients(self, rule: str) -> set[tuple[str, str]]:
        """The pool and the client of the newest requests that `rule` has refused. Blocks."""
        found = set()
        with suppress(OSError), self._path.open("rb") as file:
            file.seek(max(0, file.seek(0, 2) - MAX_SEARCH_BYTES))
            for text in file:
                if rule.encode() in text:
                    with suppress(ValueError):
                        line = _DECODER.decode(text)
                        found |= {(line.pool, line.client)} if line.rule == rule else set()
        return found

    def sample(self, jsonrpc_1_pools: Container[str] = ()) -> Sample | None:
        """Sample the requests since the last call, only the newest if there are many. None without a log. Blocks."""
        try:
            with self._path.open("rb") as file:
                size = file.seek(0, 2)
                unread = size if self._offset is None else self._offset
                if size < unread:  # it was rotated
                    unread = 0
                begin = max(unread, size - MAX_SAMPLE_BYTES)
                file.seek(begin)
                data = file.read(size - begin)
        except OSError:
            self._offset = None
            return None
        whole, newline, partial = data.rpartition(b"\n")
        self._offset = size - len(partial) if newline else begin
        found = Sample(weight=max(1.0, (size - unread) / MAX_SAMPLE_BYTES))
        for line in without_repeated_failures(whole.split(b"\n")):
            with suppress(ValueError):  # such as a partial first line
                found.add(_DECODER.decode(line), jsonrpc_1_pools)
        return found
