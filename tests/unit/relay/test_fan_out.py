"""Which nodes get a request that goes to several."""

from __future__ import annotations

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from nodegate.relay.fan_out import fan_out

VOTES, FAILS, LOST, HANGS = "votes", "fails", "lost", "hangs"


class Nodes:
    def __init__(self, *behaviours: str) -> None:
        self.behaviours = behaviours
        self.asked: list[int] = []
        self.running = 0
        self.most_running = 0

    async def attempt(self, node: int) -> str:
        self.asked.append(node)
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        try:
            await asyncio.sleep(3600 if self.behaviours[node] == HANGS else 0)
        finally:
            self.running -= 1
        return self.behaviours[node]

    async def voters(self, needed: int, allowed: int = 100, hedge_delay: float | None = None) -> list[int]:
        voters: list[int] = []
        async with fan_out(
            self.attempt,
            range(len(self.behaviours)),
            needed=lambda: needed - len(voters),
            allowed=lambda: allowed,
            hedge_delay=hedge_delay,
            is_lost=lambda result: result == LOST,
        ) as results:
            async for node, result in results:
                if result == VOTES:
                    voters.append(node)
        return voters


@given(st.lists(st.sampled_from([VOTES, FAILS, LOST]), max_size=8), st.integers(1, 4))
async def test_the_first_working_nodes_serve_and_no_more_are_asked_at_once_than_needed(
    behaviours: list[str], needed: int
) -> None:
    nodes = Nodes(*behaviours)
    working = [node for node, behaviour in enumerate(behaviours) if behaviour == VOTES]
    assert sorted(await nodes.voters(needed)) == working[:needed]
    assert nodes.most_running <= needed


async def test_only_a_lost_node_is_asked_again_once_and_after_the_others() -> None:
    nodes = Nodes(LOST, FAILS, FAILS)
    assert await nodes.voters(1) == []
    assert nodes.asked == [0, 1, 2, 0]


async def test_a_slow_node_is_joined_by_the_next_ones_and_is_cancelled_in_the_end() -> None:
    nodes = Nodes(HANGS, FAILS, VOTES)
    assert await nodes.voters(1, hedge_delay=0.001) == [2]
    assert nodes.running == 0


async def test_hedges_stay_within_what_is_allowed() -> None:
    nodes = Nodes(HANGS, FAILS, VOTES, VOTES)
    assert await nodes.voters(1, allowed=2, hedge_delay=0.001) == [2]
    assert (nodes.asked, nodes.most_running) == ([0, 1, 2], 2)
