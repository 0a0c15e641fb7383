"""Registers this gateway in Consul, and watches the other gateways there.

Level-triggered: the registration is rewritten whenever Consul's listing differs from it. This repairs an agent that
lost its data, or a registration that somebody removed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

from nodegate.base.doubling import doubled
from nodegate.base.files.private import read_private, write_private
from nodegate.base.net.addresses import host_port
from nodegate.daemon.cluster.members import (
    CheckTargets,
    Member,
    from_json,
    instance_id,
    member_of,
    merge_members,
    meta_of,
    parse_members,
    service_definition,
    to_json,
)
from nodegate.errors import Malformed, NodegateError, Unavailable
from nodegate.model import Seconds
from nodegate.ports import Clock
from nodegate.settings.sections import ClusterSettings
from nodegate.store.consul.client import ConsulClient, quote_segment

log = logging.getLogger("nodegate.cluster")

MEMBERS_FILE = "cluster.json"
CHECK_INTERVAL = 1.0
"""Seconds between checks of the registration; a missing one is rewritten. The agent needs a moment to propagate a
registration, so more frequent checks would write it twice."""
MIN_RETRY_DELAY = 1.0
MAX_RETRY_DELAY = 10.0
COALESCE_INTERVAL = 0.05
"""Seconds to pause between two reads of Consul's list of gateways, so that several health checks that change together
are read at once."""
WATCH_TIMEOUT = Seconds(30.0)
"""Seconds that a blocking query waits for a change."""
LEAVE_TIMEOUT = 3.0
"""Seconds allowed for deregistering at shutdown."""


class KnownGateways:
    """The cluster's gateways by name (`members`), kept in a file across restarts. This gateway is among them once the
    registry lists it. The callback `changed` runs after each change."""

    def __init__(
        self, file: Path, *, me: str, forget_after: Seconds, clock: Clock, changed: Callable[[], None]
    ) -> None:
        self._file = file
        self._me = me
        self.forget_after = forget_after
        self._clock = clock
        self._changed = changed
        self.members: Mapping[str, Member] = {}
        try:
            if (text := read_private(file)) is not None:
                self.members = from_json(text)
        except (Malformed, Unavailable) as error:
            log.error("%s; the other gateways are not known yet", error)

    async def update(self, listed: Iterable[Member]) -> None:
        before = self.members
        now = self._clock.now()
        self.members = merge_members(before, listed, now, me=self._me, forget_after=self.forget_after)
        if self.members == before:
            return
        _log_changes(before, self.members, self._me)
        self._changed()
        try:
            await asyncio.to_thread(write_private, self._file, to_json(self.members))
        except Unavailable as error:
            log.error("%s", error)


def _log_changes(before: Mapping[str, Member], after: Mapping[str, Member], me: str) -> None:
    for name, known in after.items():
        if name == me:
            continue
        if name not in before:
            log.info("gateway %s at %s has joined", name, host_port(known.address, known.port))
        elif known.alive and not before[name].alive:
            log.info("gateway %s is alive again", name)
        elif before[name].alive and not known.alive:
            log.warning("gateway %s is not alive: %s", name, known.why)
    for name in before.keys() - after.keys():
        log.info("gateway %s is forgotten", name)


@dataclass(eq=False)
class Membership:
    """Keeps this gateway registered in Consul, and tracks the other gateways there.

    The callback `describe` returns this gateway's metadata. `health` returns why it is unhealthy, or "". That result is
    sent to Consul's TTL check, unless the agent runs the checks itself."""

    client: ConsulClient
    settings: ClusterSettings
    checked: CheckTargets | None
    describe: Callable[[], Member]
    health: Callable[[], str]
    gateways: KnownGateways
    _listed: Member | None = None
    _same_name: int = 0
    _watch_error: str | None = None
    _write_error: str | None = None
    _leaving: bool = False

    @property
    def faults(self) -> tuple[str, ...]:
        faults = [self._watch_error, self._write_error]
        if self._same_name > 1:
            faults.append(
                f"{self._same_name} gateways are named {self.describe().id}: give each its own cluster.name"
            )
        return tuple(filter(None, faults))

    def jobs(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        return {"gateways": self.watch, "registration": self.register}

    async def start(self) -> None:
        """Do nothing: startup never waits for Consul."""

    async def watch(self) -> None:
        """Watch the gateways until cancelled. While Consul is unreadable, the last known members are kept."""
        index = 0
        delay = MIN_RETRY_DELAY
        path = f"/v1/health/service/{quote_segment(self.settings.service)}"
        while True:
            try:
                reply = await self.client.get(path, index=index, wait=WATCH_TIMEOUT, stale=True)
                members = parse_members(reply.value)
            except NodegateError as error:
                self._watch_error = f"the list of gateways cannot be read: {error}"
                index = 0
                await asyncio.sleep(delay)
                delay = doubled(delay, limit=MAX_RETRY_DELAY)
                continue
            self._watch_error = None
            delay = MIN_RETRY_DELAY
            mine = [member for member in members if member.id == self.describe().id]
            self._same_name = len(mine)
            self._listed = next(iter(mine), None)
            await self.gateways.update(members)
            # Restart the blocking query from index 0 if the reply is stale, or if the index went backwards because
            # Consul's state was rebuilt.
            index = reply.index if reply.index >= index and reply.fresh else 0
            pause = COALESCE_INTERVAL if index else MIN_RETRY_DELAY
            await asyncio.sleep(pause)

    async def register(self) -> None:
        delay = CHECK_INTERVAL
        while True:
            try:
                if not self._leaving:
                    await self._keep_registered()
            except NodegateError as error:
                self._write_error = f"this gateway cannot be registered: {error}"
                delay = doubled(delay, limit=MAX_RETRY_DELAY)
            else:
                self._write_error = None
                delay = CHECK_INTERVAL
            await asyncio.sleep(delay)

    async def leave(self) -> None:
        """Deregister, so that Consul DNS drops this gateway immediately rather than after a failed check."""
        self._leaving = True
        try:
            async with asyncio.timeout(LEAVE_TIMEOUT):
                path = f"/v1/agent/service/deregister/{quote_segment(self._id)}"
                await self.client.put(path, local=True)
        except (NodegateError, TimeoutError) as error:
            log.warning("this gateway could not be deregistered: %s", str(error) or "timed out")

    @property
    def _id(self) -> str:
        return instance_id(self.settings.service, self.describe().id)

    async def _keep_registered(self) -> None:
        me = self.describe()
        listed = self._listed
        if listed is None or listed != member_of(
            meta_of(me), address=listed.address, port=me.port, why=listed.why
        ):
            document = service_definition(self.settings, self.checked, me)
            await self.client.put("/v1/agent/service/register", document, local=True)
        if self.checked is None:
            why = self.health()
            status = {"Status": "critical" if why else "passing", "Output": why or "ready"}
            await self.client.put(
                f"/v1/agent/check/update/{quote_segment(f'{self._id}:ready')}", status, local=True
            )
