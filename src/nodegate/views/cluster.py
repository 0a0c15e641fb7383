"""The admin API's JSON documents about the gateways of a cluster."""

from __future__ import annotations

from collections.abc import Mapping

from pydantic import Field

from nodegate.views.models import View

UNCONFIRMED = "not confirmed this change"
"""The words in a warning that names the gateways which may not enforce a change yet."""

WARNING_HEADER = "Nodegate-Warning"
"""The admin API's response header for a warning despite success: for example, that the cluster may still lose a change,
or that other gateways have not confirmed it."""


class GatewayRow(View):
    """One gateway of the cluster, as the responding gateway sees it."""

    name: str
    this: bool = Field(description="it is the responding gateway")
    alive: bool = Field(description="it is ready and reachable")
    why: str = Field(description="why it is not alive; empty if it is")
    since: str | None = Field(description="when this gateway saw it come up or go down")
    address: str = Field(description="address for clients; empty until it is registered")
    port: int
    admin: str
    peers: str | None = Field(description="HAProxy peer address for bans and counters; null: not shared")
    version: str
    started_at: str | None
    policies: Mapping[str, str] = Field(description="active policy version by kind")
    differs: tuple[str, ...] = Field(description="kinds whose policy differs from this gateway's")
    kind_files_differ: tuple[str, ...] = Field(
        (),
        description="kinds whose file differs from this gateway's, or that only one has; *: too many to list",
    )
    fault: str | None = Field(description="what it could not adopt from the cluster")
    disagrees: Mapping[str, str] | None = Field(
        None, description="nodes with a different status there, by id, at most 100; null: probes not shared"
    )
    excluded: bool = Field(
        False, description="it is dead or cut off, so this gateway forwards no client to it"
    )
    registration_page: bool = Field(False, description="it has the registration page")


class GatewaysDocument(View):
    """All known gateways, by name. `me` is the responding one; null without a cluster."""

    me: str | None
    gateways: tuple[GatewayRow, ...] = ()
    faults: tuple[str, ...] = Field((), description="cluster problems seen by this gateway")
    warning: str | None = Field(None, description="why a change made now could be lost")
    probes_left_to_others: int | None = Field(
        None, description="probes saved by sharing results, since startup; null: probes not shared"
    )


def kind_file_notes(cluster: GatewaysDocument) -> tuple[str, ...]:
    return tuple(
        f"gateway {row.name} has other kind files than this one: {', '.join(row.kind_files_differ)}; "
        "copy the same files to all gateways, and reload them"
        for row in cluster.gateways
        if row.alive and row.kind_files_differ
    )
