"""Formats verdicts. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence

from consistency.history import Violation
from consistency.volunteers.plan import Shape
from consistency.volunteers.verdict import Verdict, factor, own_share
from consistency.volunteers.workload import Caller

Row = Callable[[Sequence[Verdict]], str]


def _total(count: Callable[[Verdict], int]) -> Row:
    return lambda verdicts: f"{sum(map(count, verdicts)):,}"


def _largest(value: Callable[[Verdict], float], style: str) -> Row:
    return lambda verdicts: format(max(map(value, verdicts)), style)


def _own(caller: Caller) -> Row:
    return lambda verdicts: f"{own_share(verdicts, caller):.1%}"


def _capped_share(verdict: Verdict) -> float:
    return 0.0 if verdict.plan.shape is Shape.FIRST_DAY else verdict.probation.served


_ROWS: Mapping[str, Row] = {
    "Seeds": _total(lambda _: 1),
    "  failed": _total(lambda each: any(each.failures())),
    "  with the liar out at the end": _total(lambda each: each.is_liar_out),
    "  CPU seconds of each": lambda seeds: f"{sum(each.cpu_seconds for each in seeds) / len(seeds):.1f}",
    "Honest nodes ejected or suspended": _total(lambda each: len(each.ejected)),
    "Wrong responses to the liar's own clients": _total(lambda each: each.deceived),
    "Calls of honest nodes' clients": _total(lambda each: each.honest_calls),
    "  wrong responses": _total(lambda each: len(each.wrong)),
    "  other violated guarantees": _total(lambda each: len(each.guarantees)),
    "  errors": _total(lambda each: len(each.errors)),
    "Liar's share / its weight's, worst seed": _largest(lambda each: factor([each.liar]), ".2f"),
    "Share on probation, worst seed": _largest(_capped_share, ".1%"),
    "Honest volunteers' share / their weight's": lambda seeds: (
        f"{factor([each.honest for each in seeds]):.2f}"
    ),
    "Own nodes: confirmations / pool's calls": _own(Caller.CONFIRMATION),
    "  calls of volunteers' clients": _own(Caller.CLIENT),
    "  repeats of own nodes' responses": _own(Caller.OWN_CACHE),
    "  tracking the chain": _own(Caller.TRACKING),
    "  probes": _own(Caller.PROBE),
}


def table_rows(verdicts: Sequence[Verdict]) -> dict[str, str]:
    return {title: row(verdicts) for title, row in _ROWS.items()}


def format_table(columns: Mapping[str, Mapping[str, str]]) -> str:
    """`columns` has each kind's values by the title of their row."""
    lines = [" " * 44 + "".join(f"{kind:>9}" for kind in columns)]
    titles = next(iter(columns.values()), ())
    lines += (f"{title:<44}" + "".join(f"{each[title]:>9}" for each in columns.values()) for title in titles)
    return "\n".join(lines)


def format_verdict(verdict: Verdict, examples: int = 1) -> str:
    """In a call's brackets, `home` is the client's node, and the other node is the one that responded."""
    failures = ", ".join(verdict.failures())
    lines = [f"{'FAIL' if failures else 'ok  '} {verdict.plan}"]
    if failures:
        shares = {"liar": verdict.liar, "probation": verdict.probation, "honest": verdict.honest}
        figures = (f"{name} {each.served:.1%} (weight {each.weight:.1%})" for name, each in shares.items())
        lines.append(f"  {failures}; {', '.join(figures)}")
    findings = {
        "EJECTED": verdict.ejected,
        "WRONG": verdict.wrong,
        "guarantee": verdict.guarantees,
        "error": verdict.errors,
    }
    for title, violations in findings.items():
        lines += _format_violations(title, violations, examples)
    return "\n".join(lines)


def _format_violations(title: str, violations: Sequence[Violation], examples: int) -> Iterator[str]:
    groups: dict[str, list[Violation]] = defaultdict(list)
    for violation in violations:
        groups[violation.rule].append(violation)
    for rule, group in groups.items():
        yield f"  {title}: {rule} ({len(group)} times)"
        for violation in group[:: max(1, len(group) // max(1, examples))][:examples]:
            yield from (f"    {line}" for line in violation.counterexample)
