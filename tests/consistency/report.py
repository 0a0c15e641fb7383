"""Formats the results of runs. Pure."""

from __future__ import annotations

import textwrap
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from consistency.history import Exemption, Guarantee, Harm, Violation
from consistency.runner import Result

ERRORS = "All errors"
OPERATIONS = "Operations"


def format_seed(result: Result) -> str:
    """One line about a seed."""
    counts = count_findings([result])
    line = (
        f"seed {result.seed}: {result.operations:,} operations, {result.cache_hits:,} cache hits, "
        f"{result.errors.total():,} errors ({counts[Harm.AVOIDABLE_ERROR]:,} avoidable), "
        f"{counts[Harm.WRONG_TO_OWN] + counts[Harm.WRONG_TO_OTHERS]:,} wrong responses, "
        f"{len(result.ejections)} ejections, {len(result.violations):,} violations"
    )
    return f"{line}; TOO MANY ERRORS" if result.has_too_many_errors else line


def count_findings(results: Sequence[Result]) -> dict[str, int]:
    """The rows of the checker's table."""
    counts = Counter(each.guarantee for result in results for each in (*result.violations, *result.harms))
    return {
        **{row: counts[row] for row in (*Guarantee, *Harm)},
        ERRORS: sum(result.errors.total() for result in results),
        **{row: sum(result.exempt[row] for result in results) for row in Exemption},
        OPERATIONS: sum(result.operations for result in results),
    }


def format_counterexamples(result: Result, examples: int = 1) -> str:
    """For each rule that a seed has broken, up to `examples` counterexamples; and its faults."""
    return "\n".join(_counterexamples([result], examples))


def format_summary(results: Sequence[Result], examples: int = 1) -> str:
    """The totals, and for each broken rule up to `examples` counterexamples, from different seeds where possible."""
    return "\n".join((*_counterexamples(results, examples), *_totals(results)))


def _counterexamples(results: Sequence[Result], examples: int) -> Iterator[str]:
    by_rule: dict[tuple[Guarantee | Harm, str], dict[int, list[Violation]]] = defaultdict(dict)
    for result in results:
        for violation in (*result.violations, *result.harms):
            by_rule[violation.guarantee, violation.rule].setdefault(result.seed, []).append(violation)
    shown_seeds = set()
    for (guarantee, rule), by_seed in sorted(by_rule.items()):
        count = sum(map(len, by_seed.values()))
        ranked = [(rank, each) for found in by_seed.values() for rank, each in enumerate(_distinct(found))]
        ranked.sort(key=lambda pair: pair[0])
        yield f"\n{guarantee}: {rule} ({count:,} times; seeds {', '.join(map(str, by_seed))})"
        for _, violation in ranked[:examples]:
            shown_seeds.add(violation.seed)
            yield f"  seed {violation.seed}:"
            yield from (f"    {line}" for line in violation.counterexample)
    for result in results:
        if result.seed in shown_seeds or result.has_too_many_errors:
            faults = f"faults of seed {result.seed}: {', '.join(result.schedule)}"
            yield "\n" + textwrap.fill(faults, 120, subsequent_indent="  ", break_on_hyphens=False)


def _distinct(violations: Sequence[Violation]) -> list[Violation]:
    """The first of the violations that begin with the same event."""
    by_first_line: dict[str, Violation] = {}
    for violation in violations:
        by_first_line.setdefault(violation.counterexample[0], violation)
    return list(by_first_line.values())


def _totals(results: Sequence[Result]) -> Iterator[str]:
    errors = sum((result.errors for result in results), Counter[str]())
    ejections = [ejection for result in results for ejection in result.ejections]
    yield ""
    yield f"{len(results):>11,}  seeds"
    yield f"{sum(result.has_too_many_errors for result in results):>11,}  seeds with too many errors"
    yield f"{len(ejections):>11,}  ejections, {sum(each.for_wrong_data for each in ejections)} for wrong data"
    for row, count in count_findings(results).items():
        title = f"violations of {row}" if isinstance(row, Guarantee) else row[0].lower() + row[1:]
        yield f"{count:>11,}  {title}"
        if row == ERRORS:
            yield from (f"{'':>13}{times:,} x {error}" for error, times in errors.most_common(5))
