"""Safety checks: withhold the changes that are unsafe now, and add each change's cause to its description.

Only two types of change are ever withheld: those made on health grounds, and removals of nodes that are missing from
an unreliable inventory. An operator's drain or remove is always applied; the plan warns if it empties a pool.
docs/concepts/health-checks.md has the rules for operators.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.health.facts import ReconcileFacts
from nodegate.model import (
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
from nodegate.model.health import HEAD_AGE
from nodegate.model.lanes import backend_name
from nodegate.planner.plan import Key, pool_of
from nodegate.settings.sections import SafetySettings

PANIC = "panic threshold"
"""Name of the safety rule that limits the share of a pool's nodes that may be disabled for their health."""
LAST_READY = "last ready server"
STALE_INVENTORY = "stale inventory"
UNREADABLE_RECORD = "unreadable record"
"""Name of the safety rule that keeps a server whose node's registry record cannot be read."""

_PROBE_FAILURES = frozenset(str(kind) for kind in FailureKind)


def withhold_unsafe(changes: Sequence[Change], facts: ReconcileFacts) -> Plan:
    """Split `changes` into allowed and withheld ones, and prefix each change's description (`why`) with its cause: the
    node's health or its intent.

    Three things are withheld: disabling more of a pool on health grounds than `panic_threshold` allows; disabling a
    pool's last ready server on health grounds; and removing a server whose node is missing from an inventory that is
    older than `max_inventory_age` seconds or has an unreadable record.

    A node that is known to be unfit, such as a lagging or forked one, is never kept. Of the others, those that respond
    to probes are preferred, and are enabled again if need be. The next reconciliation proposes withheld changes again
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
    """The number of servers whose nodes are not known to be unfit. The panic threshold is a share of it."""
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
        if health and health.is_unfit and health.status is Status.DOWN:
            continue
        tallies = backups if server.backup else primaries
        tally = tallies[key[0]]
        tally.total += 1
        if after.state(key, server) is ready:
            tally.stay += 1
            tally.responding += server.is_up
        elif health and _may_be_kept(server, health, after.pools.get(node.pool)):
            tally.out.append(key)
    kept: dict[Key, _Objection] = {}
    for backend in backups | primaries:
        tally = _responsible_group(primaries[backend], backups[backend], after)
        if tally.out:
            kept |= _choose_kept(backend, tally, after, settings)
    return kept


def _responsible_group(primaries: _Tally, backups: _Tally, after: _Outcome) -> _Tally:
    """Choose whether the panic threshold keeps a pool's unhealthy primary servers or its unhealthy backup servers in
    service.

    Normally it keeps primaries. It keeps backups if the pool has no primaries, if only backups stay ready, or if no
    healthy server is up and a backup is in better condition than every primary.
    """
    if not primaries.total or (backups.stay and not primaries.stay):
        return backups

    def responds(tally: _Tally) -> bool:
        return any(_responds(after.health[name]) for _, name in tally.out)

    is_better = bool(backups.out) and (not primaries.out or (responds(backups) and not responds(primaries)))
    return backups if is_better and not primaries.responding and not backups.responding else primaries


def _may_be_kept(server: Server, health: NodeHealth, pool: PoolView | None) -> bool:
    """True if a node is down, and no other tier has replaced it.

    A disabled server stays so if its node has not responded since the daemon started. It may have been disabled for
    being behind or on the wrong chain."""
    if health.status is not Status.DOWN or health.standing is Standing.REPLACED:
        return False
    is_unknown = health.chain is None and health.height is None and not _responds(health)
    has_ledger = pool is not None and (pool.chain is not None or pool.height is not None)
    return server.state is ServerState.READY or not (is_unknown and has_ledger)


def _responds(health: NodeHealth) -> bool:
    return _PROBE_FAILURES.isdisjoint(health.rules)


def _choose_kept(
    backend: str, tally: _Tally, after: _Outcome, settings: SafetySettings
) -> dict[Key, _Objection]:
    """Choose as many of a pool's least unhealthy servers as the safety rules require to keep serving.

    If a chosen server is disabled now, the unhealthy servers that are still enabled are kept too, until a later
    reconciliation. Otherwise the pool would be left empty if HAProxy failed to enable the chosen server.
    """
    lacking = tally.total - may_be_out(tally.total, settings.panic_threshold) - tally.stay
    ranked = sorted(tally.out, key=lambda key: _badness(after.running[key], after.health[key[1]]))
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
            f"the limit is {settings.panic_threshold:.0%}: the probes may be at fault",
        )
    else:
        objection = _Objection(LAST_READY, f"no other server of pool {pool_of(backend)} is ready")
    return dict.fromkeys(chosen, objection)


def _badness(server: Server, health: NodeHealth) -> tuple[bool, int, bool, str]:
    """Return a sort key that puts nodes that respond to probes first, and on a halted chain the highest of them. To
    prevent flapping, a server that is already serving wins ties."""
    is_halted = HEAD_AGE in health.rules and not health.keeps_pace
    return (
        not _responds(health),
        -(health.height or 0) if is_halted else 0,
        server.state is not ServerState.READY,
        server.name,
    )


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
