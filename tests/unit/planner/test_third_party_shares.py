"""Third parties' shares of a pool and of its lanes. `with_owners` explains the letters."""

from dataclasses import replace

import pytest

from nodegate.model import FleetHealth, NodeHealth, Observation, PoolView, Reading, Status
from nodegate.model.lanes import LONGEST_HISTORY, OLD_BLOCKS, LaneConfig
from nodegate.model.trust import Trust
from nodegate.planner.diff import applied
from nodegate.planner.features import eligible_nodes
from nodegate.planner.steps import plan_changes
from support.daemon.planning import a_shape, facts_of
from support.daemon.volunteers import nodes_of


def planned(facts):
    """The facts after HAProxy has got the plan."""
    plan, _ = plan_changes(facts, a_shape(config_hash="same"))
    routing = applied(facts.main, plan.changes)
    return replace(facts, main=routing, running=routing)


def serving(nodes, readings=()):
    health = FleetHealth(
        nodes={name: NodeHealth(node_id=name, status=Status.UP, since=0) for name in nodes},
        pools={"main": PoolView(pool="main", trust=Trust.of(nodes.values()))},
    )
    observations = {
        name: Observation(node_id=name, at=0, duration=0, outcome=each)
        for name, each in zip(nodes, readings, strict=False)
    }
    return planned(facts_of(nodes.values(), health=health, observations=observations, affine={"main"}))


def weights(facts):
    return [facts.main.servers["pool_main", f"n{number}"].weight for number in range(len(facts.main.servers))]


def lane(facts, name, feature):
    config = LaneConfig(concurrency=8, queue_timeout=None, feature=feature)
    return "".join(
        sorted(each[1:] for each in eligible_nodes({"main": {name: config}}, facts)[f"pool_main:{name}"])
    )


@pytest.mark.parametrize("newcomers", [2, 30, 600])
def test_any_number_of_nodes_on_probation_has_a_quarter_of_the_weight(newcomers):
    facts = serving(nodes_of("-AB" + "l" * newcomers + "z"))
    found = weights(facts)
    assert 0.2 < sum(found[3:]) / sum(found) <= 0.25
    assert found[-1] > 0  # one owner does not crowd out another
    plan, _ = plan_changes(facts, a_shape(config_hash="same"))
    assert not plan.changes


def test_a_new_pool_of_volunteers_has_no_cap():
    assert weights(serving(nodes_of("Abc"))) == [100, 100, 100]


@pytest.mark.parametrize(
    ("owners", "firsts", "members"),
    [
        ("-LLL", (900, 0, 0, 0), ""),  # as if all had the same history
        ("-AB", (900, 0, 0), "12"),
        ("-ab", (900, 0, 0), ""),
        ("-LABC", (0, 0, 900, 900, 900), "01"),
        ("ABl-CDE", (0, 0, 0, 900, 900, 900, 900), "01"),
        ("-ABL", (0, 0, 0, 900), "012"),
    ],
)
def test_a_claim_of_old_blocks_needs_confirmation(owners, firsts, members):
    facts = serving(nodes_of(owners), [Reading(first_block=first) for first in firsts])
    assert lane(facts, "blocks", OLD_BLOCKS) == members


@pytest.mark.parametrize(("pruned", "members"), [((900, 0, 0), ""), ((0, 0, 900), "0"), ((0, 0, 0), "")])
def test_only_trusted_nodes_get_the_retries_of_what_was_not_found(pruned, members):
    facts = serving(nodes_of("-AB"), [Reading(pruned=each) for each in pruned])
    assert lane(facts, "history", LONGEST_HISTORY) == members


def test_one_owners_feature_counts_only_if_the_operator_declares_it():
    nodes = nodes_of("--L")
    readings = [Reading(features=()), Reading(features=()), Reading(features=("debug",))]
    assert lane(serving(nodes, readings), "debug", "debug") == "012"
    nodes["n2"] = replace(nodes["n2"], options={"features": "debug"})
    assert lane(serving(nodes, readings), "debug", "debug") == "2"


def test_the_panic_threshold_keeps_no_liar():
    facts = serving(nodes_of("LLLL-"))
    down = {
        f"n{n}": NodeHealth(node_id=f"n{n}", status=Status.DOWN, since=0, is_unfit=True) for n in range(4)
    }
    assert [each.name for each in planned(facts.with_health(down)).main.servers.values() if each.is_up] == [
        "n4"
    ]
