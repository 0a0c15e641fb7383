"""Has a second node confirm the cache's unconfirmed entries, once clients have stopped adding new ones.

Only the relay's main process does this."""

from __future__ import annotations

import asyncio

from nodegate.relay.cache.admission import Admission
from nodegate.relay.cache.store import Store
from nodegate.relay.cache.unconfirmed import KEY_PREFIX, KEYS_END, Markers

CHECK_INTERVAL = 1.0
"""Seconds between checks for pools that have unconfirmed cache entries."""

KEYS_PER_STEP = 100
"""The number of stored results that the background job has a second node confirm at a time. After each step, the job
pauses if clients' cache misses are adding unconfirmed results again."""


async def confirm_forever(store: Store, admission: Admission, markers: Markers) -> None:
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        for pool in markers.pools():
            await _confirm_pool(pool, store, admission, markers)


async def _confirm_pool(pool: str, store: Store, admission: Admission, markers: Markers) -> None:
    """Try once to have a second node confirm each of the pool's unconfirmed cache entries. An entry is skipped if the
    node that supplied it is out of service, and is tried again when a client asks for it."""
    start = KEY_PREFIX
    while markers.is_quiet(pool) and (cache := store.pool(pool)) and cache.state.is_redundant:
        keys = await cache.keys_between(start, KEYS_END, KEYS_PER_STEP)
        if not keys:
            markers.remove(pool)
            return
        calls = [key.removeprefix(KEY_PREFIX) for key in keys]
        await admission.confirm(cache, calls, for_client=False)
        start = keys[-1] + " "
