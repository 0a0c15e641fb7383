"""Makes a new gateway wait until the other gateways have checked the registry for lost data. It has no copy of its own
with which to detect a loss."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass

from nodegate.errors import NodegateError, Unavailable
from nodegate.store.recovery.checkpoints import Checkpoint
from nodegate.store.recovery.keys import RecoveringKeys

MAX_WAIT = 60.0
"""Seconds to wait for a live gateway's check of the registry. That gateway may never finish it."""


def reason_to_wait(
    own_key: str, checkpoints: Mapping[str, Checkpoint], live: Set[str], *, waited: float, join_wait: float
) -> str | None:
    """Why a new gateway cannot trust the registry yet; None if it can. Pure.

    `checkpoints` are the records in which gateways announce themselves and report their checks for lost data. The new
    gateway's record is at `own_key`, and has existed for `waited` seconds. `live` names the other live gateways."""
    peers = [each for key, each in checkpoints.items() if key != own_key]
    responses = [each for each in peers if own_key in each.verified_for]
    expected = {each.gateway for each in peers if not each.joining} & live
    silent = expected - {each.gateway for each in responses}
    if silent and waited < MAX_WAIT:
        return f"these gateways have yet to check the registry for lost data: {', '.join(sorted(silent))}"
    if all(each.joining for each in responses) and waited < join_wait:
        return f"another gateway may have a newer copy of the registry; cluster.join_wait is {join_wait:g} s"
    return None


@dataclass(eq=False)
class Joining:
    """Makes a new gateway wait until the others have checked the registry for lost data.

    The callback `live` returns the names of the other live gateways. `join_wait` is how many seconds to wait if no
    established gateway responds."""

    keys: RecoveringKeys
    live: Callable[[], Set[str]]
    join_wait: float
    _asked_at: float | None = None

    async def require_verified(self) -> None:
        """Raises Unavailable until the other gateways have compared the store with their copies."""
        try:
            checkpoints = await self.keys.read_checkpoints()
            if self.keys.checkpoint_key not in checkpoints:
                self._asked_at = None
                await self.keys.write_checkpoint()
        except NodegateError:
            # Restart the waiting period: while the store was failing, the other gateways may not have been able to
            # check it.
            self._asked_at = None
            raise
        now = asyncio.get_running_loop().time()
        if self._asked_at is None:
            self._asked_at = now
        reason = reason_to_wait(
            self.keys.checkpoint_key,
            checkpoints,
            self.live(),
            waited=now - self._asked_at,
            join_wait=self.join_wait,
        )
        if reason is not None:
            raise Unavailable(reason)
