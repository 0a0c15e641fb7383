"""The catalogue with all checks, kept current by few and small requests.

Two blocking reads, whatever the number of services: `health/state/any` carries the status of every check, so
a node that turns critical costs one answer and no further request; `catalog/services` says that some
registration changed, though not which. Services that names, tags or checks give away are fetched at once.
Everything else (an address, a weight, meta) is found right after it by a sweep over all services or all
Consul nodes, whichever are fewer."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Set
from contextlib import suppress
from dataclasses import replace
from operator import is_
from typing import Any

from nodegate.common.model import Instant, Seconds
from nodegate.common.ports import Clock
from nodegate.nodes.catalog import CRITICAL, Catalog, Check, Instance, Place
from nodegate.nodes.consul.budget import Budget
from nodegate.nodes.consul.catalog import (
    Wanted,
    checks_of,
    composed,
    instances_of_service,
    instances_on_node,
    service_names,
    suspects,
)
from nodegate.nodes.consul.client import WAIT, ConsulClient, Reply, gathered, segment
from nodegate.nodes.consul.damper import Damper, refuse_blindness
from nodegate.nodes.memo import Memo

FEW = 32
"""Changed services that are fetched one by one; for more than these a sweep is cheaper."""
SWEEP_AFTER = Seconds(1.0)
"""How long a sweep waits for more changes after one that was explained, which is to be applied first."""

ABREAST = 8
"""Requests for instances that are under way at once."""

SERF = "serfHealth"
"""The check by which Consul's agents watch each other."""
CHECKS = "/v1/health/state/any"
SERVICES = "/v1/catalog/services"


