"""The checker's command line. Exits with 1 if a seed has violations or too many errors."""

from __future__ import annotations

import argparse
import os
import pkgutil
import sys
from collections.abc import Callable, Sequence
from functools import partial

from consistency import distance
from consistency.report import format_counterexamples, format_seed, format_summary
from consistency.runner import Options, run_seeds
from consistency.workload import Run, Workload

WORKLOADS = {
    "evm": "consistency.evm.workload:EvmWorkload",
    "geth": "consistency.real.workload:GethWorkload",
    "anvil": "consistency.real.workload:AnvilWorkload",
    "rebased": "consistency.lab.rebased:RebasedWorkload",
    "rebased-epochs": "consistency.lab.rebased_epochs:EpochWorkload",
    "rebased-indexers": "consistency.lab.rebased_indexers:IndexerWorkload",
    "rebased-mixed": "consistency.lab.rebased_indexers:MixedWorkload",
    "rebased-grpc": "consistency.lab.rebased_grpc:GrpcWorkload",
    "hornet": "consistency.lab.hornet:HornetWorkload",
    "iri": "consistency.lab.iri:IriWorkload",
    "beacon": "consistency.lab.beacon:BeaconWorkload",
    "bitcoin": "consistency.lab.bitcoin:BitcoinWorkload",
    "cometbft": "consistency.lab.cometbft:CometbftWorkload",
}
TARGETS = {
    "nodegate": "consistency.targets:Nodegate",
    "cluster": "consistency.cluster:Cluster",
    "upgrade": "consistency.cluster:RollingUpgrade",
    "direct": "consistency.targets:Direct",
    "haproxy": "consistency.proxies:PlainHAProxy",
    "nginx": "consistency.proxies:Nginx",
}


def parse_seeds(text: str) -> list[int]:
    """Parse a list of seeds and ranges, such as `1-20,33`."""
    seeds: list[int] = []
    for part in text.split(","):
        first, _, last = part.partition("-")
        seeds += range(int(first), int(last or first) + 1)
    return seeds


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m consistency", description=__doc__)
    parser.add_argument("--kind", choices=WORKLOADS, default="evm")
    parser.add_argument("--nodes", type=int, help="in the pool, for the kind evm; three by default")
    targets = parser.add_mutually_exclusive_group()
    targets.add_argument("--target", choices=TARGETS, default="nodegate")
    targets.add_argument(
        "--command",
        help="starts any other proxy. It may contain {port} to listen on, the nodes' URLs {node1}, {node2}, ..., their "
        "{address1}, ..., an empty {dir}, and {config:FILE} for a copy of FILE with all these filled in",
    )
    parser.add_argument("--path", default="", help="of that proxy's URL, such as /main/evm/1337")
    parser.add_argument(
        "--warm-up", type=float, default=5.0, help="seconds for that proxy to probe its nodes"
    )
    parser.add_argument("--http-only", action="store_true", help="for a proxy without WebSockets")
    parser.add_argument("--distance", action="store_true", help=distance.HELP)
    parser.add_argument(
        "--executable", help="another nodegate than this checkout's, or the one to upgrade from"
    )
    parser.add_argument("--seeds", type=parse_seeds, default=[1], help="such as 7, 1-100 or 3,9")
    parser.add_argument("--operations", type=int, default=10_000, help="per seed")
    parser.add_argument("--duration", type=float, default=30.0, help="seconds per seed")
    parser.add_argument("--faults", help="comma-separated names, instead of the seed's choice; '' for none")
    parser.add_argument("--frequency", type=int, default=1, help="a factor for the number of reorgs")
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at the same time")
    parser.add_argument("--examples", type=int, default=1, help="counterexamples per broken rule")
    return parser


def _workload(parser: argparse.ArgumentParser, parsed: argparse.Namespace) -> Callable[[Run], Workload]:
    workload = pkgutil.resolve_name(WORKLOADS[parsed.kind])
    if parsed.nodes is not None:
        if parsed.kind != "evm" or parsed.nodes < 3:
            parser.error("--nodes needs --kind evm, and at least 3")
        workload = partial(workload, size=parsed.nodes)
    return workload


def main(arguments: Sequence[str] | None = None) -> int:
    parser = _parser()
    parsed = parser.parse_args(arguments)
    target = pkgutil.resolve_name(TARGETS[parsed.target])
    if parsed.command:
        custom = pkgutil.resolve_name("consistency.proxies:CustomProxy")
        target = partial(custom, command=parsed.command, path=parsed.path, warm_up=parsed.warm_up)
    elif parsed.path:
        parser.error("--path needs --command")
    if parsed.executable:
        if parsed.command or parsed.target not in {"nodegate", "cluster", "upgrade"}:
            parser.error("--executable needs --target nodegate, cluster or upgrade")
        target = partial(target, executable=parsed.executable)
    options = Options(
        workload=_workload(parser, parsed),
        target=target,
        operations=parsed.operations,
        duration=parsed.duration,
        faults=None if parsed.faults is None else parsed.faults.replace(",", " ").split(),
        frequency=parsed.frequency,
        is_http_only=parsed.http_only,
        is_distant=parsed.distance,
    )
    for name in [name for name in os.environ if name.startswith("NODEGATE_")]:
        del os.environ[name]  # the gateway must have its default settings
    results = []
    for result in run_seeds([(seed, options) for seed in parsed.seeds], parsed.jobs):
        print(format_seed(result), flush=True)
        if not result.passed and result.seed != parsed.seeds[-1]:  # a long run need not be waited for
            print(format_counterexamples(result, parsed.examples), end="\n\n", flush=True)
        results.append(result)
    print(format_summary(results, parsed.examples))
    return 0 if all(result.passed for result in results) else 1


if __name__ == "__main__":
    sys.exit(main())
