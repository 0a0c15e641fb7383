"""Warnings for `nodegate status` about consistency guarantees, such as monotonic reads, that are not in effect."""

from __future__ import annotations

from collections.abc import Iterator

from nodegate.model import Snapshot
from nodegate.settings.sections import Settings
from nodegate.views.cluster import GatewaysDocument

_EFFECT = "filters and monotonic reads do not follow a client to"


def guarantee_notes(
    snapshot: Snapshot, settings: Settings, cluster: GatewaysDocument | None
) -> Iterator[str]:
    """Yield a note for each consistency guarantee that is off, within a pool or between live gateways."""
    yield from snapshot.missing_guarantees
    others = [row for row in cluster.gateways if row.alive and not row.this] if cluster else []
    if not others:
        return
    if settings.cluster.peers is None:
        yield f"{_EFFECT} other gateways: cluster.peers is not set"
        return
    if not settings.cluster.forward_clients:
        yield f"{_EFFECT} other gateways: cluster.forward_clients is off"
        return
    unreachable = snapshot.running.unreachable_gateways if snapshot.running else ()
    if names := [row.name for row in others if row.peers is None or row.name in unreachable]:
        yield (
            f"{_EFFECT} {', '.join(names)}: the peers port there is closed or too far away, "
            "or that gateway does not forward clients"
        )
    if names := [row.name for row in others if row.excluded]:
        yield f"{_EFFECT} {', '.join(names)}: the cluster's changes do not take effect there"
    if names := [row.name for row in others if row.differs]:
        yield f"monotonic reads do not follow a client to {', '.join(names)}: the policies differ"
