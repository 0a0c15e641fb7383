"""Keeps a local view of Consul's services and checks current, with few and small requests.

Two blocking queries suffice, however many services exist. `health/state/any` carries the status of every check, so a
failing check needs no further request. `catalog/services` signals that some registration has changed, but not which
one.

A service is fetched at once if its name, tags or checks reveal a change. Other changes (address, weight, meta) are
found shortly afterwards by a *sweep*, which fetches all instances again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Iterable, Mapping, Set
from contextlib import suppress
from dataclasses import replace
from operator import is_
from typing import Any

from nodegate.base.memo import Memo
from nodegate.model import Instant, Seconds
from nodegate.nodes.catalog import CRITICAL, SERF_CHECK, Catalog, CatalogKey, Check, Instance
from nodegate.nodes.consul.budget import CpuBudget
from nodegate.nodes.consul.catalog import (
    ServiceFilter,
    attach_checks,
    changed_services,
    parse_checks,
    parse_node_instances,
    parse_service_instances,
    parse_service_names,
)
from nodegate.nodes.consul.damper import Damper, refuse_if_filtered
from nodegate.ports import Clock
from nodegate.store.consul.client import WAIT, ConsulClient, Reply, gather_or_cancel, quote_segment

MAX_SINGLE_FETCHES = 32
"""Up to this many changed services are fetched individually. For more, it is cheaper to fetch the whole catalogue."""
SWEEP_DELAY = Seconds(1.0)
"""Seconds between fetching the services that are known to have changed and fetching the whole catalogue. The delay lets
the known change be applied first, and lets one full fetch cover further changes."""
MAX_CONCURRENT_FETCHES = 8

CHECKS_PATH = "/v1/health/state/any"
SERVICES_PATH = "/v1/catalog/services"


class CatalogWatch:
    """Watches the Consul services whose names `wanted` accepts; by default all but Consul's own.

    Call `read` once, then `changed` to wait for updates. Only one task may wait in `changed` at a time, but others may
    call `read`. `catalog` is the last result, or None before the first read.

    `damper` delays changes that look like a false outage, and `notes` describes them. Methods raise the errors of
    `ConsulClient`, and then leave the known state unchanged.
    """

    def __init__(
        self,
        client: ConsulClient,
        clock: Clock,
        wanted: ServiceFilter = lambda name: name != "consul",
        damper: Damper | None = None,
    ) -> None:
        self._client = client
        self._clock = clock
        self._wanted = wanted
        self.damper = damper or Damper(client)
        self._budget = CpuBudget()
        self._waiting: dict[str, asyncio.Task[Reply]] = {}
        self._index = {CHECKS_PATH: 0, SERVICES_PATH: 0}
        self._names: Mapping[str, tuple[str, ...]] = {}
        self._read_checks: Mapping[CatalogKey, Check] = {}
        self._accepted_checks: Mapping[CatalogKey, Check] = {}
        self._registered: Mapping[CatalogKey, Instance] = {}
        self._accepted: Mapping[CatalogKey, Instance] = {}
        self._composed = Memo[CatalogKey, Instance]()
        self._composed_from: tuple[object, object] = (None, None)
        self._sweep_at: Instant | None = None
        self.catalog: Catalog | None = None
        self._lock = asyncio.Lock()

    @property
    def notes(self) -> tuple[str, ...]:
        return self.damper.notes(self._accepted)

    async def report_data_loss(self) -> None:
        """Tell the watch that Consul has lost data or was replaced. It reads the whole catalogue again, and treats the
        service instances that are now missing as still present."""
        async with self._lock:
            await self._reset_indexes()
        await self.read()

    async def confirm(self) -> None:
        """Accept Consul's current catalogue as correct: drop the vanished service instances that were still treated as
        present."""
        async with self._lock:
            self.damper.reset()
            self._accepted = {}
            self._composed_from = (None, None)
        await self.read()

    def live_agents(self) -> frozenset[str]:
        """The Consul nodes whose agents are alive according to gossip."""
        return frozenset(
            node
            for (node, _), check in self._read_checks.items()
            if check.id == SERF_CHECK and check.status != CRITICAL
        )

    def load_cached(self, catalog: Catalog, lost: Set[CatalogKey] = frozenset()) -> None:
        """Start from the `catalog` that an earlier run has cached, so that false outages since then are recognised too.
        `lost` are the instances in it that were already missing because Consul had lost data."""
        self.damper.reset(lost)
        self._accepted = {(one.node, one.id): one for one in catalog.instances}
        self._accepted_checks = {
            (one.node, check.id): check
            for one in catalog.instances
            for check in (*one.checks, *one.node_checks)
        }

    async def read(self) -> Catalog:
        """Read the current catalogue from Consul. The checks are not requested again while a blocking query is waiting
        for them to change."""
        waiting = self._waiting.get(CHECKS_PATH)
        in_flight = self.catalog is not None and waiting is not None and not waiting.done()
        paths = (SERVICES_PATH,) if in_flight else (CHECKS_PATH, SERVICES_PATH)
        replies = await gather_or_cancel(*(self._client.get(path, stale=True) for path in paths))
        await self._update(dict(zip(paths, replies, strict=True)))
        assert self.catalog is not None
        return self.catalog

    async def changed(self) -> Catalog:
        """Wait until the catalogue differs from the one read last. May be cancelled, and called again."""
        before = self.catalog or await self.read()
        while True:
            await asyncio.sleep(self._budget.delay(self._clock.now()))
            self._start_reads()
            await asyncio.wait(
                self._waiting.values(), timeout=self._next_due(), return_when=asyncio.FIRST_COMPLETED
            )
            done = {path: task for path, task in self._waiting.items() if task.done()}
            for path in done:
                del self._waiting[path]
            # `gather` retrieves all tasks' errors. Both queries fail when Consul dies, and asyncio would otherwise log
            # the second error as never retrieved.
            replies = await asyncio.gather(*done.values())
            await self._update(dict(zip(done, replies, strict=True)))
            current = self.catalog
            if current is not None and current.instances != before.instances:
                return current

    async def close(self) -> None:
        """Cancel the requests in flight; the client stays open."""
        tasks = list(self._waiting.values())
        self._waiting = {}
        for task in tasks:
            task.cancel()
        for task in tasks:
            with suppress(asyncio.CancelledError, Exception):
                await task

    def _start_reads(self) -> None:
        for path in (CHECKS_PATH, SERVICES_PATH):
            if path not in self._waiting or has_failed(self._waiting[path]):
                query = self._client.get(path, index=max(1, self._index[path]), wait=WAIT, stale=True)
                self._waiting[path] = asyncio.ensure_future(query)

    def _next_due(self) -> float | None:
        """Seconds until the whole catalogue must be fetched again or a delayed change takes effect; None if neither is
        pending. No response from Consul announces these events, so the wait for responses needs this timeout."""
        times = list(self.damper.due)
        if self._sweep_at is not None:
            times.append(self._sweep_at)
        if not times:
            return None
        return max(0.0, min(times) - self._clock.now())

    async def _update(self, replies: Mapping[str, Reply]) -> None:
        """Update the catalogue from Consul's `replies`, which are keyed by request path. Each reply is applied
        completely or not at all."""
        async with self._lock:
            began = self._clock.now()
            await self._apply(await self._recheck_older(replies), began)
            await self._compose()
            now = self._clock.now()
            self._budget.spend(Seconds(now - began), now)

    async def _recheck_older(self, replies: Mapping[str, Reply]) -> Mapping[str, Reply]:
        if older := [path for path, reply in replies.items() if self._is_older(path, reply)]:
            # Consul's change counter (its index) is lower than before. Either responses arrived out of order, or Consul
            # has lost data. Read again in consistent mode to find out which.
            consistent = await gather_or_cancel(*(self._client.get(path, consistent=True) for path in older))
            replies = {**replies, **dict(zip(older, consistent, strict=True))}
            if any(self._is_older(path, reply) for path, reply in replies.items()):
                await self._reset_indexes()
        return replies

    async def _apply(self, replies: Mapping[str, Reply], now: Instant) -> None:
        if reply := replies.get(CHECKS_PATH):
            self._update_checks(reply)
        if reply := replies.get(SERVICES_PATH):
            await self._update_services(reply)
        elif self._sweep_at is not None and now >= self._sweep_at:
            await self._fetch_all(self._names)

    async def _reset_indexes(self) -> None:
        """Handle a data loss in Consul: forget its change counters, so that everything is read again, and treat service
        instances that go missing as still present."""
        self._index = dict.fromkeys(self._index, 0)
        self.damper.data_loss = True
        await self.close()

    def _is_older(self, path: str, reply: Reply) -> bool:
        """True if `reply` has a lower change counter (index) than Consul last reported for `path`. Always False for a
        reply that was served without a leader."""
        return reply.fresh and 0 < reply.index < self._index[path]

    def _update_checks(self, reply: Reply) -> None:
        if reply.index < self._index[CHECKS_PATH]:
            return
        checks = parse_checks(reply.value)
        refuse_if_filtered(checks, {"consul": ()})
        self._read_checks = checks
        self._index[CHECKS_PATH] = reply.index

    async def _update_services(self, reply: Reply) -> None:
        refuse_if_filtered(True, reply.value)
        if reply.index <= self._index[SERVICES_PATH]:
            return
        names = {name: tags for name, tags in parse_service_names(reply.value).items() if self._wanted(name)}
        changed = changed_services(names, self._names, self._read_checks, self._accepted, self._wanted)
        if self._index[SERVICES_PATH] and 0 < len(changed) <= MAX_SINGLE_FETCHES:
            await self._fetch_some(changed)
        else:
            # It is unknown which services have changed, or there are too many to fetch one by one.
            await self._fetch_all(names)
        self._names = names
        self._index[SERVICES_PATH] = reply.index

    async def _fetch_all(self, names: Mapping[str, Any]) -> None:
        self._registered = {(one.node, one.id): one for one in await self._read_all(names)}
        self._sweep_at = None

    async def _fetch_some(self, names: Set[str]) -> None:
        fetched = await self._read_services(names)
        kept = {key: instance for key, instance in self._registered.items() if instance.service not in names}
        self._registered = kept | {(instance.node, instance.id): instance for instance in fetched}
        self._sweep_at = Instant(self._clock.now() + SWEEP_DELAY)

    async def _compose(self) -> None:
        """Rebuild `self.catalog` from the service instances and checks as last read, delaying changes that look like a
        false outage."""
        now = self._clock.now()
        known = self.catalog
        sources = (self._registered, self._read_checks)
        if known is not None and not self.damper.due and all(map(is_, sources, self._composed_from)):
            self.catalog = replace(known, read_at=now)
            return
        checks = self.damper.checks(self._accepted_checks, self._read_checks, self._accepted, now)
        full = attach_checks(self._registered, checks, self._composed)
        instances = await self.damper.instances(self._accepted, full, self.live_agents(), now)
        self._accepted_checks = checks
        self._accepted = instances
        # Once both checks and services were read again after a data loss, further removals are ordinary ones.
        if all(self._index.values()):
            self.damper.data_loss = False
        self._composed_from = sources
        ordered = tuple(sorted(instances.values(), key=lambda one: (one.service, one.node, one.id)))
        if known is not None and known.instances == ordered:
            self.catalog = replace(known, read_at=now)
        else:
            self.catalog = Catalog(instances=ordered, index=max(self._index.values()), read_at=now)

    async def _read_services(self, names: Iterable[str]) -> list[Instance]:
        values = await self._fetch(f"/v1/catalog/service/{quote_segment(name)}" for name in sorted(names))
        return [one for value in values for one in parse_service_instances(value)]

    async def _read_all(self, names: Collection[str]) -> list[Instance]:
        """Fetch all watched service instances, with one request per service in `names` or one per Consul node,
        whichever takes fewer requests."""
        listed = (await self._client.get("/v1/catalog/nodes", stale=True)).value or ()
        nodes = {item["Node"] for item in listed}
        if len(nodes) >= len(names):
            return await self._read_services(names)
        values = await self._fetch(f"/v1/catalog/node/{quote_segment(node)}" for node in sorted(nodes))
        return [one for value in values for one in parse_node_instances(value) if self._wanted(one.service)]

    async def _fetch(self, paths: Iterable[str]) -> list[Any]:
        semaphore = asyncio.Semaphore(MAX_CONCURRENT_FETCHES)

        async def one(path: str) -> Any:
            async with semaphore:
                return (await self._client.get(path, stale=True)).value

        return await gather_or_cancel(*(one(path) for path in paths))


def has_failed(query: asyncio.Future[Any]) -> bool:
    """True if the blocking `query` has finished with an error. Callers send such a query again instead of raising the
    error, which may be outdated if nobody was waiting for it."""
    return query.done() and not query.cancelled() and query.exception() is not None
