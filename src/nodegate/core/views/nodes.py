"""Nodes, the plan, and what an import comes to, as documents."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any

from pydantic import Field

from nodegate.common.model import (
    Change,
    ChangeKind,
    Failure,
    Instant,
    Node,
    Observation,
    Reading,
    Server,
    ServerTraffic,
    Snapshot,
    Standing,
    Status,
    Verdict,
    provider_of,
)
from nodegate.common.node_alias import alias
from nodegate.common.settings import ProviderSettings
from nodegate.core.views.costs import usage_fields
from nodegate.core.views.formats import iso, milliseconds, readable
from nodegate.core.views.models import (
    ChangeRow,
    NodeDetail,
    NodeRow,
    ObservationView,
    PlanDocument,
    ServerRow,
    View,
    WithheldRow,
)

NOT_JUDGED = "not probed yet"


@dataclass(slots=True)
class Place:
    """A node's servers and traffic, summed over backends."""

    servers: list[Server] = field(default_factory=list)
    requests: int = 0
    errors: int = 0


def status_of(snapshot: Snapshot, node_id: str) -> Status:
    """A node's status; unknown as long as nothing has judged it."""
    verdict = snapshot.judgement.verdicts.get(node_id)
    return Status.UNKNOWN if verdict is None else verdict.status


def node_rows(
    snapshot: Snapshot, *, pool: str | None = None, kind: str | None = None, status: Status | None = None
) -> list[dict[str, Any]]:
    """All nodes of the inventory that pass the filters (None: any), each with the fields of NodeRow.

    Plain dictionaries: 10,000 of them are made in a tenth of a second, models take three times as long.
    """
    places = places_of(snapshot)
    return [
        _fields(node, snapshot, places)
        for node in snapshot.nodes
        if pool in (None, node.pool)
        and kind in (None, node.kind)
        and status in (None, status_of(snapshot, node.id))
    ]


def record_of(row: NodeRow) -> Node:
    record = {each.name: getattr(row, each.name) for each in fields(Node) if hasattr(row, each.name)}
    provider = None if row.provider is None else provider_of(row.provider.model_dump())
    return Node(**(record | {"address": row.pinned_address, "provider": provider}))


def node_detail(snapshot: Snapshot, name: str) -> NodeDetail | None:
    """One node of the inventory in full, by its id or its alias; None if the inventory does not have it."""
    nodes = snapshot.nodes
    node = next((node for node in nodes if node.id == name), None) or next(
        (node for node in nodes if alias_of(snapshot, node.id) == name), None
    )
    return None if node is None else detail_of(node, snapshot)


def alias_of(snapshot: Snapshot, node_id: str) -> str | None:
    """What clients are told the node is called, None where that is its id."""
    key = None if snapshot.running is None else snapshot.running.alias_key
    told = node_id if key is None else alias(node_id, key)
    return None if told == node_id else told


def detail_of(node: Node, snapshot: Snapshot) -> NodeDetail:
    """`node` in full, also one that the snapshot's inventory does not have yet."""
    places = places_of(snapshot, only=node.id)
    observation = snapshot.observations.get(node.id)
    return NodeDetail(
        **_fields(node, snapshot, places),
        observed=None if observation is None else _observation_view(observation),
        servers=tuple(ServerRow(**asdict(server)) for server in places[node.id].servers),
    )


def what(change: Change) -> str:
    """What a change does, in one line."""
    server, kind = change.server, change.kind
    if server is None:
        name = "" if change.map_name is None else f" {change.map_name} ({len(change.entries or {})} entries)"
        return f"{kind.value}{name}"
    place = f"{server.backend}/{server.name}"
    value = {
        ChangeKind.ADD: f" at {server.address}:{server.port}, weight {server.weight}, {server.state.value}",
        ChangeKind.SET_HOST: f" to {server.host or 'that of clients'}",
        ChangeKind.SET_ADDRESS: f" to {server.address}:{server.port}",
        ChangeKind.SET_WEIGHT: f" to {server.weight}",
        ChangeKind.SET_MAXCONN: f" to {server.maxconn if server.maxconn is not None else 'no bound'}",
        ChangeKind.SET_STATE: f" to {server.state.value}",
    }.get(kind, "")
    return f"{kind.value} {place}{value}"


def plan_document(snapshot: Snapshot) -> PlanDocument:
    """The latest plan, its changes in order."""
    plan = snapshot.plan
    return PlanDocument(
        at=iso(snapshot.at),
        changes=tuple(change_row(change) for change in plan.changes),
        withheld=tuple(
            WithheldRow(change=change_row(item.change), rule=item.rule, why=readable(item.why))
            for item in plan.withheld
        ),
        refused=snapshot.refused,
    )


