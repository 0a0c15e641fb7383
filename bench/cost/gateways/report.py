"""The samples as figures and a table. Each value is the median of the rounds."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, dataclass
from enum import StrEnum
from statistics import median

from bench.harness.figures import Figure, Grid, Outcome, format_number, ratio
from bench.harness.proxies import PLAIN_POOL

NODEGATE = "nodegate"
PLAIN = PLAIN_POOL.name


class Row(StrEnum):
    CALL = "uncached call"
    WALLETS = "100 wallets"
    BATCH = "batch of 50"
    FIRST = "first backfill"
    DEFERRED = "after the first backfill"
    SECOND = "second backfill"


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One workload through one gateway. `cpu` is in seconds per request, `node_share` the nodes' calls per client call."""

    requests: int
    wrong: int
    seconds: float
    cpu: float
    node_share: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Idle:
    """A gateway without requests. `memory` is its proportional set size, in bytes."""

    cores: float = 0.0
    calls_per_second: float = 0.0
    memory: int = 0


Results = dict[tuple[Row, str], list[Sample]]
"""By workload and gateway."""


@dataclass(frozen=True, slots=True)
class _Line:
    """A line of the table, with each gateway's value. nodegate's target is `at_most`, or `of_best` times the best rival's."""

    what: str
    unit: str
    values: Mapping[str, float]
    at_most: float | None = None
    of_best: float | None = None

    def figure(self) -> Figure:
        rivals = {name: value for name, value in self.values.items() if name not in (NODEGATE, PLAIN)}
        peer = min(rivals, key=rivals.__getitem__, default=PLAIN)
        at_most = self.of_best * rivals[peer] if rivals and self.of_best else self.at_most
        own = self.values[NODEGATE]
        return Figure(
            what=self.what,
            value=own,
            unit=self.unit,
            at_most=at_most,
            ratio=ratio(own, self.values[peer]),
            peer=peer,
        )


def _lines(results: Results, idle: Mapping[str, Idle]) -> Iterator[_Line]:
    def medians(row: Row, value: Callable[[Sample], float]) -> dict[str, float]:
        return {name: median(map(value, results[row, name])) for name in idle}

    def of_idle(value: Callable[[Idle], float]) -> dict[str, float]:
        return {name: value(each) for name, each in idle.items()}

    shares_of_best = {Row.CALL: 0.5, Row.WALLETS: 0.4, Row.BATCH: 0.25, Row.FIRST: 1.5}
    for row in Row:
        cpu = medians(row, lambda sample: 1000 * sample.cpu)
        at_most = 6 * cpu[PLAIN] if row is Row.SECOND else None
        yield _Line(f"CPU per request: {row}", "ms", cpu, at_most, shares_of_best.get(row))
    for row, limit in {Row.WALLETS: None, Row.FIRST: 110, Row.DEFERRED: None, Row.SECOND: 1}.items():
        yield _Line(f"node calls: {row}", "%", medians(row, lambda sample: 100 * sample.node_share), limit)
    yield _Line(f"time: {Row.FIRST}", "s", medians(Row.FIRST, lambda sample: sample.seconds))
    yield _Line("idle: share of a core", "%", of_idle(lambda each: 100 * each.cores), 2)
    yield _Line("idle: node calls", "a second", of_idle(lambda each: each.calls_per_second), 6)
    yield _Line("idle: memory (PSS)", "MB", of_idle(lambda each: each.memory / 1e6), 140)
    wrong = {name: sum(sample.wrong for row in Row for sample in results[row, name]) for name in idle}
    yield _Line("failed or wrong responses", "", wrong, 0)


def outcome(results: Results, idle: Mapping[str, Idle]) -> Outcome:
    lines = list(_lines(results, idle))
    rows = tuple(
        (line.what, *(format_number(line.values[name], line.unit) for name in idle)) for line in lines
    )
    return Outcome(
        figures=tuple(line.figure() for line in lines),
        tables=(Grid(title="Beside other gateways", columns=("", *idle), rows=rows),),
        details={
            "idle": {name: asdict(each) for name, each in idle.items()},
            "samples": {", ".join(key): list(map(asdict, each)) for key, each in results.items()},
        },
    )
