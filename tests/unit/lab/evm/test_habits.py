"""Each habit of an EVM node changes its responses, and only their form."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.lab.chain import FIRST_HEIGHT, Chain
from nodegate.lab.evm.habits import HABITS, NONE, Habit
from nodegate.lab.evm.node import EvmNode
from nodegate.lab.http1 import Request
from nodegate.lab.lab import Lab
from nodegate.lab.outcomes import Reply
from nodegate.model import Instant, Seconds

NOW = Instant(1_600_000_000.0)
HEIGHT = FIRST_HEIGHT + 99
METHODS = ("eth_syncing", "net_peerCount", "eth_blockNumber")
BLOCK = {"id": 9, "method": "eth_getBlockByNumber", "params": ["latest", False]}


def answered(habit: Habit, body: object) -> tuple[int, Any]:
    node = EvmNode(Chain(seed="test", now=NOW), name="n", delay=Seconds(0.0), habit=habit)
    request = Request(
        method="POST", target=habit.path or "/", headers={}, body=json.dumps(body).encode(), keep_alive=True
    )
    reply = node.dispatch(request, NOW)[1]
    assert isinstance(reply, Reply)
    return reply.status, json.loads(node.encode(reply, Seconds(0.0)))


def everything(habit: Habit) -> list[Any]:
    calls = [{"id": number, "method": method} for number, method in enumerate(METHODS)]
    return [answered(habit, each) for each in (*calls, BLOCK, calls)]


@pytest.mark.parametrize("name", HABITS)
def test_each_habit_shows_and_says_what_it_is(name: str) -> None:
    assert HABITS[name].description
    assert everything(HABITS[name]) != everything(NONE)


@pytest.mark.parametrize("name", HABITS)
def test_no_habit_hides_the_height(name: str) -> None:
    status, document = answered(HABITS[name], {"id": 1, "method": "eth_blockNumber"})
    assert (status, document["result"]) == (200, hex(HEIGHT))
    status, document = answered(HABITS[name], BLOCK)
    assert (status, document["result"]["number"]) == (200, hex(HEIGHT))


async def test_the_nodes_of_a_lab_have_habits_in_turn_and_are_named_after_them(lab: Lab) -> None:
    nodes = await lab.start(3, "evm", habits=("batch-403", "ids-text"))
    assert [node.id for node in nodes] == ["batch-403-1", "ids-text-2", "batch-403-3"]


async def test_a_node_of_wasp_says_only_by_its_health_that_it_lags(lab: Lab) -> None:
    (node,) = await lab.start(1, "evm", habits=("wasp",))
    assert node.url.endswith("/v1/chain/evm")
    health = Request(method="GET", target="/health", headers={}, body=b"", keep_alive=True)
    answers = [node.simulated.dispatch(health, node.now())[1]]
    await lab.fault(node.id, "lag", milestones=20)
    answers.append(node.simulated.dispatch(health, node.now())[1])
    assert [answer.status for answer in answers if isinstance(answer, Reply)] == [200, 500]
