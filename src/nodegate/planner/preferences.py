"""Decides when a trusted node stops getting `prefer_trusted` calls of one class first, and when it gets them again.
This is called losing and regaining the *preference*. Pure.

If a trusted node fails or delays such a call, the relay passes the call on to another node. Withdrawing the preference
spares clients that detour, and relieves an overloaded node.

The daemon cannot test a node by sending a payment, so this outlier detection uses clients' calls instead. A failure
counts if another node, the *witness*, has then served the call. As in the detection of slow nodes, several clients must
be affected for a few seconds. The node then loses the preference for as long as an outlier ejection would last. One
served call clears the recorded failures, so bad requests cannot take the preference from a node that serves other
clients.

A node that fails only some calls thus keeps the preference, which would harm the calls that cannot be repeated. Such a
node is therefore marked as *strained*, and these calls avoid it.

A node is also strained while several clients' calls are *overdue* (have waited unusually long) and it serves none.
The relay then sends overdue calls to another node at once. Overdue calls alone never take the preference away, because
every node may be that slow.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.health.outliers import (
    BASE_EJECTION,
    DECAY_SECONDS,
    FORGET_AFTER,
    MAX_EJECTION,
    Ejection,
    after_test,
)
from nodegate.model import Instant
from nodegate.model.call_stats import RetryReason
from nodegate.model.preferences import (
    FailedCall,
    LostPreference,
    OverdueCall,
    PreferredOutcome,
    ServedCalls,
    Strain,
)
from nodegate.model.trust import Trust
from nodegate.planner.latency import CONFIRM_AFTER, MIN_CLIENTS, PROBES

_SYMPTOMS = {
    RetryReason.FAILED: "get no response in time",
    RetryReason.BROKEN: "get incomplete responses",
    RetryReason.INTERNAL: "get internal errors",
    RetryReason.MISSING: "fail for missing data",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Streak:
    """A series of `prefer_trusted` calls of one class that a trusted node has failed or kept waiting unusually long,
    with no served call in between."""

    first_at: Instant
    last_at: Instant
    clients: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Failures(Streak):
    """A series of `prefer_trusted` calls that a trusted node has failed, with no served call in between."""

    reason: RetryReason
    """The reason why the latest call failed."""
    witnesses: frozenset[str | None] = frozenset()


@dataclass(frozen=True, slots=True, kw_only=True)
class Stall(Streak):
    """A series of `prefer_trusted` calls that a trusted node has kept waiting unusually long, with no served call in
    between."""

    is_confirmed: bool = False
    """True once the delays have affected enough clients for long enough. The relay then passes on calls that wait unusually
    long at this node to another node at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Standing:
    """One trusted node's record for `prefer_trusted` calls of one class: its recent failures and delays, and any period
    in which it does not get these calls first."""

    pool: str
    failures: Failures | None = None
    stall: Stall | None = None
    loss: Ejection | None = None
    served: int = 0
    """The number of calls that the node has served since it last lost its preferred status, or since that loss was last
    extended."""
    affected: Mapping[str, tuple[Instant, str]] = field(default_factory=dict)
    """By client, the time of the client's last failed call, and the id of the node that served the retry. Entries
    expire with age, but a served call does not clear them."""


Standings = Mapping[tuple[str, str], Standing]
"""Each trusted node's recent failures and delays of `prefer_trusted` calls, by (node id, class of calls). A node
without any has no entry."""


def update_standings(
    before: Standings, outcomes: Iterable[PreferredOutcome], pools: Mapping[str, Trust], now: Instant
) -> Standings:
    """Return the trusted nodes' records of failed and delayed `prefer_trusted` calls, updated with the `outcomes` that
    HAProxy has counted since the last update."""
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
    """List the current and recently ended periods in which a trusted node does not get `prefer_trusted` calls first."""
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
    """Yield the trusted nodes at which `prefer_trusted` calls need precautions (see `Strain`). These nodes have just
    failed or delayed several clients' calls, or have only just become preferred again."""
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
    """Start, extend or end the period in which a trusted node does not get `prefer_trusted` calls first. A period that
    ended long ago is forgotten."""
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
    """Whether a node's failures span at least `CONFIRM_AFTER` seconds. If the node has lost its preferred status
    (`loss`), only the time since it began to get trial calls again counts."""
    since = max(failures.first_at, loss.until) if loss else failures.first_at
    return failures.last_at - since >= CONFIRM_AFTER


def _are_confirmed(failures: Failures, trust: Trust) -> bool:
    """Whether a trusted node's failures count against it: enough clients are affected, and other nodes (witnesses) have
    shown the calls to be valid by serving them. Calls that cannot be repeated never have a witness, and need none."""
    if len(failures.clients) < MIN_CLIENTS:
        return False
    witnesses = [name for name in failures.witnesses if name is not None]
    return not witnesses or _are_enough(witnesses, trust)


def _are_enough(witnesses: Sequence[str], trust: Trust) -> bool:
    """Whether the `witnesses`, which have served calls that a trusted node failed, prove that the calls were valid.

    A third party could pretend to serve a bad request. So a single third party suffices only if the pool has too few
    owners to confirm anything.
    """
    return trust.confirms(witnesses) or not trust.confirms(trust.owners)


def _expiry(loss: Ejection) -> Instant:
    """Return the time at which a trusted node gets `prefer_trusted` calls first again, even if it has had too few calls
    to prove its recovery."""
    return Instant(loss.until + MAX_EJECTION)