class CatalogWatch:
    """Consul's catalogue, of the services whose names are `wanted`: all but Consul's own, unless others are given.

    `catalog` is what was read last, None before the first read. After a first `read`, `changed` waits for news. What is held
    back, and by which numbers, is told in `Damper`: `notes` says so in words. One task at a time may wait, others may read;
    errors are those of ConsulClient, and what was known stays known.
    """

    def __init__(
        self,
        client: ConsulClient,
        clock: Clock,
        wanted: Wanted = lambda name: name != "consul",
        damper: Damper | None = None,
    ) -> None:
        self._client = client
        self._clock = clock
        self._wanted = wanted
        self.damper = damper or Damper(client)
        self._budget = Budget()
        self._waiting: dict[str, asyncio.Task[Reply]] = {}
        self._index = {CHECKS: 0, SERVICES: 0}
        self._names: Mapping[str, tuple[str, ...]] = {}
        self._read_checks: Mapping[Place, Check] = {}
        self._believed_checks: Mapping[Place, Check] = {}
        self._registered: Mapping[Place, Instance] = {}
        self._believed: Mapping[Place, Instance] = {}
        self._composed = Memo[Place, Instance]()
        self._composed_from: tuple[object, object] = (None, None)
        self._sweep_at: Instant | None = None
        self.catalog: Catalog | None = None
        self._turn = asyncio.Lock()

    @property
    def notes(self) -> tuple[str, ...]:
        """What is held back now, one sentence each."""
        return self.damper.notes(self._believed)

    async def doubt(self) -> None:
        """Consul has lost data, or is another one: read all anew, and keep what is missing then."""
        async with self._turn:
            await self._restart()
        await self.read()

    async def confirm(self) -> None:
        """What Consul has now is right: keep nothing else any more."""
        async with self._turn:
            self.damper.forget()
            self._believed, self._composed_from = {}, (None, None)
        await self.read()

    def living_agents(self) -> frozenset[str]:
        """The Consul nodes whose agents answer the others now."""
        return frozenset(
            node
            for (node, _), check in self._read_checks.items()
            if check.id == SERF and check.status != CRITICAL
        )

    def remember(self, catalog: Catalog, lost: Set[Place] = frozenset()) -> None:
        """Start from what an earlier run knew, so that what has vanished or was reset meanwhile is held back too."""
        self.damper.forget(lost)
        self._believed = {(one.node, one.id): one for one in catalog.instances}
        self._believed_checks = {
            (one.node, check.id): check
            for one in catalog.instances
            for check in (*one.checks, *one.node_checks)
        }

    async def read(self) -> Catalog:
        """The catalogue now. The checks are asked for anew only where no waiting read brings them anyway."""
        waiting = self._waiting.get(CHECKS)
        is_coming = self.catalog is not None and waiting is not None and not waiting.done()
        paths = (SERVICES,) if is_coming else (CHECKS, SERVICES)
        replies = await gathered(*(self._client.get(path, stale=True) for path in paths))
        await self._update(dict(zip(paths, replies, strict=True)))
        assert self.catalog is not None
        return self.catalog

    async def changed(self) -> Catalog:
        """Wait until the catalogue differs from the one read last. May be cancelled, and called again."""
        before = self.catalog or await self.read()
        while True:
            await asyncio.sleep(self._budget.rest(self._clock.now()))
            self._start_reads()
            await asyncio.wait(
                self._waiting.values(), timeout=self._next_due(), return_when=asyncio.FIRST_COMPLETED
            )
            done = {path: task for path, task in self._waiting.items() if task.done()}
            for path in done:
                del self._waiting[path]
            await self._update({path: task.result() for path, task in done.items()})
            now = self.catalog
            if now is not None and now.instances != before.instances:
                return now

    async def close(self) -> None:
        """End the requests under way; the client stays open."""
        tasks, self._waiting = list(self._waiting.values()), {}
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError, Exception):
                await task

    def _start_reads(self) -> None:
        for path in (CHECKS, SERVICES):
            if path not in self._waiting or has_failed(self._waiting[path]):
                asked = self._client.get(path, index=max(1, self._index[path]), wait=WAIT, stale=True)
                self._waiting[path] = asyncio.ensure_future(asked)

    def _next_due(self) -> float | None:
        """Seconds until something is to be done that no answer brings about."""
        times = [*self.damper.due, *([self._sweep_at] if self._sweep_at is not None else [])]
        return max(0.0, min(times) - self._clock.now()) if times else None

    async def _update(self, replies: Mapping[str, Reply]) -> None:
        """Take what was answered into account, all or nothing for each answer."""
        async with self._turn:
            began = self._clock.now()
            await self._take(await self._certain(replies), began)
            await self._compose()
            now = self._clock.now()
            self._budget.spend(Seconds(now - began), now)

    async def _certain(self, replies: Mapping[str, Reply]) -> Mapping[str, Reply]:
        if older := [path for path, reply in replies.items() if self._is_older(path, reply)]:
            # A newer answer may have overtaken it on the way; a leader that is certain tells.
            certain = await gathered(*(self._client.get(path, certain=True) for path in older))
            replies = {**replies, **dict(zip(older, certain, strict=True))}
            if any(self._is_older(path, reply) for path, reply in replies.items()):
                await self._restart()
        return replies

    async def _take(self, replies: Mapping[str, Reply], now: Instant) -> None:
        if reply := replies.get(CHECKS):
            self._update_checks(reply)
        if reply := replies.get(SERVICES):
            await self._update_services(reply)
        elif self._sweep_at is not None and now >= self._sweep_at:
            await self._fetch_all(self._names)

    async def _restart(self) -> None:
        """Another history: no index that is known may be compared, and what is missing from now on was lost."""
        self._index = dict.fromkeys(self._index, 0)
        self.damper.doubted = True
        await self.close()

    def _is_older(self, path: str, reply: Reply) -> bool:
        """Whether Consul's index fell; a server that knows no leader does not count."""
        return reply.fresh and 0 < reply.index < self._index[path]

    def _update_checks(self, reply: Reply) -> None:
        if reply.index < self._index[CHECKS]:
            return
        checks = checks_of(reply.value)
        refuse_blindness(checks, {"consul": ()})
        self._read_checks, self._index[CHECKS] = checks, reply.index

    async def _update_services(self, reply: Reply) -> None:
        refuse_blindness(True, reply.value)
        if reply.index <= self._index[SERVICES]:
            return
        names = {name: tags for name, tags in service_names(reply.value).items() if self._wanted(name)}
        changed = suspects(names, self._names, self._read_checks, self._believed, self._wanted)
        if self._index[SERVICES] and 0 < len(changed) <= FEW:
            await self._fetch_some(changed)
        else:  # it may be any, or they are many
            await self._fetch_all(names)
        self._names, self._index[SERVICES] = names, reply.index

    async def _fetch_all(self, names: Mapping[str, Any]) -> None:
        self._registered = {(one.node, one.id): one for one in await self._of_all(names)}
        self._sweep_at = None

    async def _fetch_some(self, names: Set[str]) -> None:
        fetched = await self._of_services(names)
        kept = {place: one for place, one in self._registered.items() if one.service not in names}
        self._registered = kept | {(one.node, one.id): one for one in fetched}
        self._sweep_at = Instant(self._clock.now() + SWEEP_AFTER)

    async def _compose(self) -> None:
        """Lay checks and instances together, and hold back what looks like a disaster but need not be one."""
        now = self._clock.now()
        known, sources = self.catalog, (self._registered, self._read_checks)
        if known is not None and not self.damper.due and all(map(is_, sources, self._composed_from)):
            self.catalog = replace(known, read_at=now)
            return
        checks = self.damper.checks(self._believed_checks, self._read_checks, self._believed, now)
        full = composed(self._registered, checks, self._composed)
        instances = await self.damper.instances(self._believed, full, now)
        self._believed_checks, self._believed = checks, instances
        if all(self._index.values()):  # all was read since Consul's history began anew
            self.damper.doubted = False
        self._composed_from = sources
        ordered = tuple(sorted(instances.values(), key=lambda one: (one.service, one.node, one.id)))
        if known is not None and known.instances == ordered:
            self.catalog = replace(known, read_at=now)
        else:
            self.catalog = Catalog(instances=ordered, index=max(self._index.values()), read_at=now)

    async def _of_services(self, names: Iterable[str]) -> list[Instance]:
        """The instances of these services, one request for each."""
        values = await self._fetch(f"/v1/catalog/service/{segment(name)}" for name in sorted(names))
        return [one for value in values for one in instances_of_service(value)]

    async def _of_all(self, names: Collection[str]) -> list[Instance]:
        """All instances, where `names` are all services: by service or by Consul node, whichever are fewer."""
        listed = (await self._client.get("/v1/catalog/nodes", stale=True)).value or ()
        nodes = {item["Node"] for item in listed}
        if len(nodes) >= len(names):
            return await self._of_services(names)
        values = await self._fetch(f"/v1/catalog/node/{segment(node)}" for node in sorted(nodes))
        return [one for value in values for one in instances_on_node(value) if self._wanted(one.service)]

    async def _fetch(self, paths: Iterable[str]) -> list[Any]:
        turn = asyncio.Semaphore(ABREAST)

        async def one(path: str) -> Any:
            async with turn:
                return (await self._client.get(path, stale=True)).value

        return await gathered(*(one(path) for path in paths))


def has_failed(query: asyncio.Future[Any]) -> bool:
    """Whether a blocking query failed while nobody waited for it. It is then sent again: the outage may be over, and one that
    lasts shows again."""
    return query.done() and not query.cancelled() and query.exception() is not None
