"""Decides which old workers may keep running, and which pools' streams a reload concerns. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from nodegate.common.settings import Settings, routes_of
from nodegate.haproxy.config.static_config import StaticConfig

MAX_OLD_WORKERS = 24

MAX_RETIRED_BYTES = 512 * 2**20
"""Private memory of the retired workers together."""

BASE_BYTES = 512 * 2**20
SPARE_SHARE = 1 / 8
"""Old workers get this share of the memory that a gateway is granted beyond its base."""


class WorkerLoad(NamedTuple):
    """A worker `is_retired` once its requests have had time to finish. It `is_quiet` once they have, and only long-lived
    streams are left. `memory` is in bytes."""

    pid: int
    is_retired: bool
    is_quiet: bool
    streams: int
    memory: int


def workers_to_stop(workers: Iterable[WorkerLoad], granted_bytes: int) -> list[int]:
    """The workers that exceed the bounds: those with the fewest streams, and among equals the last. The busiest one may
    exceed the memory limit alone, because its clients would need as much in the current worker."""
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
    """The configuration by which a worker admits clients. `policies` has each pool's policy version, or "". `users` are
    the passwords of service routes, which lead to the `service_pools`."""

    settings: Settings
    policies: Mapping[str, str]
    service_pools: frozenset[str] = frozenset()
    users: object = ()

    @classmethod
    def of(cls, settings: Settings, static: StaticConfig, users: object) -> Access:
        policies = ((pool, static.guarded.of(pool)) for pool in static.pools)
        return cls(
            settings=settings.model_copy(update={"nodes": ()}),  # they may be thousands
            policies={pool: policy.version if policy else "" for pool, policy in policies},
            service_pools=static.service_pools,
            users=users,
        )

    def keeps_listeners(self, old: Access) -> bool:
        """Whether every client of `old` could still connect in the same way."""
        return old._entrances() <= self._entrances()

    def keeps_pool(self, old: Access, pool: str) -> bool:
        """Whether every stream that `old` has admitted to `pool` would be admitted again."""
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
