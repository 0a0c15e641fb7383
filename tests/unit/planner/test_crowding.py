"""A worse tier helps while requests have to wait for better nodes, and not to and fro."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from nodegate.model import Instant, ServerState
from nodegate.planner.tiers import update_overflow

PLACES = 10
WAIT = 5
RECOVERY = 30


def pool(gateway: Callable[..., Any]) -> Any:
    rules = {"maxconn": PLACES, "tier_max_wait": WAIT, "tier_recovery": RECOVERY}
    made = gateway(2, pools={"main": rules})
    made.node("paid", tier=2)
    made.settle()
    return made


def passes(made: Any, seconds: int, refusing: frozenset[str] = frozenset(), **sessions: int) -> set[str]:
    """The nodes that serve after the given seconds, with the given requests in flight at each."""
    made.refusing = refusing
    for _ in range(seconds):
        made.now = Instant(made.now + 1)
        for name, count in sessions.items():
            made.set_running(name, sessions=count)
        made.crowded = update_overflow(made.crowded, made.facts)
        made.step()
    servers = made.running.servers.values()
    return {server.name for server in servers if server.state is ServerState.READY and not server.backup}


def test_the_next_tier_serves_while_all_better_nodes_are_full_and_no_longer(
    gateway: Callable[..., Any],
) -> None:
    made = pool(gateway)
    own = {"n1", "n2"}
    all_of_them = {"n1", "n2", "paid"}
    assert passes(made, 60, n1=1, n2=1) == own
    assert passes(made, 60, n1=PLACES, n2=PLACES - 1) == own, "there is a place"
    assert passes(made, WAIT, n1=PLACES, n2=PLACES) == own
    assert passes(made, 3, n1=PLACES, n2=PLACES) == all_of_them
    assert made.health.nodes["paid"].reasons == ("serving overflow from preferred tiers",)
    assert passes(made, 99, n1=6, n2=6, paid=6) == all_of_them, "own nodes alone would be full again"
    assert passes(made, RECOVERY, n1=4, n2=4, paid=4) == all_of_them
    assert passes(made, 5, n1=4, n2=4) == own


def test_a_node_without_weight_adds_no_capacity(gateway: Callable[..., Any]) -> None:
    made = pool(gateway)
    made.node("off", weight=0)
    assert "paid" in passes(made, WAIT + 5, n1=PLACES, n2=PLACES)


def test_the_next_tier_serves_too_while_providers_refuse_what_no_better_node_can_take(
    gateway: Callable[..., Any],
) -> None:
    made = gateway(2, pools={"main": {"tier_recovery": RECOVERY}})
    made.node("paid", tier=2)
    made.settle()
    own = {"n1", "n2"}
    all_of_them = {"n1", "n2", "paid"}
    assert passes(made, 9, frozenset({"n1"})) == own, "the other one takes it"
    assert passes(made, 3, frozenset(own)) == all_of_them
    assert passes(made, RECOVERY, frozenset({"n1"})) == all_of_them
    assert passes(made, RECOVERY + 5) == own
