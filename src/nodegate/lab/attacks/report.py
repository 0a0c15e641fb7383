"""Attack results, and the criteria for harm. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from nodegate.lab.attacks.catalogue import Attack
from nodegate.lab.load import LoadReport
from nodegate.model import Seconds

MAX_SLOWDOWN: Final = 2.0
"""The p99 latency of honest clients may grow by this factor."""
LATENCY_SLACK: Final = Seconds(0.1)
"""A p99 increase up to this is ignored: the baseline is a few milliseconds, which one CPU spike would double."""
MAX_FAILED_SHARE: Final = 0.01
"""Fraction of honest requests that may fail; above it the p99 is meaningless."""


Phase = Mapping[str, LoadReport]
"""The report of each group of honest clients, by group name."""


def is_worse(report: LoadReport, quiet: LoadReport) -> bool:
    """True if the clients in `report` failed too often, or were much slower than in the baseline report `quiet`."""
    if report.p99 is None or report.failures > MAX_FAILED_SHARE * (report.ok + report.failures):
        return True
    return quiet.p99 is not None and report.p99 > max(MAX_SLOWDOWN * quiet.p99, quiet.p99 + LATENCY_SLACK)


def _documents(phase: Phase) -> dict[str, Any]:
    """Convert the report of each group of honest clients to JSON: request counts, and latencies in milliseconds."""
    documents = {}
    for name, report in phase.items():
        latencies = {"p50": report.milliseconds(0.5, 2), "p99": report.milliseconds(0.99, 2)}
        documents[name] = {
            "ok": report.ok,
            "failed": report.failures,
            **{f"{share}_ms": value for share, value in latencies.items()},
            "latency_ms": latencies,  # same format as `lab load` and `demo`
        }
    return documents


@dataclass(slots=True, kw_only=True)
class AttackCounters:
    """Counters of an attack's requests.

    `sent` counts scripts started, `by_status` responses, `by_rule` the rules that the gateway reported. `cut` were
    closed by the server without a response, `timed_out` got none in time, `unconnected` could not connect.
    `max_open` is the peak of concurrent connections.
    """

    sent: int = 0
    by_status: Counter[int] = field(default_factory=Counter)
    by_rule: Counter[str] = field(default_factory=Counter)
    cut: int = 0
    timed_out: int = 0
    unconnected: int = 0
    max_open: int = 0

    @property
    def succeeded(self) -> int:
        return sum(count for status, count in self.by_status.items() if status < 400)

    @property
    def refused(self) -> int:
        return sum(count for status, count in self.by_status.items() if status >= 400)


MIN_REFUSED_SHARE = 0.9
"""Fraction of an attack's requests that must be refused for it to count as limited."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AttackReport:
    """The result of one attack, with measurements of honest clients before any attack (`quiet`) and `during` it.

    `already_harmed` names the groups of honest clients that still suffered from the previous attack when this one
    began."""

    attack: Attack
    sent: AttackCounters
    quiet: Phase
    during: Phase
    already_harmed: frozenset[str]
    seconds: Seconds

    @property
    def got_through(self) -> int:
        """Forbidden requests that a node processed: successes, plus timeouts, since refusals are immediate."""
        if not self.attack.forbidden:
            return 0
        return self.sent.succeeded + self.sent.timed_out

    @property
    def harmed(self) -> tuple[str, ...]:
        return tuple(
            name
            for name, report in self.during.items()
            if name not in self.already_harmed and is_worse(report, self.quiet[name])
        )

    @property
    def harmless(self) -> bool:
        """True if no forbidden request reached a node, and honest clients were fine before and during the attack."""
        return not self.got_through and not self.harmed and not self.already_harmed

    @property
    def limited(self) -> bool:
        """True if the attack was mostly refused, and harmed only honest clients that even a few such requests delay."""
        sent = self.sent
        client_errors = sum(count for status, count in sent.by_status.items() if 400 <= status < 500)
        mostly_refused = client_errors >= MIN_REFUSED_SHARE * (sent.refused + sent.succeeded + sent.timed_out)
        delayed = frozenset(self.harmed)
        return bool(delayed) and delayed <= self.attack.delays and mostly_refused and not self.already_harmed

    @property
    def tolerated(self) -> bool:
        return self.harmless or self.limited

    def document(self) -> dict[str, Any]:
        sent = self.sent
        return {
            "name": self.attack.name,
            "forbidden": self.attack.forbidden,
            "seconds": round(self.seconds, 2),
            "sent": sent.sent,
            "answered": sent.succeeded,
            "refused": sent.refused,
            "by_status": {str(status): count for status, count in sorted(sent.by_status.items())},
            "by_rule": dict(sorted(sent.by_rule.items())),
            "cut": sent.cut,
            "unheard": sent.timed_out,
            "unconnected": sent.unconnected,
            "most_open": sent.max_open,
            "got_through": self.got_through,
            "honest": _documents(self.during),
            "already_harmed": sorted(self.already_harmed),
            "harmed": list(self.harmed),
            "harmless": self.harmless,
            "limited": self.limited,
        }


@dataclass(frozen=True, slots=True, kw_only=True)
class Campaign:
    """All attacks of one run."""

    url: str
    quiet: Phase
    reports: tuple[AttackReport, ...]

    @property
    def harmless(self) -> bool:
        return all(report.harmless for report in self.reports)

    @property
    def tolerated(self) -> bool:
        return all(report.tolerated for report in self.reports)

    def document(self) -> dict[str, Any]:
        return {
            "url": self.url,
            "quiet": _documents(self.quiet),
            "attacks": [report.document() for report in self.reports],
            "harmless": self.harmless,
            "borne": self.tolerated,
        }
