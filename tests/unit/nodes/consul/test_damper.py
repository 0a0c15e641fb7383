"""An apparent mass outage is held back, a real one gets through, and results filtered by ACLs are rejected."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.daemon.clock import SteadyClock
from nodegate.errors import Refused
from nodegate.model import Instant, Seconds
from nodegate.nodes.catalog import Check
from nodegate.nodes.consul.damper import (
    GROUP_WINDOW,
    MAX_GROUP_WAIT,
    Held,
    Restarts,
    hold_restarted,
    hold_vanished,
    refuse_if_filtered,
    verify_read_access,
)
from nodegate.nodes.consul.watch import CatalogWatch
from nodegate.store.consul.client import ConsulClient
from support.cluster.consul import ConsulAgent, consul_binary

HOLD = Seconds(30.0)


def vanish(
    before: Mapping[str, int],
    after: Mapping[str, int],
    held: Held | None = None,
    now: float = 0.0,
    **more: Any,
) -> tuple[dict[str, int], Held]:
    return hold_vanished(
        before, after, held or Held(), Instant(now), **{"share": 0.5, "hold": HOLD, "lost": False, **more}
    )


FOUR = {"a": 1, "b": 2, "c": 3, "d": 4}
EIGHT = dict.fromkeys("abcdefgh", 1)


def without(things: Mapping[str, int], names: str) -> dict[str, int]:
    return {name: value for name, value in things.items() if name not in names}


def test_one_of_four_goes_once_none_has_followed_for_a_second() -> None:
    shown, held = vanish(FOUR, without(FOUR, "d"))
    assert (shown, held.next_expiry) == (FOUR, GROUP_WINDOW)
    assert vanish(shown, without(FOUR, "d"), held, 0.9)[0] == FOUR
    assert vanish(shown, without(FOUR, "d"), held, 1.0) == (without(FOUR, "d"), Held())


def test_three_of_four_vanished_instances_are_held_for_a_while_and_then_removed() -> None:
    shown, held = vanish(FOUR, {"a": 1})
    assert shown == FOUR
    again, held = vanish(shown, {"a": 1}, held, 29.9)
    assert again == FOUR
    gone, held = vanish(again, {"a": 1}, held, 30.0)
    assert gone == {"a": 1}
    assert held == Held()


def test_instances_that_vanish_in_quick_succession_are_held_together() -> None:
    shown = dict(EIGHT)
    held = Held()
    now = 0.0
    for count in range(1, 9):
        shown, held = vanish(shown, without(EIGHT, "abcdefgh"[:count]), held, now)
        assert shown == EIGHT
        now += 0.9
    assert (held.kept, held.until) == (EIGHT.keys(), 30.0)


def test_instances_removed_one_by_one_are_never_held() -> None:
    shown = dict(EIGHT)
    held = Held()
    for count in range(1, 9):
        left = without(EIGHT, "abcdefgh"[:count])
        shown, held = vanish(shown, left, held, 2.0 * count)
        shown, held = vanish(shown, left, held, 2.0 * count + 1.0)
        assert (shown, held) == (left, Held())


def test_under_constant_churn_no_removal_is_held_indefinitely() -> None:
    many = {str(number): number for number in range(1000)}
    shown = dict(many)
    held = Held()
    now = 0.0
    left = dict(many)
    for number in range(30):
        del left[str(number)]
        shown, held = vanish(shown, left, held, now)
        now += 0.5
    assert "0" not in shown
    assert len(shown) <= len(left) + MAX_GROUP_WAIT / 0.5


def test_all_that_return_are_as_they_are_now() -> None:
    shown, held = vanish(FOUR, {})
    back, held = vanish(shown, {"a": 9, "b": 2, "c": 3, "d": 4}, held, 5)
    assert back == {"a": 9, "b": 2, "c": 3, "d": 4}
    assert held == Held()


def test_others_that_go_later_do_not_prolong_the_wait() -> None:
    shown, held = vanish(FOUR, {"a": 1})
    shown, held = vanish(shown, {}, held, 20)
    assert shown == FOUR
    assert vanish(shown, {}, held, 30)[0] == {}


def test_one_or_two_services_may_go_all_together() -> None:
    shown, held = vanish({"a": 1, "b": 2}, {})
    assert vanish(shown, {}, held, 1.0)[0] == {}


def test_a_hold_of_zero_holds_nothing_but_what_was_lost() -> None:
    assert vanish(FOUR, {}, hold=Seconds(0.0)) == ({}, Held())
    assert vanish(FOUR, {}, hold=Seconds(0.0), lost=True)[0] == FOUR


def test_lost_instances_stay_until_they_return_and_later_removals_apply() -> None:
    shown, held = vanish(FOUR, {"a": 1}, lost=True)
    assert (shown, held.lost, held.next_expiry) == (FOUR, {"b", "c", "d"}, None)
    shown, held = vanish(shown, {"a": 1, "b": 9}, held, 1e9)
    assert (shown, held.lost) == (FOUR | {"b": 9}, {"c", "d"})
    shown, held = vanish(shown, {"b": 9}, held, 2e9)
    shown, held = vanish(shown, {"b": 9}, held, 2e9 + 1)
    assert (shown, held.lost) == ({"b": 9, "c": 3, "d": 4}, {"c", "d"})


@given(
    st.lists(st.tuples(st.sets(st.integers(0, 12)), st.floats(0, 20)), min_size=1, max_size=12),
)
@settings(max_examples=200)
def test_present_instances_are_shown_and_none_is_held_longer_than_the_hold_time(
    reads: list[tuple[set[int], float]],
) -> None:
    shown: dict[int, int] = {}
    held = Held()
    now = 0.0
    missing_since: dict[int, float] = {}
    for present, pause in reads:
        now += pause
        after = dict.fromkeys(present, 1)
        before = shown
        shown, held = hold_vanished(before, after, held, Instant(now), share=0.5, hold=HOLD)
        assert present <= shown.keys()
        assert shown.keys() <= before.keys() | present
        assert held.next_expiry is None or held.next_expiry > now
        for key in present:
            missing_since.pop(key, None)
        for key in shown.keys() - present:
            assert now - missing_since.setdefault(key, now) < HOLD


def check(name: str, status: str, output: str = "x", service: str = "s", kind: str = "ttl") -> Check:
    return Check(id=name, name=name, status=status, service_id=service, output=output, kind=kind)


def fleet(status: str, output: str = "x", count: int = 3) -> dict[tuple[str, str], Check]:
    return {("n", f"c{number}"): check(f"c{number}", status, output) for number in range(count)}


def statuses(shown: dict[tuple[str, str], Check]) -> list[str]:
    return [one.status for one in shown.values()]


def test_checks_that_an_agent_has_reset_keep_their_state_until_they_run() -> None:
    before = fleet("passing")
    reset = fleet("critical", "")
    shown, restarts = hold_restarted(before, reset, Restarts(), Instant(0.0), hold=HOLD)
    assert statuses(shown) == ["passing"] * 3
    ran = {
        **reset,
        ("n", "c0"): check("c0", "critical", "refused"),
        ("n", "c1"): check("c1", "warning", "slow"),
    }
    shown, restarts = hold_restarted(shown, ran, restarts, Instant(5.0), hold=HOLD)
    assert statuses(shown) == ["critical", "warning", "passing"]
    shown, _ = hold_restarted(shown, ran, restarts, Instant(31.0), hold=HOLD)
    assert statuses(shown) == ["critical", "warning", "critical"]


def test_one_check_that_fails_without_output_counts_at_once() -> None:
    before = fleet("passing")
    after = {**before, ("n", "c0"): check("c0", "critical", "")}
    assert statuses(hold_restarted(before, after, Restarts(), Instant(0.0), hold=HOLD)[0])[0] == "critical"


@pytest.mark.parametrize("kind", ["http", "tcp", "grpc"])
def test_one_check_that_always_has_an_output_and_has_none_has_not_run_whatever_the_others_say(
    kind: str,
) -> None:
    before = fleet("passing") | {("n", "c0"): check("c0", "passing", kind=kind)}
    after = fleet("passing") | {("n", "c0"): check("c0", "critical", "", kind=kind)}
    shown, restarts = hold_restarted(before, after, Restarts(), Instant(0.0), hold=HOLD)
    assert statuses(shown) == ["passing"] * 3
    after[("n", "c0")] = check("c0", "critical", "refused", kind=kind)
    shown, _ = hold_restarted(shown, after, restarts, Instant(1.0), hold=HOLD)
    assert statuses(shown)[0] == "critical"


def test_checks_that_fail_with_a_reason_count_at_once() -> None:
    shown, _ = hold_restarted(
        fleet("passing"), fleet("critical", "refused"), Restarts(), Instant(0.0), hold=HOLD
    )
    assert statuses(shown) == ["critical"] * 3


def test_new_checks_that_have_not_run_yet_are_not_made_up() -> None:
    shown, _ = hold_restarted({}, fleet("critical", ""), Restarts(), Instant(0.0), hold=HOLD)
    assert statuses(shown) == ["critical"] * 3


def test_a_node_that_is_lost_is_lost_at_once() -> None:
    serf = {("n", "serfHealth"): check("serfHealth", "passing", service="")}
    lost = {("n", "serfHealth"): check("serfHealth", "critical", "", service="")}
    assert statuses(hold_restarted(serf, lost, Restarts(), Instant(0.0), hold=HOLD)[0]) == ["critical"]


@pytest.mark.parametrize("kind", ["http", "script"])
def test_if_an_agent_discards_outputs_one_failed_check_counts_at_once_and_all_after_the_hold(
    kind: str,
) -> None:
    well = {("n", f"c{number}"): check(f"c{number}", "passing", "", kind=kind) for number in range(3)}
    ill = {place: check(one.id, "critical", "", kind=kind) for place, one in well.items()}
    one = {**well, ("n", "c0"): ill["n", "c0"]}
    shown, restarts = hold_restarted(well, one, Restarts(), Instant(0.0), hold=HOLD)
    assert statuses(shown) == ["critical", "passing", "passing"]
    shown, restarts = hold_restarted(well, ill, restarts, Instant(1.0), hold=HOLD)
    assert statuses(shown) == ["passing"] * 3  # as after a restart of the agent
    for now in (31.0, 32.0, 62.0):
        shown, restarts = hold_restarted(shown, ill, restarts, Instant(now), hold=HOLD)
        assert statuses(shown) == ["critical"] * 3


def test_a_check_that_always_has_an_output_may_take_longer_than_the_hold_to_run() -> None:
    before = {("n", "c0"): check("c0", "passing", kind="http")}
    reset = {("n", "c0"): check("c0", "critical", "", kind="http")}
    shown = before
    restarts = Restarts()
    for now in (0.0, 30.0, 60.0):
        shown, restarts = hold_restarted(shown, reset, restarts, Instant(now), hold=HOLD)
        assert statuses(shown) == ["passing"]


@pytest.fixture(scope="module")
def agent() -> Iterator[ConsulAgent]:
    consul_binary()
    with ConsulAgent(acl=str(uuid.uuid4())) as agent:
        yield agent


@pytest.mark.parametrize(
    ("checks", "services"),
    [([], {"consul": []}), ({}, {"consul": []}), ([1], {}), ([1], {"a": []}), ([1], None)],
)
def test_a_catalogue_that_no_cluster_has_is_refused(checks: Any, services: Any) -> None:
    with pytest.raises(Refused, match="node_prefix"):
        refuse_if_filtered(checks, services)


def test_a_catalogue_that_lists_consul_itself_is_accepted() -> None:
    refuse_if_filtered([1], {"consul": []})


@pytest.mark.parametrize("token", [None, "3f1b6c1e-9f6e-4d53-8d0c-1f8f4b1f0a77"], ids=["none", "unknown"])
async def test_neither_no_token_nor_an_unknown_one_reads_as_an_empty_catalogue(
    agent: ConsulAgent, token: str | None
) -> None:
    async with ConsulClient((agent.url,), token) as client:
        with pytest.raises(Refused):
            await CatalogWatch(client, SteadyClock()).read()


async def test_any_token_is_accepted_if_it_can_read_the_whole_catalogue(
    agent: ConsulAgent,
) -> None:
    async with ConsulClient((agent.url,), agent.acl) as client:
        await verify_read_access(client)
    async with ConsulClient((agent.url,)) as nobody, ConsulClient((agent.url,), str(uuid.uuid4())) as revoked:
        for client in (nobody, revoked):
            with pytest.raises(Refused, match="needs"):
                await verify_read_access(client)
        agent.grant_everybody('service_prefix "" { policy = "read" }')
        await verify_read_access(nobody)
        with pytest.raises(Refused):
            await verify_read_access(revoked)


async def test_without_access_control_there_is_nothing_to_prove() -> None:
    with ConsulAgent() as agent:
        async with ConsulClient((agent.url,)) as client:
            await verify_read_access(client)


@pytest.mark.parametrize(("gone", "kept"), [("abc", False), ("abcd", True), ("abcde", True)])
def test_a_removal_is_held_only_if_it_exceeds_the_share(gone: str, kept: bool) -> None:
    six = dict.fromkeys("abcdef", 1)
    shown, held = vanish(six, without(six, gone))
    assert shown == six
    assert (vanish(shown, without(six, gone), held, 1.0)[0] == six) is kept


@pytest.mark.parametrize(("reset", "status"), [(2, "critical"), (3, "passing")])
def test_more_than_half_of_the_checks_without_output_indicate_a_restart(reset: int, status: str) -> None:
    before = fleet("passing", count=4)
    after = before | fleet("critical", "", count=reset)
    shown, _ = hold_restarted(before, after, Restarts(), Instant(0.0), hold=HOLD)
    assert statuses(shown)[0] == status