def change_row(change: Change) -> ChangeRow:
    server = change.server
    return ChangeRow(
        kind=change.kind,
        what=what(change),
        why=readable(change.why),
        node=None if server is None else server.name,
        backend=None if server is None else server.backend,
    )


def places_of(snapshot: Snapshot, only: str | None = None) -> defaultdict[str, Place]:
    """Each node's servers, in whichever backend."""
    places: defaultdict[str, Place] = defaultdict(Place)
    if snapshot.running is None:
        return places
    for key, server in snapshot.running.routing.servers.items():
        if only is not None and server.node_id != only:
            continue
        traffic = snapshot.running.traffic.get(key, ServerTraffic())
        place = places[server.node_id]
        place.servers.append(server)
        place.requests += traffic.requests
        place.errors += traffic.errors
    return places


def _fields(node: Node, snapshot: Snapshot, places: Mapping[str, Place]) -> dict[str, Any]:
    verdict = snapshot.judgement.verdicts.get(node.id) or Verdict(
        node_id=node.id, status=Status.UNKNOWN, since=Instant(0.0), reasons=(NOT_JUDGED,)
    )
    known = snapshot.running is not None
    place = places[node.id]
    standby = verdict.standing in {Standing.STANDBY, Standing.WAITS}
    is_gone = verdict.latency is None and not verdict.status.is_healthy  # its last lag says nothing of now
    reading = _reading(snapshot.observations.get(node.id))
    return {
        **_IN_ORDER,
        **{name: getattr(node, name) for name in _DECLARED},
        "status": verdict.status,
        "reasons": tuple(readable(reason) for reason in verdict.reasons),
        "height": verdict.height,
        "lag": None if is_gone else verdict.lag,
        "latency_ms": None if verdict.latency is None else milliseconds(verdict.latency),
        "since": iso(verdict.since) if node.id in snapshot.judgement.verdicts else None,
        "software_version": readable(verdict.version),
        "peers": verdict.peers,
        "pruned": reading.pruned,
        "first_block": reading.first_block,
        "first_receipt": reading.first_receipt,
        "features": _features(reading),
        "address": verdict.address,
        "pinned_address": node.address,
        "alias": alias_of(snapshot, node.id),
        "provider": node.provider and ProviderSettings(**asdict(node.provider)).model_dump(mode="json"),
        "usage": usage_fields(node, snapshot.usage, snapshot.at),
        "standby": standby,
        "serving": standby or gets_requests(place.servers, verdict.status) if known else None,
        "sessions": sum(server.sessions for server in place.servers) if known else None,
        "websockets": snapshot.websockets.get(node.id, 0),
        "requests": place.requests if known else None,
        "errors": place.errors if known else None,
    }


_IN_ORDER = dict.fromkeys(NodeRow.model_fields)
_DECLARED = _IN_ORDER.keys() & {each.name for each in fields(Node)} - {"address", "provider"}
"""The fields of a row that are those of the node's record."""


def gets_requests(servers: Collection[Server], status: Status) -> bool:
    """Whether HAProxy sends new requests to at least one of a node's servers.

    A node has one in each lane of its pool. Where few requests go, HAProxy notices only minutes later that it refuses them.
    """
    if status is Status.DOWN and any(server.marked_down for server in servers):
        return False
    return any(server.is_up and server.weight > 0 for server in servers)


def _observation_view(observation: Observation) -> ObservationView:
    outcome, reading = observation.outcome, _reading(observation)
    return ObservationView(
        at=iso(observation.at),
        duration_ms=milliseconds(observation.duration),
        address=observation.address,
        failure=outcome.kind.value if isinstance(outcome, Failure) else None,
        text=readable(outcome.text if isinstance(outcome, Failure) else outcome.note),
        claimed_tip=reading.claimed_tip,
        syncing=reading.syncing,
        chain=readable(reading.chain),
        app=readable(reading.app),
        head_time=iso(reading.head_time),
        features=_features(reading),
        exposed=tuple(readable(word) for word in reading.exposed),
        pruned=reading.pruned,
        epoch=reading.epoch,
    )


_NOTHING_READ = Reading()


def _reading(observation: Observation | None) -> Reading:
    """What the node said last, nothing where it did not answer."""
    outcome = None if observation is None else observation.outcome
    return outcome if isinstance(outcome, Reading) else _NOTHING_READ


def _features(reading: Reading) -> tuple[str, ...] | None:
    return None if reading.features is None else tuple(readable(word) for word in reading.features)


class ImportRow(View):
    """One node of the list that was sent."""

    id: str
    url: str
    kind: str
    pool: str
    outcome: str = Field(
        description="added, updated, unchanged, or differs: known, not the same, and left alone"
    )
    changes: tuple[str, ...] = Field(description="the fields that differ from the node as it was")


class ImportDocument(View):
    """The nodes in the order in which they were sent."""

    nodes: tuple[ImportRow, ...]
