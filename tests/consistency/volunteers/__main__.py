"""Checks pools in which one volunteer lies. Exits with 1 if a bound is exceeded."""

from __future__ import annotations

import argparse
import os
import sys
import traceback
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from consistency import distance
from consistency.__main__ import parse_seeds
from consistency.audits import runner as audit_runner
from consistency.audits import verdict as audit_verdict
from consistency.volunteers.plan import Lie, draw_plan
from consistency.volunteers.report import format_table, format_verdict, table_rows
from consistency.volunteers.runner import WORKLOADS, Options, run_plan, run_plans
from consistency.volunteers.verdict import Verdict, total_failures


def _parser() -> argparse.ArgumentParser:
    defaults = Options()
    parser = argparse.ArgumentParser(prog="python -m consistency.volunteers", description=__doc__)
    parser.add_argument("--kind", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--seeds", type=parse_seeds, default=[1], help="such as 7, 1-30 or 3,9")
    parser.add_argument("--lies", nargs="*", type=Lie, choices=list(Lie), help="instead of the seed's choice")
    parser.add_argument("--audit", action="store_true", help="check audits instead: see consistency.audits")
    parser.add_argument("--distance", action="store_true", help=distance.HELP)
    parser.add_argument("--executable", help="another nodegate than this checkout's")
    parser.add_argument("--operations", type=int, default=defaults.operations, help="per seed")
    parser.add_argument("--duration", type=float, default=defaults.duration, help="seconds per seed")
    parser.add_argument("--jobs", type=int, default=1, help="seeds that run at the same time")
    parser.add_argument("--examples", type=int, default=1, help="counterexamples per seed and broken rule")
    return parser


def main(arguments: Sequence[str] | None = None) -> int:
    parsed = _parser().parse_args(arguments)
    for name in [name for name in os.environ if name.startswith("NODEGATE_")]:
        del os.environ[name]  # the gateway must have its default settings
    cases = [(kind, seed) for seed in parsed.seeds for kind in parsed.kind]
    if parsed.audit:
        plans = [audit_verdict.draw_plan(kind, audit_runner.KINDS[kind], seed) for kind, seed in cases]
        run, describe = audit_runner.run_plan, str
        rows_of, failures_of = audit_verdict.table_rows, audit_verdict.total_failures
    else:
        plans = [draw_plan(kind, seed) for kind, seed in cases]
        if parsed.lies is not None:
            plans = [replace(plan, lies=frozenset(parsed.lies)) for plan in plans]
        run, describe = run_plan, partial(format_verdict, examples=parsed.examples)
        rows_of, failures_of = table_rows, total_failures
    options = Options(
        operations=parsed.operations,
        duration=parsed.duration,
        executable=parsed.executable,
        is_distant=parsed.distance,
    )
    by_kind: dict[str, list[Verdict]] = defaultdict(list)
    failures = []
    for plan, future in zip(plans, run_plans(plans, options, parsed.jobs, run), strict=True):
        if error := future.exception():
            print(f"FAIL {plan}\n", *traceback.format_exception(error), flush=True)
            failures.append(f"{plan.kind} {plan.seed} (did not finish)")
            continue
        verdict = future.result()
        print(describe(verdict), flush=True)
        by_kind[plan.kind].append(verdict)
        if any(verdict.failures()):
            failures.append(f"{plan.kind} {plan.seed}")
    print(format_table({kind: rows_of(verdicts) for kind, verdicts in by_kind.items()}))
    failures += [f"{kind}: {each}" for kind, verdicts in by_kind.items() for each in failures_of(verdicts)]
    if failures:
        print("Failed:", ", ".join(failures))
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
