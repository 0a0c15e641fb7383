"""Adds companion pools to the settings. A companion is the derived pool that serves the gRPC API of a pool with
`grpc = true`. Pure."""

from __future__ import annotations

from nodegate.base.chains import COMPANION_KIND
from nodegate.model.companions import SUFFIX, companion_facts, companion_name
from nodegate.settings.pools import PoolSettings
from nodegate.settings.sections import Settings

_NOT_INHERITED = frozenset(
    {"grpc", "policy", "upstream_path", "upstream_host", "app", "cache_changing_state", "scaling"}
)


def with_companion_pools(settings: Settings) -> Settings:
    """Return the settings with a derived gRPC pool added for each pool with `grpc = true`. The gRPC pool inherits most
    of that pool's settings, and its own table in `[pools]` overrides them."""
    companions = companion_pools(settings)
    if not companions:
        return settings
    pools = dict(settings.pools)
    for name, companion in companions.items():
        pools[companion] = _companion(pools[name], settings.pool(companion))
    keyless = settings.gateway.keyless_pools
    inherited = (companions[name] for name in keyless if name in companions)
    gateway = settings.gateway.model_copy(
        update={"keyless_pools": tuple(dict.fromkeys((*keyless, *inherited)))}
    )
    nodes = tuple(
        node.model_copy(update={"pool": serving_pool(settings, node.pool, node.kind)})
        for node in settings.nodes
    )
    return settings.model_copy(update={"pools": pools, "gateway": gateway, "nodes": nodes})


def companion_pools(settings: Settings) -> dict[str, str]:
    """Map the name of each pool with `grpc = true` to the name of the derived pool that serves its gRPC API."""
    return {name: companion_name(name) for name, pool in settings.pools.items() if pool.grpc}


def name_fault(settings: Settings, pool: str) -> str | None:
    """Say why no pool may have this name. It would be mistaken for a companion, but inherit none of its rules."""
    if not pool.endswith(SUFFIX) or pool in companion_pools(settings).values():
        return None
    primary = pool.removesuffix(SUFFIX)
    return f"the name {pool!r} is reserved for the gRPC of pool {primary!r}: set `grpc = true` there, or use another name"


def portal_pools(settings: Settings) -> tuple[str, ...]:
    """The names of the pools that the registration page adds nodes to, and of the gRPC pools derived from them."""
    pools = settings.portal.pools
    return (*pools, *(companion_name(name) for name in pools if settings.pool(name).grpc))


def serving_pool(settings: Settings, pool: str, kind: str) -> str:
    """The name of the pool in which a node of `kind` serves if it is declared in `pool`. That is `pool` itself, except
    that a gRPC-only node serves in the derived gRPC pool if there is one."""
    if kind == COMPANION_KIND and settings.pool(pool).grpc:
        return companion_name(pool)
    return pool


def _companion(primary: PoolSettings, own: PoolSettings) -> PoolSettings:
    values = {name: getattr(primary, name) for name in primary.model_fields_set - _NOT_INHERITED}
    values |= {"kind": COMPANION_KIND, "paths": companion_facts().services, "strip_path": False}
    if primary.policy == "off":
        values["policy"] = "off"
    return PoolSettings().model_copy(
        update=values | {name: getattr(own, name) for name in own.model_fields_set}
    )
