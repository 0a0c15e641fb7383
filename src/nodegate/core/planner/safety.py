"""What stands between plan and apply: which changes must not happen now, with the rule and the numbers; and the cause behind each
change, in words.

Only what is done on health grounds, or because a node is missing from an inventory that cannot be trusted,
is ever withheld. An operator's drain and remove are obeyed; the plan says what they leave behind.
docs/health.md has the rules for operators.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from nodegate.common.model import (
    Change,
    ChangeKind,
    FailureKind,
    Instant,
    Intent,
    Inventory,
    Node,
    Plan,
    PoolView,
    Server,
    ServerState,
    Standing,
    Status,
    Verdict,
    Withheld,
)
from nodegate.common.model.lanes import backend_name
from nodegate.common.settings import SafetySettings
from nodegate.core.facts import PassFacts
from nodegate.core.planner.plan import Key, by_server, pool_of

PANIC = "panic threshold"
LAST_READY = "last ready server"
STALE_INVENTORY = "stale inventory"
UNREADABLE_RECORD = "unreadable record"
"""The rules, by the names that a plan shows."""

WRONG_CHAIN = "chain"
"""The verdict's rule that no panic overrules: data of another network is worse than no answer."""

_NO_ANSWER = frozenset(str(kind) for kind in FailureKind)
_LAG_BUCKET = 3
"""Lags are compared in powers of 2³: nodes within a factor of 8 are equally bad, so that they do not take
turns in serving."""


def withhold_unsafe(changes: Sequence[Change], facts: PassFacts) -> Plan:
    """The changes that may be done now, and those that may not.

    Every change's `why` is completed by its cause (verdict, intent). Three things are withheld: taking out
    more of a pool on health grounds than `panic_threshold` allows, taking out a pool's last ready server on
    health grounds, and removing a server because an inventory older than `max_inventory_age` seconds, or
    one with a record that cannot be read, does not have its node. When a pool is in panic the least bad
    nodes keep serving; one that is out already is brought back if it is clearly better than those that are
    left. Withheld changes come back with the next pass, and the same choice is made again.
    """
    running, inventory, settings = facts.main.servers, facts.inventory, facts.settings.safety
    states = {
        _key(change): change.server.state for change in changes if _sets_state(change) and change.server
    }
    after = _After(
        running=running, verdicts=facts.judgement.verdicts, pools=facts.judgement.pools, states=states
    )
    kept = _kept_on_health(by_server(inventory), after, settings)
    allowed: list[Change] = []
    withheld: list[Withheld] = []
    on_missing = _on_missing_nodes(inventory, facts.now, settings)
    for change in _explained(changes, inventory, after):
        objection = on_missing(change) or (kept.get(_key(change)) if _takes_out(change) else None)
        if objection is None:
            allowed.append(change)
        else:
            withheld.append(Withheld(change=change, rule=objection.rule, why=objection.why))
    back = [
        Change(kind=ChangeKind.SET_STATE, why=keep.why, server=replace(server, state=ServerState.READY))
        for key, keep in kept.items()
        if (server := running[key]).state is not ServerState.READY
    ]
    reloads = 1 if allowed and allowed[0].kind is ChangeKind.RELOAD else 0
    return Plan(changes=(*allowed[:reloads], *back, *allowed[reloads:]), withheld=tuple(withheld))


def may_be_out(total: int, panic_threshold: float) -> int:
    """How many of a pool's `total` nodes may be out of service at once."""
    return int(panic_threshold * total + 1e-9)


@dataclass(frozen=True, slots=True)
class _Objection:
    """Why something is not done, or why a node serves although it is down."""

    rule: str
    why: str


