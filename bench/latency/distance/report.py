"""The figures and tables of the benchmark."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from bench.harness.figures import Figure, Grid, Outcome
from bench.latency.distance.wallets import WALLETS, Call

MAX_METHOD_RATIO = 1.5
MIN_VOLUNTEERS_PERCENT = 75


@dataclass
class Measured:
    """One kind's calls through both proxies. Times count from `since` on; errors also count before."""

    kind: str
    since: float = 0.0
    ours: list[Call] = field(default_factory=list)
    plain: list[Call] = field(default_factory=list)
    demoted: dict[str, str] = field(default_factory=dict)
    """The nodes that were ever ejected or deprioritised, each with a reason."""

    def note_demotions(self, nodes: Iterable[Mapping[str, Any]]) -> None:
        for node in nodes:
            if node["status"] != "up" or node["reasons"] or node["weight"] <= 1:
                self.demoted[node["id"]] = "; ".join(node["reasons"])

    def timed(self, calls: Iterable[Call], method: str = "") -> list[Call]:
        return [call for call in calls if call.started >= self.since and method in {"", call.method}]

    def percentiles(self, percent: int, method: str = "") -> tuple[float, float]:
        """nodegate's and plain HAProxy's, in ms."""
        ours, plain = (
            sorted(call.seconds for call in self.timed(each, method)) for each in (self.ours, self.plain)
        )
        return 1000 * ours[len(ours) * percent // 100], 1000 * plain[len(plain) * percent // 100]

    @property
    def methods(self) -> list[str]:
        return sorted({call.method for call in self.timed(self.ours)})


def outcome(runs: Sequence[Measured]) -> Outcome:
    return Outcome(
        figures=tuple(figure for run in runs for figure in _figures(run)),
        tables=tuple(map(_by_method, runs)),
        details={run.kind: {"demoted": run.demoted, "errors": _errors(run.ours)} for run in runs},
    )


def _figures(run: Measured) -> Iterator[Figure]:
    note = f"of {len(run.ours):,} calls; plain HAProxy has {len(_errors(run.plain))}"
    yield Figure(what=f"{run.kind}: errors", value=len(_errors(run.ours)), at_most=0, note=note)
    yield Figure(what=f"{run.kind}: nodes ejected or deprioritised", value=len(run.demoted), at_most=0)
    for percent in (50, 99):
        yield _latency(f"{run.kind}: p{percent}", *run.percentiles(percent), max_ratio=1)
    methods = (
        _latency(f"{run.kind}: worst p50, {method}", *run.percentiles(50, method), max_ratio=MAX_METHOD_RATIO)
        for method in run.methods
    )
    yield max(methods, key=lambda figure: figure.ratio or 0)
    reads = [call for call in run.timed(run.ours) if call.method not in WALLETS[run.kind].NOT_FOR_VOLUNTEERS]
    yield Figure(
        what=f"{run.kind}: uncached reads served by volunteers",
        value=_volunteers_percent(reads),
        unit="%",
        at_least=MIN_VOLUNTEERS_PERCENT,
    )


def _latency(what: str, ours: float, plain: float, *, max_ratio: float) -> Figure:
    return Figure(
        what=what, value=ours, unit="ms", at_most=max_ratio * plain, ratio=ours / plain, peer="plain HAProxy"
    )


def _by_method(run: Measured) -> Grid:
    rows = []
    for method in run.methods:
        calls = run.timed(run.ours, method)
        times = ("{:.0f} / {:.0f}".format(*run.percentiles(percent, method)) for percent in (50, 99))
        rows.append((method, str(len(calls)), *times, f"{_volunteers_percent(calls):.0f} %"))
    return Grid(
        title=f"{run.kind}: ms through nodegate / plain HAProxy",
        columns=("method", "calls", "p50", "p99", "by volunteers"),
        rows=tuple(rows),
    )


def _errors(calls: Iterable[Call]) -> list[str]:
    return [f"{call.method}: {call.error}" for call in calls if call.error]


def _volunteers_percent(calls: Iterable[Call]) -> float:
    nodes = [call.node for call in calls if call.node]
    return 100 * sum(not node.startswith("own") for node in nodes) / max(1, len(nodes))
