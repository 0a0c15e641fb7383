"""The second attempt at an audit: when it runs, and when its failure counts against an owner."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from dataclasses import replace

from msgspec import structs

from nodegate.relay.audits.audit import Audit
from nodegate.relay.audits.examination import Testimony
from nodegate.relay.audits.messages import AuditedPool

RETRY_DELAY = 2.0
"""Seconds until an inconclusive audit is repeated, because the witness may not have had the block yet."""

MAX_RETRY_DELAYS = 10
"""Further delays while a witness is behind."""

MAX_FORK_DEPTH = 3
"""Blocks. The health checks eject a node on a deeper fork."""


async def wait_for_retry(audit: Audit, current: Callable[[], AuditedPool]) -> Audit:
    """Waits until the witnesses have what the node had, by the pool's `current` state. Only then is it the last attempt,
    at which a claim can count as unverifiable."""
    witnesses = audit.witnesses()

    def lowest(pool: AuditedPool) -> int:
        return min((pool.coverage(each).height or 0 for each in witnesses), default=0)

    await asyncio.sleep(RETRY_DELAY)
    target = current().coverage(audit.node).height
    for _ in range(MAX_RETRY_DELAYS):
        if target is None or lowest(current()) > target:
            break
        await asyncio.sleep(RETRY_DELAY)
    pool = current()
    # A node that claims to be far ahead must not postpone this forever.
    has_caught_up = target is None or lowest(pool) >= target or lowest(pool) > lowest(audit.pool)
    # The node's chain may no longer be the one that its response came from.
    coverage = structs.replace(pool.coverage(audit.node), last_final=-1)
    pool = structs.replace(pool, nodes={**pool.nodes, audit.node: coverage})
    return replace(audit, pool=pool, last_attempt=has_caught_up)


class Exemptions:
    """Data that keeps changing cannot be compared. And an honest node may be on an orphaned block for a moment, which
    counts once, however often clients ask for that block."""

    def __init__(self) -> None:
        self._counted: dict[str, int] = {}  # by owner: the recent block that has counted last

    def retain(self, owners: Container[str]) -> None:
        self._counted = {owner: height for owner, height in self._counted.items() if owner in owners}

    def covers(self, audit: Audit, first: Testimony | None, last: Testimony) -> bool:
        """Whether an honest node can have caused these testimonies of the two attempts. `audit` is the first."""
        if first is not None and last.version and first.version != last.version:
            return True
        node = audit.pool.coverage(audit.node)
        if last.height is None or node.height is None or last.height <= node.last_final:
            return False
        owner = audit.members.trust.owners[audit.node]
        counted = self._counted.get(owner)
        is_at_head = abs(last.height - node.height) < MAX_FORK_DEPTH
        if is_at_head and counted is not None and abs(last.height - counted) < MAX_FORK_DEPTH:
            return True
        self._counted[owner] = last.height
        return False
