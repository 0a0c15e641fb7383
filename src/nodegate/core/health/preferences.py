"""Decides when a trusted node loses the preference (`prefer_trusted`) for a class of calls, and regains it. Pure.

If a trusted node fails or delays a call, HAProxy passes it on to another node. Withdrawing the preference spares
clients that detour, and relieves an overloaded node.

The daemon cannot probe with a payment, so this outlier detection uses clients' calls instead. A failure counts if
another node, the *witness*, has then served the call. The loss lasts as long as an ejection would. As in the detection
of slow nodes, several clients must be affected for a few seconds. One served call clears the suspicion, so bad requests
cannot take the preference from a node that serves other clients.

A node that fails only some calls thus keeps the preference. That would harm the calls that cannot be repeated, so these
avoid the node while it is *strained*.

A node is also strained while several clients' calls are overdue and it serves none. HAProxy then moves overdue calls at
once. Overdue calls alone never cause a loss, because every node may be that slow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.common.model import Instant
from nodegate.common.model.call_stats import RetryReason
from nodegate.common.model.preferences import (
    FailedCall,
    LostPreference,
    OverdueCall,
    PreferredOutcome,
    ServedCalls,
    Strain,
)
from nodegate.common.model.trust import Trust
from nodegate.core.health.outliers import (
    BASE_EJECTION,
    DECAY_SECONDS,
    FORGET_AFTER,
    MAX_EJECTION,
    Ejection,
    after_test,
)
from nodegate.core.planner.latency import CONFIRM_AFTER, MIN_CLIENTS, PROBES

_SYMPTOMS = {
    RetryReason.FAILED: "get no response in time",
    RetryReason.BROKEN: "get incomplete responses",
    RetryReason.INTERNAL: "get internal errors",
    RetryReason.MISSING: "fail for missing data",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Streak:
    """The calls of one class that have failed or been overdue at a node since it last served one."""

    first_at: Instant
    last_at: Instant
    clients: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Failures(Streak):
    """A streak of failed calls."""

    reason: RetryReason
    """The reason why the latest call failed."""
    witnesses: frozenset[str | None] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Stall(Streak):
    """A streak of overdue calls."""

    is_confirmed: bool = False
    """Whether it has affected enough clients, and has lasted long enough, to strain the node."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """The recent failures, overdue calls and loss of preference of one trusted node, for one class of calls."""

    pool: str
    failures: Failures | None = None
    stall: Stall | None = None
    loss: Ejection | None = None
    served: int = 0
    """The calls that the node has served since its loss began or was last extended."""
    affected: Mapping[str, tuple[Instant, str]] = field(default_factory=dict)
    """For each affected client, the time of its last failed call and the node that then served it. Entries expire, but
    served calls do not clear them."""


Standings = Mapping[tuple[str, str], Standing]
"""The standings by node id and class of calls. A node without recent failures has no entry."""


def update_standings(
    before: Standings, outcomes: Iterable[PreferredOutcome], pools: Mapping[str, Trust], now: Instant
) -> Standings:
    """Return the standings after the `outcomes` that HAProxy has counted since the last update."""
    by_subject: defaultdict[tuple[str, str], list[PreferredOutcome]] = defaultdict(list)
    for outcome in outcomes:
        by_subject[outcome.node_id, outcome.call_class].append(outcome)
    if not before and not by_subject:
        return before
    pool_of = {node_id: pool for pool, trust in pools.items() for node_id in trust.trusted}
    standings = {}
    for subject in sorted(before.keys() | by_subject.keys()):
        if (pool := pool_of.get(subject[0])) is None:
            continue
        standing = replace(before.get(subject) or Standing(pool=pool), pool=pool)
        standing = _with_affected(standing, by_subject[subject], now)
        standing = replace(standing, stall=_stall_after(standing.stall, by_subject[subject], now))
        standing = _judged(_with_outcomes(standing, by_subject[subject], now), pools[pool], now)
        if standing.failures or standing.stall or standing.loss or standing.affected:
            standings[subject] = standing
    return standings


def losses_of(standings: Standings) -> tuple[LostPreference, ...]:
    """List the current losses of the preference, and those that have ended recently."""
    return tuple(
        LostPreference(
            node_id=node_id,
            pool=standing.pool,
            call_class=call_class,
            reason=loss.reason,
            since=loss.since,
            trial_at=loss.until,
            expires_at=_expiry(loss),
            regained_at=loss.returned_at,
        )
        for (node_id, call_class), standing in standings.items()
        if (loss := standing.loss)
    )


def strains_of(standings: Standings, pools: Mapping[str, Trust]) -> Iterator[Strain]:
    """Yield the nodes that have just failed or stalled several clients' calls, or have only just regained the
    preference."""
    for (node_id, call_class), standing in standings.items():
        ends = []
        affected = sorted(standing.affected.values())
        witnesses = [witness for _, witness in affected]
        if len(affected) >= MIN_CLIENTS and _are_enough(witnesses, pools.get(standing.pool, Trust())):
            ends.append(affected[-MIN_CLIENTS][0] + BASE_EJECTION)
        if standing.stall and standing.stall.is_confirmed:
            ends.append(standing.stall.last_at + BASE_EJECTION)
        if standing.loss and standing.loss.returned_at is not None:
            ends.append(standing.loss.returned_at + standing.loss.duration)
        if ends:
            yield Strain(node_id=node_id, pool=standing.pool, call_class=call_class, until=Instant(max(ends)))


def _with_affected(standing: Standing, outcomes: Sequence[PreferredOutcome], now: Instant) -> Standing:
    affected = {client: last for client, last in standing.affected.items() if now - last[0] < BASE_EJECTION}
    for each in outcomes:
        if isinstance(each, FailedCall) and each.witness is not None:
            affected[each.client] = (now, each.witness)
    return replace(standing, affected=affected)


def _stall_after(stall: Stall | None, outcomes: Sequence[PreferredOutcome], now: Instant) -> Stall | None:
    if any(isinstance(each, ServedCalls) for each in outcomes):
        return None
    if stall and now - stall.last_at >= BASE_EJECTION:
        stall = None
    if clients := {each.client for each in outcomes if isinstance(each, OverdueCall)}:
        earlier = stall or Stall(first_at=now, last_at=now)
        stall = replace(earlier, last_at=now, clients=earlier.clients | clients)
    if stall and len(stall.clients) >= MIN_CLIENTS and now - stall.first_at >= CONFIRM_AFTER:
        return replace(stall, is_confirmed=True)
    return stall


def _with_outcomes(standing: Standing, outcomes: Sequence[PreferredOutcome], now: Instant) -> Standing:
    if served := sum(each.count for each in outcomes if isinstance(each, ServedCalls)):
        return replace(standing, failures=None, served=standing.served + served)
    failures = standing.failures
    if failures and now - failures.last_at > DECAY_SECONDS:
        failures = None
    if failed := [each for each in outcomes if isinstance(each, FailedCall)]:
        earlier = failures or Failures(first_at=now, last_at=now, reason=failed[-1].reason)
        failures = replace(
            earlier,
            last_at=now,
            reason=failed[-1].reason,
            clients=earlier.clients | {each.client for each in failed},
            witnesses=earlier.witnesses | {each.witness for each in failed},
        )
    return replace(standing, failures=failures)


def _judged(standing: Standing, trust: Trust, now: Instant) -> Standing:
    """Start, extend, end or forget the node's loss of the preference."""
    loss = standing.loss
    failures = standing.failures
    if failures and _have_lasted(failures, loss) and _are_confirmed(failures, trust):
        reason = _SYMPTOMS.get(failures.reason, "are refused")
        return replace(standing, loss=after_test(loss, (), reason, now), served=0)
    if loss is None:
        return standing
    if loss.returned_at is not None:
        return replace(standing, loss=None) if now - loss.returned_at >= FORGET_AFTER else standing
    has_recovered = standing.served >= PROBES and now >= loss.until
    if has_recovered or now >= _expiry(loss):
        return replace(standing, failures=None, loss=after_test(loss, (), "", now))
    return standing


