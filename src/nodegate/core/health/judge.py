"""judge(): derives every node's status from the observations of all nodes.

Status follows findings with patience, counted in observations (never in passes, which come more often):

| status is        | changes to        | after                                                      |
|------------------|-------------------|------------------------------------------------------------|
| never compared   | what it shows     | one observation                                            |
| up               | down              | `fall` consecutive observations that ask for down          |
| up               | degraded          | `fall` consecutive ones that ask for degraded or worse     |
| degraded         | down              | `fall` consecutive ones that ask for down                  |
| degraded         | up                | `rise` consecutive passes                                  |
| down             | up or degraded    | `rise` consecutive ones that do not ask for down           |
| unknown by age   | up or degraded    | one                                                        |
| unknown by age   | down              | `fall`, counted on from before                             |
| any              | down              | one on the wrong chain, or of a node that hangs            |
| any              | what it shows     | the pool gets a chain, or another one                      |
| any              | unknown           | no observation for `max_age` seconds (down: twice that)    |

A node that is down after a single first failure has `0 < failures < fall`. So routing knows that a server which is still
running from before a restart of nodegate must not be removed yet.

A new node's first observation counts at once, and so does the first one that can be compared with the pool's quorum.
Otherwise a node with a false height would gain from being probed first.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from nodegate.common.model import (
    Failure,
    Instant,
    Judgement,
    Observation,
    PoolView,
    Reading,
    Seconds,
    Status,
    Verdict,
    by_pool,
)
from nodegate.common.settings import HealthSettings
from nodegate.core.facts import PassFacts
from nodegate.core.health.chain import reported_chain
from nodegate.core.health.formats import plain, short
from nodegate.core.health.pool import pool_findings, stands_with_the_pool
from nodegate.core.health.quorum import Quorum, quorum_of, sample_of
from nodegate.core.health.rules import CHAIN, SYNCING, Finding, assess, down

LONG_DEAD = 2
"""A down node's observation counts this many times longer: the prober asks the long dead less often, and
being asked less often must not turn what is known to be down into unknown."""


def judge(facts: PassFacts) -> PassFacts:
    """`facts` with verdicts on all nodes of the inventory, and the pools' views, in place of those of the last pass.

    The same observations judged again change nothing but what grew too old.
    """
    before, observations = facts.judgement.verdicts, facts.observations
    verdicts: dict[str, Verdict] = {}
    views: dict[str, PoolView] = {}
    for pool, nodes in by_pool(facts.inventory.nodes).items():
        quorum = quorum_of(pool, nodes, facts)
        context = _PoolContext(quorum, facts.now, facts.settings.health, facts.ages)
        views[pool] = quorum.view
        has_new_chain = facts.judgement.pools.get(pool, quorum.view).chain != quorum.view.chain
        for node in nodes:
            old = before.get(node.id)
            if has_new_chain and old is not None and old.chain is not None:
                # Judged like a new node, without waiting for its next probe.
                old = Verdict(node_id=node.id, status=Status.UNKNOWN, since=facts.now, chain=old.chain)
            verdicts[node.id] = _verdict(node.id, observations.get(node.id), old, context)
    return replace(facts, judgement=Judgement(verdicts=verdicts, pools=views))


@dataclass(frozen=True, slots=True)
class _PoolContext:
    """The quorum and the settings by which all nodes of one pool are judged."""

    quorum: Quorum
    now: Instant
    settings: HealthSettings
    ages: Mapping[str, Seconds]


class _Count(NamedTuple):
    status: Status
    streak: int
    failures: int


def _verdict(
    node_id: str, observation: Observation | None, old: Verdict | None, context: _PoolContext
) -> Verdict:
    if observation is None:
        if old is not None and old.observed_at is None:
            return old
        return Verdict(
            node_id=node_id, status=Status.UNKNOWN, since=context.now, reasons=("no probe has ended yet",)
        )
    chain = reported_chain(observation, old)
    if chain is not None and context.quorum.chain.pending:
        return _waiting(node_id, chain, old, context)
    first = _is_first(old, observation, context.quorum)
    if old is not None and old.observed_at is not None and observation.at <= old.observed_at and not first:
        return _aged(old, context)
    outcome = observation.outcome
    if isinstance(outcome, Failure):
        verdict = _failed(old, observation, outcome, context, first=first)
    else:
        verdict = _read(old, observation, outcome, context, first=first)
    return _aged(verdict, context)


def _waiting(node_id: str, chain: str, old: Verdict | None, context: _PoolContext) -> Verdict:
    """The verdict while the pool's chain is still open: a node that serves goes on, and no other one begins."""
    if old is not None and old.chain == chain:
        return old
    reasons = ("waits for the first probes of the pool's other nodes, which decide the pool's chain",)
    return Verdict(node_id=node_id, status=Status.UNKNOWN, since=context.now, reasons=reasons, chain=chain)


