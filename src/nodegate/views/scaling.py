"""Autoscaling as documents: each pool's current and target size, and its last and next action."""

from __future__ import annotations

from collections.abc import Mapping

from pydantic import Field

from nodegate.settings.checks import Scalar
from nodegate.views.models import View


class OwnNode(View):
    """A node that nodegate started."""

    id: str
    url: str | None
    phase: str = Field(description="starting, running, draining, or gone (only the stop command is pending)")
    since: str = Field(description="when the phase began")
    joined: bool = Field(description="it has been healthy at least once")


class NextRequest(View):
    """A preview of the next command that autoscaling would run to start or stop a node, and what it still waits for."""

    after: str | None = Field(description="what must happen before the call; null: nothing")
    command: tuple[str, ...]
    environment: Mapping[str, str] = Field(description="variables that are added for it")
    stdin: Mapping[str, Scalar | list[Mapping[str, str]] | None]


class ScalingRow(View):
    """The state of one autoscaled pool."""

    pool: str
    size: int
    wanted: int = Field(description="healthy nodes needed for the configured size and the load")
    healthy: int
    starting: int = Field(description="nodes that are starting or not evaluated yet")
    broken: int = Field(description="nodes started by nodegate that are due to be replaced")
    max_started: int
    own: tuple[OwnNode, ...] = Field(description="the nodes that nodegate started")
    rate: float | None = Field(description="requests per second; null: unknown or not needed")
    action: str = Field(description="what is due now: start, drain, stop or nothing")
    node: str | None = Field(description="the action's target; null: a new node, or none")
    why: str
    busy: str | None = Field(description="the running command; null: none")
    last: str | None = Field(description="the last action; null: none yet")
    last_at: str | None
    failures: int = Field(description="consecutive failed actions")
    failure: str | None
    dry_run: bool
    next: NextRequest | None


class ScalingDocument(View):
    """All pools that are scaled."""

    pools: tuple[ScalingRow, ...]
