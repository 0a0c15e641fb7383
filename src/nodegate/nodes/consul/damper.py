"""Damping of sudden losses in Consul's catalogue, by comparison with its previous state.

Three harmless events look like an outage: a stopped agent leaves the cluster with its services, a restarted one reports
its checks as critical until each has run once, and one that has lost its state reports no services at all."""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping, Set
from dataclasses import dataclass, field, replace
from typing import Any, Generic, NamedTuple, TypeVar

from nodegate.errors import Refused
from nodegate.model import Instant, Seconds
from nodegate.nodes.catalog import CRITICAL, CatalogKey, Check, Instance
from nodegate.store.consul.client import ConsulClient

Key = TypeVar("Key")
Value = TypeVar("Value")

MIN_MASS_LOSS = 3
"""The fewest service instances that must vanish from Consul together to count as a suspicious mass loss."""

GROUP_WINDOW = Seconds(1.0)
"""Service instances that vanish from Consul within this time of each other count as one event. A Consul agent that has
lost its state removes its services one by one, so a single read sees only some of the removals."""
MAX_GROUP_WAIT = Seconds(10.0)
"""The longest that the removal of a service instance is delayed to see whether more removals follow. In a busy
catalogue there is always another removal, so the delay needs a cap."""

TYPES_WITH_OUTPUT = frozenset({"http", "tcp", "grpc"})
"""Check types that always have output, unless their agent discards it. Script and TTL checks may have none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Held(Generic[Key]):
    """Entries that have vanished from Consul, but are still treated as present. There are three groups:

    - `recent` entries have just vanished, the first of them at the time `began`. They are dropped at the time `due`,
      unless many more vanish by then.
    - `kept` entries vanished in suspiciously large numbers at once. They are dropped at the time `until`.
    - `lost` entries are missing because Consul has lost data. They stay until they return or an operator accepts the
      loss.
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
    """Delay the removal of entries that have vanished from Consul. Return `after` plus the entries of `before` that
    still count as present, and the new value for `held`.

    Vanished entries are normally dropped `GROUP_WINDOW` seconds after the last removal. If more than `share` of all
    entries vanish together, and at least `MIN_MASS_LOSS`, they stay for `hold` seconds from the first removal. A `hold`
    of 0 turns off both delays.

    Pass `lost` if Consul has lost data: missing entries then stay until they return, whatever `hold` is.
    """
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
    """The recent restarts of Consul agents, which reset their checks to critical.

    `previous` has each reset check's result from before the restart. `until` has the time up to which those results are
    used, by Consul node.
    """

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
    """Hide the false failures that a restarted Consul agent reports until its checks have run. Return `after` with the
    previous results of those checks, and the new value for `restarts`.

    A restart is assumed in two cases. In both, checks on one Consul node turn critical and have no output:
    - One of them had output before, and has a type in `TYPES_WITH_OUTPUT`.
    - They are at least two, and more than half of the node's service checks that were not critical.

    Such checks may really have failed, so their critical status is accepted after `hold` seconds.
    """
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
    """Return the Consul nodes whose agents seem to have restarted between `before` and `after`, because their checks
    have turned critical without output. `held` has the checks that an earlier restart has reset; they do not indicate a
    new one."""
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
    """Raise Refused if Consul hides its services from this client, as it does once read access is revoked.

    The test reads the service list. Looking up the token's permissions would not work for an anonymous client.
    """
    refuse_if_filtered(True, (await client.get("/v1/catalog/services")).value)


def refuse_if_filtered(checks: Any, services: Any) -> None:
    """Raise Refused if `checks` is empty or `services` lacks the service `consul`.

    Every live cluster has both, so Consul must have filtered them out. It does so silently, with status 200, for a
    token that is revoked or has no read access.
    """
    if not checks or not isinstance(services, dict) or "consul" not in services:
        missing = "no node" if not checks else "no services"
        raise Refused(
            f"Consul shows {missing}, not even its own: the token (or the anonymous one) needs {READ_ACL_RULES}"
        )


HOLD_SECONDS = Seconds(30.0)
MAX_VANISHED_SHARE = 0.5
RECHECK_INTERVAL = Seconds(1.0)
"""Seconds between checks whether a pool still needs its vanished instances."""


class Absence(NamedTuple):
    """When an instance vanished from Consul, and whether its agent has been away since. If it has not, somebody has
    probably deregistered the instance."""

    since: Instant
    with_agent: bool = False


def _is_leaving(before: Instance, after: Instance) -> bool:
    return after is not before and (
        (bool(before.checks) and not after.checks) or (before.has_agent and not after.has_agent)
    )


