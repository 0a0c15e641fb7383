"""Judges the responses to a call whose result may be incomplete without an error, such as a pruned node's list."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from nodegate.haproxy.contract.attempts import parse_attempts
from nodegate.haproxy.contract.headers import TRIED
from nodegate.haproxy.contract.limits import INSPECTED_BYTES
from nodegate.haproxy.guard.library import Guard
from nodegate.model.call_stats import RetryReason
from nodegate.model.holdings import Data, Need
from nodegate.model.lanes import HISTORY_LANE
from nodegate.relay.requests.messages.bodies import MAX_HELD_BYTES, HttpResponse
from nodegate.relay.requests.results.doubts import Doubts
from nodegate.relay.requests.results.gaps import Gaps, Query
from nodegate.relay.requests.sending.job import Job

FollowUp = Callable[[Job, bytes, str], Awaitable[tuple[str, bytes | None]]]
"""Sends an extra, free call to check a result. Takes (original request, new body, lane or "" for the usual one), and
returns (responding server, response body or None)."""


class GapJudge:
    """Finds what each response to one call lacks, and decides from all of them whether another node can help."""

    def __init__(self, query: Query, doubts: Doubts, follow_up: FollowUp) -> None:
        self.query = query
        self._doubts = doubts
        self._follow_up = follow_up
        self._judged: list[Gaps] = []

    async def gaps(self, job: Job, response: HttpResponse, guard: Guard | None) -> Gaps | None:
        """Find what a node's response lacks. Return None without checking if the response is HAProxy's own error, or if
        HAProxy has already rejected it as a failure of the node."""
        rejected = parse_attempts(response.headers.get(TRIED, ""))
        is_fault = bool(rejected) and rejected[-1].reason is not RetryReason.BEHIND
        if guard is None or is_fault or not response.is_from_node:
            return None
        text = response.plain_body()
        found = guard.classify(response.status, text[:INSPECTED_BYTES])
        is_whole = response.rest is None and len(text) < MAX_HELD_BYTES
        gaps = self.query.gaps(response.server, response.status, text, found, is_whole=is_whole)
        if is_whole:
            node = partial(self._fetch, job, "", None)
            archive = partial(self._fetch, job, HISTORY_LANE, gaps.need)
            gaps = await self._doubts.cleared(self.query, gaps, text, node, archive)
        self._judged.append(gaps)
        return gaps

    @property
    def needed_data(self) -> tuple[Data, ...]:
        """The kinds of old data, such as blocks or indexes, that the nodes tried so far have lacked. The node for the
        next retry must have them."""
        return tuple(
            dict.fromkeys(data for each in self._judged if not each.node_has_data for data in each.need.data)
        )

    def is_settled(self) -> bool:
        """Whether the responses so far show that no node has a more complete result."""
        return self.query.is_settled(self._judged)

    def is_unproven(self, earlier: Gaps | None, response: HttpResponse) -> bool:
        """Whether this response is from a third party that may have made up its items: an earlier node has not found
        them, although they are too recent to be pruned."""
        return earlier is not None and self.query.is_unproven(earlier, response.server, response.plain_body())

    async def _fetch(self, job: Job, lane: str, need: Need | None, body: bytes) -> bytes | None:
        """Send an extra call to check a result that looks incomplete, and return the response's body. Return None if
        the responding node does not keep the old data in `need`, because its response then proves nothing."""
        server, text = await self._follow_up(job, body, lane)
        return text if need is None or self.query.has(need, server) else None
