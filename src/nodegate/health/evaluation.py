"""Status transitions: derives every node's status from the observations of all nodes.

Status follows the findings with hysteresis, counted in observations (not in reconciliations, which are more frequent):

| status is        | changes to        | after                                                      |
|------------------|-------------------|------------------------------------------------------------|
| never compared   | what is observed  | one observation                                            |
| up               | down              | `fall` consecutive observations that indicate down         |
| up               | degraded          | `fall` consecutive ones that indicate degraded or worse    |
| degraded         | down              | `fall` consecutive ones that indicate down                 |
| degraded         | up                | `rise` consecutive ones without findings                   |
| down             | up or degraded    | `rise` consecutive ones that do not indicate down          |
| unknown by age   | up or degraded    | one                                                        |
| unknown by age   | down              | `fall`, continuing the earlier count                       |
| any              | down              | one on the wrong chain, or of a node that hangs            |
| any              | what is observed  | the pool's chain is set or changes                         |
| any              | unknown           | no observation for `max_age` seconds (down: twice that)    |

A node that is down because its very first probe failed has `0 < failures < fall`. The planner then keeps a server that
is still running from before a restart of nodegate.

A new node's first observation counts immediately, and so does the first one that can be compared with the pool's
quorum. Otherwise a node with a false height would benefit from being probed first.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from nodegate.health.chain import reported_chain
from nodegate.health.facts import ReconcileFacts
from nodegate.health.formats import plain, short
from nodegate.health.host_clock import common_age, keeps_pace, with_clock_hint
from nodegate.health.pool import is_level_with_pool, missed_block, pool_findings
from nodegate.health.quorum import Quorum, quorum_of
from nodegate.health.rules import (
    CHAIN,
    EXPECTED,
    FRESH_HEAD_AGE,
    SYNCING,
    Finding,
    assess,
    down,
    format_reasons,
)
from nodegate.health.samples import sample_of
from nodegate.health.slots import Network, network_of, without_network_faults
from nodegate.model import (
    Failure,
    FleetHealth,
    Instant,
    NodeHealth,
    Observation,
    PoolView,
    Reading,
    Seconds,
    Status,
)
from nodegate.model.health import HEAD_AGE
from nodegate.settings.sections import HealthSettings

DOWN_MAX_AGE_FACTOR = 2
"""The multiple of `max_age` after which a down node's last probe result expires. Probes of down nodes back off, and the
longer pauses must not change their status to unknown."""


def evaluate_health(facts: ReconcileFacts) -> ReconcileFacts:
    """Recompute each node's health, and each pool's height and block time, from the latest probe results.

    A repeated call with the same probe results changes nothing, except that old results expire.
    """
    before = facts.health.nodes
    observations = facts.observations
    health_by_node: dict[str, NodeHealth] = {}
    views: dict[str, PoolView] = {}
    for pool, nodes in facts.index.pools.items():
        quorum = quorum_of(pool, nodes, facts)
        context = _PoolContext(
            quorum,
            facts.now,
            facts.settings.health,
            facts.ages,
            network_of(quorum, observations),
            facts.clock_error,
            common_age(quorum.votes.values()),
        )
        views[pool] = quorum.view
        has_new_chain = facts.health.pools.get(pool, quorum.view).chain != quorum.view.chain
        for node in nodes:
            old = before.get(node.id)
            if has_new_chain and old is not None and old.chain is not None:
                # The pool's chain has changed, so the node's previous status is discarded. Its last probe result is
                # then evaluated against the new chain at once, without hysteresis.
                old = NodeHealth(node_id=node.id, status=Status.UNKNOWN, since=facts.now, chain=old.chain)
            health_by_node[node.id] = _evaluate_node(node.id, observations.get(node.id), old, context)
    return replace(facts, health=FleetHealth(nodes=health_by_node, pools=views))


@dataclass(frozen=True, slots=True)
class _PoolContext:
    """The pool-wide values against which each node's health is evaluated, such as the majority's height and the health
    settings."""

    quorum: Quorum
    now: Instant
    settings: HealthSettings
    ages: Mapping[str, Seconds]
    """Seconds after which a probe result expires, by node id, for nodes that are probed less often than usual."""
    network: Network | None
    clock_error: float
    """Seconds by which the daemon's clock is ahead of the system's time."""
    common_age: float | None
    """The age in seconds of the voters' latest blocks on arrival; None unless it is about the same for all."""


