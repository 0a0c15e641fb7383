"""Which shape HAProxy should have for the pools that there are, so that nodes which come and go hardly ever change it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from nodegate.common.model import Node, Routing, Traffic
from nodegate.common.settings import Settings
from nodegate.core.planner.providers import own_headers
from nodegate.core.planner.sharing import Shared
from nodegate.gateway.daemon.policies import Policies
from nodegate.gateway.daemon.pools import crowded_pools, pools_of
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.config.static_config import Shape
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.nodes.kinds import adapter_of, adapters
from nodegate.nodes.kinds.policies import idempotent_methods
from nodegate.nodes.registry.records.pools import upstream_paths


class Shapes:
    """Remembers what of each pool stays as it is while it can."""

    def __init__(self, settings: Settings, driver: HaproxyDriver, policies: Policies) -> None:
        self._settings, self._driver, self._policies = settings, driver, policies
        self._paths: dict[str, str] = {}
        self._headers: dict[str, frozenset[str]] = {}
        self._metered: frozenset[str] = frozenset()
        self._crowded: frozenset[str] = frozenset()

    def learn(self, nodes: Sequence[Node]) -> None:
        """Take note of how the `nodes` that there are now want to be asked."""
        self._paths = upstream_paths(nodes, self._paths)
        self._headers = own_headers(nodes, self._paths, self._settings)
        self._metered = frozenset(node.pool for node in nodes if node.provider is not None)

    def wanted(self, shared: Shared, sharing: Sharing, running: Routing | None = None) -> Shape:
        """The shape for these pools; `sharing` is what other gateways have in common with this one. Which pools are too large
        for lanes is decided only when HAProxy starts, or reloads in any case."""
        shape = self._with(shared, sharing, self._crowded)
        crowded = crowded_pools(shared.inventory)
        if crowded == self._crowded or (running is not None and shape.skeleton == running.skeleton):
            return shape
        self._crowded = crowded
        return self._with(shared, sharing, crowded)

    def _with(self, shared: Shared, sharing: Sharing, crowded: frozenset[str]) -> Shape:
        """The same, with no lanes in `crowded` pools."""
        pools = pools_of(self._settings, shared.inventory)
        routed = {variant.pool for route in shared.routes or () for variant in route.variants}
        traffic = {
            pool: self._traffic(pool, kind, routed=pool in routed)
            for pool, kind in pools.items()
            if kind in adapters()
        }
        guarded = self._policies.guarded(pools, crowded)
        plain = frozenset(
            pool
            for pool, each in traffic.items()
            if (each.method_key is None or each.metered) and pool not in crowded and guarded.of(pool) is None
        )
        guarded = replace(guarded, plain=plain, sharing=sharing)
        return self._driver.shape(pools, traffic, guarded, shared.routes)

    def _traffic(self, pool: str, kind: str, *, routed: bool) -> Traffic:
        """What requests to the pool look like, which services' routes lead to if it is `routed`."""
        usual = adapter_of(kind).traffic
        return replace(
            usual,
            idempotent=usual.idempotent | idempotent_methods(kind),
            upstream_path=self._paths.get(pool, ""),
            headers=self._headers.get(pool, frozenset()),
            metered=pool in self._metered,
            tells_server=pool in self._headers and (routed or not self._driver.names_nodes(pool)),
        )
