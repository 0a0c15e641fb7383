"""Health rules that can keep state between reconciliations, and can use facts other than probes, such as failed
comparisons with other nodes.

Each rule gets a node, its health, and the state that the rule returned last time. If the rule finds a problem, that
overrides the node's status from probes, which applies again as soon as the problem is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from nodegate.common.model import Instant, Node, NodeHealth, PoolView, Status
from nodegate.core.facts import ReconcileFacts
from nodegate.core.health.rules import Finding, degraded, down

Memory = tuple[float, ...]
"""The numbers that a stateful health rule keeps about one node between reconciliations; each rule defines their
meaning. The tuple is empty at first, after the daemon restarts, and when the node's address changes."""


class Seen(NamedTuple):
    """The input of a stateful health rule: one node and its pool in one reconciliation.

    Reconciliations are more frequent than probes, so a rule sees the same probe result several times. To count probes,
    it must check that `health.observed_at` has changed. A rule about heights must also skip failed probes, and allow
    for a height that is constant between two blocks or during a network halt.
    """

    node: Node
    pool: PoolView | None
    """The state of the node's pool, including the majority's height, the time when that last changed (`height_at`), the
    block time, and the seconds after which an unchanged height counts as a stall (`stall_after`)."""
    health: NodeHealth
    """The node's health from probes alone.

    `height` is None until a probe has returned one, and `height_at` is the time of its last change. A failed probe
    keeps the previous height, and sets `latency` to None.
    """
    now: Instant


def with_memory_rules(facts: ReconcileFacts, before: Mapping[str, NodeHealth]) -> ReconcileFacts:
    """Return `facts` with the stateful health rules applied, such as the one that marks a node down for wrong data.
    Their reasons are listed before those from probes.

    - `before`: the nodes' health from the previous call, which holds the rules' state.
    """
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
    """Return the nodes that a stateful health rule may affect, such as those that fail a registry check, so that all
    others can be skipped."""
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
        # The count of failed probes is reset so that a down node leaves service at once. With a count between 0 and
        # `fall`, the daemon would take it for a new node that has failed its first probe, and keep it in HAProxy.
        failures=0 if status is Status.DOWN else health.failures,
    )


def _registry_check(seen: Seen, memory: Memory) -> tuple[Finding | None, Memory]:
    """Mark a node down while it fails a health check of the registry, such as Consul's, even if it passes its
    probes."""
    if not seen.node.failing:
        return None, memory
    return down("registry check", seen.node.failing), memory


def _wrong_data(seen: Seen, memory: Memory) -> tuple[Finding | None, Memory]:
    """Mark a node down if comparisons with other nodes show that its data is wrong. If no majority shows which side is
    right, the node is only degraded."""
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
"""The stateful health rules. Each returns its finding (`down(RULE, TEXT)`, `degraded(RULE, TEXT)` or None) and its new
state."""

_CONCERNED: Mapping[Rule, Callable[[ReconcileFacts], Iterable[str]]] = {
    _registry_check: lambda facts: (node.id for node in facts.index.failing),
    _wrong_data: lambda facts: (
        name for view in facts.health.pools.values() for name in view.consensus.mismatches
    ),
}
"""For each stateful rule, a function that lists the ids of the only nodes that the rule can affect. A rule without an
entry gets every node."""
