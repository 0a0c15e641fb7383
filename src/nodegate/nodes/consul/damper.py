"""Damping of sudden losses in Consul's catalogue, by comparison with its previous state.

Two harmless events look like an outage: a restarted agent reports its checks as critical until each has run once,
and an agent that has lost its state reports no services at all."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Set
from dataclasses import dataclass, field, replace
from typing import Any, Generic, TypeVar

from nodegate.common.errors import Refused
from nodegate.common.model import Instant, Seconds
from nodegate.nodes.catalog import CRITICAL, CatalogKey, Check, Instance
from nodegate.nodes.consul.client import ConsulClient

Key = TypeVar("Key")
Value = TypeVar("Value")

MIN_MASS_LOSS = 3
"""Fewer entries than this never count as a mass loss."""

GROUP_WINDOW = Seconds(1.0)
"""Entries that vanish within this time of each other form one group: an agent that has lost its state removes its
services one by one, and each read sees only some of the removals."""
MAX_GROUP_WAIT = Seconds(10.0)
"""Caps how long an entry waits for its group to end, since in a busy catalogue there is always another removal."""

TYPES_WITH_OUTPUT = frozenset({"http", "tcp", "grpc"})
"""Check types that always have output, unless their agent discards it. Script and TTL checks may have none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Held(Generic[Key]):
    """Entries that have vanished from Consul, but are still treated as present.

    `recent` entries have just vanished, the first at `began`. They are dropped at `due`, unless they turn out to be
    part of a mass loss. `kept` entries are a mass loss, and stay until `until`. `lost` entries are missing because
    Consul has lost data, and stay until they return or an operator accepts the loss.
    """

    recent: frozenset[Key] = frozenset()
    began: Instant | None = None
    due: Instant | None = None
    kept: frozenset[Key] = frozenset()
    until: Instant | None = None
    lost: frozenset[Key] = frozenset()

    @property
    def all(self) -> frozenset[Key]:
        return self.recent | self.kept | self.lost

    @property
    def next_expiry(self) -> Instant | None:
        """When the next entry expires; None if none does."""
        return min((time for time in (self.due, self.until) if time is not None), default=None)


def hold_vanished(
    before: Mapping[Key, Value],
    after: Mapping[Key, Value],
    held: Held[Key],
    now: Instant,
    *,
    share: float,
    hold: Seconds,
    lost: bool = False,
) -> tuple[dict[Key, Value], Held[Key]]:
    """Return `after` plus the entries of `before` whose removal is not accepted yet.

    Removals are accepted `GROUP_WINDOW` seconds after the last one. If by then more than `share` of all entries, and
    at least `MIN_MASS_LOSS`, have vanished, they are kept for `hold` seconds from the first removal. `lost` means that
    Consul has lost data: missing entries stay until they return. With a `hold` of 0, only those are kept."""
    gone = before.keys() - after.keys()
    missing = gone if lost else gone & held.lost
    gone = gone - missing
    kept = gone & held.kept
    if held.until is not None and now >= held.until:
        gone = gone - kept
        kept = set()
    recent = gone - kept if hold > 0 else frozenset()
    group = recent | kept
    began = now
    if held.began is not None and recent & held.recent:
        began = held.began
    due = held.due
    if recent - held.recent or due is None:
        due = Instant(min(now + GROUP_WINDOW, began + MAX_GROUP_WAIT))
    if len(group) >= MIN_MASS_LOSS and len(group) > share * (len(before) - len(missing)):
        until = Instant(began + hold)
        if kept and held.until is not None:
            until = held.until
        result = Held(kept=frozenset(group), until=until, lost=frozenset(missing))
    else:
        result = Held(kept=frozenset(kept), until=held.until if kept else None, lost=frozenset(missing))
        if recent and now < due:  # more removals may follow
            result = replace(result, recent=frozenset(recent), began=began, due=due)
    shown = result.all
    return {**after, **{key: before[key] for key in before if key in shown}}, result


@dataclass(frozen=True, slots=True, kw_only=True)
class Restarts:
    """Consul nodes whose agent has restarted: the end of each grace period, and the checks' previous results."""

    until: Mapping[str, Instant] = field(default_factory=dict)
    previous: Mapping[CatalogKey, Check] = field(default_factory=dict)


def hold_restarted(
    before: Mapping[CatalogKey, Check],
    after: Mapping[CatalogKey, Check],
    restarts: Restarts,
    now: Instant,
    *,
    hold: Seconds,
) -> tuple[dict[CatalogKey, Check], Restarts]:
    """Return `after`, with the previous status for checks that an agent restart has reset and that have not run since.

    A restart is assumed when checks on one Consul node turn critical without output: either one of `TYPES_WITH_OUTPUT`
    that had output, or at least two of any type and more than half of those that were not critical. They may really
    have failed silently, so their status is accepted after `hold` seconds."""
    until = {node: end for node, end in restarts.until.items() if now < end}
    for node in _restarted(before, after, restarts.previous):
        until.setdefault(node, Instant(now + hold))
    if not until:
        return dict(after), Restarts()
    previous = {}
    for key, check in after.items():
        if key[0] in until and _has_not_run(check):
            last = restarts.previous.get(key) or before.get(key)
            if last is not None and not _has_not_run(last):
                previous[key] = last
    shown = dict(after)
    for key, last in previous.items():
        shown[key] = replace(after[key], status=last.status, output=last.output)
    return shown, Restarts(until=until, previous=previous)


def _has_not_run(check: Check) -> bool:
    return bool(check.service_id) and check.status == CRITICAL and not check.output


