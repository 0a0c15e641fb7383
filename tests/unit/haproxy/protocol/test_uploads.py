"""Which unfinished uploads the daemon ends."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.errors import Malformed
from nodegate.haproxy.config.firewall.crowding import FEW
from nodegate.haproxy.protocol.uploads import Exclusion, Upload, excess, giving_way, parse_entry


@given(st.lists(st.integers(0, 60), max_size=6), st.integers(0, 200))
def test_those_who_hold_most_give_way_and_each_keeps_a_few(held: list[int], count: int) -> None:
    addresses = [f"192.0.2.{host}" for host, uploads in enumerate(held) for _ in range(uploads)]
    slow = [
        Upload(each, number, is_checked=False, may_have_key=False) for number, each in enumerate(addresses)
    ]
    ended = Counter(each.address for each in giving_way(slow, count))
    left = Counter(addresses) - ended
    assert ended.total() == min(count, sum(max(0, each - FEW) for each in held))
    for address in ended:
        assert left[address] >= max(FEW, max(left.values()) - 1)


def test_an_ipv6_network_is_one_holder() -> None:
    slow = [parse_entry(f"2001:db8::{number:x}|{number}|0|0|0|1") for number in range(FEW + 2)]
    assert giving_way(slow, 100) == [slow[-1], slow[-2]]


@pytest.mark.parametrize(
    ("used", "slow", "ended"),
    [
        (3000, 3000, 0),
        (3200, 500, 0),
        (3200, 1100, 100),
        (3200, 3000, 200),
        (3600, 500, 100),
        (3900, 3900, 900),
    ],
)
def test_slow_uploads_end_on_a_nearly_full_gateway_or_if_they_crowd_it(
    used: int, slow: int, ended: int
) -> None:
    assert excess(used, slow, capacity=4000, limit=4000) == ended


@pytest.mark.parametrize(
    ("rest", "is_spared"),
    [("0|0|1", False), ("1|0|1", True), ("0|1|1", True), ("0|0|40", True), ("0|0|", False)],
)
def test_only_an_automatic_ban_spares_what_may_have_a_key(rest: str, *, is_spared: bool) -> None:
    upload = parse_entry(f"192.0.2.1|7|0|{rest}")
    assert upload.falls_under(Exclusion.WITHOUT_KEY) != is_spared
    assert upload.falls_under(Exclusion.ALL)
    assert not upload.falls_under(None)


def test_an_unknown_entry_is_reported() -> None:
    with pytest.raises(Malformed, match="teapot"):
        parse_entry("teapot")
