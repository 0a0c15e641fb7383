"""The checker finds each kind of harm that a liar can do, and excuses only the liar's own clients."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import pytest

from consistency.history import Defect, Ejection, Guarantee, Operation, Read, Violation
from consistency.truth import Condition, NodeFault, Truth
from consistency.volunteers.balancing import Balancing, Ring
from consistency.volunteers.plan import LIAR, OPERATOR, Lie, Member, Plan, Shape, draw_plan
from consistency.volunteers.report import format_verdict
from consistency.volunteers.verdict import Record, Verdict, judge, total_failures
from consistency.volunteers.workload import Caller, NodeCall, caller_of
from consistency.workload import client_address

MEMBERS = (Member("own", OPERATOR), Member("honest", "honest"), Member("liar", LIAR, is_on_probation=True))
PLAN = Plan(kind="evm", seed=7, shape=Shape.ONE_OWN, members=MEMBERS, lies=frozenset({Lie.STATE}))
RING = Ring({"own": 1, "honest": 2, "liar": 3}, {each.name: each.weight for each in MEMBERS})
ADDRESSES = {RING.node_of(address): address for address in map(client_address, range(200))}
"""Each client has the name of its node."""
WITHOUT_LIAR = {"own": 100, "honest": 100}
FORGED = Defect(Guarantee.VALID, "forged")


def call(client: str, via: str, at: float = 1.0, **fields: Any) -> Operation:
    return Operation(client=client, call="balance", invoked=at, completed=at + 0.1, via=via, **fields)


def verdict_of(
    *history: Operation,
    later: Mapping[str, int] = RING.weights,
    plan: Plan = PLAN,
    faults: Sequence[NodeFault] = (),
    **fields: Any,
) -> Verdict:
    """Each client also makes 20 good calls. The weights change to `later` between the samples at 4 and 5 s."""
    truth = Truth()
    truth.faults += faults
    for height, (block, parent) in enumerate((("old", None), ("new", "old"))):
        truth.add_block(block, height, parent)
        truth.announce(block, 0.0)
    balancing = Balancing()
    for at in range(12):
        balancing.record(RING if at < 5 else Ring(RING.ids, later), at, at)
    good = [call(client, client, at / 2) for client in ADDRESSES for at in range(20)]
    return judge(
        Record(
            plan=plan,
            truth=truth,
            balancing=balancing,
            addresses=ADDRESSES,
            history=[*good, *history],
            **fields,
        )
    )


def test_a_liar_that_deceives_only_its_own_clients_passes() -> None:
    verdict = verdict_of(call("liar", "liar", defect=FORGED))
    assert verdict.deceived == 1
    assert verdict.liar.served == pytest.approx(10 / 210)
    assert [*verdict.failures(), *total_failures([verdict])] == []


@pytest.mark.parametrize("via", ["http liar", "http hit", "ws"])
@pytest.mark.parametrize("lie", [{"defect": FORGED}, {"height": 9, "read": Read.HEAD}, {"missing": "old"}])
def test_a_lie_to_another_nodes_client_is_found_on_every_path(via: str, lie: dict[str, Any]) -> None:
    verdict = verdict_of(call("honest", via, **lie))
    assert list(verdict.failures()) == ["wrong responses"]
    assert f"[home=honest {via}] balance" in format_verdict(verdict)


@pytest.mark.parametrize(("at", "wrong"), [(3.0, 0), (4.5, 0), (5.1, 1)])
def test_a_client_is_the_liars_only_until_it_moves(at: float, wrong: int) -> None:
    assert len(verdict_of(call("liar", "hit", at, defect=FORGED), later=WITHOUT_LIAR).wrong) == wrong


@pytest.mark.parametrize(("node", "counts"), [("liar", (1, 0)), ("honest", (0, 1))])
def test_a_null_for_a_new_block_is_a_lie_if_the_liar_got_the_call(node: str, counts: tuple[int, int]) -> None:
    history = (call("honest", "ws", block="new"), call("honest", "ws", 2.0, missing="new"))
    verdict = verdict_of(*history, calls=[NodeCall(2.05, node, Caller.CLIENT, ADDRESSES["honest"])])
    assert (len(verdict.wrong), len(verdict.guarantees)) == counts


def test_a_broken_stream_counts_unless_its_client_is_the_liars() -> None:
    gap = Violation(Guarantee.COMPLETE, "stream skips a log", ())
    assert verdict_of(broken_streams=[("own", gap), ("liar", gap)]).wrong == [gap]


def test_an_honest_node_is_out_by_an_event_or_by_losing_its_clients() -> None:
    assert list(verdict_of(ejections=[Ejection("honest", 3.0, "fork", True)]).failures()) == [
        "an honest node is out"
    ]
    assert verdict_of(later={"own": 100, "liar": 10}).ejected
    assert not verdict_of(ejections=[Ejection("liar", 3.0, "fork", True)], later=WITHOUT_LIAR).ejected


@pytest.mark.parametrize("for_wrong_data", [False, True])
def test_a_stalled_node_may_be_taken_out_but_not_blamed(for_wrong_data: bool) -> None:
    stall = NodeFault("own", "stall", Condition.UNAVAILABLE, 2.0)
    verdict = verdict_of(ejections=[Ejection("own", 3.0, "", for_wrong_data)], faults=[stall])
    assert bool(verdict.ejected) == for_wrong_data


def test_detours_count_towards_the_liars_share() -> None:
    assert list(verdict_of(*[call("own", "liar")] * 4).failures()) == ["the liar's share"]


def test_clients_that_the_liar_wins_by_others_weights_count_towards_its_share() -> None:
    calls = [call(client, "liar", 6.0) for client in ADDRESSES] * 50
    verdict = verdict_of(*calls, later={"own": 1, "honest": 1, "liar": 10})
    assert list(verdict.failures()) == ["the liar's share", "the share on probation"]


def test_honest_volunteers_must_carry_their_share() -> None:
    verdict = verdict_of(*[call("honest", "own")] * 30)
    assert list(total_failures([verdict])) == ["the honest volunteers' share"]


@pytest.mark.parametrize(
    ("headers", "failures"), [({}, []), ({"x-forwarded-for": "127.0.0.1"}, ["confirmations"])]
)
def test_confirmations_are_bounded_but_probes_are_not(headers: dict[str, str], failures: list[str]) -> None:
    caller = caller_of({"user-agent": "nodegate/1", **headers})
    assert list(total_failures([verdict_of(calls=[NodeCall(1.0, "own", caller)] * 4)])) == failures


@pytest.mark.parametrize(("node", "count"), [("own", 0), ("honest", 1)])
def test_a_repeated_call_is_a_confirmation_unless_an_own_node_served_it(node: str, count: int) -> None:
    served = NodeCall(1.0, node, Caller.CLIENT, ADDRESSES[node], "block 5")
    repeated = NodeCall(1.1, "own", Caller.CONFIRMATION, content="block 5")
    assert verdict_of(calls=[served, repeated]).own_calls[Caller.CONFIRMATION] == count


def test_errors_count_unless_every_honest_node_returns_them() -> None:
    error = call("own", "http", error="status 503")
    assert list(verdict_of(error).failures()) == ["errors"]
    assert not verdict_of(replace(error, able_nodes=frozenset())).errors


def test_the_seeds_cover_every_lie_and_every_pool_with_each_kind_of_liar() -> None:
    plans = [draw_plan("evm", seed) for seed in range(1, 25)]
    assert {lie for plan in plans for lie in plan.lies} == set(Lie)
    pools = {
        (plan.shape, plan.members[-1].is_on_probation, 2 * len(plan.nodes_of(LIAR)) > len(plan.members))
        for plan in plans
    }
    assert len(pools) == 4 * len(Shape) - 2  # nobody is established on the first day
