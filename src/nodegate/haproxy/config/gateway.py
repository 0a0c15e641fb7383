"""`GatewaySpec`: the single input from which all of the configuration is generated."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from nodegate.base.process.resources import Resources
from nodegate.haproxy.config.backend.server_names import named_pools, node_sample
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy, GuardedPools
from nodegate.haproxy.config.language.conditions import if_equals, if_found
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.config.pools import pool_names
from nodegate.haproxy.config.service_routes.maps import Services
from nodegate.haproxy.contract.paths import Paths
from nodegate.haproxy.contract.variables import Var
from nodegate.model import Traffic
from nodegate.settings.pools import PoolSettings, routes_of
from nodegate.settings.sections import Settings


@dataclass(frozen=True)
class GatewaySpec:
    """The input for generating haproxy.cfg: settings, pools and policies, and properties derived from them.

    Servers are left out, because they change at run time.
    """

    settings: Settings
    others: Iterable[str]
    """The pools named by nodes in the registry, in addition to those in the settings."""
    traffic: Mapping[str, Traffic]
    """The protocol properties of each pool, by pool name. A pool without an entry speaks plain HTTP."""
    paths: Paths
    guarded: GuardedPools = field(default_factory=GuardedPools)
    services: Services | None = None
    """The routes declared by services, None if service routes are off."""
    dominant_client: Mapping[str, str] = field(default_factory=dict)
    """The addresses that may be unconfigured proxies, and so are not banned automatically. Each maps to `proxy`, or to
    `undecided` while there are too few requests to judge."""
    resources: Resources = field(default_factory=Resources)

    @cached_property
    def pools(self) -> tuple[str, ...]:
        """All pools, sorted by name."""
        return pool_names(self.settings, self.others)

    @cached_property
    def sole_pool(self) -> str:
        """The pool that gets every request, regardless of host and path; empty if there is none."""
        name = self.pools[0]
        alone = len(self.pools) == 1 and self.services is None
        if alone and routes_of(name, self.settings.pool(name)) == ("/",):
            return name
        return ""

    def traffic_of(self, pool: str) -> Traffic:
        return self.traffic.get(pool) or Traffic()

    def pool(self, name: str) -> PoolSettings:
        """Return a pool's settings, with the load balancing algorithm that HAProxy really uses.

        The default, leastconn, ignores weights under light load. So round robin replaces it where weights matter: in a
        pool that only service routes define, whose weights are shares of the requests, and in a pool that favours
        nearby nodes (`prefer_near`).
        """
        pool = self.settings.pool(name)
        is_of_services = self.services and name in self.services.pools and name not in self.settings.pools
        if is_of_services or (pool.prefer_near and pool.balance == "leastconn"):
            return pool.model_copy(update={"balance": "roundrobin"})
        return pool

    @cached_property
    def grpc(self) -> tuple[str, ...]:
        """The names of the pools that speak gRPC."""
        return tuple(name for name in self.pools if self.traffic_of(name).grpc)

    @cached_property
    def metered(self) -> bool:
        """Whether any pool has a node whose provider counts or limits calls."""
        return any(each.metered for each in self.traffic.values())

    @cached_property
    def screened(self) -> frozenset[str]:
        """The pools in which HAProxy checks the status, content type and headers of third parties' responses
        (`backend.screening`)."""
        return frozenset(name for name, each in self.traffic.items() if each.third_parties and each.responses)

    @cached_property
    def with_trusted_backends(self) -> frozenset[str]:
        """The pools whose lanes each have a second backend, with only their trusted nodes."""
        return self.hiding_credentials.union(self.mixed)

    @cached_property
    def mixed(self) -> tuple[str, ...]:
        """The pools that have both third parties and a policy, so that a call may need a trusted node. Sorted by
        name."""
        return tuple(name for name in sorted(self.guarded.names) if self.traffic_of(name).third_parties)

    @cached_property
    def hiding_credentials(self) -> frozenset[str]:
        """The pools that hide clients' credentials from third parties.

        This normally includes every pool with third parties. A generic HTTP service is the exception, because all its
        nodes may need the credentials: its pool is included only if it sets `credential_headers`.
        """
        mixed = (name for name, each in self.traffic.items() if each.third_parties)
        return self.screened.union(name for name in mixed if self.pool(name).credential_headers)

    @cached_property
    def method_keys(self) -> Mapping[str, str]:
        """The JSON field with the method's name, by pool, for the pools that have no policy but choose a lane by method
        (`GuardedPools.plain`)."""
        plain = sorted(self.guarded.plain)
        return {name: key for name in plain if (key := self.traffic_of(name).method_key)}

    # ---- nodes' names -----------------------------------------------------------------------------------

    @cached_property
    def named(self) -> frozenset[str]:
        """The pools that send each node its own Host header."""
        return named_pools(self.settings, self.pools, self.services)

    @cached_property
    def rewrites_host(self) -> frozenset[str]:
        """The pools whose nodes get their Host header from the internal frontend that rewrites requests
        (`providers.host_header`)."""
        return frozenset(name for name in self.pools if self.traffic_of(name).rewrites_host)

    @cached_property
    def node(self) -> str:
        """The HAProxy sample expression for the id of the node that serves the request."""
        return node_sample(self.pools, self.named)

    # ---- policies ---------------------------------------------------------------------------------------

    @cached_property
    def policies(self) -> tuple[EnforcedPolicy, ...]:
        """The policies that at least one pool uses, sorted by name."""
        return self.guarded.used

    @cached_property
    def all_guarded(self) -> bool:
        """Whether every pool has a policy."""
        return all(pool in self.guarded.names for pool in self.pools)

    @cached_property
    def uniform(self) -> bool:
        """Whether all pools have the same policy, so that no rule needs to test for it."""
        return self.all_guarded and len(self.policies) == 1

    def under(self, policy: EnforcedPolicy) -> Words:
        """Return the HAProxy condition that `policy` applies to the request; empty if it applies to all requests."""
        if self.uniform:
            return ()
        return if_equals(Var.POLICY, policy.name)

    @property
    def under_any(self) -> Words:
        """The HAProxy condition that the request's pool has a policy; empty if all pools have the same policy."""
        if self.uniform:
            return ()
        return if_found(Var.POLICY)

    # ---- clients ----------------------------------------------------------------------------------------

    @property
    def forwards(self) -> bool:
        """Whether this gateway forwards requests to their clients' home gateways, and accepts forwarded requests."""
        return bool(self.policies) and self.guarded.sharing.forwards

    @property
    def spelled_headers(self) -> tuple[str, ...]:
        """The response headers whose capitalisation HAProxy must keep, for clients that match names case-sensitively.
        HAProxy writes all other names in lower case."""
        if any(policy.sized_responses for policy in self.policies):
            return ("Content-Length", "Content-Type")
        return ()

    @property
    def has_ipv6(self) -> bool:
        """Whether client addresses may be IPv6, through a listener or the PROXY protocol. If so, IPv4 clients may
        appear as `::ffff:192.0.2.1`, which no IPv4 network matches."""
        options = self.settings.gateway
        return bool(options.proxy_protocol) or any(each.startswith("[") for each in options.client_addresses)

    def by_scheme(self, https: object, http: object) -> str:
        """Return an HAProxy sample expression that yields the argument `https` on a TLS connection, and `http`
        otherwise."""
        options = self.settings.gateway
        if options.tls_listen:
            return f"ssl_fc,iif({https},{http})"
        if options.tls_certificate:
            return f"str({https})"
        return f"str({http})"

    @cached_property
    def proxied(self) -> bool:
        """Whether any proxy is trusted, so that requests on one connection may have different clients."""
        return bool(self.settings.gateway.trusted_proxies) or any(policy.proxied for policy in self.policies)

    @property
    def client(self) -> Var:
        """The variable with the client's address: the connection's, or the one that trusted proxies report."""
        return Var.CLIENT if self.proxied else Var.SESS_CLIENT

    @property
    def client_network(self) -> Var:
        """The variable with the client's IPv4 address or IPv6 /64 network."""
        if self.proxied:
            return Var.CLIENT_NETWORK
        return Var.SESS_CLIENT_NETWORK

    @property
    def trusted_proxies(self) -> tuple[str, ...]:
        """The networks of the proxies that may report the scheme and request id (`fabio.trusted_proxies`); empty
        without service routes."""
        if self.services is None:
            return ()
        return self.settings.fabio.trusted_proxies
