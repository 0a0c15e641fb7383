"""Consul's catalogue as values: service instances with their health checks. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from nodegate.common.model import Instant

CRITICAL = "critical"

CatalogKey = tuple[str, str]
"""The Consul node, and the id of an instance or check on it."""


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
    """One instance of a service. `id` is unique on one Consul node (`node`) only. `address` is the service's
    own, or the Consul node's where it has none. Weights are Consul's (0 to 65535, 1 unless set).
    `node_checks` are those of its Consul node (`serfHealth`, maintenance)."""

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


@dataclass(frozen=True, slots=True, kw_only=True)
class Catalog:
    """All instances, sorted by service, Consul node and id. `index` is that of the latest change."""

    instances: tuple[Instance, ...]
    index: int
    read_at: Instant
