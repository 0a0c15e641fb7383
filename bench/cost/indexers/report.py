"""The samples as figures and tables. Each value is the median of the rounds."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass
from statistics import median

from bench.cost.indexers.workloads import WORKLOADS
from bench.harness.figures import Figure, Grid, Outcome, format_number

PLAIN = "plain HAProxy"
NGINX = "nginx"
UNCACHED = "nodegate, cache off"
NODEGATE = "nodegate"
LARGE = "nodegate, large cache"

MIN_SPEEDS = {"miss": 0.5, "hit": 1.0}
"""The calls per second of a first and a repeated backfill, as multiples of those with the cache off."""

_BACKFILLS = {"miss": "first backfill", "hit": "repeated backfill"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One backfill through one proxy. `cpu` is in seconds per request, `node_share` is the nodes' calls per client
    call, and `memory` and `disk_reads` are bytes."""

    requests: int
    wrong: int
    cpu: float
    calls_per_second: float
    node_share: float
    memory: int
    disk_reads: int


Results = dict[tuple[str, str, str], list[Sample]]
"""By workload, proxy, and "miss" or "hit". A proxy without a cache has only misses."""


def outcome(results: Results, idle_cores: Mapping[str, float]) -> Outcome:
    workloads = list(dict.fromkeys(workload for workload, _, _ in results))
    samples = [sample for each in results.values() for sample in each]
    total = sum(sample.requests for sample in samples)
    return Outcome(
        figures=(
            *(figure for workload in workloads for figure in _figures(results, workload)),
            Figure(
                what=f"wrong responses, of {total:,}", value=sum(each.wrong for each in samples), at_most=0
            ),
        ),
        tables=tuple(_table(results, workload) for workload in workloads),
        details={
            "idle_cores": idle_cores,
            "samples": {", ".join(key): list(map(asdict, each)) for key, each in results.items()},
        },
    )


def _cpu(samples: list[Sample]) -> float:
    return median(sample.cpu for sample in samples)


def _speed(samples: list[Sample]) -> float:
    return median(sample.calls_per_second for sample in samples)


def _figures(results: Results, name: str) -> Iterator[Figure]:
    workload = WORKLOADS[name]
    for lookup, target in {"miss": workload.miss_target, "hit": workload.hit_target}.items():
        samples = results[name, NODEGATE, lookup]
        yield Figure(
            what=f"{workload.title}: CPU of a {lookup}",
            value=_cpu(samples) / _cpu(results[name, PLAIN, "miss"]),
            unit="times HAProxy",
            at_most=target,
        )
        yield Figure(
            what=f"{workload.title}: speed of a {_BACKFILLS[lookup]}",
            value=_speed(samples) / _speed(results[name, UNCACHED, "miss"]),
            unit="times cache off",
            at_least=MIN_SPEEDS[lookup],
        )


def _table(results: Results, name: str) -> Grid:
    plain = _cpu(results[name, PLAIN, "miss"])
    rows = [
        (
            f"{proxy}, {lookup}" if (name, proxy, "hit") in results else proxy,
            format_number(1e6 * _cpu(samples), "µs"),
            format_number(_cpu(samples) / plain),
            format_number(_speed(samples)),
            format_number(100 * median(each.node_share for each in samples), "%"),
            format_number(max(each.memory for each in samples) / 1e6, "MB"),
            format_number(median(each.disk_reads / each.requests for each in samples) / 1e3, "kB"),
        )
        for (workload, proxy, lookup), samples in results.items()
        if workload == name
    ]
    columns = ("", "CPU", "times HAProxy", "calls a second", "calls at nodes", "memory", "disk reads")
    return Grid(title=f"Each {WORKLOADS[name].title}", columns=columns, rows=tuple(rows))
