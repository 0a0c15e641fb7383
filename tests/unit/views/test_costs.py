from __future__ import annotations

from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.base.text.formats import money
from nodegate.model import Inventory, Provider, Snapshot, Usage
from nodegate.model.usage import next_month
from nodegate.views.costs import cost, costs_document
from support.daemon.daemon_double import T0, an_iri

DAY = int(T0 // 86_400)


@given(
    st.lists(st.integers(0, 10**9), max_size=5),
    st.decimals(0, 10_000, places=4, allow_nan=False, allow_infinity=False),
)
def test_the_parts_cost_as_much_as_the_whole(calls: list[int], price: Decimal) -> None:
    parts = sum(Decimal(cost(count, price) or 0) for count in calls)
    assert parts == Decimal(cost(sum(calls), price) or 0)


@pytest.mark.parametrize(
    ("calls", "price", "exact", "shown"),
    [
        (3, "0.1", "0.0000003", "0.0000003 EUR"),
        (99, "1.55", "0.00015345", "0.00015 EUR"),
        (0, "50", "0", "0.00 EUR"),
        (80_000_000, "50", "4000", "4,000.00 EUR"),
        (5, None, None, ""),
    ],
)
def test_money_is_exact_for_programs_and_short_for_people(
    calls: int, price: str | None, exact: str | None, shown: str
) -> None:
    amount = cost(calls, None if price is None else Decimal(price))
    assert (amount, money(amount, "EUR")) == (exact, shown)


def test_calls_without_a_known_method_count_as_other_and_yesterdays_are_not_todays() -> None:
    provider = Provider(requests_per_day=100, price=Decimal(1))
    usage = {
        "p": Usage(day=DAY, today=50, this_month=90),
        "p/eth_call": Usage(day=DAY, today=30, this_month=60),
        "p/eth_chainId": Usage(day=DAY - 1, today=10, this_month=10),
        "p2/eth_call": Usage(day=DAY, today=7, this_month=7),
    }
    nodes = (an_iri("own"), an_iri("p", provider=provider))
    inventory = Inventory(nodes=nodes, index=1, read_at=T0)
    (row,) = costs_document(Snapshot(at=T0, started_at=T0, inventory=inventory, usage=usage)).nodes
    assert [(each.method, each.today, each.this_month) for each in row.methods] == [
        ("eth_call", 30, 60),
        ("other", 20, 20),
        ("eth_chainId", 0, 10),
    ]
    assert [(quota.left, quota.most) for quota in row.quotas] == [(50, 100)]


def test_the_gateways_own_calls_are_no_method_and_both_are_projected_to_the_end_of_the_month() -> None:
    node = an_iri("p", provider=Provider(price=Decimal(1)))
    snapshot = Snapshot(
        at=T0,
        started_at=T0,
        inventory=Inventory(nodes=(node,), index=1, read_at=T0),
        usage={
            "p": Usage(day=DAY, today=50, this_month=90),
            "p/(own)": Usage(day=DAY, today=20, this_month=25),
        },
        usage_rates={"p": 3.0, "p/(own)": 1.0},
    )
    (costs,) = costs_document(snapshot).nodes
    seconds_left = next_month(DAY) - T0
    assert [each.method for each in costs.methods] == ["other"]
    assert (costs.clients.this_month, costs.own.this_month) == (65, 25)
    assert (costs.projection.calls, costs.projection.own_calls) == (90 + 3 * seconds_left, 25 + seconds_left)
