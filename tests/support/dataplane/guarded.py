"""Shipped policies as HAProxy's configuration has them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from nodegate.base.documents import parse
from nodegate.haproxy.config.firewall.policies import EnforcedPolicy, GuardedPools
from nodegate.haproxy.config.gateway import GatewaySpec
from nodegate.haproxy.contract.paths import Paths
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.pools import compile_policy
from nodegate.settings.sections import Settings


def policy(kind: str = "iri", toml: str = "") -> EnforcedPolicy:
    """The shipped policy of a kind with `toml` over it."""
    return compile_policy(load_policy(kind, parse(f'kind = "{kind}"\n{toml}', file="x.toml")).policy)


def guarded(enforcement: EnforcedPolicy, *pools: str, **more: Any) -> GuardedPools:
    """Pools (`main` when none is named) under one policy."""
    name = enforcement.name
    return GuardedPools(names=dict.fromkeys(pools or ("main",), name), policies={name: enforcement}, **more)


def gateway(policies: GuardedPools, **settings: Any) -> GatewaySpec:
    """A gateway whose pools are those of `policies`."""
    paths = Paths(directory=Path("/state/haproxy"))
    return GatewaySpec(Settings.model_validate(settings), tuple(policies.names), {}, paths, policies)
