"""Builds HAProxy's static config for the current pools, so that adding or removing nodes rarely changes it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from nodegate.base.memo import CallMemo
from nodegate.daemon.policies import Policies
from nodegate.daemon.pools import MAX_NODES_UNTIL_RELOAD, crowded_pools, pools_of
from nodegate.haproxy.config.backend.server_names import named_pools
from nodegate.haproxy.config.firewall.sharing import Sharing
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.kinds import adapter_of, adapters
from nodegate.kinds.audits import audits_of
from nodegate.kinds.error_tables import coded_errors
from nodegate.kinds.policies import idempotent_methods
from nodegate.model import Node, Routing, Traffic
from nodegate.nodes.records.pools import upstream_paths
from nodegate.planner.providers import custom_header_names
from nodegate.planner.sharing import SharedRoutes
from nodegate.settings.companions import portal_pools
from nodegate.settings.sections import Settings


class DesiredConfigBuilder:
    """Keeps each pool's part of the static config stable for as long as possible."""

    def __init__(self, settings: Settings, driver: HaproxyDriver, policies: Policies, memo: CallMemo) -> None:
        self._settings = settings
        self._driver = driver
        self._policies = policies
        self._memo = memo
        self._paths: dict[str, str] = {}
        self._headers: dict[str, frozenset[str]] = {}
        self._metered: frozenset[str] = frozenset()
        self._paid: frozenset[str] = frozenset()
        self._only_paid: frozenset[str] = frozenset()
        # The pools whose HAProxy config supports third parties' nodes. The registration page's pools are included from
        # the start, and no pool is ever removed. So neither the first volunteer's arrival nor the last one's departure
        # needs a reload.
        self._open_to_third_parties = frozenset(portal_pools(settings) if settings.portal.listen else ())
        self._chosen_nodes: dict[str, frozenset[str]] = {}
        self._crowded: frozenset[str] = frozenset()

    def learn(self, nodes: Sequence[Node]) -> None:
        """Record what the current `nodes` require of their pools' HAProxy config: URL paths, custom headers, counting
        of providers' calls, and audits of third parties."""
        self._paths = upstream_paths(nodes, self._paths)
        self._headers = custom_header_names(nodes, self._paths, self._settings)
        self._metered = frozenset(node.pool for node in nodes if node.provider is not None)
        self._paid = frozenset(node.pool for node in nodes if node.paid_plan is not None)
        self._only_paid = self._paid - {node.pool for node in nodes if node.paid_plan is None}
        self._open_to_third_parties |= {node.pool for node in nodes if node.is_third_party}
        self._chosen_nodes = {
            pool: frozenset(node.id for node in nodes if node.pool == pool and not node.is_third_party)
            for pool in self._open_to_third_parties
        }

    def desired(self, shared: SharedRoutes, sharing: Sharing, running: Routing | None = None) -> StaticConfig:
        """The static config that HAProxy should have; `sharing` has its settings for other gateways.

        Very large pools get no lanes. To avoid reloads, that set of pools is updated only when HAProxy starts or
        reloads anyway, or when a pool has grown far too large."""
        config = self._build(shared, sharing, self._crowded)
        crowded = self._memo.call(crowded_pools, shared.inventory)
        if crowded == self._crowded:
            return config
        is_running = running is not None and config.config_hash == running.config_hash
        overgrown = self._memo.call(crowded_pools, shared.inventory, MAX_NODES_UNTIL_RELOAD)
        if is_running and overgrown <= self._crowded:
            return config
        self._crowded = crowded
        return self._build(shared, sharing, crowded)

    def _build(self, shared: SharedRoutes, sharing: Sharing, crowded: frozenset[str]) -> StaticConfig:
        """Build the static config, without lanes in `crowded` pools."""
        pools = self._memo.call(pools_of, self._settings, shared.inventory)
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
            if guarded.of(pool) is None and _needs_once_lane(each, is_crowded=pool in crowded)
        )
        guarded = replace(guarded, plain=plain, sharing=sharing)
        return self._driver.static_config(pools, traffic, guarded, shared.routes)

    def _traffic(self, pool: str, kind: str, *, routed: bool) -> Traffic:
        """Describe how HAProxy must handle the pool's requests. `routed` is True if a route that a service has
        published in the registry leads to the pool."""
        default = adapter_of(kind).traffic
        needs_host = not routed and bool(named_pools(self._settings, [pool], None))
        rewrites_host = needs_host and self._driver.needs_second_trip(http2=default.http2)
        return replace(
            default,
            idempotent=default.idempotent | idempotent_methods(kind),
            upstream_path=self._paths.get(pool, ""),
            headers=self._headers.get(pool, frozenset()),
            metered=pool in self._metered,
            paid=pool in self._paid,
            only_paid=pool in self._only_paid,
            third_parties=pool in self._open_to_third_parties,
            audited=pool in self._open_to_third_parties and bool(audits_of(kind).rules),
            audits_writes=audits_of(kind).submission is not None or default.grpc,
            chosen_nodes=self._chosen_nodes.get(pool, frozenset()),
            coded_errors=coded_errors(),
            tells_server=rewrites_host or (pool in self._headers and not needs_host),
            rewrites_host=rewrites_host,
        )


def _needs_once_lane(traffic: Traffic, *, is_crowded: bool) -> bool:
    """Whether a pool without a policy gets an extra lane for the requests that must not be sent twice. `is_crowded`
    means that the pool has too many nodes for lanes."""
    # Rewriting the Host header sends each request through HAProxy twice. In such a pool, only the extra lane can move a
    # non-repeatable request from a dead node to another one.
    if traffic.rewrites_host:
        return True
    return (traffic.method_key is None or traffic.metered) and not is_crowded
