"""States of what a gateway depends on, of its pools, and of its own parts: each is found in one place. Pure.

The event log tells when a state begins and ends, alert rules look at its signal, and the gateway's condition
(`nodegate.monitoring.alerting.condition`) is made of these signals. Nodes have their own: `nodegate.monitoring.alerting.signals`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import NamedTuple

from nodegate.common.model import Instant, Intent, PoolView, Snapshot, Verdict
from nodegate.core.health.formats import listed, quoted
from nodegate.core.health.rules import CHAIN
from nodegate.core.views.formats import iso, plural, span
from nodegate.monitoring.alerting.facts import DAY, Facts, is_new, judged, serving
from nodegate.monitoring.telemetry.events import Kind, Severity

STILL_STEPS = 20
"""A pool stands still after this many of its usual steps. Single nodes are judged earlier (health/quorum.py); a short
pause of the whole network should not wake anybody."""
STILL_SHORTEST = 60.0
STILL_LONGEST = 1800.0
"""Seconds: the playbook calls a node stuck whose milestone did not rise for 30 minutes. Also the limit while a
pool's step is not known."""
CERTIFICATE_DAYS = 14.0
"""Days before a certificate's end when that is reported: ACME clients renew 30 days before it, so renewal has failed."""


class Signal(NamedTuple):
    """One value for alert rules. `name` is a key of `nodegate.common.settings.alerts.SIGNALS`, or an event's kind; `since`
    is when what it says began, if that is known. `recovers` says that it is about to end, and that `text` tells of that.
    `summary` is for readers who are not logged in, where `text` quotes a node or another server."""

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
    """How a subject is now. `name` is the kind of the event that is logged when it becomes so, or else only a signal's. `value`
    is that of the signal, None for no signal: nothing is wrong. `alert` is the signal's text where it differs; `data` and
    `severity` are the event's."""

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
        """For alert rules."""
        if self.value is None:
            return None
        about, _, name = self.subject.partition("/")
        return Signal(
            str(self.name), self.subject, self.value, self.alert or self.text, name if about == "pool" else None,
            since=self.since, summary=self.summary,
        )  # fmt: skip


def services(snapshot: Snapshot, now: Instant) -> Iterator[State]:
    """The registry, other sources of nodes, and HAProxy."""
    inventory = snapshot.inventory
    if snapshot.registry_error is None:
        yield State(Kind.REGISTRY_BACK, "registry", "the registry can be read again")
    else:
        since = None if inventory is None else inventory.read_at
        yield State(Kind.REGISTRY_LOST, "registry", snapshot.registry_error, _age(since, now), since)
    if inventory is not None and inventory.loss is None:
        yield State(Kind.NODES_SETTLED, "registry", "no node that the registry has lost is kept any more")
    elif inventory is not None and (loss := inventory.loss) is not None:
        yield State(
            Kind.NODES_LOST, "registry", loss.text, len(loss.nodes),
            summary="the registry has lost nodes", data={"nodes": list(loss.nodes)},
        )  # fmt: skip
    for source in () if inventory is None else inventory.sources:
        if source.error:
            text = f"{source.url}: {source.error}{'; its last list stays in force' if source.nodes else ''}"
            yield State(
                "source-lost", f"source/{source.url}", text, _age(source.read_at, now), source.read_at,
                summary="a source of nodes cannot be read",
            )  # fmt: skip
    if snapshot.haproxy_error is not None:
        yield State(Kind.HAPROXY_LOST, "haproxy", snapshot.haproxy_error, 1.0)
        return
    yield State(Kind.HAPROXY_BACK, "haproxy", "HAProxy answers again")
    if (running := snapshot.running) is not None and running.max_connections:
        held, most = running.connections, running.max_connections
        text = f"clients hold {held:,} of {most:,} connections (gateway.maxconn); when all are taken, new clients wait"
        yield State("connections", "haproxy", text, held / most)


def _age(since: Instant | None, now: Instant) -> float:
    return 0.0 if since is None else now - since


def pools(snapshot: Snapshot, facts: Facts, now: Instant) -> Iterator[State]:
    """Whether pools serve and move on, how many of their nodes are out, and what safety holds back."""
    for pool, count in (serving(snapshot) or {}).items():
        subject, data = f"pool/{pool}", {"pool": pool}
        if count:
            text = f"pool {pool} serves again, with {plural(count, 'node')}"
            yield State(Kind.POOL_SERVING, subject, text, data=data)
        else:
            yield State(Kind.POOL_EMPTY, subject, f"no node of pool {pool} gets requests", 1.0, data=data)
    # Only where a node is up or degraded does a height that stands still mean that the network does.
    alive = {node.pool for node, verdict in judged(snapshot) if verdict.status.is_healthy}
    for view in snapshot.judgement.pools.values():
        if view.pool in alive and view.height is not None:
            yield _motion(view, view.height, _still_for(view, facts.still_after))
    yield from _wrong_chains(snapshot)
    for pool, out in _outs(snapshot, now).items():
        text = f"{sum(out)} of {len(out)} nodes of pool {pool} are out"
        yield State("pool-out", f"pool/{pool}", text, sum(out) / len(out))
    for subject, reasons in _withheld(snapshot).items():
        count, first = len(reasons), reasons[0]
        yield State(
            Kind.WITHHELD, subject, f"{plural(count, 'change')} held back: {first}", count,
            summary="safety holds changes back", alert=f"{count} held back: {first}", data={"withheld": reasons[:20]},
        )  # fmt: skip


