"""Quotas: the remainder is shared between gateways, and a node whose quota is exhausted pauses until it resets."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.config.providers.quotas import Term
from nodegate.model import (
    FleetHealth,
    Instant,
    Intent,
    Node,
    NodeHealth,
    Provider,
    SharedUsage,
    Status,
    Usage,
    total_usage,
)
from nodegate.planner.quotas import (
    MAX_RESERVED_CALLS,
    granted,
    round_limit,
    terms_entries,
    with_cooldowns,
)
from support.daemon.planning import facts_of


def at(text: str) -> Instant:
    return Instant(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp())


NOON = at("2026-12-31T12:00")


def paid(**terms: int) -> Node:
    return Node(id="paid", url="http://192.0.2.1:8545", kind="evm", provider=Provider(**terms))


def test_clients_may_use_a_quota_except_for_a_reserve_per_gateway() -> None:
    node = paid(requests_per_day=1000)
    used = {"paid": Usage().plus(300, NOON)}
    assert granted([node], used, SharedUsage(), {"paid": 37}, {}, NOON).limits == {"paid": 37 + 700 - 40}
    two = granted([node], used, SharedUsage(own=used, gateways=2), {"paid": 37}, {}, NOON)
    assert two.limits == {"paid": round_limit(37 + 350 - 40, 37)} != {"paid": 37 + 350 - 40}
    last = {"paid": Usage().plus(959, NOON)}
    assert granted([node], last, SharedUsage(), {}, {}, NOON).cooldowns == {}
    assert granted([paid(requests_per_day=20)], {}, SharedUsage(), {}, {}, NOON).limits == {"paid": 18}


@given(
    quota=st.integers(400, 5000),
    steps=st.lists(st.tuples(st.integers(0, 2000), st.integers(0, MAX_RESERVED_CALLS))),
)
def test_the_daemons_own_calls_between_two_reconciliations_stay_within_the_quota(
    quota: int, steps: list[tuple[int, int]]
) -> None:
    """In each step clients take as much as HAProxy allows, while the daemon checks the node unless it is paused."""
    node = paid(requests_per_day=quota)
    usage = Usage().at(NOON)
    for demand, checks in steps:
        found = granted([node], {"paid": usage}, SharedUsage(), {}, {}, NOON)
        usage = usage.plus(min(demand, found.limits["paid"]) + (0 if found.cooldowns else checks), NOON)
    assert usage.today <= quota


def test_a_providers_terms_say_what_it_takes_at_once() -> None:
    node = replace(paid(max_batch=20, max_block_range=500), pool="main")
    line = terms_entries(node, None, {})["paid/:terms"].split("|")
    assert (line[Term.BATCH - 1], line[Term.BLOCKS - 1], line[Term.RATE - 1]) == ("20", "500", "0")


def test_a_method_that_only_one_gateway_has_used_adds_up() -> None:
    own = {"paid/eth_call": Usage().plus(3, NOON)}
    other = {"paid/eth_getLogs": Usage().plus(2, NOON)}
    usage = granted([paid()], own, SharedUsage(others=(other,), gateways=2), {}, {}, NOON).usage
    assert (usage["paid/eth_call"].today, usage["paid/eth_getLogs"].today) == (3, 2)


def test_a_node_with_an_exhausted_quota_is_paused_and_shows_until_when() -> None:
    node = paid(requests_per_day=1000)
    spent = {"paid": Usage().plus(1000 - MAX_RESERVED_CALLS, NOON)}
    found = granted([node], spent, SharedUsage(), {"paid": 400}, {}, NOON)
    assert found.limits == {"paid": 400}
    verdict = NodeHealth(node_id="paid", status=Status.UP, since=NOON)
    facts = facts_of([node], health=FleetHealth(nodes={"paid": verdict}), granted=found)
    health = with_cooldowns(facts).health.nodes["paid"]
    assert (health.status, health.rests_until) == (Status.UP, at("2027-01-01T00:00"))
    assert health.reasons == ("paused until 00:00 UTC: quota of 1,000 calls per day exhausted",)


def test_a_provider_that_wants_to_be_left_alone_for_a_moment_is_left_to_haproxy() -> None:
    for seconds, rests in ((2, False), (5, False), (60, True)):
        found = granted([paid()], {}, SharedUsage(), {}, {"paid": Instant(NOON + seconds)}, NOON)
        assert bool(found.cooldowns) is rests


def test_a_node_of_ones_own_is_counted_only_while_it_refuses_requests() -> None:
    node = replace(paid(), provider=None)
    assert granted([node], {}, SharedUsage(), {}, {}, NOON).usage == {}
    refused = granted([node], {}, SharedUsage(), {}, {"paid": Instant(NOON + 60)}, NOON)
    assert refused.cooldowns["paid"].why == "paused until 12:01:00 UTC: throttled by its provider"


def test_a_provider_enters_cooldown_at_once_if_another_tier_is_on_standby() -> None:
    """HAProxy tries no backup while it has a usual server."""
    soon = {"paid": Instant(NOON + 1)}
    better = paid()
    for other, rests in (
        ({"tier": 2}, True),
        ({"tier": 1}, False),
        ({"tier": 2, "weight": 0}, False),
        ({"tier": 2, "intent": Intent.DRAIN}, False),
        ({"tier": 2, "pool": "other"}, False),
    ):
        nodes = [better, replace(paid(), id="other", **other)]
        assert bool(granted(nodes, {}, SharedUsage(), {}, soon, NOON).cooldowns) is rests
        assert not granted(nodes, {}, SharedUsage(), {}, {"paid": NOON}, NOON).cooldowns


@given(rate=st.integers(1, 500), gateways=st.integers(1, 9))
def test_gateways_share_the_calls_of_a_second(rate: int, gateways: int) -> None:
    node = paid(requests_per_second=rate)
    limits = granted([node], {}, SharedUsage(gateways=gateways), {}, {}, NOON).limits
    line = terms_entries(node, None, limits)["paid/:terms"]
    mine = int(line.split("|")[Term.RATE - 1])
    assert mine >= 1
    assert gateways * mine <= max(rate, gateways) < gateways * (mine + 1)


@given(
    quota=st.integers(1, 5000),
    demand=st.lists(st.tuples(st.integers(0, 2), st.integers(0, 2000), st.booleans()), max_size=40),
)
def test_gateways_together_never_take_more_than_the_quota(
    quota: int, demand: list[tuple[int, int, bool]]
) -> None:
    """Each gateway admits calls up to its allowance; from time to time all publish their usage."""
    node = paid(requests_per_day=quota)
    own = [{"paid": Usage().at(NOON)} for _ in range(3)]
    published = list(own)
    for gateway, calls, exchange in demand:
        shared = SharedUsage(
            others=tuple(published[other] for other in range(3) if other != gateway),
            own=published[gateway],
            gateways=3,
        )
        most = granted([node], own[gateway], shared, {}, {}, NOON).limits["paid"]
        own[gateway] = {"paid": own[gateway]["paid"].plus(min(calls, most), NOON)}
        if exchange:
            published = list(own)
    assert total_usage((each["paid"] for each in own), NOON).today <= quota


@given(st.integers(0, 10**9), st.integers(0, 10**9))
def test_a_rounded_limit_is_never_higher_and_near_enough(counted: int, left: int) -> None:
    limit = counted + left
    assert 0 <= limit - round_limit(limit, counted) <= left / 16


def test_a_rounded_limit_rarely_changes() -> None:
    assert len({round_limit(limit, 0) for limit in range(100_000)}) < 300
