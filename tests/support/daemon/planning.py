"""A reconciliation's facts and desired state, for tests of the planner: whatever a test omits is empty."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

from nodegate.base.memo import Memo
from nodegate.haproxy.config.static_config import StaticConfig, build_static_config
from nodegate.haproxy.contract.paths import Paths
from nodegate.health.facts import ReconcileFacts
from nodegate.model import FleetHealth, Instant, Inventory, Node, Routing, Server, ServerState
from nodegate.planner.lanes import main_lane
from nodegate.settings.sections import Settings

NOW = Instant(1000.0)
BARE = replace(
    build_static_config(Settings(), (), {}, Paths(directory=Path("/state/haproxy"))), config_hash="s", maps={}
)


def a_shape(**fields: Any) -> StaticConfig:
    """A gateway's static config without maps."""
    return replace(BARE, **fields)


def facts_of(nodes: Iterable[Node] = (), running: Routing | None = None, **fields: Any) -> ReconcileFacts:
    """What is known of `nodes` while HAProxy does what `running` says."""
    running = running or Routing(config_hash="s")
    known = ReconcileFacts(
        now=NOW,
        settings=Settings(),
        inventory=Inventory(nodes=tuple(nodes), index=1, read_at=NOW),
        health=FleetHealth(),
        running=running,
        main=main_lane(running, Memo()),
    )
    return replace(known, **fields)


def a_server(name: str = "n", **fields: Any) -> Server:
    """A ready server of the pool `main`."""
    usual = {
        "backend": "pool_main",
        "address": "192.0.2.1",
        "port": 14265,
        "weight": 100,
        "state": ServerState.READY,
    }
    return Server(name=name, **usual | fields)
