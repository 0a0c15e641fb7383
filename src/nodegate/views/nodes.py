"""Builds the API's documents for nodes, for HAProxy's pending changes, and for the import of a node list."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any

from pydantic import Field

from nodegate.base.net.addresses import host_port
from nodegate.base.text.formats import iso, milliseconds, readable
from nodegate.model import (
    ARCHIVE_FEATURE,
    Change,
    ChangeKind,
    DeprioritisedReason,
    Failure,
    Instant,
    Node,
    NodeHealth,
    Observation,
    PoolView,
    Reading,
    Server,
    Snapshot,
    Standing,
    Status,
    provider_of,
)
from nodegate.model.access import stopped_by_operator
from nodegate.model.node_alias import alias
from nodegate.model.reach import Reach
from nodegate.model.suspensions import Suspension
from nodegate.model.trust import is_on_probation, owner_of
from nodegate.settings.nodes import ProviderSettings
from nodegate.views.calls import method_errors, rescues_view
from nodegate.views.costs import usage_fields
from nodegate.views.models import (
    ChangeRow,
    NodeDetail,
    NodeRow,
    ObservationView,
    PlanDocument,
    ServerRow,
    SuspensionView,
    ValidatorRegistrations,
    View,
    WithheldRow,
)

NOT_PROBED = "not probed yet"


@dataclass(slots=True)
class NodeServers:
    """A node's servers and traffic, summed over backends."""

    servers: list[Server] = field(default_factory=list)
    requests: int = 0
    errors: int = 0


def status_of(snapshot: Snapshot, node_id: str) -> Status:
    """A node's status; unknown until it has been evaluated."""
    health = snapshot.health.nodes.get(node_id)
    return Status.UNKNOWN if health is None else health.status


def is_on_standby(snapshot: Snapshot, node_id: str) -> bool:
    """True if the node is a healthy backup that gets no requests, because a preferred tier serves."""
    health = snapshot.health.nodes.get(node_id)
    return health is not None and health.standing in {Standing.STANDBY, Standing.WAITS}


def deprioritised_reason(snapshot: Snapshot, node_id: str) -> DeprioritisedReason | None:
    health = snapshot.health.nodes.get(node_id)
    return None if health is None else health.deprioritised


def node_rows(
    snapshot: Snapshot,
    *,
    pool: str | None = None,
    kind: str | None = None,
    status: Status | None = None,
    labels: Mapping[str, str] | None = None,
) -> list[dict[str, Any]]:
    """The inventory's nodes that match the filters (None: any), with the fields of NodeRow.

    They are plain dictionaries because 10,000 of those take 0.1 s to build, and models take three times as long.
    """
    by_node = servers_by_node(snapshot)
    return [
        _fields(node, snapshot, by_node)
        for node in snapshot.nodes
        if pool in (None, node.pool)
        and kind in (None, node.kind)
        and (not labels or labels.items() <= node.labels.items())
        and status in (None, status_of(snapshot, node.id))
    ]


def record_of(row: NodeRow) -> Node:
    record = {each.name: getattr(row, each.name) for each in fields(Node) if hasattr(row, each.name)}
    provider = None if row.provider is None else provider_of(row.provider.model_dump())
    return Node(**(record | {"address": row.pinned_address, "provider": provider}))


def node_detail(snapshot: Snapshot, name: str) -> NodeDetail | None:
    """Look up a node's details by id or alias; None if it is not in the inventory."""
    nodes = snapshot.nodes
    node = next((node for node in nodes if node.id == name), None) or next(
        (node for node in nodes if alias_of(snapshot, node.id) == name), None
    )
    if node is None:
        return None
    return detail_of(node, snapshot)


def alias_of(snapshot: Snapshot, node_id: str) -> str | None:
    """The node's name as shown to clients; None if that is its id."""
    if snapshot.running is None or snapshot.running.alias_key is None:
        return None
    name = alias(node_id, snapshot.running.alias_key)
    if name == node_id:
        return None
    return name


