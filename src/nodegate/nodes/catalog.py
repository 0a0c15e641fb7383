"""Consul's catalogue as values: service instances with their health checks. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from nodegate.model import Instant

CRITICAL = "critical"
SERF_CHECK = "serfHealth"
"""The gossip check by which Consul's agents monitor each other."""

CatalogKey = tuple[str, str]
"""Identifies a service instance or a check: the name of its Consul node, and its id on that node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Check:
    """A Consul health check. `status` is `passing`, `warning` or `critical`; `kind` is its type (`http`, `ttl`).
    `service_id` and `service` (the name) are empty for a node-level check."""

    id: str
    name: str
    status: str
    service_id: str = ""
    output: str = ""
    kind: str = ""
    service: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Instance:
    """One instance of a Consul service.

    `node` names the Consul node that it is registered on, and `id` is unique only there. `address` falls back to the
    Consul node's address. `weights_passing` is its weight in Consul (0 to 65535, by default 1). `node_checks` are the
    checks of the Consul node itself, such as `serfHealth` and maintenance.
    """

    service: str
    id: str
    node: str
    address: str
    port: int
    tags: tuple[str, ...] = ()
    meta: Mapping[str, str] = field(default_factory=dict)
    weights_passing: int = 1
    datacenter: str = ""
    checks: tuple[Check, ...] = ()
    node_checks: tuple[Check, ...] = ()

    @property
    def has_agent(self) -> bool:
        """False for an instance that was written to the catalogue directly, or whose agent has left the cluster."""
        return any(check.id == SERF_CHECK for check in self.node_checks)


@dataclass(frozen=True, slots=True, kw_only=True)
class Catalog:
    """All service instances in Consul, sorted by service, Consul node and id. `index` is Consul's change counter at the
    latest change."""

    instances: tuple[Instance, ...]
    index: int
    read_at: Instant
