"""Schedules the retry of an inconclusive audit, and decides when an unverifiable result counts against a node's
owner."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from dataclasses import replace

from msgspec import structs

from nodegate.trust.audits.audit import Audit
from nodegate.trust.audits.examination import Testimony
from nodegate.trust.audits.messages import AuditedPool

RETRY_DELAY = 2.0
"""Seconds until an inconclusive audit is retried. The node that repeated the call may just have been a block behind the
audited one."""

MAX_RETRY_DELAYS = 10
"""The most times that an audit's retry is postponed, to let the nodes that repeat the audited call get past the audited
node's height."""

MAX_FORK_DEPTH = 3
"""The depth in blocks of a fork that an honest node may briefly be on. The health checks eject a node on a deeper
one."""


async def wait_for_retry(audit: Audit, current: Callable[[], AuditedPool]) -> Audit:
    """Wait for the nodes that repeat an audited call to catch up with the audited node, and return the audit for the
    second attempt. If they stay behind and make no progress, their failure to verify the result will not count against
    the audited node.

    `current` returns the daemon's latest data about the pool, which includes the nodes' heights."""
    witnesses = audit.witnesses.first()

    def lowest(pool: AuditedPool) -> int:
        return min((pool.coverage(each).height or 0 for each in witnesses), default=0)

    await asyncio.sleep(RETRY_DELAY)
    target = current().coverage(audit.node).height
    for _ in range(MAX_RETRY_DELAYS):
        if target is None or lowest(current()) > target:
            break
        await asyncio.sleep(RETRY_DELAY)
    pool = current()
    # The retry is the audit's last attempt if the nodes that check the result have reached the audited node's height,
    # or have at least advanced since the previous attempt. Insisting on that height would let the audited node evade
    # audits by claiming to be far ahead.
    has_caught_up = target is None or lowest(pool) >= target or lowest(pool) > lowest(audit.pool)
    # The audited node may have responded from a block that a reorg has since replaced. So the retry treats only those
    # of its blocks as finalized that already were at the first attempt.
    last_final = min(each.coverage(audit.node).last_final for each in (audit.pool, pool))
    coverage = structs.replace(pool.coverage(audit.node), last_final=last_final)
    pool = structs.replace(pool, nodes={**pool.nodes, audit.node: coverage})
    return replace(audit, pool=pool, last_attempt=has_caught_up)


class Exemptions:
    """Decides which unverifiable responses do not count against a node's owner.

    A response about data that keeps changing is exempt, because two nodes cannot be compared on it. Of several
    responses about one short fork, all but the first are exempt: an honest node may briefly be on an orphaned block,
    and many clients may ask for that block."""

    def __init__(self) -> None:
        self._counted: dict[str, int] = {}
        """For each owner, the height of the unfinalized block for which it was last blamed for an unverifiable
        response. Further responses about nearby blocks are excused, so that one short fork is penalised only once."""

    def retain(self, owners: Container[str]) -> None:
        self._counted = {owner: height for owner, height in self._counted.items() if owner in owners}

    def covers(self, audit: Audit, first: Testimony | None, last: Testimony) -> bool:
        """Whether to excuse a response that neither an audit (`first`) nor its retry (`last`) could verify. It is
        excused if the data has changed between the two, or if the node's owner was already penalised for the same short
        fork.

        `audit` is the first attempt, with the nodes' heights at that time."""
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
