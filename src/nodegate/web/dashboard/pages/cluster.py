"""Cluster: all gateways that share the nodes."""

from __future__ import annotations

from nodegate.base.net.addresses import host_port
from nodegate.views.cluster import GatewayRow
from nodegate.web.dashboard.elements import card, error_line, tag
from nodegate.web.dashboard.frame import Frame
from nodegate.web.dashboard.grid import Column, Grid
from nodegate.web.dashboard.hub import LiveData


def _notes(row: GatewayRow) -> str:
    others = (f"a different policy of {kind} is active there" for kind in row.differs)
    files = (f"the kind file of {kind} differs there" for kind in row.kind_files_differ)
    return "; ".join(filter(None, (row.why, row.fault, *others, *files)))


COLUMNS = (
    Column(
        "name", "Gateway", key="name", text=lambda row: f"{row.name} (this one)" if row.this else row.name
    ),
    Column(
        "state",
        "State",
        "status",
        key=lambda row: not row.alive,
        text=lambda row: "alive" if row.alive else "gone",
    ),
    Column(
        "place",
        "Client address",
        "code",
        text=lambda row: host_port(row.address, row.port) if row.address else "",
    ),
    Column("version", "Version", extra=True),
    Column("since", "Since", "time", extra=True),
    Column("text", "Notes", "reasons", text=_notes),
)
ALONE = (
    "This gateway is not part of a cluster. With Consul as the registry, several gateways share their "
    "nodes, drains, policies and bans."
)


async def build(frame: Frame) -> None:
    gateways = frame.context.gateways
    if gateways().me is None:
        with card("Single gateway"):
            tag("p", ALONE)
        return
    faults = error_line()
    with card("Gateways"):
        grid = Grid(frame, "Gateways", "gateway", COLUMNS, key="name", sort=("name", False))

    def show(data: LiveData) -> None:
        document = gateways()
        faults.set_text(" · ".join(document.faults))
        grid.show(document.gateways)

    frame.on_update(show)