def _is_first(old: Verdict | None, observation: Observation, quorum: Quorum) -> bool:
    """Whether this observation counts at once: the very first, or the first that can be compared of a node
    which passed before there was a quorum."""
    if old is None or old.observed_at is None:
        return True
    if old.failures or old.lag is not None or old.height is None or quorum.view.height is None:
        return False
    return old.status.is_healthy and isinstance(observation.outcome, Reading)


def _failed(
    old: Verdict | None, observation: Observation, failure: Failure, context: _PoolContext, *, first: bool
) -> Verdict:
    """The verdict after a probe without a reading; what the last reading said is kept."""
    findings = [down(str(failure.kind), plain(failure.text) or str(failure.kind))]
    # Silence does not clear a node of another chain: panic would let it serve as soon as it is back.
    if (wrong_chain := context.quorum.chain.objection(reported_chain(observation, old))) is not None:
        findings.append(wrong_chain)
    immediate = observation.hangs or wrong_chain is not None
    count = _counted(old, Status.DOWN, context.settings, first=first, immediate=immediate)
    return replace(
        old or Verdict(node_id=observation.node_id, status=count.status, since=observation.at),
        status=count.status,
        since=_since(old, count.status, observation.at),
        reasons=_reasons(count, Status.DOWN, findings, context.settings),
        latency=None,
        observed_at=observation.at,
        streak=count.streak,
        failures=count.failures,
        rules=tuple(finding.rule for finding in findings),
    )


def _read(
    old: Verdict | None, observation: Observation, reading: Reading, context: _PoolContext, *, first: bool
) -> Verdict:
    at, quorum = observation.at, context.quorum
    reached, leader = quorum.view.height, quorum.leader
    if reached is not None and leader is not None:
        reached = max(reached, leader.height)
    findings: Sequence[Finding] = assess(reading, quorum.criteria, now=at, latency=observation.latency)
    sample = sample_of(observation, old)
    height = None if sample is None else sample.height
    if reading.syncing and sample is not None and stands_with_the_pool(sample, quorum):
        findings = [finding for finding in findings if finding.rule != SYNCING]
    chain = reported_chain(observation, old)
    if (wrong_chain := quorum.chain.objection(chain)) is not None:
        findings = [wrong_chain, *(finding for finding in findings if finding.rule != CHAIN)]
    elif of_pool := pool_findings(sample, quorum):
        findings = sorted((*of_pool, *findings), key=lambda finding: finding.severity is not Status.DOWN)
    target = Status.DEGRADED if findings else Status.UP
    if any(finding.severity is Status.DOWN for finding in findings):
        target = Status.DOWN
    # The address that was asked when the node last was fit to serve.
    address = observation.address if target is not Status.DOWN else None
    immediate = any(finding.rule == CHAIN for finding in findings)
    count = _counted(old, target, context.settings, first=first, immediate=immediate)
    return Verdict(
        node_id=observation.node_id,
        status=count.status,
        since=_since(old, count.status, at),
        reasons=_reasons(count, target, findings, context.settings),
        height=height,
        lag=None if height is None or reached is None else max(0, reached - height),
        latency=observation.latency,
        address=address or (old.address if old else None),
        version=None if reading.version is None else short(reading.version),
        peers=reading.peers,
        observed_at=at,
        streak=count.streak,
        height_at=None if sample is None else sample.since,
        failures=count.failures,
        rules=tuple(dict.fromkeys(finding.rule for finding in findings)),
        chain=chain,
    )


