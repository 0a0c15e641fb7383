from __future__ import annotations

from nodegate.base.text.natural_order import natural


def test_natural_order_puts_2_before_10() -> None:
    names = ["n10", "n2", "n1", "m", "n2a", "10", "9"]
    assert sorted(names, key=natural) == ["m", "n1", "n2", "n2a", "n10", "9", "10"]