class _Hysteresis(NamedTuple):
    """A node's status, with the counters that delay its next change."""

    status: Status
    streak: int
    """The number of consecutive probes that have contradicted the current status."""
    failures: int
    """The number of consecutive probes that have indicated down. The node is marked down when it reaches the setting
    `fall`. A conclusive failure, such as a wrong chain, sets it to `fall` at once."""


def _evaluate_node(
    node_id: str, observation: Observation | None, old: NodeHealth | None, context: _PoolContext
) -> NodeHealth:
    if observation is None:
        if old is not None and old.observed_at is None:
            return old
        return NodeHealth(
            node_id=node_id, status=Status.UNKNOWN, since=context.now, reasons=("not probed yet",)
        )
    if context.quorum.chain.pending and (chain := reported_chain(observation, old)) is not None:
        return _while_electing(node_id, chain, old, context)
    first = _is_first(old, observation, context.quorum)
    if old is not None and old.observed_at is not None and observation.at <= old.observed_at and not first:
        return _expire(old, context)
    outcome = observation.outcome
    if isinstance(outcome, Failure):
        health = _after_failure(old, observation, outcome, context, first=first)
    else:
        health = _after_reading(old, observation, outcome, context, first=first)
    return _expire(health, context)


def _while_electing(node_id: str, chain: str, old: NodeHealth | None, context: _PoolContext) -> NodeHealth:
    """Return a node's health while its pool's nodes are still voting on the pool's chain. A node that reports the same
    chain as before keeps its status. Any other becomes unknown, so that it does not start serving on a wrong chain."""
    if old is not None and old.chain == chain:
        return old
    reasons = ("waiting for the first probes of the other nodes to elect the pool's chain",)
    return NodeHealth(node_id=node_id, status=Status.UNKNOWN, since=context.now, reasons=reasons, chain=chain)


def _is_first(old: NodeHealth | None, observation: Observation, quorum: Quorum) -> bool:
    """Whether a probe result sets the node's status at once, without hysteresis.

    This is true for a node's very first result. It is also true when a healthy node can be compared with its pool's
    height for the first time, so that a node with a false height gains nothing from being probed before the others.
    """
    if old is None or old.observed_at is None:
        return True
    if old.failures or old.lag is not None or old.height is None or quorum.view.height is None:
        return False
    return old.status.is_healthy and observation.reading is not None


def _after_failure(
    old: NodeHealth | None, observation: Observation, failure: Failure, context: _PoolContext, *, first: bool
) -> NodeHealth:
    """Return a node's health after a failed probe, keeping the height and other values of its last successful one."""
    findings = [down(str(failure.kind), plain(failure.text) or str(failure.kind))]
    # A node stays marked as on the wrong chain while its probes fail. Otherwise safety checks, which keep such nodes,
    # would send it requests as soon as it is back.
    chain = reported_chain(observation, old)
    if (wrong_chain := context.quorum.chain.mismatch(chain, context.quorum.criteria.chain_names)) is not None:
        findings.append(wrong_chain)
    immediate = observation.hangs or wrong_chain is not None
    count = _count(old, Status.DOWN, context.settings, first=first, immediate=immediate)
    return replace(
        old or NodeHealth(node_id=observation.node_id, status=count.status, since=observation.at),
        status=count.status,
        since=_since(old, count.status, observation.at),
        reasons=_reasons(count, Status.DOWN, findings, context.settings),
        latency=None,
        observed_at=observation.at,
        streak=count.streak,
        failures=count.failures,
        rules=tuple(finding.rule for finding in findings),
        is_unfit=wrong_chain is not None or (old is not None and old.is_unfit),
    )


