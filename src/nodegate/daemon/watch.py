"""Collects data for charts, events and alerts that reconciliation does not supply: request counters, certificate
expiry, policy versions, and the state of other gateways."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from nodegate.base.files.pem import read_pem
from nodegate.base.files.text import UnusableFile
from nodegate.base.pace import until_tick
from nodegate.components import GatewayContext
from nodegate.daemon.dominant_client import DominantClient
from nodegate.daemon.log_sample import LogTail, Sample
from nodegate.daemon.parts import DaemonPart
from nodegate.daemon.policies import Policies
from nodegate.errors import NodegateError
from nodegate.haproxy.runtime.certificate import certificate_expiry
from nodegate.keys.activity import digest
from nodegate.model import Instant
from nodegate.ports import system_clock
from nodegate.settings.sections import CertificateSettings

CHART_INTERVAL = 1.0
"""Seconds between two points of a chart."""
POINTS_PER_FACTS_UPDATE = 5
"""How many chart updates pass between two refreshes of the slowly changing inputs of alerts, such as certificate
expiry."""


@dataclass(eq=False)
class Watch:
    """A background task that updates the dashboard's charts and the inputs of alerts. The field `policies` has this
    gateway's own policies, not the cluster's. `access_log` is None if HAProxy writes none."""

    context: GatewayContext
    policies: Policies
    access_log: Path | None
    dominant: DominantClient | None = None
    parts: Sequence[DaemonPart] = ()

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
            await self.policies.close_keyless_streams()
            count += 1
            await asyncio.sleep(until_tick(CHART_INTERVAL))

    def _chart_snapshot(self, now: Instant) -> None:
        snapshot = self.context.snapshot()
        # An idle gateway takes few snapshots, but its counters do not change. Reuse the last snapshot with the current
        # time, so that the charts have no gaps.
        if self.context.pace.is_idle:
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
                self.dominant.observe(sample.clients, sample.joined_pools)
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
        for part in self.parts:
            await part.review_refusals(tables.rules, self._tail)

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
        self.context.key_activity.add(found, system_clock(self.context.clock).now())

    def _jsonrpc_1_pools(self) -> set[str]:
        in_use = self.policies.in_use()
        return {pool for each in in_use if each.loaded.policy.body.jsonrpc_1 for pool in each.pools}

    async def update_facts(self) -> None:
        """Refresh the slowly changing inputs of alerts: certificate expiry, the policies' versions and faults, and
        which other gateways are alive."""
        policies = self.policies
        alerting = self.context.alerting
        gateways = self.context.gateways()
        ends = await asyncio.to_thread(_first_expiry, self.context.settings.gateway.all_certificates)
        others = {row.name: row.alive for row in gateways.gateways if not row.this}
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
