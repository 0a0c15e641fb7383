"""The consistency checker's seeds against plain HAProxy, nginx, nodegate and any other proxies: violations by guarantee."""

from __future__ import annotations

import asyncio
import multiprocessing
import pkgutil
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from itertools import product

from bench.harness.environment import use_tests
from bench.harness.figures import Figure, Grid, Outcome
from bench.harness.options import Options
from bench.harness.proxies import NGINX, is_installed
from nodegate.errors import Refused

use_tests()

from consistency import runner  # noqa: E402
from consistency.__main__ import TARGETS, WORKLOADS  # noqa: E402
from consistency.proxies import CustomProxy  # noqa: E402
from consistency.report import count_findings, format_seed, format_summary  # noqa: E402

COLUMNS = {"haproxy": "plain HAProxy", "nginx": "nginx", "nodegate": "nodegate"}
"""Titles by the checker's name of each target."""

WARM_UP = 5.0
"""Seconds for another proxy to probe its nodes."""

Results = Mapping[str, Sequence[runner.Result]]
"""By target."""


async def run(options: Options) -> Outcome:
    """Raises Refused for an unknown kind. nginx is left out if it is not installed."""
    if unknown := set(options.kinds) - WORKLOADS.keys():
        raise Refused(f"unknown kinds: {', '.join(sorted(unknown))}; there are {', '.join(WORKLOADS)}")
    targets = [target for target in COLUMNS if target != "nginx" or is_installed(NGINX)]
    targets += options.peers
    by_kind = {kind: {target: [] for target in targets} for kind in options.kinds}
    cases = list(product(options.kinds, range(1, options.seeds + 1), targets))
    loop = asyncio.get_running_loop()
    with ProcessPoolExecutor(options.jobs, mp_context=multiprocessing.get_context("spawn")) as processes:
        pending = [loop.run_in_executor(processes, _run_case, *case, options) for case in cases]
        try:
            for (kind, _, target), future in zip(cases, pending, strict=True):
                result = await future
                print(f"{kind}, {COLUMNS.get(target, target)}, {format_seed(result)}", flush=True)
                by_kind[kind][target].append(result)
        finally:
            processes.shutdown(cancel_futures=True)
    return _outcome(by_kind, targets)


def _run_case(kind: str, seed: int, name: str, options: Options) -> runner.Result:
    """With other proxies, none gets WebSockets: few have them on the same port, and all should get the same calls."""
    if name in options.peers:
        path = options.paths.get(name, "")
        target = partial(CustomProxy, command=options.peers[name], path=path, warm_up=WARM_UP)
    else:
        target = pkgutil.resolve_name(TARGETS[name])
    settings = runner.Options(
        workload=pkgutil.resolve_name(WORKLOADS[kind]),
        target=target,
        operations=options.operations,
        is_http_only=bool(options.peers),
    )
    return runner.run_in_new_loop(seed, settings)


def _outcome(by_kind: Mapping[str, Results], targets: Sequence[str]) -> Outcome:
    total = {target: [result for each in by_kind.values() for result in each[target]] for target in targets}
    tables = [_table(kind, results) for kind, results in by_kind.items()]
    if len(by_kind) > 1:
        tables.append(_table("all kinds", total))
    own = total["nodegate"]
    operations = sum(result.operations for result in own)
    figures = (
        Figure(
            what=f"violations in {operations:,} operations",
            value=sum(len(result.violations) for result in own),
            at_most=0,
        ),
        Figure(
            what="seeds with too many errors",
            value=sum(result.has_too_many_errors for result in own),
            at_most=0,
        ),
    )
    details = {
        kind: {target: format_summary(results[target]).splitlines() for target in targets}
        for kind, results in by_kind.items()
    }
    return Outcome(figures=figures, tables=tuple(tables), details=details)


def _table(kinds: str, results: Results) -> Grid:
    columns = [_column(each) for each in results.values()]
    rows = tuple((name, *(f"{column[name]:,}" for column in columns)) for name in columns[0])
    titles = (COLUMNS.get(target, target) for target in results)
    return Grid(title=f"Violations by guarantee: {kinds}", columns=("", *titles), rows=rows)


def _column(results: Sequence[runner.Result]) -> dict[str, int]:
    return {
        **count_findings(results),
        "Seeds": len(results),
        "Seeds with too many errors": sum(result.has_too_many_errors for result in results),
    }
