"""Numbers of Ethereum's nodes."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.errors import Malformed
from nodegate.kinds import fields
from nodegate.kinds.fields import MAX_QUANTITY, optional_quantity, quantity
from nodegate.model import Answer, Seconds


@settings(max_examples=100)
@given(st.integers(min_value=0, max_value=MAX_QUANTITY))
def test_a_number_is_read_as_it_was_written_in_any_form(number: int) -> None:
    forms = (hex(number), f"0X{number:X}", f"0x{number:064x}", str(number), number)
    assert [quantity(form, "x") for form in forms] == [number] * 5


def test_whole_numbers_may_be_written_as_fractions_while_they_are_exact() -> None:
    assert optional_quantity(1.9e7) == 19_000_000
    assert optional_quantity(2.0**60) is None


@pytest.mark.parametrize(
    "value",
    [None, True, -1, 1.5, float("nan"), float("inf"), "", "0x", "0xg", " 0x1", "0x1\n", "1b4", "٣", [], {}],
)
def test_an_invalid_quantity_is_named_in_the_error_and_never_parsed(value: Any) -> None:
    assert optional_quantity(value) is None
    with pytest.raises(Malformed, match="height is "):
        quantity(value, "height")


def test_largest_quantity_is_64_bits() -> None:
    assert quantity("0xffffffffffffffff", "x") == MAX_QUANTITY
    for value in ("0x10000000000000000", str(2**64), 2**64, 16**5000):
        assert optional_quantity(value) is None
        with pytest.raises(Malformed):
            quantity(value, "x")


def test_strings_lists_and_numbers_are_accepted_up_to_their_limits() -> None:
    longest = {"text": "x" * 256, "items": ["x"] * 64, "number": 2**63 - 1}
    assert fields.text(longest, "text") == longest["text"]
    assert fields.optional_strings(longest, "items") == ("x",) * 64
    assert fields.integer(longest, "number") == longest["number"]
    assert fields.integer({"number": 0}, "number") == 0
    assert optional_quantity(2.0**53) == 2**53
    with pytest.raises(Malformed, match=r"text is .*, not 1 to 256 printable characters"):
        fields.text({"text": "x" * 257}, "text")
    with pytest.raises(Malformed, match="items has 65 entries, more than 64"):
        fields.optional_strings({"items": ["x"] * 65}, "items")
    for number, words in ((2**63, "beyond 64 bits"), (-1, "-1")):
        with pytest.raises(Malformed, match=rf"number is {words}, not between 0 and 2\^63-1"):
            fields.integer({"number": number}, "number")


@pytest.mark.parametrize(
    ("raw", "quoted"),
    [
        ("x" * 120, f'"{"x" * 120}"'),
        ("x" * 121, f'"{"x" * 120}…"'),
        (b"a\xffb\x07 \n c", '"a?b? c"'),
        ("ü".encode() * 60, f'"{"ü" * 60}"'),
        (b" " * 481, '"…"'),
    ],
)
def test_a_nodes_response_is_quoted_in_one_short_line(raw: bytes | str, quoted: str) -> None:
    assert fields.quote(raw) == quoted


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (b'{"error": {"message": "busy"}}', 'status 500, error "busy"'),
        (b'{"exception": "no"}', 'status 500, exception "no"'),
        (b"oops", 'status 500, body "oops"'),
        (b"", "status 500"),
    ],
)
def test_a_refusal_is_explained_with_the_nodes_own_message(body: bytes, words: str) -> None:
    assert fields.explain(Answer(status=500, body=body, duration=Seconds(0.1))) == words
