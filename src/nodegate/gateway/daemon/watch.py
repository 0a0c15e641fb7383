"""Collects what charts, events and alerts need beside the passes: counters, certificate, policies, other gateways."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from nodegate.common.errors import Malformed, NodegateError
from nodegate.common.model import Instant
from nodegate.common.systemfile.pem import read_pem
from nodegate.common.systemfile.text import Unusable
from nodegate.context import GatewayContext
from nodegate.core.access_line import AccessLine, parse_line
from nodegate.gateway.daemon.policies import Policies
from nodegate.haproxy.runtime.certificate import certificate_ends

EVERY = 1.0
"""Seconds between two points of a chart."""
FACTS_EVERY = 5
"""Points between two updates of the facts that rarely change."""


@dataclass(eq=False)
class Watch:
    """Updates charts and facts in a task of its own, for the history and alerting. `policies` are this gateway's own,
    `access_log` is None while HAProxy writes none."""

    context: GatewayContext
    policies: Policies
    access_log: Path | None

    def __post_init__(self) -> None:
        self._tail = None if self.access_log is None else LogTail(self.access_log)

    async def run(self) -> None:
        """Update the charts every second and the facts every few seconds, for ever."""
        count = 0
        while True:
            await self.update_charts()
            if count % FACTS_EVERY == 0:
                await self.update_facts()
            count += 1
            await asyncio.sleep(EVERY)

    async def update_charts(self) -> None:
        """Add one point to every chart."""
        context = self.context
        now = context.clock.now()
        context.history.add_snapshot(context.snapshot(), now)
        sample = None if self._tail is None else await asyncio.to_thread(self._tail.sample)
        if sample is not None:
            context.history.add_latencies(sample.latencies, now)
            context.alerting.outcomes.add(sample.ended, sample.failed, now)
        if context.snapshot().running is None:
            return
        try:
            tables = await context.firewall.refusals()
        except NodegateError:
            return
        totals: Counter[str] = Counter()
        for rule in tables.rules:
            totals[rule.rule] += rule.refused
        context.history.add_refusals(totals, now)
        context.alerting.update_facts(replace(context.alerting.facts, bans=tables.bans))

    async def update_facts(self) -> None:
        """Update the facts that rarely change."""
        policies, alerting, gateways = self.policies, self.context.alerting, self.context.gateways()
        ends = await asyncio.to_thread(_ends, self.context.settings.gateway.tls_certificate)
        others = {row.name: row.alive for row in gateways.gateways if not row.this}
        facts = replace(
            alerting.facts,
            certificate_ends=ends,
            policies={kind: policies.version(kind) for kind in policies.kinds()},
            policy_faults=tuple(policies.faults),
            gateways=None if gateways.me is None else others,
        )
        alerting.update_facts(facts)


def _ends(path: Path | None) -> Instant | None:
    with suppress(Unusable):  # `watch_certificate` reports what is wrong with the file
        return None if path is None else certificate_ends(read_pem(path))
    return None


SAMPLE = 65_536
"""Bytes that are read at most for one sample: some 130 requests, the newest ones."""


@dataclass(slots=True)
class Sample:
    """Requests that have ended: seconds of those that were served; by pool how many nodes got, and how many of these
    failed."""

    latencies: list[float] = field(default_factory=list)
    ended: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)

    def add(self, line: AccessLine) -> None:
        """Count one more."""
        if line.verdict == "served" and line.total_ms is not None:
            self.latencies.append(line.total_ms / 1000)
        gave_up = (line.termination or "").startswith("C")  # the client, which is no fault of the nodes
        if line.pool is not None and line.verdict != "refused" and not gave_up:
            self.ended[line.pool] += 1
            self.failed[line.pool] += line.verdict == "failed" or (line.status or 0) >= 500


class LogTail:
    """Reads the end of the access log at `path`. HAProxy appends to it, and it is truncated when it is rotated."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._offset: int | None = None

    def sample(self) -> Sample | None:
        """The requests since the last call; of many only the newest. None where there is no log. Blocks."""
        try:
            with self._path.open("rb") as file:
                size = file.seek(0, 2)
                begin = size if self._offset is None else self._offset
                begin = max(0 if size < begin else begin, size - SAMPLE)
                file.seek(begin)
                data = file.read(size - begin)
        except OSError:
            self._offset = None
            return None
        whole, newline, rest = data.rpartition(b"\n")
        self._offset = size - len(rest) if newline else begin
        found = Sample()
        for line in whole.split(b"\n"):
            with suppress(Malformed):  # such as the line that a sample begins in the middle of
                found.add(parse_line(line))
        return found
