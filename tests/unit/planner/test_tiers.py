from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from nodegate.model import (
    ChangeKind,
    FailureKind,
    Instant,
    Intent,
    Routing,
    Server,
    ServerState,
    Status,
)
from nodegate.model.runtime_maps import STANDBY
from nodegate.planner.tiers import with_standby

Build = Callable[..., Any]
HEALTHY = {Status.UP, Status.DEGRADED}
RECOVERY = 30


def pool(gateway: Build, own: int = 2, *, needed: int = 1, tiers: Sequence[int] = (2,)) -> Any:
    """`own` nodes n1, n2, … and one for each of the other `tiers`, called by it: t2, t3, …"""
    made = gateway(own, pools={"main": {"tier_min_healthy": needed, "tier_recovery": RECOVERY}})
    for tier in tiers:
        made.node(f"t{tier}", tier=tier)
    made.settle()
    return made


def gets_requests(gateway: Any) -> set[str]:
    """The nodes that HAProxy sends requests to."""
    able = [
        server
        for server in gateway.running.servers.values()
        if server.state is ServerState.READY and server.weight and not server.marked_down
    ]
    usual = {server.name for server in able if not server.backup}
    return usual or {server.name for server in able}


def later(gateway: Any, seconds: float) -> None:
    gateway.now = Instant(gateway.now + seconds)


def reasons(gateway: Any, name: str) -> tuple[str, ...]:
    found: tuple[str, ...] = gateway.health.nodes[name].reasons
    return found


def test_another_tier_serves_when_no_better_node_is_left_and_hands_back_when_one_has_proved_itself(
    gateway: Build,
) -> None:
    made = pool(gateway)
    assert gets_requests(made) == {"n1", "n2"}
    assert reasons(made, "t2") == ("on standby for preferred tiers",)
    for name in ("n1", "n2"):
        made.set_running(name, marked_down=True)
    assert gets_requests(made) == {"t2"}, "HAProxy does not wait for nodegate"
    for name in ("n1", "n2"):
        made.set_health(name, Status.DOWN)
    made.settle()
    assert (made.state("n1"), made.state("n2"), gets_requests(made)) == ("maint", "maint", {"t2"})
    assert reasons(made, "t2") == ("serving until preferred tiers have enough healthy nodes",)
    for name in ("n1", "n2"):
        made.set_running(name, marked_down=False)
    made.set_health("n1", Status.UP)
    assert not made.plan().changes
    assert reasons(made, "n1") == ("serves again when it has been healthy for 30 s",)
    later(made, RECOVERY)
    made.settle()
    assert gets_requests(made) == {"n1"}


def test_a_tier_joins_better_nodes_that_are_too_few_without_a_reload_and_leaves_when_its_requests_are_over(
    gateway: Build,
) -> None:
    made = pool(gateway, needed=2)
    made.set_health("n1", Status.DOWN)
    made.settle()
    assert gets_requests(made) == {"n2", "t2"}
    made.set_health("n1", Status.UP)
    made.settle()
    assert gets_requests(made) == {"n1", "n2", "t2"}
    later(made, RECOVERY)
    made.set_running("t2", sessions=3)
    assert ChangeKind.RELOAD not in {change.kind for change in made.step().changes}
    assert (made.state("t2"), gets_requests(made)) == ("drain", {"n1", "n2"})
    made.set_running("t2", sessions=0)
    made.settle()
    assert (made.state("t2"), gets_requests(made)) == ("ready", {"n1", "n2"})


def test_a_node_on_standby_that_fails_and_returns_gets_no_request(gateway: Build) -> None:
    made = pool(gateway)
    for status in (Status.DOWN, Status.UP):
        made.set_health("t2", status)
        while made.step().changes:
            assert "t2" not in gets_requests(made)
    assert made.state("t2") == "ready"


def test_the_best_standby_tier_serves_next(gateway: Build) -> None:
    made = pool(gateway, 1, tiers=(2, 3))
    made.set_running("n1", marked_down=True)
    assert gets_requests(made) == {"t2"}
    made.set_health("n1", Status.DOWN)
    made.set_health("t2", Status.DOWN)
    made.settle()
    assert gets_requests(made) == {"t3"}


