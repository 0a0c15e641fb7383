"""Replaces an API key's secret, for the admin API and the dashboard.

If the key was issued to another gateway's pool with `nodegate join`, the new secret is sent to that pool.
"""

from __future__ import annotations

import asyncio

from nodegate.components import ApiKeys
from nodegate.errors import Conflict
from nodegate.keys.views.keys import IssuedKey


async def rotate(keys: ApiKeys, name: str, grace: float) -> tuple[IssuedKey, str]:
    """Replace a key's secret, keeping the old one valid for at least `grace` seconds. Return the new secret, and a
    warning or "".

    If the key was issued to another gateway's pool with `nodegate join`, the secret is sent to that pool, and the
    warning reports a failure to do so. Raises Conflict, before any change, if the pool is known to be unable to accept
    it.
    """
    membership = next((each for each in keys.memberships() if each.key == name), None)
    if membership is None:
        return await keys.rotate(name, grace), ""
    from nodegate.nodes.joining import key_handover  # imported lazily: it loads an HTTP client

    readiness = await asyncio.to_thread(key_handover.ask_pool, membership)
    if readiness.obstacle:
        raise Conflict(
            f"{readiness.obstacle} To rotate the key nonetheless, set `force`, or run `nodegate keys rotate {name} --yes`."
        )
    if not readiness.takes_secret:
        return await keys.rotate(name, grace), ""
    grace = grace or key_handover.HANDOVER_GRACE
    issued = await keys.rotate(name, grace)
    return issued, await asyncio.to_thread(key_handover.hand_over, membership, issued.secret, grace)
