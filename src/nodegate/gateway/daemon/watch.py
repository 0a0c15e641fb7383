"""Collects data for charts, events and alerts outside the reconciler: counters, certificate, policies and peers."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Container, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from nodegate.common.errors import Malformed, NodegateError
from nodegate.common.model import Instant
from nodegate.common.settings import CertificateSettings
from nodegate.common.systemfile.pem import read_pem
from nodegate.common.systemfile.text import UnusableFile
from nodegate.context import GatewayContext
from nodegate.core.access_line import AccessLine, parse_line
from nodegate.core.views.cluster import SCALED_AWAY
from nodegate.gateway.daemon.dominant_client import DominantClient
from nodegate.gateway.daemon.policies import Policies
from nodegate.haproxy.runtime.certificate import certificate_expiry
from nodegate.monitoring.key_activity import digest
from nodegate.monitoring.telemetry.access_log import without_repeated_failures

CHART_INTERVAL = 1.0
"""Seconds between two points of a chart."""
POINTS_PER_FACTS_UPDATE = 5
"""Points between two updates of the facts that rarely change."""


@dataclass(eq=False)
class Watch:
    """Updates the history's charts and the alerting facts in a separate task. `policies` are the local ones;
    `access_log` is None if HAProxy writes none."""

    context: GatewayContext
    policies: Policies
    access_log: Path | None
    dominant: DominantClient | None = None

    def __post_init__(self) -> None:
        self._tail = None if self.access_log is None else LogTail(self.access_log)
        self._sampled_at = self.context.clock.now()

    async def run(self) -> None:
        """Update the charts every second and the facts every few seconds, until cancelled."""
        count = 0
        while True:
            are_facts_due = count % POINTS_PER_FACTS_UPDATE == 0
            if are_facts_due or not self.context.pace.is_idle:
                await self.update_charts()
            else:  # there are no requests to read
                self._chart_snapshot(self.context.clock.now())
            if are_facts_due:
                await self.update_facts()
            count += 1
            await asyncio.sleep(CHART_INTERVAL)

    def _chart_snapshot(self, now: Instant) -> None:
        snapshot = self.context.snapshot()
        if self.context.pace.is_idle:  # its counters still hold, and the charts would have gaps
            snapshot = replace(snapshot, at=now)
        self.context.history.add_snapshot(snapshot, now)

    async def update_charts(self) -> None:
        context = self.context
        now = context.clock.now()
        self._chart_snapshot(now)
        sample = None
        if self._tail is not None:
            sample = await asyncio.to_thread(self._tail.sample, self._jsonrpc_1_pools())
        if sample is not None:
            self._chart_sample(sample, now)
            context.alerting.outcomes.add(sample.ended, sample.failed, now)
            if self.dominant is not None:
                self.dominant.observe(sample.clients)
        await self._record_keys()
        if context.snapshot().running is None:
            return
        try:
            tables = await context.firewall.refusals()
        except NodegateError:
            return
        if self.dominant is not None:
            await self.dominant.lift_automatic_ban(tables.bans)
        totals: Counter[str] = Counter()
        for rule in tables.rules:
            totals[rule.rule] += rule.refused
        context.history.add_refusals(totals, now)
        context.alerting.update_facts(replace(context.alerting.facts, bans=tables.bans))

    def _chart_sample(self, sample: Sample, now: Instant) -> None:
        history = self.context.history
        history.add_latencies(sample.latencies, now)
        per_second = sample.weight / max(CHART_INTERVAL, now - self._sampled_at)
        self._sampled_at = now
        for pool, charts in history.pools.items():
            charts.add_latencies(sample.pool_latencies[pool], now)
            rates = {rule: count * per_second for rule, count in sample.refused[pool].items()}
            charts.add_refusal_rates(rates, now)

    async def _record_keys(self) -> None:
        if self.access_log is None:
            return
        history = self.context.history
        directory = self.access_log.parent
        found = await asyncio.to_thread(lambda: digest(history.log.read(directory)))
        history.keys.add(found, self.context.clock.now())

    def _jsonrpc_1_pools(self) -> set[str]:
        in_use = self.policies.in_use()
        return {pool for each in in_use if each.loaded.policy.body.jsonrpc_1 for pool in each.pools}

    async def update_facts(self) -> None:
        """Update the facts that rarely change."""
        policies = self.policies
        alerting = self.context.alerting
        gateways = self.context.gateways()
        ends = await asyncio.to_thread(_first_expiry, self.context.settings.gateway.all_certificates)
        others = {row.name: row.alive for row in gateways.gateways if not row.this and row.why != SCALED_AWAY}
        facts = replace(
            alerting.facts,
            certificate_ends=ends,
            policies={kind: policies.version(kind) for kind in policies.kinds()},
            policy_faults=tuple(policies.faults),
            gateways=None if gateways.me is None else others,
        )
        alerting.update_facts(facts)


def _first_expiry(certificates: Iterable[CertificateSettings]) -> Instant | None:
    return min(filter(None, (_certificate_expiry(each.certificate) for each in certificates)), default=None)


def _certificate_expiry(path: Path) -> Instant | None:
    with suppress(UnusableFile):  # `watch_certificate` reports what is wrong with the file
        return certificate_expiry(read_pem(path))
    return None


MAX_SAMPLE_BYTES = 65_536
"""Maximum bytes read per sample: about the newest 130 requests."""


@dataclass(slots=True)
class Sample:
    """Finished requests: latencies of the served ones in seconds; by pool, how many went to nodes and how many failed."""

    latencies: list[float] = field(default_factory=list)
    ended: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    clients: list[str] = field(default_factory=list)
    """The client of each request, except for health checks."""
    pool_latencies: defaultdict[str, list[float]] = field(default_factory=lambda: defaultdict(list))
    refused: defaultdict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """By pool and rule."""
    weight: float = 1.0
    """How many requests each sampled one stands for."""

    def add(self, line: AccessLine, jsonrpc_1_pools: Container[str]) -> None:
        """Nodes in `jsonrpc_1_pools` return status 500 for any error, including a client's mistake."""
        if line.http is not None and (line.http not in {"GET", "HEAD"} or line.path != "/"):
            self.clients.append(line.client)
        if line.verdict == "served" and line.total_ms is not None:
            self.latencies.append(line.total_ms / 1000)
            self.pool_latencies[line.pool or ""].append(line.total_ms / 1000)
        if line.verdict == "refused" and line.rule is not None:
            self.refused[line.pool or ""][line.rule] += 1
        aborted = (line.termination or "").startswith("C")  # a client abort is not a node failure
        if line.pool is not None and line.verdict != "refused" and not aborted:
            self.ended[line.pool] += 1
            is_rpc_error = line.status == 500 and line.pool in jsonrpc_1_pools
            is_server_error = (line.status or 0) >= 500 and not is_rpc_error
            self.failed[line.pool] += line.verdict == "failed" or is_server_error


class LogTail:
    """Reads the end of the access log at `path`. HAProxy appends to it, and it is truncated when it is rotated."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset: int | None = None

    def sample(self, jsonrpc_1_pools: Container[str] = ()) -> Sample | None:
        """Sample the requests since the last call, only the newest if there are many. None without a log. Blocks."""
        try:
            with self._path.open("rb") as file:
                size = file.seek(0, 2)
                unread = size if self._offset is None else self._offset
                if size < unread:  # it was rotated
                    unread = 0
                begin = max(unread, size - MAX_SAMPLE_BYTES)
                file.seek(begin)
                data = file.read(size - begin)
        except OSError:
            self._offset = None
            return None
        whole, newline, partial = data.rpartition(b"\n")
        self._offset = size - len(partial) if newline else begin
        found = Sample(weight=max(1.0, (size - unread) / MAX_SAMPLE_BYTES))
        for line in without_repeated_failures(whole.split(b"\n")):
            with suppress(Malformed):  # such as a partial first line
                found.add(parse_line(line), jsonrpc_1_pools)
        return found
