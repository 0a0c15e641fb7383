"""Stateful health rules (`RULES`), which carry numbers from one reconciliation to the next.

In each reconciliation a rule gets a node, its health, and the numbers that the rule returned last time. Its finding
overlays the probe-based status, which is still tracked and applies again as soon as the finding is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from nodegate.common.model import Instant, Node, NodeHealth, PoolView, Status
from nodegate.core.facts import ReconcileFacts
from nodegate.core.health.rules import Finding, degraded, down

Memory = tuple[float, ...]
"""A rule's state for one node, such as heights and times. Empty at first, after a restart and on an address change."""


class Seen(NamedTuple):
    """A node in one reconciliation, with its pool's view (quorum height, block time).

    `health` is the probe-based health: `height` is None until a reading had one. After a failed probe it keeps the
    last reading's height, and `latency` is None. Reconciliations are more frequent than probes, so a rule that counts
    heights must compare `observed_at` (the last probe's time) with the one it remembers, and skip failed probes.
    A height is also constant between two blocks and during a network halt. The node's last rose at `health.height_at`,
    the pool's at `pool.height_at`; `pool.stall_after` is the stall limit."""

    node: Node
    pool: PoolView | None
    health: NodeHealth
    now: Instant


def with_memory_rules(facts: ReconcileFacts, before: Mapping[str, NodeHealth]) -> ReconcileFacts:
    """Add the findings of `RULES`, with their reasons first. `before` is this function's previous result."""
    changed = {}
    fleet_health = facts.health
    now = facts.now
    for node in _concerned_nodes(facts):
        health = fleet_health.nodes.get(node.id) or NodeHealth(
            node_id=node.id, status=Status.UNKNOWN, since=now
        )
        last = before.get(node.id)
        remembered = last.memory if last is not None and health.observed_at is not None else ()
        results = [
            rule(Seen(node, fleet_health.pools.get(node.pool), health, now), memory)
            for rule, memory in zip(RULES, remembered or ((),) * len(RULES), strict=True)
        ]
        if findings := [finding for finding, _ in results if finding is not None]:
            changed[node.id] = _with_findings(health, findings, last, now)
        if any(memory := tuple(state for _, state in results)):
            changed[node.id] = replace(changed.get(node.id, health), memory=memory)
    return facts.with_health(changed)


def _concerned_nodes(facts: ReconcileFacts) -> Sequence[Node]:
    """The nodes for which any rule may return something."""
    if not all(rule in _CONCERNED for rule in RULES):
        return facts.inventory.nodes
    names = {name for rule in RULES for name in _CONCERNED[rule](facts)}
    if not names:
        return ()
    return [node for node in facts.inventory.nodes if node.id in names]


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
        # These rules have no hysteresis, so this must not look like a new node's first failure.
        failures=0 if status is Status.DOWN else health.failures,
    )


def _registry_check(seen: Seen, memory: Memory) -> tuple[Finding | None, Memory]:
    """The registry's own checks, such as Consul's. The worse of that result and the probes' counts."""
    if not seen.node.failing:
        return None, memory
    return down("registry check", seen.node.failing), memory


def _wrong_data(seen: Seen, memory: Memory) -> tuple[Finding | None, Memory]:
    """The failed comparisons with other nodes (`consensus`). They only degrade a node that may be the right one."""
    if seen.pool is None:
        return None, memory
    mismatches = seen.pool.consensus.mismatches.get(seen.node.id, ())
    decided = [each for each in mismatches if each.decided]
    if not (shown := decided or mismatches):
        return None, memory
    check = str(shown[0].check)
    text = "; ".join(each.text for each in shown)
    if decided:
        return down(check, text), memory
    return degraded(check, text), memory


Rule = Callable[[Seen, Memory], tuple[Finding | None, Memory]]

RULES: tuple[Rule, ...] = (_registry_check, _wrong_data)
"""Each returns its finding (`down(RULE, TEXT)`, `degraded(RULE, TEXT)` or None) and its new state."""

_CONCERNED: Mapping[Rule, Callable[[ReconcileFacts], Iterable[str]]] = {
    _registry_check: lambda facts: (node.id for node in facts.index.failing),
    _wrong_data: lambda facts: (
        name for view in facts.health.pools.values() for name in view.consensus.mismatches
    ),
}
"""The ids of the nodes outside which a rule has neither findings nor state. A rule without an entry gets every node."""