def _have_lasted(failures: Failures, loss: Ejection | None) -> bool:
    """Whether the failures span at least `CONFIRM_AFTER`. After a loss, only the time since the node's trial period
    began counts."""
    since = max(failures.first_at, loss.until) if loss else failures.first_at
    return failures.last_at - since >= CONFIRM_AFTER


def _are_confirmed(failures: Failures, trust: Trust) -> bool:
    """Whether enough clients are affected, and other nodes (witnesses) have shown the calls to be valid by serving
    them. Calls that cannot be repeated never have a witness, and need none."""
    if len(failures.clients) < MIN_CLIENTS:
        return False
    witnesses = [name for name in failures.witnesses if name is not None]
    return not witnesses or _are_enough(witnesses, trust)


def _are_enough(witnesses: Sequence[str], trust: Trust) -> bool:
    """Whether these nodes, which served the failed calls, prove that the calls were valid.

    A third party could pretend to serve a bad request, so a single one suffices only if the pool has too few owners to
    confirm anything.
    """
    return trust.confirms(witnesses) or not trust.confirms(trust.owners)


def _expiry(loss: Ejection) -> Instant:
    """The time at which a loss of the preference ends even if the node gets too few calls to prove its recovery."""
    return Instant(loss.until + MAX_EJECTION)
