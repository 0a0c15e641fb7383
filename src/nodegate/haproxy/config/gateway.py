"""What a configuration is made from: one value that all rules are written for."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from nodegate.common.model import Traffic
from nodegate.common.settings import PoolSettings, Settings, routes_of
from nodegate.haproxy.config.backend.server_names import named_pools, node_sample
from nodegate.haproxy.config.firewall.policies import Enforcement, Guarded
from nodegate.haproxy.config.language.conditions import if_found, if_text
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.config.language.variables import Var
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.pools import pool_names
from nodegate.haproxy.config.service_routes.maps import Services


@dataclass(frozen=True)
class Gateway:
    """A gateway without its servers, which come and go. Whoever writes rules finds here what depends on all of it."""

    settings: Settings
    others: Iterable[str]
    """Pools beside those of the settings: the ones that nodes of the registry name."""
    traffic: Mapping[str, Traffic]
    """By pool; one that is not there is plain HTTP."""
    paths: Paths
    guarded: Guarded = field(default_factory=Guarded)
    """The pools under a policy."""
    services: Services | None = None
    """The routes that services bring along, None where nobody asks for them."""

    @cached_property
    def pools(self) -> tuple[str, ...]:
        """All pools, in order of name."""
        return pool_names(self.settings, self.others)

    @cached_property
    def sole(self) -> str:
        """The pool that takes every request, whatever host and path it names; empty where there is no such pool."""
        name = self.pools[0]
        alone = len(self.pools) == 1 and self.services is None
        return name if alone and routes_of(name, self.settings.pool(name)) == ("/",) else ""

    def traffic_of(self, pool: str) -> Traffic:
        """How clients of a pool name what they call."""
        return self.traffic.get(pool, Traffic())

    def pool(self, name: str) -> PoolSettings:
        """The settings of a pool. One that only services make goes round its nodes unless the file says otherwise: their weights
        are shares of the requests, which HAProxy's leastconn does not keep while little is going on."""
        pool = self.settings.pool(name)
        if self.services is None or name not in self.services.pools or name in self.settings.pools:
            return pool
        return pool.model_copy(update={"balance": "roundrobin"})

    @cached_property
    def grpc(self) -> tuple[str, ...]:
        """The pools whose nodes speak gRPC."""
        return tuple(name for name in self.pools if self.traffic_of(name).grpc)

    @cached_property
    def metered(self) -> bool:
        """Some node's provider bounds what it gets, or is paid for it."""
        return any(each.metered for each in self.traffic.values())

    @cached_property
    def method_keys(self) -> Mapping[str, str]:
        """By pool of `guarded.plain`: the member of a JSON body that has the method, where there is one."""
        plain = sorted(self.guarded.plain)
        return {name: key for name in plain if (key := self.traffic_of(name).method_key)}

    # ---- nodes' names -----------------------------------------------------------------------------------

    @cached_property
    def named(self) -> frozenset[str]:
        """The pools whose nodes get their own names as Host header."""
        return named_pools(self.settings, self.pools, self.services)

    @cached_property
    def node(self) -> str:
        """The sample that has the id of the node that was asked."""
        return node_sample(self.pools, self.named)

    # ---- policies ---------------------------------------------------------------------------------------

    @cached_property
    def policies(self) -> tuple[Enforcement, ...]:
        """The policies of at least one pool, in order of name."""
        return self.guarded.used

    @cached_property
    def everywhere(self) -> bool:
        """All pools have a policy."""
        return all(pool in self.guarded.names for pool in self.pools)

    @cached_property
    def uniform(self) -> bool:
        """All pools have one and the same policy, so that no rule has to ask which one."""
        return self.everywhere and len(self.policies) == 1

    def under(self, policy: Enforcement) -> Words:
        """The condition that a request is under this policy; nothing where all are."""
        return () if self.uniform else if_text(Var.POLICY, policy.name)

    @property
    def under_any(self) -> Words:
        """The condition that a request is under any policy; nothing where all are."""
        return () if self.uniform else if_found(Var.POLICY)

    # ---- clients ----------------------------------------------------------------------------------------

    @property
    def mapped(self) -> bool:
        """A listener takes IPv6, and with it IPv4 clients as `::ffff:192.0.2.1`, which no IPv4 network holds."""
        return any(place.startswith("[") for place in self.settings.gateway.listen)

    @cached_property
    def proxied(self) -> bool:
        """Whether any policy trusts a proxy: each request may come from another client then."""
        return any(policy.proxied for policy in self.policies)

    @property
    def client(self) -> Var:
        """The variable that has the client's address: the connection's own, or what trusted proxies say."""
        return Var.CLIENT if self.proxied else Var.SESS_CLIENT

    @property
    def who(self) -> Var:
        """The variable that has how the client is counted."""
        return Var.WHO if self.proxied else Var.SESS_WHO

    @property
    def trusted_proxies(self) -> tuple[str, ...]:
        """The networks whose word on the scheme and a request's id counts; none without routes of services."""
        return self.settings.fabio.trusted_proxies if self.services is not None else ()
