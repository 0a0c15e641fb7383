"""The first probes of nodes that a reload adds or changes."""

from __future__ import annotations

import asyncio
from collections.abc import Set

from nodegate.haproxy.runtime.alive import until
from nodegate.nodes.probe.worker import Prober
from nodegate.settings.sections import ProbeSettings

MAX_WAIT = 5.0
"""Seconds that a reload waits for first probes. A node that needs longer joins when its probe ends."""


async def probe_once(prober: Prober, node_ids: Set[str], settings: ProbeSettings) -> None:
    """Run `prober` until each of the nodes has a result, or until a probe would have timed out."""

    async def probed() -> bool:
        return node_ids <= prober.observations.keys()

    if await probed():
        return
    for node_id in node_ids:
        prober.probe_soon(node_id)
    probing = asyncio.create_task(prober.run(), name="first probes")
    try:
        await until(probed, min(MAX_WAIT, settings.timeout))
    finally:
        probing.cancel()
        await asyncio.wait([probing])
