"""Stops forwarding clients to home gateways that are dead or cut off from the registry. For that, each gateway
publishes heartbeats that say whether the cluster's changes reach it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from nodegate.daemon.cluster.members import Member
from nodegate.daemon.cluster.standing import Standing, Verdict, judge
from nodegate.errors import NodegateError
from nodegate.haproxy.runtime.standings import StandingsTable
from nodegate.ports import Clock

log = logging.getLogger("nodegate.cluster")

HEARTBEAT_INTERVAL = 1.0
"""Seconds between two heartbeats."""


@dataclass(eq=False, kw_only=True)
class Homes:
    """Exchanges heartbeats with the other gateways, and decides to which of them no clients are forwarded.

    The field `started` is the daemon's start time in epoch seconds. `members` returns the known gateways by name.
    `incarnation` returns a value that changes when HAProxy has a new worker process."""

    table: StandingsTable
    me: str
    started: int
    members: Callable[[], Mapping[str, Member]]
    standing: Callable[[], Standing]
    incarnation: Callable[[], object]
    clock: Clock
    _verdicts: dict[str, Verdict] = field(default_factory=dict)
    _released: object = None
    """The HAProxy worker and the set of excluded gateways for which all forwarded WebSockets have been closed. When
    either changes, the closing is repeated."""

    @property
    def excluded(self) -> frozenset[str]:
        return frozenset(name for name, verdict in self._verdicts.items() if verdict.is_excluded)

    async def follow(self) -> None:
        while True:
            try:
                await self.update()
            except NodegateError as error:  # the reconciler reports what is wrong with HAProxy
                log.debug("the gateways' standings cannot be exchanged: %s", error)
            await asyncio.sleep(HEARTBEAT_INTERVAL)

    async def update(self) -> None:
        """Read the peers' heartbeats, update the exclusions, and publish this gateway's heartbeat. Raises
        NodegateError."""
        others = {name: member for name, member in self.members().items() if name != self.me}
        heartbeats, in_table = await self.table.read(self.me, others)
        own = self.standing()
        now = self.clock.now()
        # Without a decision in memory, as after a restart, start from the exclusions that HAProxy's table still has.
        before = {name: self._verdicts.get(name, Verdict(name in in_table)) for name in others}
        self._verdicts = {
            name: judge(before[name], own, member, heartbeats.get(name), now)
            for name, member in others.items()
        }
        _log_changes(before, self._verdicts)
        excluded = self.excluded
        await self.table.write(
            self.me,
            standing=own.value,
            started=self.started,
            exclusions={name: name in excluded for name in excluded | in_table},
        )
        # Close the WebSockets that were forwarded to excluded gateways. Repeat this after an HAProxy reload, because
        # the new worker may have forwarded one before it learned of the exclusions.
        state = self.incarnation(), excluded
        if state != self._released and (not excluded or await self.table.close_websockets(excluded)):
            self._released = state


def _log_changes(before: Mapping[str, Verdict], after: Mapping[str, Verdict]) -> None:
    for name, verdict in after.items():
        if verdict.is_excluded and not before[name].is_excluded:
            log.warning("gateway %s is dead or cut off, so no client is forwarded to it", name)
        elif before[name].is_excluded and not verdict.is_excluded:
            log.info("clients are forwarded to gateway %s again", name)