def test_hung_nodes_keep_serving_only_if_no_other_tier_can(gateway: Build) -> None:
    made = pool(gateway)
    for name in ("n1", "n2"):
        made.set_health(name, Status.DOWN, rules=(str(FailureKind.TIMEOUT),))
    made.settle()
    assert gets_requests(made) == {"t2"}
    made.set_health("t2", Status.DOWN)
    made.settle()
    assert gets_requests(made) & {"n1", "n2"}


def test_a_node_changes_its_tier_while_it_serves(gateway: Build) -> None:
    made = gateway(2)
    address = made.nodes["n2"].url
    made.node("n2", tier=2, url=address)
    later(made, RECOVERY)
    made.settle()
    assert gets_requests(made) == {"n1"}


def retired(gateway: Any, name: str, how: str) -> None:
    """What operators do with a node whose tier is to serve no longer."""
    if how == "weight 0":
        gateway.nodes[name] = replace(gateway.nodes[name], weight=0)
    elif how == "forget":
        del gateway.nodes[name]
    else:
        gateway.intend(name, Intent(how))


@pytest.mark.parametrize("how", ["drain", "remove", "weight 0", "forget"])
@pytest.mark.parametrize("status", [Status.UP, Status.DOWN])
def test_a_standby_node_serves_at_once_when_an_operator_takes_out_the_last_preferred_one(
    gateway: Build, how: str, status: Status
) -> None:
    made = pool(gateway, 1, tiers=(2, 3))
    made.set_health("n1", status)
    made.settle()
    retired(made, "n1", how)
    for _ in range(5):
        made.step()
        made.set_running("t2", sessions=1)
        assert gets_requests(made) == {"t2"}
    made.set_health("t2", Status.DOWN)
    made.settle()
    assert gets_requests(made) == {"t3"}


def test_a_node_that_serves_for_better_ones_may_join_their_tier_and_hands_over_when_one_returns(
    gateway: Build,
) -> None:
    made = pool(gateway, 1)
    made.set_health("n1", Status.DOWN)
    made.settle()
    made.nodes["t2"] = replace(made.nodes["t2"], tier=1)
    made.set_running("t2", sessions=1)
    for _ in range(3):
        made.step()
        assert gets_requests(made) == {"t2"}
    made.set_health("n1", Status.UP)
    made.step()
    made.set_running("t2", sessions=0)
    made.settle()
    assert gets_requests(made) == {"n1", "t2"}


def test_nodes_that_join_a_pool_of_former_standbys_share_the_load_with_these(gateway: Build) -> None:
    made = pool(gateway, 1)
    made.intend("n1", Intent.DRAIN)
    made.settle()
    made.node("new", tier=2)
    made.settle()
    assert gets_requests(made) == {"t2", "new"}


def test_the_last_node_keeps_serving_even_if_it_was_on_standby(gateway: Build) -> None:
    made = pool(gateway, 1)
    made.intend("n1", Intent.REMOVE)
    made.settle()
    made.set_health("t2", Status.DOWN)
    made.settle()
    assert gets_requests(made) == {"t2"}


def test_a_lagging_standby_node_keeps_serving_rather_than_an_unresponsive_one(gateway: Build) -> None:
    made = pool(gateway, 1)
    made.set_health("n1", Status.DOWN)
    made.settle()
    made.set_health("t2", Status.DOWN, "5 behind", lag=5, rules=("lag",))
    made.settle()
    assert gets_requests(made) == {"t2"}


def test_a_node_that_hangs_does_not_come_back_before_a_healthy_one_on_standby(gateway: Build) -> None:
    made = pool(gateway, needed=2)
    made.node("bad", tier=2)
    made.set_health("n1", Status.DOWN)
    made.settle()
    made.set_health("bad", Status.DOWN, rules=(str(FailureKind.TIMEOUT),))
    made.settle()
    made.set_health("n1", Status.UP)
    later(made, RECOVERY)
    made.settle()
    assert gets_requests(made) == {"n1", "n2"}
    for name in ("n1", "n2"):
        made.set_health(name, Status.DOWN)
    made.settle()
    assert gets_requests(made) == {"t2"}


