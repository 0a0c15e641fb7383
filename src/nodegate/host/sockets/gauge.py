"""Socket gauge: a node's API connections and file descriptors, their thresholds, and Prometheus metrics."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from enum import IntEnum
from pathlib import Path
from typing import Any

from prometheus_client import write_to_textfile
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from nodegate.errors import NotFound, Unavailable
from nodegate.host.doctor.gather.base import read
from nodegate.host.doctor.gather.network import socket_owners
from nodegate.host.doctor.gather.process import descriptors_of
from nodegate.host.exporter import registry_of
from nodegate.host.rules import WANTED
from nodegate.host.sockets.inetdiag import InetDiag, SocketCounts

OWED_AFTER = 10.0
"""Seconds after which a request counts as unanswered. A healthy node responds sooner, and IRI's policy allows most
commands 10 to 20 seconds."""


class Level(IntEnum):
    """Nagios exit codes."""

    OK = 0
    WARNING = 1
    CRITICAL = 2
    UNKNOWN = 3


Bounds = tuple[float, float]
"""The warning and critical thresholds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Thresholds:
    """The (warning, critical) thresholds of each socket measurement.

    `close_wait` and `owed` (unanswered) count connections. `files` and `backlog` are fractions of the file descriptor
    limit and of the accept queue. Except for `backlog`, warnings start where `nodegate doctor` fails."""

    close_wait: Bounds = (WANTED.close_wait, WANTED.close_wait * 4)
    owed: Bounds = (WANTED.owed, WANTED.owed * 4)
    files: Bounds = (WANTED.fd_use, 0.95)
    backlog: Bounds = (0.5, 0.9)


@dataclass(frozen=True, slots=True, kw_only=True)
class Process:
    """The process that listens on a port, with its number of open file descriptors (`files`) and their limit.

    If those numbers could not be read, they are None and `why` gives the reason."""

    pid: int | None = None
    name: str | None = None
    files: int | None = None
    files_limit: int | None = None
    why: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Reading:
    port: int
    sockets: SocketCounts
    process: Process
    level: Level
    reasons: tuple[str, ...]

    def document(self) -> dict[str, Any]:
        return {**asdict(self), "level": self.level.name.lower()}


class Gauge(Collector):
    """Measures the TCP sockets on `ports` on demand, and caches which process listens on each port.

    The constructor raises NotFound for an unknown `pid`, and Refused if it may not query the process's sockets."""

    def __init__(
        self,
        ports: Sequence[int],
        *,
        pid: int | None = None,
        owed_after: float = OWED_AFTER,
        thresholds: Thresholds | None = None,
    ) -> None:
        self._ports = tuple(ports)
        self._pid = pid
        self._owed_after = owed_after
        self._thresholds = thresholds or Thresholds()
        self._known: dict[int, tuple[int, int]] = {}
        self._diag = InetDiag(None if pid is None else _namespace(pid))

    def close(self) -> None:
        self._diag.close()

    def read(self) -> tuple[Reading, ...]:
        """One reading for each port. Raises Unavailable when the kernel does not respond."""
        readings = []
        for port in self._ports:
            counts = self._diag.count(port, self._owed_after)
            process = self._process(port, counts)
            level, reasons = evaluate_sockets(counts, process, self._thresholds, self._owed_after)
            readings.append(Reading(port=port, sockets=counts, process=process, level=level, reasons=reasons))
        return tuple(readings)

    def collect(self) -> Iterable[Metric]:
        return families(self.read())

    def _process(self, port: int, counts: SocketCounts) -> Process:
        pid = self._pid or self._owner(port, counts.inodes)
        if pid is not None:
            return process_of(pid)
        if not counts.inodes:
            return Process(why="nothing listens on the port")
        users = ", ".join(map(str, counts.uids))
        return Process(why=f"its process belongs to user {users}: run it as that user or root, or name --pid")

    def _owner(self, port: int, inodes: Sequence[int]) -> int | None:
        """The pid that owns the listening socket, cached while the socket stays the same."""
        if not inodes:
            return None
        inode, owner = self._known.get(port, (None, 0))
        if inode == inodes[0] and Path(f"/proc/{owner}").exists():
            return owner
        owners = socket_owners()
        found: list[int] = [owners[str(inode)]["pid"] for inode in inodes if str(inode) in owners]
        if found:
            self._known[port] = (inodes[0], min(found))
        return min(found, default=None)