def _wrong_chains(snapshot: Snapshot) -> Iterator[State]:
    """The pools with nodes that should serve, and are out because of their chain."""
    found: dict[str, list[Verdict]] = {}
    for node, verdict in judged(snapshot):
        if node.intent is Intent.SERVE and CHAIN in verdict.rules and verdict.chain is not None:
            found.setdefault(node.pool, []).append(verdict)
    for pool, verdicts in found.items():
        own = snapshot.judgement.pools.get(pool, PoolView(pool=pool)).chain
        others = listed(sorted({quoted(verdict.chain or "") for verdict in verdicts}))
        state = "has no chain" if own is None else f"is on chain {quoted(own)}"
        text = f"pool {pool} {state}, and keeps out {plural(len(verdicts), 'node')} on {others}"
        summary = f"pool {pool} has nodes of different chains"
        yield State("pool-chain", f"pool/{pool}", text, len(verdicts), summary=summary)


def _motion(view: PoolView, height: int, still: float | None) -> State:
    subject, data = f"pool/{view.pool}", {"pool": view.pool, "height": height}
    if still is None:
        text = f"pool {view.pool} has reached height {height:,}"
        return State(Kind.POOL_MOVING, subject, text, data=data)
    text = f"pool {view.pool} stands at height {height:,} for {span(still)}"
    return State(Kind.POOL_STILL, subject, text, still, view.height_at, data=data)


def _still_for(view: PoolView, still_after: float | None) -> float | None:
    """For how many seconds the pool's height was seen not to rise, None while that is not unusually long. That nobody was
    asked since is no sign that it stands."""
    if view.height_at is None or view.stood_at is None:
        return None
    limit = STILL_LONGEST
    if still_after is not None:
        limit = still_after
    elif view.step is not None:
        limit = min(STILL_LONGEST, max(STILL_SHORTEST, STILL_STEPS * view.step))
    still = view.stood_at - view.height_at
    return still if still > limit else None


def _outs(snapshot: Snapshot, now: Instant) -> dict[str, list[bool]]:
    """By pool: of each node that should serve, whether it is down or unknown."""
    found: dict[str, list[bool]] = {}
    for node, verdict in judged(snapshot):
        if node.intent is Intent.SERVE and not is_new(verdict, now):
            found.setdefault(node.pool, []).append(not verdict.status.is_healthy)
    return found


def _withheld(snapshot: Snapshot) -> dict[str, list[str]]:
    """By subject, which is a pool or else the gateway: why safety holds changes back, one sentence for each change."""
    pool_of = {node.id: node.pool for node in snapshot.nodes} if snapshot.plan.withheld else {}
    found: dict[str, list[str]] = {}
    for item in snapshot.plan.withheld:
        server = item.change.server
        name = server.name if server is not None else item.change.kind.value
        subject = f"pool/{pool_of[name]}" if server is not None and name in pool_of else "gateway"
        found.setdefault(subject, []).append(f"{name}: {item.rule}: {item.why}")
    return found


def parts(facts: Facts, now: Instant) -> Iterator[State]:
    """The gateway's certificate and policies, the other gateways, and the channels of alerts."""
    if facts.certificate_ends is not None:
        yield from _certificate(facts.certificate_ends, now)
    if faults := facts.policy_faults:
        summary = "a policy document is not in force"
        yield State("policy-faults", "gateway", faults[0], len(faults), summary=summary)
    for gateway, there in (facts.gateways or {}).items():
        subject, summary = f"peer/{gateway}", "another gateway is gone"
        if there:
            yield State(Kind.PEER_BACK, subject, f"gateway {gateway} is there")
        else:
            yield State(Kind.PEER_LOST, subject, f"gateway {gateway} is gone", 1.0, summary=summary)
    for name, (since, why) in facts.failing.items():
        text = f"channel {name} fails; its alerts wait and are tried again: {why}"
        yield State(
            Kind.CHANNEL_FAILED, f"channel/{name}", text, now - since, since,
            summary="a channel does not take alerts", alert=f"channel {name} fails: {why}",
        )  # fmt: skip


def _certificate(ends_at: Instant, now: Instant) -> Iterator[State]:
    left, ends = ends_at - now, iso(ends_at)
    in_words = f"{left / DAY:.0f} days" if left >= 2 * DAY else span(left)
    text = f"the listener's certificate {f'ends in {in_words}' if left > 0 else 'has ended'}"
    yield State("certificate-days", "gateway", text, left / DAY)
    if left > CERTIFICATE_DAYS * DAY:
        text = f"the listener's certificate lasts until {ends}"
        yield State(Kind.CERTIFICATE_GOOD, "gateway", text, data={"ends": ends})
    else:
        severity = Severity.CRITICAL if left <= 3 * DAY else Severity.WARNING
        text = f"{text}, on {ends}"
        yield State(Kind.CERTIFICATE_ENDING, "gateway", text, data={"ends": ends}, severity=severity)