def detail_of(node: Node, snapshot: Snapshot) -> NodeDetail:
    """The details of `node`, even if the snapshot's inventory does not have it yet."""
    by_node = servers_by_node(snapshot, only=node.id)
    view = snapshot.health.pools.get(node.pool, PoolView(pool=node.pool))
    observed = None
    if (observation := snapshot.observations.get(node.id)) is not None:
        observed = _observation_view(observation, view.criteria.chain_names)
    registrations = None
    if (replayed := snapshot.validator_registrations.get(node.id)) is not None:
        registrations = ValidatorRegistrations(**asdict(replayed))
    evidence = None
    if suspension := suspension_of(node, snapshot):
        evidence = SuspensionView(at=iso(suspension.at), **asdict(suspension.lie))
    return NodeDetail(
        **_fields(node, snapshot, by_node),
        observed=observed,
        servers=tuple(ServerRow(**asdict(server)) for server in by_node[node.id].servers),
        methods=method_errors(snapshot.calls.get(node.id, {})),
        rescued=rescues_view(snapshot.rescues.by_node.get(node.id, {})),
        validator_registrations=registrations,
        suspension=evidence,
    )


def suspension_of(node: Node, snapshot: Snapshot) -> Suspension | None:
    if node.is_third_party and stopped_by_operator(node):
        return snapshot.suspensions.get(owner_of(node))
    return None


def describe_change(change: Change) -> str:
    """Describe a planned change to HAProxy's routing, such as draining a server, in one line for the operator."""
    server = change.server
    kind = change.kind
    if server is None:
        if change.map_name is None:
            return kind.value
        return f"{kind.value} {change.map_name} ({len(change.entries or {})} entries)"
    target = f"{server.backend}/{server.name}"
    maxconn = "unlimited" if server.maxconn is None else server.maxconn
    value = {
        ChangeKind.ADD: f" at {host_port(server.address, server.port)}, weight {server.weight}, {server.state.value}",
        ChangeKind.SET_HOST: f" to {server.host or 'pass-through'}",
        ChangeKind.SET_ADDRESS: f" to {host_port(server.address, server.port)}",
        ChangeKind.SET_WEIGHT: f" to {server.weight}",
        ChangeKind.SET_MAXCONN: f" to {maxconn}",
        ChangeKind.SET_STATE: f" to {server.state.value}",
    }.get(kind, "")
    return f"{kind.value} {target}{value}"


def plan_document(snapshot: Snapshot) -> PlanDocument:
    """Build the document that lists the latest reconciliation's routing changes, in order."""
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
        what=describe_change(change),
        why=readable(change.why),
        node=None if server is None else server.name,
        backend=None if server is None else server.backend,
    )


def servers_by_node(snapshot: Snapshot, only: str | None = None) -> defaultdict[str, NodeServers]:
    """Return each node's HAProxy servers in all lanes and their summed traffic, by node id. `only` limits the result to
    the node with that id."""
    by_node: defaultdict[str, NodeServers] = defaultdict(NodeServers)
    if snapshot.running is None:
        return by_node
    for key, server in snapshot.running.routing.servers.items():
        if only is not None and server.node_id != only:
            continue
        entry = by_node[server.node_id]
        entry.servers.append(server)
        if (traffic := snapshot.running.traffic.get(key)) is not None:
            entry.requests += traffic.requests
            entry.errors += traffic.errors
    return by_node


def _fields(node: Node, snapshot: Snapshot, by_node: Mapping[str, NodeServers]) -> dict[str, Any]:
    health = snapshot.health.nodes.get(node.id) or NodeHealth(
        node_id=node.id, status=Status.UNKNOWN, since=Instant(0.0), reasons=(NOT_PROBED,)
    )
    known = snapshot.running is not None
    entry = by_node[node.id]
    standby = is_on_standby(snapshot, node.id)
    # An unhealthy node that no longer responds shows no lag, because its last value is outdated.
    is_gone = health.latency is None and not health.status.is_healthy
    reading = _reading(snapshot.observations.get(node.id))
    consensus = snapshot.health.pools.get(node.pool, PoolView(pool=node.pool)).consensus
    if consensus.ignores_block(node.id):
        reading = _without_archive(reading)
    traffic: dict[str, int | None] = dict.fromkeys(("serving", "sessions", "requests", "errors"))
    if known:
        traffic["serving"] = standby or gets_requests(entry.servers, health.status)
        traffic["sessions"] = sum(server.sessions for server in entry.servers)
        traffic["requests"] = entry.requests
        traffic["errors"] = entry.errors
    return {
        **_EMPTY_ROW,
        **{name: getattr(node, name) for name in _RECORD_FIELDS},
        "status": health.status,
        "reasons": tuple(readable(reason) for reason in health.reasons),
        "height": health.height,
        "lag": None if is_gone else health.lag,
        "latency_ms": None if health.latency is None else milliseconds(health.latency),
        "since": iso(health.since) if node.id in snapshot.health.nodes else None,
        "software_version": readable(health.version),
        "peers": health.peers,
        "pruned": reading.pruned,
        "first_block": reading.first_block,
        "first_receipt": reading.first_receipt,
        "first_object": reading.first_object,
        "first_indexed": _first(reading.transactions, reading) or reading.first_indexed,
        "first_state": _first(reading.state, reading),
        "first_blob": _first(reading.blobs, reading),
        "has_state_index": consensus.has_state_index(node.id, reading.has_state_index),
        "first_log": consensus.first_logs.get(node.id),
        "block_parameter": consensus.block_parameter.get(node.id),
        "websocket": reading.websocket,
        "features": _features(reading),
        "address": health.address,
        "pinned_address": node.address,
        "effective_ownership": node.effective_ownership,
        "owner": owner_of(node) if node.is_third_party else None,
        "on_probation": is_on_probation(node),
        "suspended": suspension_of(node, snapshot) is not None,
        "alias": alias_of(snapshot, node.id),
        "provider": node.provider and ProviderSettings(**asdict(node.provider)).model_dump(mode="json"),
        "usage": usage_fields(node, snapshot),
        "deprioritised": health.deprioritised,
        "standby": standby,
        "websockets": snapshot.websockets.get(node.id, 0),
        **traffic,
    }