def _namespace(pid: int) -> Path | None:
    """The process's network namespace if it differs from ours: a container's sockets are invisible outside it."""
    theirs = Path(f"/proc/{pid}/ns/net")
    try:
        if theirs.samefile("/proc/self/ns/net"):
            return None
        return theirs
    except PermissionError:
        return None  # another user's process; our namespace is the best guess and needs no privileges
    except FileNotFoundError:
        raise NotFound(f"there is no process {pid}") from None


def process_of(pid: int) -> Process:
    """Read a process's descriptor count and its effective limit, which may differ from its unit's."""
    try:
        name = read(f"/proc/{pid}/comm").strip()
        found = descriptors_of(f"/proc/{pid}")
    except OSError as error:
        return Process(pid=pid, why=f"process {pid}: {error.strerror}")
    hidden = f"only root and its own user may see the descriptors of process {pid}"
    why = hidden if found["open"] is None else None
    return Process(pid=pid, name=name, files=found["open"], files_limit=found["limit"], why=why)


def evaluate_sockets(
    counts: SocketCounts, process: Process, thresholds: Thresholds, owed_after: float
) -> tuple[Level, tuple[str, ...]]:
    """Return the level and the reasons why it is not OK. Pure."""
    if not counts.listening and not counts.established and not counts.close_wait:
        return Level.CRITICAL, ("nothing listens on the port, and it has no connections",)
    values: tuple[tuple[float, Bounds, str], ...] = (
        (
            counts.close_wait,
            thresholds.close_wait,
            f"{counts.close_wait:,} connections in CLOSE_WAIT: clients gave up, and the node has not noticed",
        ),
        (
            counts.owed,
            thresholds.owed,
            f"{counts.owed:,} connections wait for a response for {owed_after:g} s or longer: "
            "`nodegate capture` says for which",
        ),
        (
            _share(process.files, process.files_limit),
            thresholds.files,
            f"{process.files} of {process.files_limit} descriptors are open: raise LimitNOFILE, or find what leaks",
        ),
        (
            _share(counts.backlog, counts.backlog_limit),
            thresholds.backlog,
            f"{counts.backlog} of {counts.backlog_limit} connections wait to be accepted",
        ),
    )
    found = [(_level(value, bounds), text) for value, bounds, text in values]
    return max(level for level, _ in found), tuple(text for level, text in found if level is not Level.OK)


def _level(value: float, bounds: Bounds) -> Level:
    """Rate `value` as OK, warning or critical, depending on whether it reaches none, one or both of `bounds`."""
    return Level(sum(value >= bound for bound in bounds))


def _share(value: int | None, limit: int | None) -> float:
    if value is not None and limit:
        return value / limit
    return 0.0


METRICS: Mapping[str, str] = {
    "nodegate_host_sockets": "TCP connections of a node's API, by state.",
    "nodegate_host_backlog": "Connections that wait to be accepted.",
    "nodegate_host_open_files": "Open descriptors of the node's process.",
    "nodegate_host_open_files_limit": "Descriptor limit of the node's process.",
    "nodegate_host_listening": "Whether something listens on the port.",
}
STATES = ("established", "close_wait", "fin_wait", "owed", "unread")


def families(readings: Iterable[Reading]) -> Iterable[Metric]:
    """Convert readings to metrics, omitting unknown values."""
    sockets, *others = (
        GaugeMetricFamily(
            name, text, labels=("port", "state") if name == "nodegate_host_sockets" else ("port",)
        )
        for name, text in METRICS.items()
    )
    for reading in readings:
        port = str(reading.port)
        counts = reading.sockets
        process = reading.process
        for state in STATES:
            sockets.add_metric((port, state), getattr(counts, state))
        values = (counts.backlog, process.files, process.files_limit, int(counts.listening > 0))
        for family, value in zip(others, values, strict=True):
            if value is not None:
                family.add_metric((port,), value)
    return (sockets, *others)


def write_textfile(gauge: Gauge, path: Path) -> None:
    """Write the metrics atomically, so that node_exporter never reads a partial file. Raises Unavailable."""
    try:
        write_to_textfile(str(path), registry_of(gauge))
        path.chmod(0o644)  # node_exporter has a user of its own
    except OSError as error:
        raise Unavailable(f"{path}: {error.strerror}") from error