def resumed(judgement: Judgement, standing: Mapping[str, tuple[Status, Instant]]) -> Judgement:
    """`judgement` with the times of an earlier run: a node that still has the status of then has had it since. `standing` is that
    status, and since when, by node id."""
    verdicts = dict(judgement.verdicts)
    for name, (status, since) in standing.items():
        verdict = verdicts.get(name)
        if verdict is not None and verdict.status is status and since < verdict.since:
            verdicts[name] = replace(verdict, since=since)
    return replace(judgement, verdicts=verdicts)


def _since(old: Verdict | None, status: Status, at: Instant) -> Instant:
    return old.since if old is not None and old.status is status else at


def _counted(
    old: Verdict | None, target: Status, settings: HealthSettings, *, first: bool, immediate: bool
) -> _Count:
    """Status, streak and failures after one more observation that asks for `target` (see the table above)."""
    failures = (old.failures if old else 0) + 1 if target is Status.DOWN else 0
    if failures and (immediate or (old is not None and _proves_down(old, first=first))):
        return _Count(Status.DOWN, 0, max(failures, settings.fall))
    if old is None or first:
        return _Count(target, 0, failures)
    if failures >= settings.fall:
        return _Count(Status.DOWN, 0, failures)
    if old.status is Status.UNKNOWN:
        return _Count(Status.UNKNOWN if failures else target, failures, failures)
    if target is old.status:
        return _Count(target, 0, failures)
    return _contradicted(old, target, failures, settings)


def _proves_down(old: Verdict, *, first: bool) -> bool:
    """Whether one failure says as much as `fall`: of a node that is down and relapses on its way back, and of
    one that is compared with the quorum for the first time."""
    relapse = old.status is Status.DOWN and old.failures == 0
    return relapse or (first and old.observed_at is not None)


def _contradicted(old: Verdict, target: Status, failures: int, settings: HealthSettings) -> _Count:
    """After an observation that speaks against the status, while too few failed in a row for down."""
    if old.status is Status.UP:
        streak = old.streak + 1
        if streak >= settings.fall:
            return _Count(Status.DEGRADED, 0, failures)
        return _Count(Status.UP, streak, failures)
    if target is Status.DOWN:
        return _Count(old.status, failures, failures)
    streak = 1 if old.failures else old.streak + 1
    return _Count(target, 0, 0) if streak >= settings.rise else _Count(old.status, streak, 0)


def _reasons(
    count: _Count, target: Status, findings: Sequence[Finding], settings: HealthSettings
) -> tuple[str, ...]:
    """The findings in words; what has not changed the status yet says how far it is from doing so."""
    if target is count.status is Status.UP:
        return ()
    texts = tuple(finding.text for finding in findings)
    if target is count.status:
        return texts
    if target is Status.DOWN:
        return (f"{count.failures} of {settings.fall} failures: {texts[0]}", *texts[1:])
    if count.status is Status.UP:
        return (f"{count.streak} of {settings.fall} times: {texts[0]}", *texts[1:])
    return (f"answers better: {count.streak} of {settings.rise} good answers in a row", *texts)


def _aged(verdict: Verdict, context: _PoolContext) -> Verdict:
    """`verdict`, or unknown when its observation is too old. What it knew is kept."""
    if verdict.status is Status.UNKNOWN or verdict.observed_at is None:
        return verdict
    max_age = context.ages.get(verdict.node_id, context.settings.max_age)
    limit = max_age * (LONG_DEAD if verdict.status is Status.DOWN else 1)
    if context.now - verdict.observed_at <= limit:
        return verdict
    return replace(
        verdict,
        status=Status.UNKNOWN,
        since=Instant(verdict.observed_at + limit),
        reasons=(f"the last probe ended more than {limit:g} s ago",),
        latency=None,
        streak=0,
        rules=(),
    )