def _after_reading(
    old: NodeHealth | None, observation: Observation, reading: Reading, context: _PoolContext, *, first: bool
) -> NodeHealth:
    at = observation.at
    quorum = context.quorum
    pool_height = quorum.view.height
    leader = quorum.leader
    if pool_height is not None and leader is not None:
        pool_height = max(pool_height, leader.height)
    is_advancing = old is not None and old.height is not None and (reading.height or 0) > old.height
    findings: Sequence[Finding] = assess(
        reading,
        quorum.criteria,
        now=Instant(at - context.clock_error),
        latency=observation.latency,
        is_advancing=is_advancing,
    )
    if context.network is not None:
        findings = without_network_faults(findings, reading, context.network, quorum.criteria.max_lag)
    sample = sample_of(observation, old, context.clock_error)
    height = height_at = lag = None
    if sample is not None:
        height = sample.height
        height_at = sample.since
        if pool_height is not None:
            lag = max(0, pool_height - height)
    may_override_flag = reading.syncing and quorum.criteria.may_serve_while_syncing
    if may_override_flag and sample is not None and is_level_with_pool(sample, quorum):
        findings = [finding for finding in findings if finding.rule != SYNCING]
    chain = reported_chain(observation, old)
    from_pool: Sequence[Finding] = ()
    if (wrong_chain := quorum.chain.mismatch(chain, quorum.criteria.chain_names)) is not None:
        findings = [wrong_chain, *(finding for finding in findings if finding.rule != CHAIN)]
    elif from_pool := pool_findings(sample, quorum, old):
        findings = sorted((*from_pool, *findings), key=lambda finding: finding.severity is not Status.DOWN)
    if is_following := keeps_pace(old, reading, at):
        findings = with_clock_hint(findings, context.common_age)
    target = _indicated_status(findings)
    catches_up = any(each.rule == HEAD_AGE for each in findings) and _is_moving(old, reading, at)
    # An old block is no fault if the chain has halted, or if several nodes show that this host's clock is wrong. It
    # takes two probes to know.
    has_wrong_clock = is_following and context.common_age is not None and len(quorum.votes) > 1
    may_be_current = old is not None and old.height is not None and (has_wrong_clock or not catches_up)
    # Without heights, an unexpected response is all that a failed probe can look like.
    excused = HEAD_AGE if may_be_current else EXPECTED if reading.height is None else None
    is_unfit = target is Status.DOWN and not _has_only(excused, findings)
    # A node's recorded address changes only when a probe at the new address finds the node fit to serve.
    address = old.address if old else None
    if observation.address and (target is not Status.DOWN or (excused == HEAD_AGE and not is_unfit)):
        address = observation.address
    immediate = any(finding.rule == CHAIN for finding in findings)
    count = _count(old, target, context.settings, first=first, immediate=immediate)
    return NodeHealth(
        node_id=observation.node_id,
        status=count.status,
        since=_since(old, count.status, at),
        reasons=_reasons(count, target, findings, context.settings),
        height=height,
        lag=lag,
        latency=observation.latency,
        address=address,
        version=None if reading.version is None else short(reading.version),
        peers=reading.peers,
        observed_at=at,
        streak=count.streak,
        height_at=height_at,
        failures=count.failures,
        rules=tuple(dict.fromkeys(finding.rule for finding in findings)),
        chain=chain,
        head_time=reading.head_time,
        keeps_pace=is_following,
        catches_up=catches_up,
        missed=missed_block(sample, from_pool, quorum, old),
        is_unfit=is_unfit,
    )


def _is_moving(old: NodeHealth | None, reading: Reading, at: Instant) -> bool:
    """Whether a node whose latest block is too old has added such a block lately."""
    if old is None or old.height_at is None:
        return False
    return reading.height != old.height or (old.catches_up and at - old.height_at <= FRESH_HEAD_AGE)


def _has_only(rule: str | None, findings: Sequence[Finding]) -> bool:
    """Whether a node is down only for this rule, and is not behind its pool."""
    return all(each.rule == rule for each in findings if each.severity is Status.DOWN or each.lag)


def _indicated_status(findings: Sequence[Finding]) -> Status:
    """The status that one probe's findings indicate, before hysteresis."""
    if any(finding.severity is Status.DOWN for finding in findings):
        return Status.DOWN
    if findings:
        return Status.DEGRADED
    return Status.UP


def restore_since(fleet_health: FleetHealth, saved: Mapping[str, tuple[Status, Instant]]) -> FleetHealth:
    """Restore the time of each node's last status change after a restart of the daemon, if its status is still the
    same.

    - `saved`: each node's status before the restart and the time when it began, by node id.
    """
    health_by_node = dict(fleet_health.nodes)
    for name, (status, since) in saved.items():
        health = health_by_node.get(name)
        if health is not None and health.status is status and since < health.since:
            health_by_node[name] = replace(health, since=since)
    return replace(fleet_health, nodes=health_by_node)


