"""Safety checks: withhold the changes that are unsafe now, and add each change's cause to its description.

Only two types of change are ever withheld: those made on health grounds, and removals of nodes that are missing from
an unreliable inventory. An operator's drain or remove is always applied; the plan warns if it empties a pool.
docs/concepts/health-checks.md has the rules for operators.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.common.model import (
    WRONG_DATA_RULES,
    Change,
    ChangeKind,
    FailureKind,
    Instant,
    Intent,
    Inventory,
    Node,
    NodeHealth,
    Plan,
    PoolView,
    Server,
    ServerState,
    Standing,
    Status,
    Withheld,
)
from nodegate.common.model.lanes import backend_name
from nodegate.common.settings import SafetySettings
from nodegate.core.facts import ReconcileFacts
from nodegate.core.planner.plan import Key, pool_of

PANIC = "panic threshold"
"""Name of the safety rule that limits the share of a pool's nodes that may be disabled for their health."""
LAST_READY = "last ready server"
STALE_INVENTORY = "stale inventory"
UNREADABLE_RECORD = "unreadable record"
"""Name of the safety rule that keeps a server whose node's registry record cannot be read."""

WRONG_CHAIN = "chain"
"""Name of the health check that fails for a node on the wrong chain. The panic threshold never keeps such a node in
service: data from another network is worse than no response."""

_FALSE_CLAIMS = WRONG_DATA_RULES | {"ahead"}

_PROBE_FAILURES = frozenset(str(kind) for kind in FailureKind)
_LAG_BUCKET_BITS = 3
"""When unhealthy nodes must keep serving, those with the least lag are chosen. Lags are compared on a logarithmic scale
with steps of this many bits (a factor of 8), so that the choice between similar nodes does not flap."""


def withhold_unsafe(changes: Sequence[Change], facts: ReconcileFacts) -> Plan:
    """Split `changes` into allowed and withheld ones, and prefix each change's description (`why`) with its cause: the
    node's health or its intent.

    Three things are withheld: disabling more of a pool on health grounds than `panic_threshold` allows; disabling a
    pool's last ready server on health grounds; and removing a server whose node is missing from an inventory that is
    older than `max_inventory_age` seconds or has an unreadable record.

    If too many nodes are unhealthy (panic mode), the least unhealthy ones keep serving. A disabled node is enabled
    again if it is in clearly better condition than the others. The next reconciliation proposes withheld changes again
    and makes the same choice.
    """
    running = facts.main.servers
    inventory = facts.inventory
    settings = facts.settings.safety
    states = {
        _key(change): change.server.state for change in changes if _sets_state(change) and change.server
    }
    after = _Outcome(running=running, health=facts.health.nodes, pools=facts.health.pools, states=states)
    kept = _kept_despite_health(facts.index.by_server, after, settings)
    allowed: list[Change] = []
    withheld: list[Withheld] = []
    check_missing = _missing_node_check(inventory, facts.now, settings)
    for change in _explained(changes, inventory, after):
        objection = check_missing(change)
        if objection is None and _disables(change):
            objection = kept.get(_key(change))
        if objection is None:
            allowed.append(change)
        else:
            withheld.append(Withheld(change=change, rule=objection.rule, why=objection.why))
    restored = [
        Change(kind=ChangeKind.SET_STATE, why=keep.why, server=replace(server, state=ServerState.READY))
        for key, keep in kept.items()
        if (server := running[key]).state is not ServerState.READY
    ]
    # A reload must remain the plan's first change.
    if allowed and allowed[0].kind is ChangeKind.RELOAD:
        ordered = (allowed[0], *restored, *allowed[1:])
    else:
        ordered = (*restored, *allowed)
    return Plan(changes=ordered, withheld=tuple(withheld))


def may_be_out(total: int, panic_threshold: float) -> int:
    """How many of a pool's `total` nodes may be out of service at once."""
    return int(panic_threshold * total + 1e-9)


@dataclass(frozen=True, slots=True)
class _Objection:
    """The safety rule, such as the panic threshold, that withholds a change or keeps an unhealthy node in service, with
    an explanation for the operator."""

    rule: str
    why: str


def _missing_node_check(
    inventory: Inventory, now: Instant, settings: SafetySettings
) -> Callable[[Change], _Objection | None]:
    """Return a function that objects to removing a server if its node is missing from a stale or partly unreadable
    inventory."""
    age = now - inventory.read_at
    faults = inventory.faults
    is_stale = age > settings.max_inventory_age
    if not is_stale and not faults:
        return lambda change: None
    known = {node.id for node in inventory.nodes}

    def objection(change: Change) -> _Objection | None:
        server = change.server
        if server is None or server.node_id in known or server.node_id in inventory.gone:
            return None
        if change.kind is not ChangeKind.DELETE and not _disables(change):
            return None
        if is_stale:
            why = f"the inventory was last read {age:,.0f} s ago (limit {settings.max_inventory_age:g} s): "
            return _Objection(STALE_INVENTORY, why + "the missing node may exist by now")
        fault = next((fault for fault in faults if server.node_id in fault), "")
        if not fault:
            return None
        return _Objection(UNREADABLE_RECORD, f"its record may be the one that cannot be read: {fault}")

    return objection


