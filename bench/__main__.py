"""`python -m bench [NAME …]`: run benchmarks, print a table, write bench/results/NAME.json."""

from __future__ import annotations

import argparse
import asyncio
import importlib
import json
import sys
import time
import traceback
from collections.abc import Awaitable, Callable
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from pathlib import Path

import uvloop
from rich.console import Console
from rich.table import Table

from bench.harness import machine
from bench.harness.figures import Figure, Grid, Outcome, format_number
from bench.harness.options import Options

RESULTS = Path(__file__).parent / "results"


@dataclass(frozen=True, slots=True, kw_only=True)
class Benchmark:
    """A module with an async `run() -> Outcome`, and its title."""

    module: str
    title: str
    opt_in: bool = False
    """Runs only when named, because it is slow or installs extra software."""
    entry_point: str = ""
    """A function to call instead of `run`, with the command-line options."""

    async def run(self, options: Options) -> Outcome:
        """Import lazily, so that one benchmark's missing dependency does not stop the others."""
        module = importlib.import_module(f"bench.{self.module}")
        run: Callable[..., Awaitable[Outcome]] = getattr(module, self.entry_point or "run")
        return await (run(options) if self.entry_point else run())


BENCHMARKS = {
    "pass": Benchmark(module="scale.passes", title="reconcile 10,000 nodes"),
    "growth": Benchmark(module="scale.growth", title="scaling with the number of nodes and pools"),
    "hotadd": Benchmark(module="scale.hotadd", title="add 10,000 nodes to a running HAProxy under traffic"),
    "failover": Benchmark(module="failover.nodes", title="kill 2 of 5 nodes under 50 connections, freeze 1"),
    "peers": Benchmark(module="cost.peers", title="nodegate beside other proxies", entry_point="run"),
    "gateways": Benchmark(
        module="cost.gateways.compare",
        title="nodegate beside other gateways for EVM nodes",
        entry_point="run",
    ),
    "iota": Benchmark(
        module="cost.iota.compare",
        title="IOTA's wallet, beside plain HAProxy and a caching nginx",
        entry_point="run",
    ),
    "mainnet": Benchmark(
        module="latency.mainnet.compare",
        title="node load and tail latency at mainnet sizes",
        entry_point="run",
    ),
    "indexers": Benchmark(
        module="cost.indexers.compare",
        title="the cost of the persistent cache's misses and hits",
        entry_point="run",
    ),
    "consistency": Benchmark(
        module="correctness.consistency",
        title="violations of the guarantees, beside other proxies",
        entry_point="run",
    ),
    "distance": Benchmark(
        module="latency.distance.compare",
        title="wallets on distant volunteers, beside plain HAProxy",
        entry_point="run",
    ),
    "firewall": Benchmark(
        module="cost.firewall", title="what each part of the gateway costs", entry_point="iri"
    ),
    "jsonrpc": Benchmark(module="cost.firewall", title="the same for EVM nodes", entry_point="evm"),
    "rebased": Benchmark(module="cost.firewall", title="the same for IOTA Rebased", entry_point="rebased"),
    "instructions": Benchmark(module="cost.instructions", title="HAProxy instructions per request"),
    "programs": Benchmark(
        module="latency.programs", title="bursts from client libraries, and their effect on wallets"
    ),
    "cache": Benchmark(module="correctness.cache", title="response cache correctness with 400 clients"),
    "affinity": Benchmark(module="cost.affinity", title="sticky sessions: CPU cost and load distribution"),
    "subscriptions": Benchmark(
        module="scale.subscriptions", title="10,000 block subscribers", entry_point="run"
    ),
    "grpc": Benchmark(
        module="scale.grpc", title="gRPC: 1,000 streams and 2,000 calls per second", entry_point="run"
    ),
    "streams": Benchmark(module="latency.streams", title="the delay of events and other streamed messages"),
    "dashboard": Benchmark(
        module="scale.dashboard", title="20 dashboard viewers with 1,000 nodes, for 7 minutes"
    ),
    "billing": Benchmark(module="scale.billing", title="a month's bill for 10,000 API keys"),
    "provision": Benchmark(module="tools.provision", title="provision a bare host, twice"),
    "purge": Benchmark(module="tools.purge", title="purge 440 resources on a real Neutron", opt_in=True),
    "cluster": Benchmark(module="failover.cluster", title="Consul: change propagation, and 5,000 services"),
    "address": Benchmark(module="failover.address", title="virtual IP failover between two gateways"),
    "capture": Benchmark(
        module="tools.capture", title="analyse complete and lossy captures; scan 4,000 sockets"
    ),
    "doctor": Benchmark(module="tools.doctor", title="check Debian hosts over SSH"),
    "probing": Benchmark(
        module="scale.probing", title="probe 100 to 10,000 nodes every 10 s, add some and kill some"
    ),
}

WITH_PEERS = ("peers", "gateways", "consistency")
"""The benchmarks that take further proxies."""

FORMER_NAMES = {"overhead": "firewall"}


def main() -> int:
    """Return 1 if a benchmark could not run, regardless of the figures."""
    chosen, options = _arguments()
    console = Console(width=None if sys.stdout.isatty() else 130)
    facts = machine.facts()
    table = _table(facts)
    broken = []
    for name in chosen:
        benchmark = BENCHMARKS[name]
        console.print(f"[dim]· {name}: {benchmark.title}[/dim]")
        began = time.monotonic()
        try:
            outcome = _run(benchmark, options)
        except Exception:
            traceback.print_exc()
            broken.append(name)
            table.add_row(name, "[red]could not run, see above[/red]", "", "", "")
            table.add_section()
            continue
        _write(name, benchmark, facts, outcome, seconds=time.monotonic() - began)
        for index, figure in enumerate(outcome.figures):
            table.add_row("" if index else name, *_row(figure))
        table.add_section()
        for grid in outcome.tables:
            console.print(_side_by_side(grid))
    console.print(table)
    return 1 if broken else 0


