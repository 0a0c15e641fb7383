"""Health findings from other sources than probes: a registry's checks, and comparisons with other nodes.

A finding overrides the node's status from probes, which applies again as soon as the finding is gone.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from nodegate.health.facts import ReconcileFacts
from nodegate.health.rules import Finding, degraded, down
from nodegate.model import WRONG_DATA_RULES, Instant, Mismatch, NodeHealth, Status


def with_overrides(facts: ReconcileFacts, before: Mapping[str, NodeHealth]) -> ReconcileFacts:
    """Return `facts` with each node's health overridden by any failed registry check or failed comparison with other
    nodes. The reasons for an override are listed before the reasons from probes.

    - `before`: the nodes' health from the previous call, which has the time at which an overriding status began.
    """
    by_node: defaultdict[str, list[Finding]] = defaultdict(list)
    for node_id, finding in _findings(facts):
        by_node[node_id].append(finding)
    changed = {}
    for node_id, findings in by_node.items():
        health = facts.health.nodes.get(node_id) or NodeHealth(
            node_id=node_id, status=Status.UNKNOWN, since=facts.now
        )
        changed[node_id] = _with_findings(health, findings, before.get(node_id), facts.now)
    return facts.with_health(changed)


def _findings(facts: ReconcileFacts) -> Iterator[tuple[str, Finding]]:
    """Yield (node id, finding) for each failed registry check, and for each node whose data differs from its pool's.
    Pools without such differences are skipped, for speed in large fleets."""
    for node in facts.index.failing:
        yield node.id, down("registry check", node.failing)
    for pool, view in facts.health.pools.items():
        if not view.consensus.mismatches:
            continue
        for node in facts.index.pools.get(pool, ()):
            if mismatches := view.consensus.mismatches.get(node.id):
                yield node.id, _wrong_data(mismatches)


def _wrong_data(mismatches: Sequence[Mismatch]) -> Finding:
    """A node is down if comparisons show that its data is wrong. If no majority shows which side is right, it is only
    degraded."""
    decided = [each for each in mismatches if each.decided]
    shown = decided or mismatches
    check = str(shown[0].check)
    text = "; ".join(each.text for each in shown)
    if decided:
        return down(check, text)
    return degraded(check, text)


def _with_findings(
    health: NodeHealth, findings: Sequence[Finding], last: NodeHealth | None, now: Instant
) -> NodeHealth:
    status = health.status
    if any(finding.severity is Status.DOWN for finding in findings):
        status = Status.DOWN
    elif status is Status.UP:
        status = Status.DEGRADED
    since = (each.since for each in (health, last) if each is not None and each.status is status)
    return replace(
        health,
        status=status,
        since=min(since, default=now),
        reasons=(*(finding.text for finding in findings), *health.reasons),
        rules=(*(finding.rule for finding in findings), *health.rules),
        is_unfit=health.is_unfit
        or any(each.severity is Status.DOWN and each.rule in WRONG_DATA_RULES for each in findings),
        # The count of failed probes is reset so that a down node leaves service at once. With a count between 0 and
        # `fall`, the daemon would take it for a new node that has failed its first probe, and keep it in HAProxy.
        failures=0 if status is Status.DOWN else health.failures,
    )
