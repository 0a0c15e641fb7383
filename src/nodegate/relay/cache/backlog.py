"""Has the unconfirmed entries confirmed while no backfill is running. Only the relay's main process does this."""

from __future__ import annotations

import asyncio

from nodegate.relay.cache.admission import Admission
from nodegate.relay.cache.store import Store
from nodegate.relay.cache.unconfirmed import KEY_PREFIX, KEYS_END, Markers

CHECK_INTERVAL = 1.0
"""Seconds."""

KEYS_PER_STEP = 100
"""A new backfill has the nodes to itself after this many further calls."""


async def confirm_forever(store: Store, admission: Admission, markers: Markers) -> None:
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        for pool in markers.pools():
            await _confirm_pool(pool, store, admission, markers)


async def _confirm_pool(pool: str, store: Store, admission: Admission, markers: Markers) -> None:
    """Go through the pool's entries once. Those whose node is out of service are left to their next read."""
    start = KEY_PREFIX
    while markers.is_quiet(pool) and (cache := store.pool(pool)) and cache.state.is_redundant:
        keys = await cache.keys_between(start, KEYS_END, KEYS_PER_STEP)
        if not keys:
            markers.remove(pool)
            return
        calls = [key.removeprefix(KEY_PREFIX) for key in keys]
        await admission.confirm(cache, calls, for_client=False)
        start = keys[-1] + " "
