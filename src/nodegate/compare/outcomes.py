"""What a call came to, and whether that is worse than what the best node returned. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, NamedTuple

from nodegate.kinds.differences import CheckStatus, Comparison, Differences, Level, compact, normal

MAX_QUOTED_CHARS = 160

_EMPTY = (None, "", normal(0))
_COMPLAINTS = ("error", "errors")


class Problem(StrEnum):
    REFUSED = "refused"
    """The gateway has responded itself, and named a rule."""
    FAILED = "failed"
    """The client got a node's error, or no valid response."""
    WORSE = "worse"
    """The result lacks something, or differs."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """A call's `result`, or its `error`. `code` is the error's number; it is None if there was no valid response. `rule`
    is set if the error is the gateway's own."""

    result: Any = None
    error: str | None = None
    code: int | None = None
    rule: str | None = None


class Reference(NamedTuple):
    """A node, or another gateway, against which the gateway is judged. `pruned` is higher the less history it has."""

    name: str
    app: str | None = None
    is_trusted: bool = True
    pruned: int = 0


class Verdict(NamedTuple):
    problem: Problem
    detail: str
    best: Reference


def judge(
    outcome: Outcome,
    direct: Mapping[Reference, Outcome],
    differences: Differences,
    *,
    varies: bool = False,
    is_estimate: bool = False,
) -> Verdict | None:
    """Say how an outcome is worse than the best of the `direct` ones; None if it is not. If the result `varies`, any
    will do, and for an estimate any that is as complete."""
    lenient = Comparison(Level.PLAUSIBLE, differences)

    def form_of(each: Outcome) -> Any:
        return lenient.normal_form(_without_complaints(each.result), "result")

    forms = {node: form_of(each) for node, each in direct.items() if not each.error}
    if not forms:  # any error is as good as the nodes', but no response is not
        responding = [node for node, each in direct.items() if each.code is not None]
        if responding and outcome.error and outcome.code is None:
            return Verdict(Problem.FAILED, outcome.error, responding[0])
        return None
    sizes = {node: _size(form) for node, form in forms.items()}
    # Size alone does not find the best: a pruned node fills a page of old entries with newer ones. History alone does
    # not either, since that is what the gateway believes.
    half = max(sizes.values()) / 2
    best = max(forms, key=lambda node: (node.is_trusted, sizes[node] > half, -node.pruned, sizes[node]))
    if outcome.error:
        return Verdict(Problem.REFUSED if outcome.rule else Problem.FAILED, outcome.error, best)
    own = form_of(outcome)
    if varies or (is_estimate and _size(own) >= sizes[best]):
        return None
    if (difference := lenient.compare(forms[best], own)).status is CheckStatus.CONFIRMED:
        return None
    # Other node software may leave out optional fields.
    is_other = any(form == own for node, form in forms.items() if node.app not in (None, best.app))
    if is_other and Comparison(Level.EQUIVALENT, differences).agree(direct[best].result, outcome.result):
        return None
    if difference.status is CheckStatus.PARTLY_CONFIRMED:
        return Verdict(Problem.WORSE, f"{difference.path} is missing or empty", best)
    expected, got = (compact(each)[:MAX_QUOTED_CHARS] for each in difference.values)
    return Verdict(Problem.WORSE, f"{difference.path} is {got} instead of {expected}", best)


def as_null(outcome: Outcome, not_found: Collection[str]) -> Outcome:
    """The outcome with null for a result that is one of a method's strings for "not found", such as geth's `"0x"`."""
    is_missing = isinstance(outcome.result, str) and compact(outcome.result) in not_found
    return replace(outcome, result=None) if is_missing else outcome


def _without_complaints(value: Any) -> Any:
    """A result without what its node says about missing data. Only the data itself counts."""
    if isinstance(value, dict):
        return {name: _without_complaints(each) for name, each in value.items() if name not in _COMPLAINTS}
    return list(map(_without_complaints, value)) if isinstance(value, list) else value


def _size(value: Any) -> int:
    """The number of values in a result that are not empty, zero or false."""
    if isinstance(value, dict | list):
        return sum(map(_size, value.values() if isinstance(value, dict) else value))
    return normal(value) not in _EMPTY
