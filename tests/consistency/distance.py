"""Puts a run's nodes at distances as on the internet."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from consistency.workload import Pool, Run
from support.links import Internet, internet

NEAREST, FARTHEST = 0.02, 0.3
"""Round trip times in seconds. The other nodes lie evenly between them."""

LOSS = 0.005
NAT_TIMEOUT = 30.0

HELP = "put the nodes 20 to 300 ms away, behind routers that lose packets; needs root"


@asynccontextmanager
async def at_distances(run: Run, nodes: AbstractAsyncContextManager[Pool]) -> AsyncIterator[Pool]:
    """Start the nodes in a private network, each behind a link."""
    with internet(run.seed) as net:
        async with nodes as pool:
            add_links(net, run, pool.nodes.values())
            yield pool


def add_links(net: Internet, run: Run, urls: Collection[str]) -> None:
    """The seed decides which node is how far away."""
    step = (FARTHEST - NEAREST) / (len(urls) - 1)
    for position, url in enumerate(run.random("distances").sample(list(urls), len(urls))):
        net.link(url, rtt=NEAREST + position * step, loss=LOSS, nat_timeout=NAT_TIMEOUT)