class Damper:
    """Delays changes in Consul's catalogue that look like an outage but may be harmless.

    If more than `share` of the service instances vanish together, they are kept for `hold` seconds. Only instances for
    which `counts` returns True are considered. After an agent restart, checks keep their results for up to `hold`
    seconds too. The callback `needed` selects the missing instances that stay because their pool has no other node.

    If Consul has lost data, missing instances are kept until they return. Such a loss is assumed while the attribute
    `data_loss` is set, or if the callback `intact` returns False.
    """

    def __init__(
        self,
        client: ConsulClient,
        *,
        share: float = MAX_VANISHED_SHARE,
        hold: Seconds = HOLD_SECONDS,
        counts: Callable[[Instance], bool] = lambda instance: True,
        intact: Callable[[], Awaitable[bool]] | None = None,
        needed: Callable[[Mapping[CatalogKey, Absence]], Set[CatalogKey]] = lambda absent: frozenset(),
    ) -> None:
        self._client = client
        self._share = share
        self._hold = hold
        self._counts = counts
        self._intact = intact
        self._needed = needed
        self._absent: dict[CatalogKey, Absence] = {}
        self._last_nodes: Set[CatalogKey] = frozenset()
        self._recheck_at = Instant(0)
        self._held: Held[CatalogKey] = Held()
        self._restarts = Restarts()
        self.data_loss = False

    @property
    def lost(self) -> frozenset[CatalogKey]:
        """The service instances that are missing because Consul has lost data, and that still count as present."""
        return self._held.lost

    @property
    def due(self) -> tuple[Instant, ...]:
        """The times at which a delayed removal or check failure may take effect."""
        times = [*self._restarts.until.values()]
        if self._last_nodes:
            times.append(self._recheck_at)
        if self._held.next_expiry is not None:
            return (*times, self._held.next_expiry)
        return tuple(times)

    def reset(self, lost: Set[CatalogKey] = frozenset()) -> None:
        """Stop delaying the removal of vanished service instances. Only those in `lost` still count as present: an
        earlier run found them missing after Consul had lost data."""
        self._held = Held(lost=frozenset(lost))
        self.data_loss = False

    def notes(self, shown: Mapping[CatalogKey, Instance]) -> tuple[str, ...]:
        """Messages for operators about the removals and check failures that are being delayed. `shown` are all service
        instances that count as present."""
        notes = []
        if self._held.kept:
            count = sum(map(self._counts, shown.values()))
            notes.append(
                f"{len(self._held.kept)} of {count} service instances vanished from Consul together; "
                f"they are kept for {self._hold:g} s, in case they return"
            )
        if self._last_nodes:
            notes.append(
                f"{len(self._last_nodes)} service instances vanished from Consul, and their pools have no other healthy "
                "node; they serve for a while, in case they return"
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
        """Return the checks that were just `seen` in Consul. A check that an agent restart has reset keeps its result
        from `before`. `shown` are all service instances that count as present."""
        lost_checks = {
            (instance.node, check.id): check
            for key in self._held.all | self._last_nodes
            if (instance := shown.get(key)) is not None
            for check in instance.checks
        }
        checks, self._restarts = hold_restarted(
            {**lost_checks, **before}, seen, self._restarts, now, hold=self._hold
        )
        return checks

    async def instances(
        self,
        before: Mapping[CatalogKey, Instance],
        found: Mapping[CatalogKey, Instance],
        agents: Set[str],
        now: Instant,
    ) -> Mapping[CatalogKey, Instance]:
        """Return the service instances `found` in Consul, plus those of `before` whose removal is being delayed.
        `agents` are the Consul nodes whose agents are alive.

        An instance that has lost its agent or all its checks counts as removed, because checks and services are read
        separately. A new removal triggers requests to Consul; if they fail, the error propagates and the damper's state
        is unchanged.
        """
        missing = {
            key
            for key, instance in before.items()
            if (key not in found or _is_leaving(instance, found[key])) and self._counts(instance)
        }
        if not missing:
            self._held, self._absent, self._last_nodes = Held(), {}, frozenset()
            return found
        if missing - self._held.all - self._last_nodes:
            await verify_read_access(self._client)
            self.data_loss = self.data_loss or (self._intact is not None and not await self._intact())
        counted = {key: instance for key, instance in before.items() if self._counts(instance)}
        self._absent = {key: self._absent.get(key, Absence(now)) for key in missing - self._held.lost}
        for key, absence in self._absent.items():
            if before[key].has_agent and key[0] not in agents:
                self._absent[key] = absence._replace(with_agent=True)
        self._last_nodes = self._needed(self._absent) if self._hold and not self.data_loss else frozenset()
        self._recheck_at = Instant(now + RECHECK_INTERVAL)
        present = {key: found[key] for key in counted.keys() - missing} | {
            key: before[key] for key in self._last_nodes
        }
        shown, self._held = hold_vanished(
            counted, present, self._held, now, share=self._share, hold=self._hold, lost=self.data_loss
        )
        return {**found, **shown}