def with_latest_since(facts: ReconcileFacts, before: Mapping[str, NodeHealth]) -> ReconcileFacts:
    """Keep the time of each node's last status change (`since`) from moving backwards.

    When an ejection ends, for example, the status from probes applies again. Its time would claim that the node has
    been up since before the ejection.

    - `before`: the nodes' health in the previous reconciliation.
    """
    changed = {}
    for name, health in facts.health.nodes.items():
        last = before.get(name)
        # The time of the last status change may move backwards if the status was unknown, because `restore_since`
        # restores the time from before a restart of the daemon.
        if last is not None and health.since < last.since and last.status is not Status.UNKNOWN:
            since = last.since if last.status is health.status else facts.now
            changed[name] = replace(health, since=since)
    return facts.with_health(changed)


def _since(old: NodeHealth | None, status: Status, at: Instant) -> Instant:
    if old is not None and old.status is status:
        return old.since
    return at


def _count(
    old: NodeHealth | None, target: Status, settings: HealthSettings, *, first: bool, immediate: bool
) -> _Hysteresis:
    """Apply one probe result to a node's status and counters. The module's docstring lists the transitions.

    - `target`: the status that the probe indicates.
    - `first`: whether the result applies without hysteresis, as a new node's first one does.
    - `immediate`: whether a single failure is enough to mark the node down.
    """
    failures = 0
    if target is Status.DOWN:
        failures = old.failures + 1 if old else 1
    if failures and (immediate or (old is not None and _proves_down(old, first=first))):
        return _Hysteresis(Status.DOWN, 0, max(failures, settings.fall))
    if old is None or first:
        return _Hysteresis(target, 0, failures)
    if failures >= settings.fall:
        return _Hysteresis(Status.DOWN, 0, failures)
    if old.status is Status.UNKNOWN:
        return _Hysteresis(Status.UNKNOWN if failures else target, failures, failures)
    if target is old.status:
        return _Hysteresis(target, 0, failures)
    return _contradicted(old, target, failures, settings)


def _proves_down(old: NodeHealth, *, first: bool) -> bool:
    """Whether one failed probe is enough to mark the node down, instead of the usual `fall` in a row.

    One is enough for a down node that had begun to pass probes again. It is also enough when a node's height is
    compared with its pool's for the first time.
    """
    relapse = old.status is Status.DOWN and old.failures == 0
    return relapse or (first and old.observed_at is not None)


def _contradicted(old: NodeHealth, target: Status, failures: int, settings: HealthSettings) -> _Hysteresis:
    """Count a probe result that contradicts the node's status, and change the status after `rise` or `fall` such
    results in a row. This never marks a node down, because the caller has already checked for that."""
    if old.status is Status.UP:
        streak = old.streak + 1
        if streak >= settings.fall:
            return _Hysteresis(Status.DEGRADED, 0, failures)
        return _Hysteresis(Status.UP, streak, failures)
    if target is Status.DOWN:
        return _Hysteresis(old.status, failures, failures)
    streak = 1 if old.failures else old.streak + 1
    if streak >= settings.rise:
        return _Hysteresis(target, 0, 0)
    return _Hysteresis(old.status, streak, 0)


def _reasons(
    count: _Hysteresis, target: Status, findings: Sequence[Finding], settings: HealthSettings
) -> tuple[str, ...]:
    if target is count.status is Status.UP:
        return ()
    reasons = format_reasons(findings)
    if target is count.status:
        return reasons
    if target is Status.DOWN:
        return (f"{count.failures} of {settings.fall} failures: {reasons[0]}", *reasons[1:])
    if count.status is Status.UP:
        return (f"{count.streak} of {settings.fall} times: {reasons[0]}", *reasons[1:])
    return (f"recovering: {count.streak} of {settings.rise} good probes", *reasons)


def _expire(health: NodeHealth, context: _PoolContext) -> NodeHealth:
    """Change a node's status to unknown if its last probe result is too old. Its last known height, version and peer
    count are kept."""
    limit: float = context.ages.get(health.node_id, context.settings.max_age)
    if health.observed_at is None or context.now - health.observed_at <= limit:
        return health
    if health.status is Status.UNKNOWN:
        return health
    if health.status is Status.DOWN:
        limit *= DOWN_MAX_AGE_FACTOR
    if context.now - health.observed_at <= limit:
        return health
    return replace(
        health,
        status=Status.UNKNOWN,
        since=Instant(health.observed_at + limit),
        reasons=(f"not probed for over {limit:g} s",),
        latency=None,
        streak=0,
        rules=(),
    )
