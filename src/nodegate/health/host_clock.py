"""Recognises a wrong clock on this host: a pool's nodes follow their chain, yet all seem equally late or early."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace

from nodegate.health.formats import format_age
from nodegate.health.rules import FRESH_HEAD_AGE, MAX_CLOCK_SKEW, Finding
from nodegate.health.samples import Sample
from nodegate.model import Instant, NodeHealth, Reading
from nodegate.model.health import HEAD_AGE

MAX_PACE = 1.5
"""The fastest rate at which a synced node's block timestamps advance, in seconds per real second. A faster node is
catching up."""
PACE_TOLERANCE = 5.0
"""Extra seconds by which block timestamps may advance before a node counts as catching up. The margin is needed because
a probe sees a block only some time after its arrival."""


def keeps_pace(old: NodeHealth | None, reading: Reading, at: Instant) -> bool:
    """True if the node has advanced recently, and is not catching up."""
    if old is None or old.head_time is None or old.height_at is None or reading.head_time is None:
        return False
    elapsed = at - old.height_at
    if reading.height == old.height:
        return old.keeps_pace and elapsed <= FRESH_HEAD_AGE
    return 0 < reading.head_time - old.head_time <= MAX_PACE * elapsed + PACE_TOLERANCE


def common_age(samples: Iterable[Sample]) -> float | None:
    """Return the age in seconds that the nodes' latest blocks had on arrival, or None unless all were about as old.
    Their present age would not do, because it also grows while the chain is halted."""
    ages = [sample.since - sample.head_time for sample in samples if sample.head_time is not None]
    if ages and max(ages) - min(ages) <= MAX_CLOCK_SKEW:
        return min(ages)
    return None


def with_clock_hint(findings: Sequence[Finding], age: float | None) -> Sequence[Finding]:
    """Reword a node's "head age" findings to blame this host's clock, if all nodes' blocks seem equally late or early.

    - `findings`: all findings of a node that has recently advanced at the chain's normal pace.
    - `age`: the age in seconds that the latest blocks of the pool's nodes share; None if their ages differ.
    """
    if age is None or abs(age) <= MAX_CLOCK_SKEW or any(each.rule in {"halt", "stall"} for each in findings):
        return findings
    direction = "late" if age > 0 else "early"
    text = f"all nodes advance, but their blocks seem {format_age(abs(age))} {direction}: check this host's clock"
    return [replace(finding, text=text) if finding.rule == HEAD_AGE else finding for finding in findings]