@dataclass(frozen=True, slots=True, kw_only=True)
class _Outcome:
    """A preview of the servers' states if all planned changes were applied, with their nodes' health. Safety checks use
    it to find pools that would have too few servers left."""

    running: Mapping[Key, Server]
    health: Mapping[str, NodeHealth]
    pools: Mapping[str, PoolView]
    states: Mapping[Key, ServerState]

    def state(self, key: Key, server: Server) -> ServerState:
        return self.states.get(key, server.state)

    def emptied(self) -> frozenset[str]:
        """Return the backends that the planned changes would leave without a ready server. Servers that the plan adds
        do not count, because HAProxy may refuse them."""
        touched = {backend for backend, _ in self.states}
        if not touched:
            return frozenset()
        ready = {
            key[0] for key, server in self.running.items() if self.state(key, server) is ServerState.READY
        }
        return frozenset(touched - ready)


@dataclass(slots=True)
class _Tally:
    """Counts of one pool's primary or backup servers, for the panic threshold."""

    total: int = 0
    """The number of servers that would serve if all their nodes were healthy. The panic threshold is a share of it."""
    stay: int = 0
    """The number of servers that are ready after the planned changes."""
    responding: int = 0
    """The number of servers that stay ready and that HAProxy considers up."""
    out: list[Key] = field(default_factory=list)
    """The servers that are disabled for their nodes' health, but may be kept in service if too few remain."""


def _kept_despite_health(
    nodes: Mapping[Key, Node], after: _Outcome, settings: SafetySettings
) -> dict[Key, _Objection]:
    """The servers that must serve although their nodes are down, with the reason."""
    ready = ServerState.READY
    if not after.states and all(server.state is ready for server in after.running.values()):
        return {}
    on_standby = {Standing.STANDBY, Standing.WAITS}
    primaries: defaultdict[str, _Tally] = defaultdict(_Tally)
    backups: defaultdict[str, _Tally] = defaultdict(_Tally)
    for key, node in nodes.items():
        server = after.running.get(key)
        if server is None or node.intent is not Intent.SERVE or 0 in (server.weight, node.weight):
            continue
        health = after.health.get(key[1])
        if health and (health.standing in on_standby or health.rests_until):
            # A node on standby or in a cooldown carries no share of the pool's requests, so it does not count towards
            # the panic threshold.
            continue
        if health and _is_discredited(node, health):
            continue
        tallies = backups if server.backup else primaries
        tally = tallies[key[0]]
        tally.total += 1
        if after.state(key, server) is ready:
            tally.stay += 1
            tally.responding += server.is_up
        elif _may_be_kept(health) and not _may_be_on_another_chain(
            server, health, after.pools.get(node.pool)
        ):
            tally.out.append(key)
    kept: dict[Key, _Objection] = {}
    for backend in backups | primaries:
        tally = _responsible_group(primaries[backend], backups[backend], after)
        if tally.out:
            kept |= _choose_kept(backend, tally, after, settings)
    return kept


def _is_discredited(node: Node, health: NodeHealth) -> bool:
    """Whether the node is a third party that is down for wrong data or an implausible height. Safety checks never
    keep it in service, however many nodes its owner has."""
    return health.status is Status.DOWN and node.is_third_party and not _FALSE_CLAIMS.isdisjoint(health.rules)


def _responsible_group(primaries: _Tally, backups: _Tally, after: _Outcome) -> _Tally:
    """Choose whether the panic threshold keeps a pool's unhealthy primary servers or its unhealthy backup servers in
    service.

    Normally it keeps primaries. It keeps backups if the pool has no primaries, if only backups stay ready, or if no
    healthy server is up and a backup is in better condition than every primary.
    """
    if not primaries.total or (backups.stay and not primaries.stay):
        return backups

    def least(tally: _Tally) -> tuple[int, int]:
        found = (_badness(after.running[key], after.health[key[1]])[:2] for key in tally.out)
        # If the group has no unhealthy server that could keep serving, return a rank that is worse than any node's.
        return min(found, default=(3, 0))

    if primaries.responding or backups.responding or least(primaries) <= least(backups):
        return primaries
    return backups


def _may_be_kept(health: NodeHealth | None) -> bool:
    """True if a node is down but better than nothing: not on the wrong chain, and not replaced by another tier."""
    return (
        health is not None
        and health.status is Status.DOWN
        and health.standing is not Standing.REPLACED
        and WRONG_CHAIN not in health.rules
    )


