"""Decides which old HAProxy workers may keep running after a reload, and whether the new configuration would still
admit their clients. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.settings.pools import routes_of
from nodegate.settings.sections import Settings

MAX_OLD_WORKERS = 24

MAX_RETIRED_BYTES = 512 * 2**20
"""The limit on the total private memory of old workers whose grace period for requests has ended."""

BASE_BYTES = 512 * 2**20
"""The memory that is set aside for the gateway itself, before old HAProxy workers get a share."""
SPARE_SHARE = 1 / 8
"""The fraction of spare memory that old HAProxy workers may use together. Spare memory is what remains after the fixed
amount for the gateway itself."""


class WorkerLoad(NamedTuple):
    """The load of an old HAProxy worker, which decides whether it may keep running."""

    pid: int
    is_retired: bool
    """Whether the worker's grace period for finishing its requests has ended."""
    is_quiet: bool
    """Whether the worker has finished its requests, and has only long-lived streams left."""
    streams: int
    memory: int
    """The worker's private memory, in bytes."""


def workers_to_stop(workers: Iterable[WorkerLoad], granted_bytes: int) -> list[int]:
    """Return the pids of the old workers to stop, so that the rest stay within the limits on their number and total
    memory.

    Workers with more streams are kept first, and among equals the first listed. The worker with the most streams is
    kept even if it alone exceeds the memory limit: its clients would just reconnect, and need as much memory in the
    current worker."""
    spare = (granted_bytes - BASE_BYTES) * SPARE_SHARE
    kept = 0
    memory = 0
    stopped = []
    for worker in sorted(workers, key=lambda each: -each.streams):
        needed = worker.memory if worker.is_retired or worker.is_quiet else 0
        limit = min(spare, MAX_RETIRED_BYTES) if worker.is_retired else spare
        if kept >= MAX_OLD_WORKERS or (memory and needed and memory + needed > limit):
            stopped.append(worker.pid)
        else:
            kept += 1
            memory += needed
    return stopped


@dataclass(frozen=True, slots=True, kw_only=True)
class Access:
    """A worker's access rules: the parts of its configuration that decide which clients it admits."""

    settings: Settings
    policies: Mapping[str, str]
    """Each pool's policy version, or "" for a pool without a policy."""
    service_pools: frozenset[str] = frozenset()
    """The pools that are reached through Fabio-style service routes."""
    users: object = ()
    """The users and passwords for basic authentication on Fabio-style routes, kept only to detect a change."""

    @classmethod
    def of(cls, settings: Settings, static: StaticConfig, users: object) -> Access:
        policies = ((pool, static.guarded.of(pool)) for pool in static.pools)
        return cls(
            # The settings are kept for each worker only to compare which clients they admit. The configured nodes are
            # irrelevant to that and may number thousands, so they are left out to save memory.
            settings=settings.model_copy(update={"nodes": ()}),
            policies={pool: policy.version if policy else "" for pool, policy in policies},
            service_pools=static.service_pools,
            users=users,
        )

    def keeps_listeners(self, old: Access) -> bool:
        """Whether this configuration still has every listen address and trusted proxy of an `old` worker's."""
        return old._entrances() <= self._entrances()

    def keeps_pool(self, old: Access, pool: str) -> bool:
        """Whether this configuration still admits to the pool every client that the `old` one did. If so, an old
        worker's streams to the pool may stay open."""
        if pool in old.service_pools and self.users != old.users:
            return False
        return self.policies.get(pool) == old.policies.get(pool) and old._grants(pool) <= self._grants(pool)

    def _entrances(self) -> set[tuple[str, str]]:
        gateway = self.settings.gateway
        return {
            *(
                ("https" if each in gateway.https_addresses else "http", each)
                for each in gateway.client_addresses
            ),
            *(("proxy", each) for each in (*gateway.trusted_proxies, *self.settings.fabio.trusted_proxies)),
            *(("proxy protocol", each) for each in gateway.proxy_protocol),
        }

    def _grants(self, pool: str) -> set[str]:
        options = self.settings.pool(pool)
        grants = set(routes_of(pool, options))
        if options.websocket:
            grants.add("websocket")
        if not self.settings.gateway.requires_key(pool):
            grants.add("keyless")
        return grants
