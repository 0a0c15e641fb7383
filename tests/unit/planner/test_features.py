"""Requests that need a feature go to the nodes that have it."""

from __future__ import annotations

from dataclasses import replace

from nodegate.model import (
    Failure,
    FailureKind,
    Instant,
    Node,
    Observation,
    Reading,
    Routing,
    Seconds,
    Server,
    ServerState,
)
from nodegate.model.lanes import LONGEST_HISTORY, LaneConfig
from nodegate.model.runtime_maps import ISSUERS
from nodegate.planner.features import eligible_nodes, with_issuers
from support.daemon.daemon_double import an_iri
from support.daemon.planning import a_server, facts_of

LANE = "pool_main:indexer"
FEATURES = {"main": {"indexer": LaneConfig(concurrency=None, queue_timeout=None, feature="indexer/v1")}}


def seen(**features: tuple[str, ...] | Failure | None) -> dict[str, Observation]:
    return {
        name: Observation(
            node_id=name,
            at=Instant(0.0),
            duration=Seconds(0.0),
            outcome=reported if isinstance(reported, Failure) else Reading(features=reported),
        )
        for name, reported in features.items()
    }


def able(running: Routing | None = None, **features: tuple[str, ...] | Failure | None) -> set[str]:
    nodes = [Node(id=name, url="http://192.0.2.1", kind="hornet") for name in features]
    found = eligible_nodes(FEATURES, facts_of(nodes, running, observations=seen(**features)))
    assert found.keys() == {LANE}
    return set(found[LANE])


LOST = Failure(kind=FailureKind.TIMEOUT, text="no answer")


def test_nodes_that_have_a_feature_or_report_no_features_get_its_requests() -> None:
    assert able(a=("core/v2", "indexer/v1"), b=("core/v2",), c=None) == {"a", "c"}


def test_an_unresponsive_node_keeps_its_lane_membership() -> None:
    runs = Server(backend=LANE, name="a", address="192.0.2.1", port=80, weight=100, state=ServerState.READY)
    running = Routing(config_hash="s", servers={(LANE, "a"): runs})
    assert able(running, a=LOST, b=LOST, c=("core/v2",)) == {"a"}


def test_only_nodes_with_a_notably_longer_history_get_retries() -> None:
    def asked(members: str | None = None, **pruned: int | None) -> set[str]:
        """By default, the lane's members so far are the nodes whose probe has failed."""
        nodes = [Node(id=name, url="http://192.0.2.1", kind="hornet") for name in pruned]
        answers = {
            name: Observation(
                node_id=name,
                at=Instant(0.0),
                duration=Seconds(0.0),
                outcome=LOST if upto is None else Reading(pruned=upto),
            )
            for name, upto in pruned.items()
        }
        lane = "pool_main:history"
        history = LaneConfig(concurrency=None, queue_timeout=None, feature=LONGEST_HISTORY)
        in_lane = [name for name, upto in pruned.items() if upto is None] if members is None else members
        servers = [
            Server(
                backend=backend, name=name, address="192.0.2.1", port=80, weight=1, state=ServerState.READY
            )
            for name in pruned
            if name != "away"
            for backend in ("pool_main", *([lane] if name in in_lane else []))
        ]
        running = Routing(config_hash="s", servers={(each.backend, each.name): each for each in servers})
        return set(
            eligible_nodes({"main": {"history": history}}, facts_of(nodes, running, observations=answers))[
                lane
            ]
        )

    assert asked(a=900, b=1, c=7, d=22) == {"b", "c"}
    assert asked(a=900, b=0, c=1) == {"b"}  # that one has all
    assert asked(a=900, b=905) == set()
    assert asked(a=900) == set()
    assert asked(a=900, b=905, away=1) == set()  # that one serves nothing
    assert asked(a=900, b=905, c=None) == {"c"}
    assert asked("a", a=1, b=None) == {"a"}  # such as after a restart of the daemon
    assert asked("", a=1, b=None) == set()


def test_a_feature_that_no_node_has_is_routed_to_all_nodes() -> None:
    assert able(a=("core/v2",), b=()) == {"a", "b"}


NODES = (an_iri("a", options={"peer_id": "12D3a"}), an_iri("b"), an_iri("c", options={"peer_id": "12D3c"}))
SERVERS = {("pool_main", name): a_server(name) for name in "ab"}


def test_each_issuer_of_tokens_has_the_server_of_its_node() -> None:
    wanted = Routing(config_hash="s", servers=SERVERS, maps={ISSUERS: {}, "other": {"x": "y"}})
    assert with_issuers(wanted, NODES) == replace(
        wanted, maps={ISSUERS: {"12D3a/main": "a"}, "other": {"x": "y"}}
    )


def test_where_no_request_needs_a_token_nothing_changes() -> None:
    wanted = Routing(config_hash="s", servers=SERVERS)
    assert with_issuers(wanted, NODES) is wanted
