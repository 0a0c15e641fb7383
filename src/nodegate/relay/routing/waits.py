"""Lets a request wait for a node, within one limit for all of its waits."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, repeat

from nodegate.relay.routing import snapshots
from nodegate.relay.routing.context import MAX_WAIT, RoutingContext

LOOK_DELAYS = (0.0, 0.0, 0.02, 0.05, 0.1, 0.2, 0.3, 0.4, 0.4, 0.5)
"""Backoff schedule of a waiting request: the seconds to sleep before each poll of the nodes. The last delay repeats."""

SHORT_WAIT = 2.0
"""Seconds to wait for something that may never come, such as a block that no node is known to have."""

HURRIED_WAIT = 0.4
"""Seconds to wait for a node to catch up when HAProxy needs a quick routing decision. In some lanes, HAProxy stops
inspecting a response two seconds after the attempt began, so a longer wait would come too late."""


def delays(ctx: RoutingContext, seconds: float, *, shortest: float = 0.0) -> Iterator[float]:
    """Yield the seconds to sleep before each poll of a wait loop.

    - `seconds`: the length of the wait. It ends earlier if the request has waited `MAX_WAIT` in total.
    - `shortest`: the minimum delay between two polls."""
    end = min(ctx.gateway.now() + seconds, ctx.deadline)
    for look, scheduled in enumerate(chain(LOOK_DELAYS, repeat(LOOK_DELAYS[-1]))):
        delay = max(scheduled, shortest) if look else scheduled
        left = end - ctx.gateway.now()
        if delay and left <= 0:
            _count_waiting(ctx)
            return
        yield min(delay, left) if delay else 0.0


async def pause(ctx: RoutingContext, seconds: float) -> None:
    """Sleep, and then refresh the snapshot of the nodes. A pause of 0 seconds does neither."""
    if seconds:
        await ctx.gateway.sleep(seconds)
        await snapshots.refresh(ctx)
        _count_waiting(ctx)


def _count_waiting(ctx: RoutingContext) -> None:
    """Add the time that this routing decision has taken to the request's total wait, which is limited to five
    seconds.

    Call it only when waiting for a node. If every routing decision counted, the quick ones for the many parts of a
    split batch would use up the limit."""
    ctx.waited_ms = round(1000 * (MAX_WAIT - ctx.deadline + ctx.gateway.now()))