def _on_missing_nodes(
    inventory: Inventory, now: Instant, settings: SafetySettings
) -> Callable[[Change], _Objection | None]:
    """What speaks against taking out servers whose nodes the inventory does not have."""
    age, faults = now - inventory.read_at, inventory.faults
    is_stale = age > settings.max_inventory_age
    known = {node.id for node in inventory.nodes} if is_stale or faults else set()

    def objection(change: Change) -> _Objection | None:
        server = change.server
        if server is None or server.node_id in known or not (is_stale or faults):
            return None
        if change.kind is not ChangeKind.DELETE and not _takes_out(change):
            return None
        if is_stale:
            why = f"the inventory was last read {age:,.0f} s ago (at most {settings.max_inventory_age:g} s): "
            return _Objection(STALE_INVENTORY, why + "a node that it does not have may exist by now")
        fault = next((fault for fault in faults if server.node_id in fault), "")
        why = f"its record may be the one that cannot be read: {fault}"
        return _Objection(UNREADABLE_RECORD, why) if fault else None

    return objection


@dataclass(frozen=True, slots=True, kw_only=True)
class _After:
    """What runs, what is thought of it, and the states that the changes would set."""

    running: Mapping[Key, Server]
    verdicts: Mapping[str, Verdict]
    pools: Mapping[str, PoolView]
    states: Mapping[Key, ServerState]

    def state(self, key: Key, server: Server) -> ServerState:
        """A server's state once the changes are done."""
        return self.states.get(key, server.state)

    def emptied(self) -> frozenset[str]:
        """Backends in which the changes leave no server ready. Servers still to be added are not counted:
        they have not proved that HAProxy takes them."""
        touched = {backend for backend, _ in self.states}
        ready = {
            key[0] for key, server in self.running.items() if self.state(key, server) is ServerState.READY
        }
        return frozenset(touched - ready)


@dataclass(slots=True)
class _Tally:
    """One pool in numbers: servers of nodes that should serve, how many stay ready after the changes, how
    many of those HAProxy has not taken out itself, and which are out on health grounds."""

    total: int = 0
    stay: int = 0
    answering: int = 0
    out: list[Key] = field(default_factory=list)


def _kept_on_health(
    nodes: Mapping[Key, Node], after: _After, settings: SafetySettings
) -> dict[Key, _Objection]:
    """The servers that serve although their nodes are down, with the rule and the numbers."""
    usual: defaultdict[str, _Tally] = defaultdict(_Tally)
    backups: defaultdict[str, _Tally] = defaultdict(_Tally)
    for key, node in nodes.items():
        server = after.running.get(key)
        if server is None or node.intent is not Intent.SERVE or 0 in (server.weight, node.weight):
            continue
        verdict = after.verdicts.get(key[1])
        if verdict and (verdict.standing in {Standing.STANDBY, Standing.WAITS} or verdict.rests_until):
            continue  # it does not carry a share of the pool's requests
        tally = (backups if server.backup else usual)[key[0]]
        tally.total += 1
        if after.state(key, server) is ServerState.READY:
            tally.stay += 1
            tally.answering += server.is_up
        elif _may_be_kept(verdict) and not _may_be_on_another_chain(
            server, verdict, after.pools.get(node.pool)
        ):
            tally.out.append(key)
    kept: dict[Key, _Objection] = {}
    for backend in backups | usual:
        tally = _in_charge(usual[backend], backups[backend], after)
        if tally.out:
            kept |= _kept_in(backend, tally, after, settings)
    return kept


def _in_charge(usual: _Tally, backups: _Tally, after: _After) -> _Tally:
    """Who has to serve if nobody is healthy: the usual servers, unless there are none, a backup comes into their place, or one on
    standby is less bad."""
    if not usual.total or (backups.stay and not usual.stay):
        return backups

    def least(tally: _Tally) -> tuple[int, int]:
        found = (_badness(after.running[key], after.verdicts[key[1]])[:2] for key in tally.out)
        return min(found, default=(3, 0))  # worse than any node

    if usual.answering or backups.answering or least(usual) <= least(backups):
        return usual
    return backups


