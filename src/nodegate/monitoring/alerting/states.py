"""States of the gateway's dependencies, pools and components, each detected in one place. Pure.

The event log reports when a state begins and ends, alert rules match its signal, and the gateway's condition
(`condition.py`) is built from those signals. Node signals are in `signals.py`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import NamedTuple

from nodegate.base.text.formats import iso, plural, span
from nodegate.health.formats import format_chain, listed
from nodegate.health.rules import CHAIN
from nodegate.model import (
    WRONG_DATA_RULES,
    Instant,
    Intent,
    Loss,
    NodeHealth,
    PoolView,
    Snapshot,
    Status,
)
from nodegate.model.preferences import LostPreference
from nodegate.monitoring.alerting.facts import DAY, AlertFacts, is_new, nodes_with_health, serving
from nodegate.monitoring.telemetry.events import Kind, Severity
from nodegate.views.preferences import describe_loss

STALL_BLOCK_TIMES = 20
"""A pool counts as stalled when its height has not risen for this many block intervals. The limit is higher than for
single nodes (health/quorum.py), because a short pause of the whole network should not page anybody."""
MIN_STALL_SECONDS = 60.0
MAX_STALL_SECONDS = 1800.0
"""The upper bound of a pool's stall limit, and the limit while its block time is unknown. The IRI playbook calls a node
stuck after 30 minutes without a new milestone."""
CERTIFICATE_DAYS = 14.0
"""Days before expiry at which a certificate is reported. ACME clients renew 30 days before expiry, so by then renewal
has failed."""


class Signal(NamedTuple):
    """One observation that alert rules can match, such as a node's lag.

    - `name`: a key of `nodegate.settings.alerts.SIGNALS`, or an event's kind.
    - `since`: when the observed state began, if known.
    - `recovers`: the state is about to end, and `text` describes the recovery.
    - `summary`: replaces `text` for unauthenticated readers, if `text` quotes a node or another server.
    """

    name: str
    subject: str
    value: float
    text: str
    pool: str | None = None
    node_kind: str | None = None
    since: Instant | None = None
    recovers: bool = False
    summary: str = ""


class State(NamedTuple):
    """The current state of a subject, such as a pool. It can produce an event for the log, and a signal for alert
    rules.

    - `name`: the signal's name. If it is a `Kind`, an event of that kind is logged when the state begins.
    - `value`: the signal's value, or None if nothing is wrong and there is no signal.
    - `alert`: the signal's text, if it differs from `text`.
    - `data`, `severity`: used only for the event.
    """

    name: Kind | str
    subject: str
    text: str
    value: float | None = None
    since: Instant | None = None
    summary: str = ""
    alert: str = ""
    data: Mapping[str, object] = MappingProxyType({})
    severity: Severity | None = None

    @property
    def signal(self) -> Signal | None:
        if self.value is None:
            return None
        about, _, name = self.subject.partition("/")
        return Signal(
            str(self.name),
            self.subject,
            self.value,
            self.alert or self.text,
            name if about == "pool" else None,
            since=self.since,
            summary=self.summary,
        )


def services(snapshot: Snapshot, now: Instant) -> Iterator[State]:
    """States of the registry, the other sources of nodes, and HAProxy."""
    inventory = snapshot.inventory
    if snapshot.registry_error is None:
        yield State(Kind.REGISTRY_BACK, "registry", "the registry can be read again")
    else:
        since = None
        if inventory is not None:
            since = inventory.read_at
        yield State(Kind.REGISTRY_LOST, "registry", snapshot.registry_error, _age(since, now), since)
    if inventory is not None:
        yield from _losses(inventory.loss)
    for source in () if inventory is None else inventory.sources:
        if source.error:
            text = f"{source.url}: {source.error}"
            if source.nodes:
                text += "; its last list stays in use"
            yield State(
                "source-lost",
                f"source/{source.url}",
                text,
                _age(source.read_at, now),
                source.read_at,
                summary="a source of nodes cannot be read",
            )
    if snapshot.haproxy_error is not None:
        yield State(Kind.HAPROXY_LOST, "haproxy", snapshot.haproxy_error, 1.0)
        return
    yield State(Kind.HAPROXY_BACK, "haproxy", "HAProxy responds again")
    if (running := snapshot.running) is not None and running.max_connections:
        held = running.connections
        limit = running.max_connections
        text = f"clients hold {held:,} of {limit:,} connections (gateway.maxconn); when all are taken, new clients wait"
        yield State("connections", "haproxy", text, held / limit)


def _losses(loss: Loss | None) -> Iterator[State]:
    if loss is not None and loss.nodes:
        if loss.recovered:
            text = f"the registry had lost these nodes: {listed(loss.nodes)}"
        else:
            text = loss.text
        yield State(
            Kind.NODES_LOST,
            "registry",
            text,
            len(loss.nodes),
            summary="the registry has lost nodes",
            data={"nodes": list(loss.nodes)},
        )
    else:
        yield State(Kind.NODES_SETTLED, "registry", "no nodes lost by the registry are kept any more")
    if loss is not None and loss.recovered:
        yield State(Kind.DATA_LOST, "registry", loss.text, 1.0, summary="the registry has lost data")
    else:
        yield State(Kind.DATA_SETTLED, "registry", "no data loss of the registry is open any more")


def _age(since: Instant | None, now: Instant) -> float:
    if since is None:
        return 0.0
    return now - since


def pools(snapshot: Snapshot, facts: AlertFacts, now: Instant) -> Iterator[State]:
    """Yield the states of all pools: whether each has serving nodes, whether its height rises, and how many of its
    nodes are out of service. Problems with its data and changes blocked by safety checks are included."""
    for pool, count in (serving(snapshot) or {}).items():
        subject = f"pool/{pool}"
        data = {"pool": pool}
        if count:
            text = f"pool {pool} serves again, with {plural(count, 'node')}"
            yield State(Kind.POOL_SERVING, subject, text, data=data)
        else:
            yield State(Kind.POOL_EMPTY, subject, f"no node of pool {pool} gets requests", 1.0, data=data)
    # A stalled height implies a stalled network only if some node is up or degraded.
    alive = {node.pool for node, health in nodes_with_health(snapshot) if health.status.is_healthy}
    for view in snapshot.health.pools.values():
        if view.pool in alive and view.height is not None:
            yield _progress(view, view.height, _stalled_for(view, facts.still_after))
    yield from _wrong_chains(snapshot)
    yield from _splits(snapshot)
    yield from _doubts(snapshot)
    yield from _without_trusted_nodes(snapshot)
    yield from _lost_preferences(snapshot)
    yield from _shortfalls(snapshot)
    for pool, out in _outs(snapshot, now).items():
        text = f"{sum(out)} of {len(out)} nodes of pool {pool} are out"
        yield State("pool-out", f"pool/{pool}", text, sum(out) / len(out))
    for subject, reasons in _withheld(snapshot).items():
        count = len(reasons)
        first = reasons[0]
        yield State(
            Kind.WITHHELD,
            subject,
            f"{plural(count, 'change')} withheld: {first}",
            count,
            summary="safety checks withhold changes",
            alert=f"{count} withheld: {first}",
            data={"withheld": reasons[:20]},
        )


def _wrong_chains(snapshot: Snapshot) -> Iterator[State]:
    """Yield a state for each pool that keeps nodes out of service because they are on another chain."""
    found: dict[str, list[NodeHealth]] = {}
    for node, health in nodes_with_health(snapshot):
        if node.intent is Intent.SERVE and CHAIN in health.rules and health.chain is not None:
            found.setdefault(node.pool, []).append(health)
    for pool, healths in found.items():
        view = snapshot.health.pools.get(pool, PoolView(pool=pool))
        names = view.criteria.chain_names
        others = listed(sorted({format_chain(health.chain or "", names) for health in healths}))
        if view.chain is None:
            state = "has no chain"
        else:
            state = f"is on chain {format_chain(view.chain, names)}"
        text = f"pool {pool} {state}, and keeps out {plural(len(healths), 'node')} on {others}"
        summary = f"pool {pool} has nodes of different chains"
        yield State("pool-chain", f"pool/{pool}", text, len(healths), summary=summary)


def _splits(snapshot: Snapshot) -> Iterator[State]:
    """Yield a state for each pool with nodes that are degraded, but still serve, because they may have wrong data.
    Nodes that are known to have wrong data are down, and do not count here."""
    found: dict[str, list[NodeHealth]] = {}
    for node, health in nodes_with_health(snapshot):
        is_disputed = health.status is Status.DEGRADED and not WRONG_DATA_RULES.isdisjoint(health.rules)
        if node.intent is Intent.SERVE and is_disputed:
            found.setdefault(node.pool, []).append(health)
    for pool, healths in found.items():
        text = f"pool {pool} may serve wrong data: {healths[0].node_id}: {healths[0].reasons[0]}"
        yield State(
            "pool-split", f"pool/{pool}", text, len(healths), summary=f"pool {pool} may serve wrong data"
        )


def _doubts(snapshot: Snapshot) -> Iterator[State]:
    """Yield a state for each pool in which a serving node's data differs from that of the other nodes, but the node is
    not taken out of service for it."""
    serving = {node.id for node in snapshot.nodes if node.intent is Intent.SERVE}
    for pool, view in snapshot.health.pools.items():
        if names := [name for name in view.consensus.doubts if name in serving]:
            summary = f"the nodes of pool {pool} differ"
            text = f"{summary}: {names[0]}: {view.consensus.doubts[names[0]][0]}"
            yield State("pool-doubt", f"pool/{pool}", text, len(names), summary=summary)


def _without_trusted_nodes(snapshot: Snapshot) -> Iterator[State]:
    """Yield a state for each pool that relies on third parties' nodes alone, because all its trusted nodes are stalled
    or down."""
    healthy = {node.id for node, health in nodes_with_health(snapshot) if health.status.is_healthy}
    for pool, view in snapshot.health.pools.items():
        trusted = view.trust.trusted
        if (
            trusted
            and (view.by_owners or healthy.isdisjoint(trusted))
            and not healthy.isdisjoint(view.trust.owners)
        ):
            summary = f"pool {pool} relies on third parties"
            text = f"{summary}: its trusted nodes are stalled or down ({listed(sorted(trusted))})"
            yield State("pool-untrusted", f"pool/{pool}", text, len(trusted), summary=summary)


def _lost_preferences(snapshot: Snapshot) -> Iterator[State]:
    """Yield a state for each pool in which calls that should go to a trusted node go to other nodes, because the
    trusted node keeps failing them."""
    found: dict[str, list[LostPreference]] = {}
    for loss in snapshot.lost_preferences:
        if loss.regained_at is None:
            found.setdefault(loss.pool, []).append(loss)
    for pool, losses in found.items():
        summary = f"pool {pool} passes over a trusted node"
        text = f"{summary}: {'; '.join(map(describe_loss, losses))}"
        nodes = {loss.node_id for loss in losses}
        yield State("pool-preference", f"pool/{pool}", text, len(nodes), summary=summary)


def _shortfalls(snapshot: Snapshot) -> Iterator[State]:
    """Yield a state for each pool that lacks data. Either its nodes with old data are down, so that such calls are
    refused, or no node has complete indexes, so that balances are incomplete."""
    for pool, own in snapshot.shortfalls.items():
        if own.down:
            summary = f"pool {pool} refuses calls for old data"
            text = (
                f"{summary}: the nodes that have it are down ({listed(own.down)}); "
                "draining or removing them ends the refusals, and clients then get incomplete results"
            )
            yield State("pool-history", f"pool/{pool}", text, len(own.down), summary=summary)
        if own.lacks_state:
            summary = f"pool {pool} refuses calls for balances, coins, objects and stakes"
            text = f"{summary}: no node that may serve all clients has complete indexes of current state"
            yield State("pool-indexes", f"pool/{pool}", text, 1.0, summary=summary)


def _progress(view: PoolView, height: int, stalled_for: float | None) -> State:
    subject = f"pool/{view.pool}"
    data = {"pool": view.pool, "height": height}
    if stalled_for is None:
        text = f"pool {view.pool} has reached height {height:,}"
        return State(Kind.POOL_MOVING, subject, text, data=data)
    text = f"pool {view.pool} has been stalled at height {height:,} for {span(stalled_for)}"
    return State(Kind.POOL_STILL, subject, text, stalled_for, view.height_at, data=data)


def _stalled_for(view: PoolView, still_after: float | None) -> float | None:
    """The seconds for which the pool's height has not risen, up to the last probe. None unless this exceeds the stall
    limit, which is `still_after` or else is derived from the block time."""
    if view.height_at is None or view.stood_at is None:
        return None
    limit = still_after
    if limit is None:
        by_block_time = MAX_STALL_SECONDS if view.step is None else STALL_BLOCK_TIMES * view.step
        limit = max(min(by_block_time, MAX_STALL_SECONDS), MIN_STALL_SECONDS, view.criteria.min_stall)
    stalled_for = view.stood_at - view.height_at
    if stalled_for > limit:
        return stalled_for
    return None


def _outs(snapshot: Snapshot, now: Instant) -> dict[str, list[bool]]:
    """For each pool, a list with one flag per node that should serve. The flag is True if the node is down or its
    status is unknown."""
    found: dict[str, list[bool]] = {}
    for node, health in nodes_with_health(snapshot):
        if node.intent is Intent.SERVE and not is_new(health, now):
            found.setdefault(node.pool, []).append(not health.status.is_healthy)
    return found


def _withheld(snapshot: Snapshot) -> dict[str, list[str]]:
    """The reason for each withheld change, by subject: its pool, or else the gateway."""
    pool_of = {}
    if snapshot.plan.withheld:
        pool_of = {node.id: node.pool for node in snapshot.nodes}
    found: dict[str, list[str]] = {}
    for item in snapshot.plan.withheld:
        server = item.change.server
        name = server.name if server is not None else item.change.kind.value
        subject = f"pool/{pool_of[name]}" if server is not None and name in pool_of else "gateway"
        found.setdefault(subject, []).append(f"{name}: {item.rule}: {item.why}")
    return found


def parts(facts: AlertFacts, now: Instant, clock_error: float) -> Iterator[State]:
    """States of the certificate, the policies, the peers and the alert channels."""
    if facts.certificate_ends is not None:
        yield from _certificate(facts.certificate_ends, Instant(now - clock_error))
    if faults := facts.policy_faults:
        summary = "a policy document is not active"
        yield State("policy-faults", "gateway", faults[0], len(faults), summary=summary)
    for client, remedy in facts.refused_validators.items():
        summary = "a validator's registration was refused"
        text = f"{summary}, so its fees may go elsewhere. If {client} is your validator client, {remedy}"
        yield State("registration-refused", f"client/{client}", text, 1.0, summary=summary)
    for gateway, alive in (facts.gateways or {}).items():
        subject = f"peer/{gateway}"
        summary = "another gateway is gone"
        if alive:
            yield State(Kind.PEER_BACK, subject, f"gateway {gateway} is alive")
        else:
            yield State(Kind.PEER_LOST, subject, f"gateway {gateway} is gone", 1.0, summary=summary)
    for name, (since, why) in facts.failing.items():
        text = f"channel {name} fails; its alerts wait and are tried again: {why}"
        yield State(
            Kind.CHANNEL_FAILED,
            f"channel/{name}",
            text,
            now - since,
            since,
            summary="a channel does not accept alerts",
            alert=f"channel {name} fails: {why}",
        )


def _certificate(ends_at: Instant, now: Instant) -> Iterator[State]:
    left = ends_at - now
    ends = iso(ends_at)
    if left >= 2 * DAY:
        remaining = f"{left / DAY:.0f} days"
    else:
        remaining = span(left)
    if left > 0:
        text = f"the listener's certificate expires in {remaining}"
    else:
        text = "the listener's certificate has expired"
    yield State("certificate-days", "gateway", text, left / DAY)
    if left > CERTIFICATE_DAYS * DAY:
        text = f"the listener's certificate is valid until {ends}"
        yield State(Kind.CERTIFICATE_GOOD, "gateway", text, data={"ends": ends})
    else:
        severity = Severity.CRITICAL if left <= 3 * DAY else Severity.WARNING
        text = f"{text}, on {ends}"
        yield State(Kind.CERTIFICATE_ENDING, "gateway", text, data={"ends": ends}, severity=severity)
