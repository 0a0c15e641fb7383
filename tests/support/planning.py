"""What a pass knows and wants, for tests of the planner: all that a test does not say is empty."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path
from typing import Any

from nodegate.common.model import Instant, Inventory, Judgement, Node, Routing
from nodegate.common.settings import Settings
from nodegate.core.facts import PassFacts
from nodegate.core.planner.lanes import main_lane
from nodegate.haproxy.config.paths import Paths
from nodegate.haproxy.config.static_config import Shape, make_shape

NOW = Instant(1000.0)
BARE = replace(make_shape(Settings(), (), {}, Paths(directory=Path("/state/haproxy"))), skeleton="s", maps={})


def a_shape(**fields: Any) -> Shape:
    """A gateway's shape without maps."""
    return replace(BARE, **fields)


def facts_of(nodes: Iterable[Node] = (), running: Routing | None = None, **fields: Any) -> PassFacts:
    """What is known of `nodes` while HAProxy does what `running` says."""
    running = running or Routing(skeleton="s")
    known = PassFacts(
        now=NOW, settings=Settings(), inventory=Inventory(nodes=tuple(nodes), index=1, read_at=NOW),
        judgement=Judgement(), running=running, main=main_lane(running),
    )  # fmt: skip
    return replace(known, **fields)
