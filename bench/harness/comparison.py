"""Results of a proxy comparison, as figures and tables."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from bench.harness.figures import Figure, Grid, Spread, format_number


@dataclass(frozen=True, slots=True, kw_only=True)
class Calls:
    """Requests for nodes of one kind, sent in turn. The node responds after `delay` seconds."""

    name: str
    kind: str
    bodies: Sequence[bytes]
    delay: float = 0.0
    connections: int = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """A running proxy: its URL and main process."""

    url: str
    pid: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """A proxy under test. `running` has one instance per node kind, or a single one under ""."""

    name: str
    running: Mapping[str, Running]
    headers: Mapping[str, str] = field(default_factory=dict)

    def of(self, kind: str) -> Running:
        """The instance for this node kind."""
        return self.running.get(kind) or self.running[""]


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One round: CPU seconds per request over all the proxy's processes, minus idle CPU; requests per second; median
    latency in seconds; and node requests per client request."""

    cpu: float
    per_second: float
    p50: float
    node_calls: float


Value = Callable[[Sample], float]


def cpu(sample: Sample) -> float:
    return sample.cpu


def rate(sample: Sample) -> float:
    return sample.per_second


def node_calls(sample: Sample) -> float:
    return sample.node_calls


def latency(sample: Sample) -> float:
    return sample.p50


class Comparison:
    """All samples by calls and proxy, compared with `base`. `errors` explains missing ones."""

    def __init__(self, base: str) -> None:
        self.base = base
        self.errors: dict[tuple[str, str], str] = {}
        self._samples: dict[tuple[str, str], list[Sample]] = {}

    def add(self, calls: str, name: str, sample: Sample) -> None:
        self._samples.setdefault((calls, name), []).append(sample)

    def of(self, calls: str, name: str, value: Value) -> Spread | None:
        """A value across all rounds; None if the proxy could not be measured."""
        samples = self._good(calls, name)
        return Spread.of(map(value, samples)) if samples else None

    def times(self, calls: str, name: str, value: Value, *, base: str = "") -> Spread | None:
        """The value as a multiple of the base's, round by round."""
        pairs = zip(self._good(calls, name), self._good(calls, base or self.base), strict=False)
        ratios = [value(one) / value(other) for one, other in pairs]
        return Spread.of(ratios) if ratios else None

    def cost(self, calls: str, name: str, *, at_most: float | None = None) -> Figure:
        """The CPU per request as a figure, with an optional target."""
        times = self.times(calls, name, cpu)
        what = f"CPU of {calls}: {name}"
        unit = f"times {self.base}"
        return Figure(what=what, value=times.median if times else None, unit=unit, at_most=at_most)

    def costs(self, names: Iterable[str], columns: Sequence[str]) -> Grid:
        """The CPU of a request through each proxy."""

        def cell(calls: str, name: str) -> str:
            used = self.of(calls, name, cpu)
            if used is None:
                return self.errors[calls, name]
            return (
                f"{format_number(used.median * 1e6)} µs"
                if name == self.base
                else str(self.times(calls, name, cpu))
            )

        rows = tuple((name, *(cell(calls, name) for calls in columns)) for name in names)
        return Grid(title=f"CPU of a request, times that of {self.base}", columns=("", *columns), rows=rows)

    def rates(self, names: Iterable[str], columns: Sequence[str]) -> Grid:
        """Requests per second through each proxy, and node calls per request for the last column."""

        def cells(name: str) -> Iterator[str]:
            for calls in columns:
                yield str(self.of(calls, name, rate) or self.errors[calls, name])
            forwarded = self.of(columns[-1], name, node_calls)
            yield f"{forwarded.median:.2f}" if forwarded else ""

        rows = tuple((name, *cells(name)) for name in names)
        return Grid(title="Requests a second", columns=("", *columns, "node calls a request"), rows=rows)

    def latencies(self, names: Sequence[str], calls: str) -> Grid:
        """The median latency through each proxy."""
        found = [self.of(calls, name, latency) for name in names]
        cells = tuple(f"{format_number(each.median * 1e3)} ms" if each else "" for each in found)
        return Grid(title=f"Latency of {calls}", columns=tuple(names), rows=(cells,))

    def document(self) -> list[dict[str, Any]]:
        return [
            {"calls": calls, "proxy": name, "turns": [asdict(sample) for sample in samples]}
            for (calls, name), samples in self._samples.items()
        ]

    def _good(self, calls: str, name: str) -> Sequence[Sample]:
        return () if (calls, name) in self.errors else self._samples.get((calls, name), ())
