"""Sends one request to several nodes at once: for quorums, broadcasts, block production and the relay's own reads."""

from __future__ import annotations

import asyncio
import sys
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from contextlib import aclosing
from typing import Any, TypeVar

from nodegate.relay.tasks import cancel_all

Node = TypeVar("Node")
Result = TypeVar("Result")


def fan_out(
    attempt: Callable[[Node], Coroutine[Any, Any, Result]],
    nodes: Iterable[Node],
    *,
    needed: Callable[[], int] = lambda: 1,
    allowed: Callable[[], int] = lambda: sys.maxsize,
    hedge_delay: float | None = None,
    is_lost: Callable[[Result], bool] = lambda _: False,
) -> aclosing[AsyncGenerator[tuple[Node, Result], None]]:
    """Run an attempt on several nodes concurrently, and yield each node with its result as it arrives.

    Use it with `async with`: leaving the context cancels the remaining attempts. The iteration ends when no result is
    needed, or no node is left.

    - `nodes`: the nodes, in the order in which to try them.
    - `needed`: returns how many more results are needed. That many attempts are kept running.
    - `allowed`: returns the most attempts that may run at once.
    - `hedge_delay`: seconds without a result after which one more attempt starts.
    - `is_lost`: whether a result is a failure for which its node is tried once more, after the others."""

    async def results() -> AsyncGenerator[tuple[Node, Result], None]:
        waiting = deque(nodes)
        repeated: list[Node] = []
        running: dict[asyncio.Task[Result], Node] = {}
        hedges = 0
        try:
            while needed() > 0:
                while waiting and len(running) < min(needed() + hedges, allowed()):
                    node = waiting.popleft()
                    running[asyncio.create_task(attempt(node))] = node
                if not running:
                    return
                done, _ = await asyncio.wait(
                    running, timeout=hedge_delay, return_when=asyncio.FIRST_COMPLETED
                )
                hedges += not done
                for task in [each for each in running if each in done]:
                    node = running.pop(task)
                    if is_lost(task.result()) and node not in repeated:
                        repeated.append(node)
                        waiting.append(node)
                    yield node, task.result()
        finally:
            await cancel_all(running)

    return aclosing(results())
