"""A pool is idle only while it has no requests, no changes and no open questions."""

from __future__ import annotations

from collections.abc import Collection

import pytest

from nodegate.health.activity import BUSY_AFTER_CHANGE, BUSY_AFTER_REQUEST, CLIENT_TTL, Activity
from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
    FleetHealth,
    Instant,
    Inventory,
    Node,
    NodeHealth,
    PoolView,
    Routing,
    Running,
    ServerTraffic,
    Status,
)
from nodegate.model.lanes import backend_name
from nodegate.settings.sections import Settings

POOLS = ("one", "two")
NODES = tuple(Node(id=pool, url="http://192.0.2.1", kind="evm", pool=pool) for pool in POOLS)


def after(
    activity: Activity,
    now: float,
    *,
    requests: int = 0,
    sessions: int = 0,
    hits: int = 0,
    unsettled: Collection[str] = (),
    **health: object,
) -> Activity:
    """`requests` and `health` are those of pool one. `hits` reach no node."""
    usual = {"status": Status.UP, "since": Instant(0.0)}
    nodes = {"one": NodeHealth(node_id="one", **usual | health), "two": NodeHealth(node_id="two", **usual)}
    facts = ReconcileFacts(
        now=Instant(now),
        settings=Settings(),
        inventory=Inventory(nodes=NODES, index=1, read_at=Instant(now)),
        health=FleetHealth(nodes=nodes, pools={pool: PoolView(pool=pool) for pool in POOLS}),
    )
    traffic = {(backend_name("one"), "one"): ServerTraffic(requests=requests, sessions=sessions)}
    running = Running(
        routing=Routing(config_hash=""), pid=1, uptime=now, traffic=traffic, requests=requests + hits
    )
    return activity.after(facts, running, unsettled)


@pytest.fixture
def idle() -> Activity:
    started = after(Activity(), 0)
    assert not after(started, BUSY_AFTER_CHANGE - 1).idle_pools
    activity = after(started, BUSY_AFTER_CHANGE)
    assert activity.is_idle
    assert activity.idle_pools == set(POOLS)
    return activity


def test_a_request_keeps_only_its_pool_busy(idle: Activity) -> None:
    busy = after(idle, 100, requests=1)
    assert (busy.is_idle, busy.idle_pools) == (False, {"two"})
    assert after(busy, 100 + BUSY_AFTER_REQUEST, requests=1).is_idle


def test_a_request_that_reaches_no_node_keeps_the_gateway_busy(idle: Activity) -> None:
    assert not after(idle, 100, hits=1).is_idle


def test_an_open_question_keeps_a_pool_busy(idle: Activity) -> None:
    assert after(idle, 100, unsettled=["one"]).idle_pools == {"two"}


@pytest.mark.parametrize("health", [{"streak": 1}, {"status": Status.UNKNOWN}, {"since": 100}])
def test_a_change_of_health_keeps_a_pool_busy(idle: Activity, health: dict[str, object]) -> None:
    changed = after(idle, 100, **health)
    assert after(changed, 99 + BUSY_AFTER_CHANGE).idle_pools == {"two"}
    assert after(changed, 100 + BUSY_AFTER_CHANGE).is_idle


def test_a_node_has_clients_for_a_while_after_each_request(idle: Activity) -> None:
    assert not after(idle, 100, hits=1).with_clients
    busy = after(idle, 100, requests=5)
    assert after(busy, 99 + CLIENT_TTL, requests=5).with_clients == {"one"}
    unused = after(busy, 100 + CLIENT_TTL, requests=5)
    assert not unused.with_clients
    for requests in (6, 1):  # a reload resets HAProxy's counters
        assert after(unused, 200, requests=requests).with_clients == {"one"}


def test_a_node_with_a_subscription_keeps_having_clients(idle: Activity) -> None:
    subscribed = after(idle, 100, requests=1, sessions=1)
    assert after(subscribed, 1000, requests=1, sessions=1).with_clients == {"one"}