@pytest.mark.parametrize("needed", [1, 2])
@settings(max_examples=25)
@given(steps=st.lists(st.tuples(st.integers(1, 20), st.integers(0, 15)), max_size=12))
def test_through_any_failures_the_pool_serves_and_fails_back_only_to_proven_nodes(
    gateway: Build, needed: int, steps: list[tuple[int, int]]
) -> None:
    made = pool(gateway, 3, needed=needed)
    well_since = dict.fromkeys(made.nodes, made.now)
    served: set[str] = gets_requests(made)
    for seconds, healthy in steps:
        later(made, seconds)
        for place, name in enumerate(made.nodes):
            status = Status.UP if healthy >> place & 1 else Status.DOWN
            if made.verdicts[name].status is not status:
                made.set_health(name, status)
                well_since[name] = made.now
        made.settle()
        before = served
        served = gets_requests(made)
        well = {name for name in made.nodes if made.verdicts[name].status in HEALTHY}
        own = {name for name in well if made.nodes[name].tier == 1}
        proven = {name for name in own if made.now - well_since[name] >= RECOVERY}
        assert served & well or not well
        if "t2" in before and "t2" in well - served:
            assert proven
            assert len(own) >= needed
        if len(proven) >= needed:
            assert "t2" not in served
        if len(own) < needed and "t2" in well:
            assert "t2" in served


COMMANDS = {
    "drain": {"intent": Intent.DRAIN},
    "serve": {"intent": Intent.SERVE},
    "weight 0": {"weight": 0},
    "weight 100": {"weight": 100},
    "tier 1": {"tier": 1},
    "tier 2": {"tier": 2},
    "tier 3": {"tier": 3},
}


# A node that is down comes back to its pool while another tier takes over.
@example(
    steps=[(0, 0, "drain", False), (0, 1, "tier 3", False), (6, 0, "drain", False), (6, 0, "serve", True)],
    needed=1,
)
@settings(max_examples=60, deadline=None)
@given(
    steps=st.lists(
        st.tuples(st.integers(0, 15), st.integers(0, 3), st.sampled_from(sorted(COMMANDS)), st.booleans()),
        max_size=10,
    ),
    needed=st.integers(1, 2),
)
def test_a_pool_with_a_healthy_serving_node_keeps_one_through_any_failures_and_commands(
    gateway: Build, steps: list[tuple[int, int, str, bool]], needed: int
) -> None:
    made = pool(gateway, 2, needed=needed, tiers=(2, 3))
    for healthy, chosen, command, long_after in steps:
        later(made, RECOVERY if long_after else 1)
        for place, name in enumerate(made.nodes):
            status = Status.UP if healthy >> place & 1 else Status.DOWN
            if made.verdicts[name].status is not status:
                made.set_health(name, status)
        name = sorted(made.nodes)[chosen]
        made.nodes[name] = replace(made.nodes[name], **COMMANDS[command])
        able = {
            node.id
            for node in made.nodes.values()
            if node.intent is Intent.SERVE and node.weight and made.verdicts[node.id].status in HEALTHY
        }
        served = gets_requests(made) & able
        for _ in range(4):
            for busy in gets_requests(made):  # its requests take longer than all these passes
                made.set_running(busy, sessions=1)
            made.step()
            assert gets_requests(made) & able or not served
        for _, each in made.running.servers:
            made.set_running(each, sessions=0)
        made.settle()
        assert gets_requests(made) & able or not able


def test_the_standby_map_lists_a_pool_until_its_last_backup_is_gone() -> None:
    own = Server(
        backend="pool_a", name="own", address="192.0.2.1", port=1, weight=100, state=ServerState.READY
    )
    paid = replace(own, backend="pool_b", name="paid", backup=True)
    with_it, without = (
        Routing(config_hash="", servers={(each.backend, each.name): each for each in servers}, maps=maps)
        for servers, maps in (((own, paid), {STANDBY: {}}), ((own,), {STANDBY: {}}))
    )
    assert with_standby(with_it, without).maps == {STANDBY: {"b": "1"}}
    assert with_standby(without, with_it).maps == {STANDBY: {"b": "1"}}
    assert with_standby(without, without).maps == {STANDBY: {}}
    unasked = replace(with_it, maps={})
    assert with_standby(unasked, without) is unasked, "no pool's clients stay with one node"