def _restarted(
    before: Mapping[CatalogKey, Check], after: Mapping[CatalogKey, Check], held: Mapping[CatalogKey, Check]
) -> set[str]:
    """Return the Consul nodes whose agents have just reset their checks. A check in `held` was reset earlier, and does
    not indicate a new restart."""
    healthy: Counter[str] = Counter()
    reset: Counter[str] = Counter()
    certain = set()
    for key, check in before.items():
        if check.service_id and check.status != CRITICAL:
            node = key[0]
            healthy[node] += 1
            current = after.get(key)
            if current is not None and current is not check and _has_not_run(current):
                if current.kind in TYPES_WITH_OUTPUT and check.output:
                    certain.add(node)
                reset[node] += key not in held
    return certain | {node for node, count in reset.items() if count >= 2 and 2 * count > healthy[node]}


READ_ACL_RULES = 'node_prefix "" { policy = "read" } and service_prefix "" { policy = "read" }'


async def verify_read_access(client: ConsulClient) -> None:
    """Raise Refused if Consul hides services because the token, or the anonymous policy, was revoked. This reads the
    service list rather than the token itself, which the anonymous token may not read."""
    refuse_if_filtered(True, (await client.get("/v1/catalog/services")).value)


def refuse_if_filtered(checks: Any, services: Any) -> None:
    """Raise Refused for a catalogue that no live cluster has: no checks (every Consul node has one), or no `consul`
    service (the servers). A revoked token, or one without read access, gets such a catalogue with status 200."""
    if not checks or not isinstance(services, dict) or "consul" not in services:
        missing = "no node" if not checks else "no services"
        raise Refused(
            f"Consul shows {missing}, not even its own: the token (or the anonymous one) needs {READ_ACL_RULES}"
        )


HOLD_SECONDS = Seconds(30.0)
MAX_VANISHED_SHARE = 0.5


class Damper:
    """Delays changes that look like an outage but may be harmless.

    If more than `share` of the instances that `counts` selects vanish together, they are kept for `hold` seconds, as
    are check results after an agent restart. While `data_loss` is set, or if `intact` reports that Consul has lost
    data, missing instances are kept until they return."""

    def __init__(
        self,
        client: ConsulClient,
        *,
        share: float = MAX_VANISHED_SHARE,
        hold: Seconds = HOLD_SECONDS,
        counts: Callable[[Instance], bool] = lambda instance: True,
        intact: Callable[[], Awaitable[bool]] | None = None,
    ) -> None:
        self._client = client
        self._share = share
        self._hold = hold
        self._counts = counts
        self._intact = intact
        self._held: Held[CatalogKey] = Held()
        self._restarts = Restarts()
        self.data_loss = False

    @property
    def lost(self) -> frozenset[CatalogKey]:
        """The instances that are kept because Consul has lost them."""
        return self._held.lost

    @property
    def due(self) -> tuple[Instant, ...]:
        """The times at which held entries may expire."""
        times = [*self._restarts.until.values()]
        if self._held.next_expiry is not None:
            return (*times, self._held.next_expiry)
        return tuple(times)

    def reset(self, lost: Set[CatalogKey] = frozenset()) -> None:
        """Drop all held instances except `lost`, which an earlier run recorded as lost."""
        self._held = Held(lost=frozenset(lost))
        self.data_loss = False

    def notes(self, shown: Mapping[CatalogKey, Instance]) -> tuple[str, ...]:
        """Messages that describe what is currently held."""
        notes = []
        if self._held.kept:
            count = sum(map(self._counts, shown.values()))
            notes.append(
                f"{len(self._held.kept)} of {count} service instances vanished from Consul together; "
                f"they are kept for {self._hold:g} s, in case they return"
            )
        notes += [
            f"the agent of Consul node {node!r} has restarted, or its services were re-registered; checks keep "
            "their status until they have run"
            for node in sorted({key[0] for key in self._restarts.previous})
        ]
        return tuple(notes)

    def checks(
        self,
        before: Mapping[CatalogKey, Check],
        seen: Mapping[CatalogKey, Check],
        shown: Mapping[CatalogKey, Instance],
        now: Instant,
    ) -> dict[CatalogKey, Check]:
        """Return the `seen` checks; those that an agent has reset keep their result from `before`."""
        lost_checks = {
            (instance.node, check.id): check
            for key in self._held.lost
            if (instance := shown.get(key)) is not None
            for check in instance.checks
        }
        checks, self._restarts = hold_restarted(
            {**lost_checks, **before}, seen, self._restarts, now, hold=self._hold
        )
        return checks

    async def instances(
        self, before: Mapping[CatalogKey, Instance], found: Mapping[CatalogKey, Instance], now: Instant
    ) -> Mapping[CatalogKey, Instance]:
        """Return `found` plus the instances of `before` whose removal is not accepted yet. An instance that has lost
        all its checks counts as missing, because checks and services are read separately. Errors of
        `verify_read_access` and `intact` propagate and leave the state unchanged."""
        missing = {
            key
            for key, instance in before.items()
            if (key not in found or (instance.checks and not found[key].checks)) and self._counts(instance)
        }
        if not missing:
            self._held = Held()
            return found
        if missing - self._held.all:
            await verify_read_access(self._client)
            self.data_loss = self.data_loss or (self._intact is not None and not await self._intact())
        counted = {key: instance for key, instance in before.items() if self._counts(instance)}
        present = {key: found[key] for key in counted.keys() - missing}
        shown, self._held = hold_vanished(
            counted, present, self._held, now, share=self._share, hold=self._hold, lost=self.data_loss
        )
        return {**found, **shown}
