"""Shipped policies as HAProxy's configuration has them."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from nodegate.common.documents import parse
from nodegate.common.settings import Settings
from nodegate.enforcement.compiler import enforce
from nodegate.haproxy.config.firewall.policies import Enforcement, Guarded
from nodegate.haproxy.config.gateway import Gateway
from nodegate.haproxy.config.paths import Paths
from nodegate.nodes.kinds.policies import load_policy


def policy(kind: str = "iri", toml: str = "") -> Enforcement:
    """The shipped policy of a kind with `toml` over it."""
    return enforce(load_policy(kind, parse(f'kind = "{kind}"\n{toml}', file="x.toml")).policy)


def guarded(enforcement: Enforcement, *pools: str, **more: Any) -> Guarded:
    """Pools (`main` when none is named) under one policy."""
    name = enforcement.name
    return Guarded(names=dict.fromkeys(pools or ("main",), name), policies={name: enforcement}, **more)


def gateway(policies: Guarded, **settings: Any) -> Gateway:
    """A gateway whose pools are those of `policies`."""
    paths = Paths(directory=Path("/state/haproxy"))
    return Gateway(Settings.model_validate(settings), tuple(policies.names), {}, paths, policies)
