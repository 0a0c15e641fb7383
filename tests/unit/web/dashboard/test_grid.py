from __future__ import annotations

import pytest

pytest.importorskip("nicegui", reason="the extra `dashboard` is not installed")

from nodegate.web.dashboard.grid import sort_key


@pytest.mark.parametrize(
    "in_order",
    [
        [None, "eu-2", "eu-10", "us-1"],
        ["192.0.2.9", "192.0.2.10", "198.51.100.1"],
        [(1, "n2"), (1, "n10"), (2, "n1")],
        ["", "9" * 5000, "a", "b1c", "bc"],
        [None, 0, 1.5, 20],
    ],
)
def test_names_are_sorted_with_their_numbers_as_numbers_and_the_unknown_first(in_order: list[object]) -> None:
    mixed = in_order[::-1]
    assert sorted(mixed, key=sort_key) == in_order