_EMPTY_ROW = dict.fromkeys(NodeRow.model_fields)
_RECORD_FIELDS = _EMPTY_ROW.keys() & {each.name for each in fields(Node)} - {"address", "provider"}
"""The names of the node settings that are copied unchanged into the admin API's row for a node."""


def gets_requests(servers: Collection[Server], status: Status) -> bool:
    """Return whether HAProxy sends new requests to any of a node's servers, or would if the node were not on standby.

    A node has one server per lane. In a lane with little traffic, HAProxy may take minutes to notice refused
    connections. So if probes find the node down and HAProxy has marked any of its servers down, the result is False
    even though its other servers still look up.
    """
    if status is Status.DOWN and any(server.marked_down for server in servers):
        return False
    return any(server.is_up and server.weight > 0 for server in servers)


def _observation_view(observation: Observation, chain_names: Mapping[str, str]) -> ObservationView:
    outcome = observation.outcome
    reading = _reading(observation)
    if isinstance(outcome, Failure):
        failure = outcome.kind.value
        text: str | None = outcome.text
    else:
        failure = None
        text = outcome.note
    return ObservationView(
        at=iso(observation.at),
        duration_ms=milliseconds(observation.duration),
        address=observation.address,
        failure=failure,
        text=readable(text),
        claimed_tip=reading.claimed_tip,
        syncing=reading.syncing,
        chain=readable(reading.chain),
        chain_name=chain_names.get(reading.chain or ""),
        app=readable(reading.app),
        head_time=iso(reading.head_time),
        features=_features(reading),
        exposed=tuple(readable(word) for word in reading.exposed),
        pruned=reading.pruned,
        epoch=reading.epoch,
    )


_EMPTY_READING = Reading()


def _reading(observation: Observation | None) -> Reading:
    """Return the values that a node reported in its latest probe; all are empty if the probe failed."""
    if observation is not None and observation.reading is not None:
        return observation.reading
    return _EMPTY_READING


def _first(reach: Reach | None, reading: Reading) -> int | None:
    return None if reach is None else reach.first(reading.height or 0)


def _without_archive(reading: Reading) -> Reading:
    """Remove the claim to be an archive from a probe's result, for a node that returns its latest state for any
    block."""
    features = reading.features and tuple(each for each in reading.features if each != ARCHIVE_FEATURE)
    return replace(reading, features=features, pruned=reading.pruned or None)


def _features(reading: Reading) -> tuple[str, ...] | None:
    if reading.features is None:
        return None
    return tuple(readable(word) for word in reading.features)


class ImportRow(View):
    """The outcome of an import for one node of the submitted list."""

    id: str
    url: str
    kind: str
    pool: str
    outcome: str = Field(description="added, updated, unchanged, or differs (exists and was not overwritten)")
    changes: tuple[str, ...] = Field(description="the fields that differ from the existing node")


class ImportDocument(View):
    """The outcome of an import for each node, in the order in which the nodes were submitted."""

    nodes: tuple[ImportRow, ...]
