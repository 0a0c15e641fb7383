"""How the attempts of a call with `prefer_trusted` are steered. The client's own node is the first."""

from __future__ import annotations

import pytest

from nodegate.haproxy.contract.referrals import Action, Cause
from nodegate.relay.routing.preference import CATCH_UP_WAIT
from support.dataplane.lane_double import HEAD, NEVER, LaneDouble, SimulatedNode


def behind_a_volunteer(imports_at: float = NEVER) -> LaneDouble:
    volunteer = SimulatedNode("v", 0, known=HEAD + 1, is_trusted=False)
    return LaneDouble([volunteer, SimulatedNode("t", imports_at)], floor=HEAD + 1)


@pytest.mark.parametrize("imports_at", [0, 0.5, NEVER])
async def test_a_call_waits_briefly_for_its_trusted_node_and_then_goes_there_anyway(
    imports_at: float,
) -> None:
    lane = behind_a_volunteer(imports_at)
    assert (await lane.refer(Cause.UNDECIDED, preference="trusted t")).ahead == "t"
    assert lane.time == pytest.approx(min(imports_at, CATCH_UP_WAIT), abs=0.2)


async def test_a_miss_at_a_trusted_node_that_is_behind_ends_the_attempt() -> None:
    lane = behind_a_volunteer()
    instruction = await lane.refer(Cause.LOOKUP, preference="trusted t", server="t")
    assert (instruction.action, bool(instruction.refusal), lane.time) == (Action.REPEAT, True, 0)


@pytest.mark.parametrize(
    ("preference", "fields", "ahead"),
    [
        ("own", {}, "v"),
        ("own", {"tried": "t=internal"}, "v"),
        ("overdue", {"tried": "t=failed"}, "v"),
        ("own", {"tried": "t=internal u=internal", "retries": 1}, ""),
        ("overdue", {"tried": "t=failed", "may_hide_gap": True}, ""),
    ],
)
async def test_a_call_goes_on_to_its_clients_node(
    preference: str, fields: dict[str, object], ahead: str
) -> None:
    instruction = await behind_a_volunteer().refer(Cause.UNDECIDED, preference=preference, **fields)
    assert (instruction.ahead, instruction.action is Action.EXHAUSTED) == (ahead, not ahead)


@pytest.mark.parametrize(
    ("preference", "tried", "flags", "ahead"),
    [
        ("own", "", "", "t"),
        ("own", "", "d", "v"),
        ("own", "t=refused", "", "v"),
        ("own", "t=failed", "", "v"),
        ("own", "t=internal", "d", ""),
        ("overdue", "t=failed", "", ""),
        ("overdue", "t=failed", "d", "v"),
    ],
)
async def test_a_trusted_nodes_own_client_leaves_it_only_if_it_refuses_or_is_in_doubt(
    preference: str, tried: str, flags: str, ahead: str
) -> None:
    lane = LaneDouble([SimulatedNode("t"), SimulatedNode("v", is_trusted=False)])
    servers = f"1 t utb{flags}\n2 v ub\n"
    instruction = await lane.refer(Cause.UNDECIDED, preference=preference, tried=tried, servers=servers)
    assert (instruction.ahead, instruction.action is Action.EXHAUSTED) == (ahead, not ahead)


@pytest.mark.parametrize(
    ("response", "ahead"),
    [({"status": 429}, "v"), ({"grpc_status": "14"}, "v"), ({"status": 400}, ""), ({"grpc_status": "5"}, "")],
)
async def test_a_senders_read_returns_to_its_own_node_if_the_trusted_one_declines_it(
    response: dict[str, object], ahead: str
) -> None:
    instruction = await behind_a_volunteer().refer(Cause.DECLINED, server="t", diverted="1", **response)
    assert (instruction.ahead, instruction.action) == (ahead, Action.RETRY if ahead else Action.PROCEED)