def _may_be_kept(verdict: Verdict | None) -> bool:
    """Whether a node is down, and better than none: not on the wrong chain, and no other tier serves in its place."""
    return (
        verdict is not None
        and verdict.status is Status.DOWN
        and verdict.standing is not Standing.REPLACED
        and WRONG_CHAIN not in verdict.rules
    )


def _may_be_on_another_chain(server: Server, verdict: Verdict | None, pool: PoolView | None) -> bool:
    """Whether a server is out, and its node has not responded since a restart: its chain may be why it was taken out."""
    if server.state is ServerState.READY or verdict is None or pool is None or pool.chain is None:
        return False
    return verdict.chain is None and not _NO_ANSWER.isdisjoint(verdict.rules)


def _kept_in(backend: str, tally: _Tally, after: _After, settings: SafetySettings) -> dict[Key, _Objection]:
    """The least bad of one pool, as many as its rules ask for.

    While one is brought back, nobody else goes: HAProxy has to show first that it has taken the change.
    """
    lacking = tally.total - may_be_out(tally.total, settings.panic_threshold) - tally.stay
    ranked = sorted(tally.out, key=lambda key: _badness(after.running[key], after.verdicts[key[1]]))
    ready = [key for key in ranked if after.running[key].state is ServerState.READY]
    chosen = ranked[: max(lacking, 0 if tally.stay else 1)]
    if any(after.running[key].state is not ServerState.READY for key in chosen):
        chosen += [key for key in ready if key not in chosen]
    if not tally.answering and not any(after.running[key].is_up for key in chosen):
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


def _badness(server: Server, verdict: Verdict) -> tuple[int, int, bool, str]:
    """The least bad first: one that answers before one that leads beyond belief before one that is silent;
    then by lag, in coarse steps; then the one that serves already, which also outweighs one step."""
    serves = server.state is ServerState.READY
    if not _NO_ANSWER.isdisjoint(verdict.rules):
        return 2, 0, not serves, server.name
    steps = (verdict.lag or 0).bit_length() // _LAG_BUCKET
    return int("ahead" in verdict.rules), max(0, steps - serves), not serves, server.name


def _key(change: Change) -> Key:
    return (change.server.backend, change.server.name) if change.server is not None else ("", "")


def _sets_state(change: Change) -> bool:
    return change.kind is ChangeKind.SET_STATE


def _takes_out(change: Change) -> bool:
    return _sets_state(change) and change.server is not None and change.server.state is not ServerState.READY


def _explained(changes: Iterable[Change], inventory: Inventory, after: _After) -> list[Change]:
    """`changes`, each `why` led by its cause."""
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
        cause = _cause(server, node, after.verdicts)
        left = _aftermath(change, server, node, emptied)
        explained.append(Change(kind=change.kind, why=f"{cause} ({change.why}){left}", server=server))
    return explained


def _cause(server: Server, node: Node | None, verdicts: Mapping[str, Verdict]) -> str:
    if node is None:
        return "not in the inventory any more"
    if backend_name(node.pool) != server.backend:
        return f"moved to pool {node.pool}"
    if server.name != node.id:
        return "its node has another name now"
    if node.intent is Intent.DRAIN:
        return "it is to drain"
    if node.intent is Intent.REMOVE:
        return "it is to be removed"
    verdict = verdicts.get(server.name)
    if verdict is None:
        return "not judged yet"
    reasons = "; ".join(verdict.reasons[:2])
    return f"{verdict.status}: {reasons}" if reasons else str(verdict.status)


def _aftermath(change: Change, server: Server, node: Node | None, emptied: frozenset[str]) -> str:
    """What an operator should know that a drain leaves behind."""
    if (
        not _takes_out(change)
        or server.backend not in emptied
        or (node is not None and node.intent is Intent.SERVE)
    ):
        return ""
    return f"; pool {pool_of(server.backend)} is left without a ready server"