def _run(benchmark: Benchmark, options: Options) -> Outcome:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(benchmark.run(options))


def _arguments() -> tuple[list[str], Options]:
    parser = argparse.ArgumentParser(prog="python -m bench", description="Measure nodegate.")
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"some of: {', '.join(BENCHMARKS)}")
    parser.add_argument(
        "--quick",
        action="store_true",
        help="fewer rounds in proxy comparisons, and a tenth of the subscribers",
    )
    parser.add_argument(
        "--with",
        action="append",
        default=[],
        dest="peers",
        metavar="NAME=COMMAND",
        help=f"an additional proxy for {', '.join(WITH_PEERS)}",
    )
    parser.add_argument(
        "--path",
        action="append",
        default=[],
        dest="paths",
        metavar="NAME=PATH",
        help="the path of that proxy's URL, for gateways and consistency",
    )
    defaults = Options()
    parser.add_argument(
        "--workload",
        action="append",
        choices=defaults.workloads,
        dest="workloads",
        help="only this workload of `indexers`; can be repeated",
    )
    size = parser.add_argument_group("the size of `consistency`")
    size.add_argument("--kinds", default=",".join(defaults.kinds), help="default: %(default)s")
    size.add_argument(
        "--seeds", type=_positive, default=defaults.seeds, help="per kind; default: %(default)s"
    )
    size.add_argument(
        "--operations", type=_positive, default=defaults.operations, help="per seed; default: %(default)s"
    )
    size.add_argument(
        "--jobs", type=_positive, default=defaults.jobs, help="concurrent runs; default: %(default)s"
    )
    arguments = parser.parse_args()
    names = list(dict.fromkeys(FORMER_NAMES.get(name, name) for name in arguments.names))
    if unknown := [name for name in names if name not in BENCHMARKS]:
        parser.error(f"unknown: {', '.join(unknown)}; there are {', '.join(BENCHMARKS)}")
    peers = dict(each.partition("=")[::2] for each in arguments.peers)
    if not all(name.strip() and command.strip() for name, command in peers.items()):
        parser.error("--with needs NAME=COMMAND")
    chosen = names or [name for name, benchmark in BENCHMARKS.items() if not benchmark.opt_in]
    if peers and set(WITH_PEERS).isdisjoint(chosen):
        parser.error(f"--with needs one of the benchmarks {', '.join(WITH_PEERS)}")
    paths = dict(each.partition("=")[::2] for each in arguments.paths)
    if not all(name in peers and path.startswith("/") for name, path in paths.items()):
        parser.error("--path needs NAME=/PATH, with the NAME of a --with")
    return chosen, Options(
        quick=arguments.quick,
        peers=peers,
        paths=paths,
        workloads=list(dict.fromkeys(arguments.workloads or defaults.workloads)),
        kinds=list(dict.fromkeys(arguments.kinds.split(","))),
        seeds=arguments.seeds,
        operations=arguments.operations,
        jobs=arguments.jobs,
    )


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a positive number")
    return int(text)


def _side_by_side(grid: Grid) -> Table:
    table = Table(title=grid.title, title_justify="left", header_style="bold")
    for name in grid.columns:
        table.add_column(name)
    for row in grid.rows:
        table.add_row(*row)
    return table


def _table(facts: dict[str, object]) -> Table:
    title = f"nodegate {facts['nodegate']}, HAProxy {facts['haproxy']}, Python {facts['python']}, {facts['cores']} cores"
    table = Table(title=title, title_justify="left", header_style="bold")
    for name in ("benchmark", "what", "figure", "target", "against a peer"):
        table.add_column(name, justify="right" if name in {"figure", "target"} else "left")
    return table


def _row(figure: Figure) -> tuple[str, str, str, str]:
    colour = {True: "[green]", False: "[yellow]", None: ""}[figure.met]
    value = figure.note if figure.value is None else format_number(figure.value, figure.unit)
    note = f" [dim]({figure.note})[/dim]" if figure.note and figure.value is not None else ""
    return (
        figure.what + note,
        f"{colour}{value}{' missed' if figure.met is False else ''}",
        _format_target(figure),
        f"{format_number(figure.ratio)} times {figure.peer}" if figure.ratio is not None else "",
    )


def _format_target(figure: Figure) -> str:
    if figure.at_most is not None:
        return f"≤ {format_number(figure.at_most, figure.unit)}" if figure.at_most else "0"
    return f"≥ {format_number(figure.at_least, figure.unit)}" if figure.at_least is not None else ""


def _write(
    name: str, benchmark: Benchmark, facts: dict[str, object], outcome: Outcome, *, seconds: float
) -> None:
    RESULTS.mkdir(exist_ok=True)
    document = {
        "benchmark": name,
        "title": benchmark.title,
        "at": datetime.now(UTC).isoformat(timespec="seconds"),
        "seconds": round(seconds, 1),
        "machine": facts,
        "figures": [figure.document() for figure in outcome.figures],
        "tables": [asdict(grid) for grid in outcome.tables],
        "details": outcome.details,
    }
    (RESULTS / f"{name}.json").write_text(json.dumps(document, indent=2) + "\n", encoding="utf-8")


if __name__ == "__main__":
    sys.exit(main())
