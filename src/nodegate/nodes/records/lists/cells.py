"""Parses booleans and numbers as spreadsheets write them, in any locale. An ambiguous value is an error."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from decimal import Decimal

from nodegate.base.text.redaction import without_login
from nodegate.base.text.spelling import FALSE_WORDS, TRUE_WORDS
from nodegate.nodes.records.lists.fields import normalise_name

_MARKS = frozenset("x✓✔☑✅")
_TRUE = _MARKS | TRUE_WORDS

_BOOLEANS = frozenset({"disabled", "enabled", "tls_verify", "ssl", "tls"})
_COUNTS = frozenset(
    {
        "maxconn",
        "requests_per_second",
        "requests_per_day",
        "requests_per_month",
        "max_block_range",
        "max_batch",
    }
)
_OTHER_NUMBERS = frozenset({"weight", "tier", "port", "max_conns", "max_connections"})
"""Numeric columns that are parsed leniently: a cell that is not clearly a whole number is left unchanged, and is
checked later with the rest of the node."""

_PRICE = re.compile(r"([^\d\s.,-]*)\s*(\d(?:[\d\s.,'\u2019]*\d)?)\s*([^\d\s.,/]*)")
_GROUPED = r"(?:\d{{1,18}}|[1-9]\d{{0,2}}(?:[{}\s'\u2019_]\d{{3}}){{1,5}})"
_NOTATIONS = {
    point: re.compile(rf"({_GROUPED.format(group)})(?:[{point}](\d+))?([eE]\+?\d{{1,2}})?")
    for point, group in (".,", ",.")
}
"""The pattern of a number for each decimal separator."""


def parse_cells(entry: Mapping[str, object]) -> tuple[dict[str, object], dict[str, str]]:
    """Parse the booleans and numbers in `entry`, one row of a node list. Return the row with the parsed values, and
    error messages by column name."""
    cells = dict(entry)
    errors = {}
    has_currency = any(normalise_name(name) == "currency" and value for name, value in entry.items())
    for label, value in entry.items():
        name = normalise_name(label)
        text = str(value).strip()
        if not text or not isinstance(value, str | int | float):
            continue
        try:
            if name in _BOOLEANS:
                cells[label] = _boolean(text, marks=name != "enabled")
            elif name in _COUNTS:
                cells[label] = _count(text)
            elif name in _OTHER_NUMBERS:
                with suppress(ValueError):
                    cells[label] = _count(text)
            elif name == "price" and any(map(str.isdigit, text)):  # skips words such as "free"
                cells[label], currency = _price(text)
                if currency and not has_currency:
                    cells["currency"] = currency
        except ValueError as error:
            errors[str(label)] = str(error)
    return cells, errors


def _boolean(text: str, *, marks: bool) -> bool:
    word = text.lower()
    if word in _MARKS and not marks:
        raise ValueError(
            f"{text!r} is ambiguous, since nodes with an empty cell serve too: write true or false"
        )
    if word not in _TRUE and word not in FALSE_WORDS:
        raise ValueError(f"write true or false, not {without_login(text)[:80]!r}")
    return word in _TRUE


def _readings(text: str) -> dict[str, Decimal]:
    """The numbers that `text` can mean, keyed by the decimal separator that is assumed ("." or ","). For example,
    "1,500" is 1500 with "." and 1.5 with ","."""
    readings = {}
    for point, syntax in _NOTATIONS.items():
        if match := syntax.fullmatch(text):
            if match[3] and not match[1].isdecimal():  # a number with an exponent has no grouped digits
                continue
            number = re.sub(r"\D", "", match[1])
            if match[2]:
                number += f".{match[2]}"
            readings[point] = Decimal(number + (match[3] or ""))
    return readings


def _count(text: str) -> int:
    readings = {point: int(value) for point, value in _readings(text).items() if value == int(value)}
    if not readings:
        raise ValueError(f"write a whole number, not {without_login(text)[:80]!r}")
    # Reject "100.000", which may mean a hundred or a hundred thousand. Accept "100,000" as a hundred thousand, because
    # nobody writes a hundred that way.
    if len(set(readings.values())) > 1 and "." in text:
        raise _ambiguous(text, readings)
    return max(readings.values())


def _price(text: str) -> tuple[str, str]:
    """Parse a price into its amount, and the currency that stands before or after it."""
    match = _PRICE.fullmatch(text)
    before, amount, after = match.groups() if match else ("", text, "")
    readings = _readings(amount)
    if not readings or (before and after):
        raise ValueError(
            f"write the price of 1,000,000 calls as a number such as 12.5, not {without_login(text)[:80]!r}"
        )
    if len(set(readings.values())) > 1 and "," in amount:
        raise _ambiguous(text, readings)
    return str(next(iter(readings.values()))), before or after


def _ambiguous(text: str, readings: Mapping[str, int | Decimal]) -> ValueError:
    low, high = (f"{Decimal(value).normalize():f}" for value in sorted(readings.values()))
    return ValueError(f"{text!r} is ambiguous: write {low} or {high}")