def _may_be_on_another_chain(server: Server, health: NodeHealth | None, pool: PoolView | None) -> bool:
    """True if a server is disabled and its node's chain is unknown, because the node has not responded since the daemon
    started. It may have been disabled for being on the wrong chain, so safety checks must not enable it."""
    if server.state is ServerState.READY or health is None or pool is None or pool.chain is None:
        return False
    return health.chain is None and not _PROBE_FAILURES.isdisjoint(health.rules)


def _choose_kept(
    backend: str, tally: _Tally, after: _Outcome, settings: SafetySettings
) -> dict[Key, _Objection]:
    """Choose as many of a pool's least unhealthy servers as the safety rules require to keep serving.

    If a chosen server is disabled now, the unhealthy servers that are still enabled are kept too, until a later
    reconciliation. Otherwise the pool would be left empty if HAProxy failed to enable the chosen server.
    """
    lacking = tally.total - may_be_out(tally.total, settings.panic_threshold) - tally.stay
    # A node that returns wrong data serves only if no other one responds.
    sound = [key for key in tally.out if WRONG_DATA_RULES.isdisjoint(after.health[key[1]].rules)]
    has_other = tally.responding or any(
        _PROBE_FAILURES.isdisjoint(after.health[key[1]].rules) for key in sound
    )
    candidates = sound if has_other else tally.out
    ranked = sorted(candidates, key=lambda key: _badness(after.running[key], after.health[key[1]]))
    ready = [key for key in ranked if after.running[key].state is ServerState.READY]
    at_least = 0 if tally.stay else 1
    chosen = ranked[: max(lacking, at_least)]
    if any(after.running[key].state is not ServerState.READY for key in chosen):
        chosen += [key for key in ready if key not in chosen]
    if not tally.responding and not any(after.running[key].is_up for key in chosen):
        chosen += [key for key in ready if after.running[key].is_up][:1]
    out = tally.total - tally.stay
    if lacking > 0:
        objection = _Objection(
            PANIC,
            f"{out} of {tally.total} nodes ({out / tally.total:.0%}) would be out, "
            f"the limit is {settings.panic_threshold:.0%}: the least bad keep serving",
        )
    else:
        objection = _Objection(LAST_READY, f"no other server of pool {pool_of(backend)} is ready")
    return dict.fromkeys(chosen, objection)


def _badness(server: Server, health: NodeHealth) -> tuple[int, int, bool, str]:
    """Return a sort key that puts the least unhealthy node first.

    Nodes that respond to probes come first, then nodes that claim an implausibly high block, then unresponsive ones.
    Responding nodes are ordered by their lag, in steps of a factor of 8. To prevent flapping, a server that is already
    serving gets an advantage of one step, and wins ties.
    """
    serves = server.state is ServerState.READY
    if not _PROBE_FAILURES.isdisjoint(health.rules):
        return 2, 0, not serves, server.name
    steps = (health.lag or 0).bit_length() // _LAG_BUCKET_BITS
    return int("ahead" in health.rules), max(0, steps - serves), not serves, server.name


def _key(change: Change) -> Key:
    if change.server is not None:
        return (change.server.backend, change.server.name)
    return ("", "")


def _sets_state(change: Change) -> bool:
    return change.kind is ChangeKind.SET_STATE


def _disables(change: Change) -> bool:
    return _sets_state(change) and change.server is not None and change.server.state is not ServerState.READY


def _explained(changes: Iterable[Change], inventory: Inventory, after: _Outcome) -> list[Change]:
    emptied = after.emptied()
    nodes: dict[str, Node] = {}
    explained = []
    for change in changes:
        server = change.server
        if server is None:
            explained.append(change)
            continue
        nodes = nodes or {node.id: node for node in inventory.nodes}
        node = nodes.get(server.node_id)
        cause = _cause(server, node, after.health)
        warning = _empty_pool_warning(change, server, node, emptied)
        explained.append(Change(kind=change.kind, why=f"{cause} ({change.why}){warning}", server=server))
    return explained


def _cause(server: Server, node: Node | None, health_by_node: Mapping[str, NodeHealth]) -> str:
    if node is None:
        return "no longer in the inventory"
    if backend_name(node.pool) != server.backend:
        return f"moved to pool {node.pool}"
    if server.name != node.id:
        return "its node was renamed"
    if node.intent is Intent.DRAIN:
        return "draining"
    if node.intent is Intent.REMOVE:
        return "being removed"
    health = health_by_node.get(server.name)
    if health is None:
        return "not evaluated yet"
    reasons = "; ".join(health.reasons[:2])
    if reasons:
        return f"{health.status}: {reasons}"
    return str(health.status)


def _empty_pool_warning(change: Change, server: Server, node: Node | None, emptied: frozenset[str]) -> str:
    if (
        not _disables(change)
        or server.backend not in emptied
        or (node is not None and node.intent is Intent.SERVE)
    ):
        return ""
    return f"; pool {pool_of(server.backend)} is left without a ready server"
