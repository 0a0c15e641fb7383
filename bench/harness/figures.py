"""Benchmark results: figures with their targets, for both the table and the JSON file."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Figure:
    """One measured number.

    `value` is None if it could not be measured here, and `note` gives the reason. `at_most` and `at_least` are the
    optional target. `ratio` is the value divided by that of `peer`, measured in the same run.
    """

    what: str
    value: float | None
    unit: str = ""
    at_most: float | None = None
    at_least: float | None = None
    ratio: float | None = None
    peer: str = ""
    note: str = ""

    @property
    def met(self) -> bool | None:
        """True if the target is met; None without a target or a value."""
        if self.value is None or (self.at_most is None and self.at_least is None):
            return None
        return (self.at_most is None or self.value <= self.at_most) and (
            self.at_least is None or self.value >= self.at_least
        )

    def document(self) -> dict[str, Any]:
        return {**asdict(self), "met": self.met}


@dataclass(frozen=True, slots=True, kw_only=True)
class Spread:
    """A value that was measured several times."""

    median: float
    minimum: float
    maximum: float

    @classmethod
    def of(cls, values: Iterable[float]) -> Spread:
        """Needs at least one value."""
        found = list(values)
        return cls(median=statistics.median(found), minimum=min(found), maximum=max(found))

    def __str__(self) -> str:
        least, most = (
            f"{each:.1f}" if each < 100 else format_number(each) for each in (self.minimum, self.maximum)
        )
        return f"{format_number(self.median)} ({least}-{most})"


@dataclass(frozen=True, slots=True, kw_only=True)
class Grid:
    """A results table: one row of strings per subject."""

    title: str
    columns: tuple[str, ...]
    rows: tuple[tuple[str, ...], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The figures and tables of one benchmark, plus `details` for the JSON file only."""

    figures: tuple[Figure, ...]
    tables: tuple[Grid, ...] = ()
    details: Mapping[str, Any] = field(default_factory=dict)


def format_number(value: float, unit: str = "") -> str:
    """Format a number with three significant digits and its unit."""
    if value == 0:
        text = "0"
    elif abs(value) >= 100 or float(value).is_integer():
        text = f"{value:,.0f}"
    else:
        text = f"{value:.{max(0, 2 - math.floor(math.log10(abs(value))))}f}"
    return f"{text} {unit}".strip()


def median(values: Iterable[float]) -> float:
    """The median; the upper one for an even count."""
    ordered = sorted(values)
    return ordered[len(ordered) // 2]


def ratio(value: float | None, of: float | None) -> float | None:
    """`value / of`, or None if that is undefined."""
    return None if value is None or not of else value / of
