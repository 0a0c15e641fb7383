"""Latency-aware routing: a node that is much slower than its peers is deprioritised while they can take its clients.

Probes show a node that is slow for everyone. Real traffic shows one that passes its cheap probes but is slow with
clients' calls. Only pools with sticky sessions need this: least-connections balancing avoids a slow node by itself.

A node must not count as slow just for being far away, so its network round-trip time is added to the latency that it is
allowed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from statistics import median_low

from nodegate.base.doubling import doubled
from nodegate.health.facts import ReconcileFacts
from nodegate.model import DeprioritisedReason, Instant, Node, NodeHealth, Seconds, Server
from nodegate.model.lanes import UPGRADE_LANE
from nodegate.model.latency import Votes
from nodegate.planner.deprioritised import CAUGHT_UP_DELAY, server_of, takes_clients

PROBES = 3
"""Consecutive probes that must be slow for a node to count as slow, or fast for it to count as recovered."""

SLOW_FACTOR = 3.0
"""A probe counts as slow if it takes longer than this multiple of the median latency in the node's tier, plus
allowances for jitter and network distance."""
SLOW_MARGIN = Seconds(0.05)
"""Seconds added to the latency limit for probes, so that jitter among fast nodes does not count as slowness."""

PROBE_ROUND_TRIPS = 2
"""Network round trips that a node's distance may add to a probe without making the node count as slow."""
CALL_ROUND_TRIPS = 3
"""Network round trips that a node's distance may add to a client's call without making the node count as slow. One is
for the call, one for TCP to deliver a large response, and one for the relay, which may check the node's height before
it accepts the response."""

HANDSHAKE_ROUND_TRIPS = 3
"""Network round trips of the TCP and TLS handshakes. A node whose requests HAProxy rewrites, such as a provider's, may
take this many round trips longer before it counts as slow. Only for these nodes does a call's measured latency include
the handshakes."""

RECOVERED_SHARE = 0.67
"""Hysteresis: a slow node has recovered once its probes take less than this share of the latency limit."""

MIN_CLIENTS = 4
"""The fewest clients that must have sent a node one class of calls, such as reads, before the latency of these calls
can mark the node as slow."""
SLOW_SHARE = 0.7
"""Minimum share of a node's clients whose calls must be slow for the node to count as slow."""
PEER_SHARE = 0.25
"""A node counts as slow for its clients only if at most this share of the other nodes' clients have slow calls too. If
more do, the cause is probably the calls or the overall load, and no node is deprioritised."""

CONFIRM_AFTER = Seconds(3.0)
"""Seconds for which a node must stay slow before it is deprioritised. The same delay applies before a slow node is
restored because the other nodes are overloaded."""

MIN_HOLD = Seconds(30.0)
"""Minimum seconds between deprioritising a slow node and restoring it, or the reverse, to prevent flapping. A node is
restored sooner only if the other nodes are overloaded."""
MAX_HOLD = Seconds(960.0)
"""Upper limit, in seconds, on the backoff before a slow node gets its clients back. A node that is slow again within
this time has relapsed, which doubles its backoff."""

MAX_LOAD_TO_TAKE = 0.5
"""A slow node is deprioritised only if the nodes that would get its clients use at most this share of their concurrency
limit, in their busiest lane."""
MAX_LOAD_TO_KEEP = 0.9
"""A slow node gets its clients back once the other nodes exceed this share of their concurrency limit in any lane."""


Probes = tuple[tuple[Instant, Seconds], ...]
"""The time and latency of a node's last probes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Slowness:
    """What latency-aware routing remembers about one node between reconciliations."""

    probes: Probes = ()
    round_trip: float = 0.0
    """Seconds of one network round trip to the node; 0 if unknown."""
    reason: str = ""
    """Why the node is deprioritised as slow; empty if it is not."""
    changed_at: Instant | None = None
    """When the node was last deprioritised or restored."""
    hold: Seconds = MIN_HOLD
    """Seconds for which the node stays deprioritised even if it has recovered."""
    pending_since: Instant | None = None
    """Since when the node has met the condition for being deprioritised as slow, or for being restored early. The
    condition must last a few seconds before the node's weight changes. None if no change is pending."""
    fastest: Seconds | None = field(init=False)
    """The lowest latency of the node's last probes."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "fastest", min(self.latencies, default=None))

    @property
    def latencies(self) -> list[Seconds]:
        return [latency for _, latency in self.probes]


def update_slowness(
    before: Mapping[str, Slowness], facts: ReconcileFacts, votes: Votes
) -> dict[str, Slowness]:
    """Return the updated latency state, by node id, of each serving node in pools with sticky sessions. Nodes are
    compared within their tier."""
    if not facts.affine:
        return {}
    states: dict[str, Slowness] = {}
    for (pool, _), nodes in facts.index.tiers.items():
        if pool in facts.affine:
            tier = {
                health.node_id: _with_probe(before.get(health.node_id) or Slowness(), health, facts)
                for health in facts.healthy(nodes)
            }
            states |= tier
            states |= _update_tier(nodes, tier, facts, votes)
    return states


def with_slow_nodes(facts: ReconcileFacts, states: Mapping[str, Slowness]) -> ReconcileFacts:
    """Deprioritise the slow nodes, unless no other node of their tier has full weight."""
    slow = {name: state.reason for name, state in states.items() if state.reason}
    if not slow:
        return facts
    healths: list[NodeHealth] = []
    for (pool, _), nodes in facts.index.tiers.items():
        others = (node.id for node in nodes if node.id in states and node.id not in slow)
        if any(takes_clients(name, pool, facts) for name in others):
            healths += (facts.health.nodes[node.id] for node in nodes if node.id in slow)
    return facts.with_health(
        {each.node_id: each.deprioritise(DeprioritisedReason.SLOW, slow[each.node_id]) for each in healths}
    )


def last_probes(probes: Probes, health: NodeHealth, count: int) -> Probes:
    """Add the node's newest probe, and keep the last `count`. Returns `probes` itself if there is no new one."""
    at = health.observed_at
    if at is None or health.latency is None or (probes and probes[-1][0] == at):
        return probes
    return (*probes[1 - count :], (at, health.latency))


def _with_probe(state: Slowness, health: NodeHealth, facts: ReconcileFacts) -> Slowness:
    probes = last_probes(state.probes, health, PROBES)
    if probes is state.probes:
        return state
    observation = facts.observations.get(health.node_id)
    measured = observation.round_trip if observation else None
    return replace(state, probes=probes, round_trip=measured or 0.0)


def _update_tier(
    nodes: Sequence[Node],
    states: Mapping[str, Slowness],
    facts: ReconcileFacts,
    votes: Votes,
) -> dict[str, Slowness]:
    """Decide which nodes of one tier to deprioritise as slow or to restore, and return their new states by id.
    `states` has the current states of the tier's healthy nodes."""
    best = {name: state.fastest for name, state in states.items() if state.fastest is not None}
    if not best:
        return {}
    # Each node is compared with the median probe latency of its tier, so at most half of the nodes can count as slow.
    usual = median_low(best.values())
    trust = facts.trust_of(nodes[0].pool)
    # In a pool with third parties, take the median latency with one node per owner, so that one owner's many fast nodes
    # cannot make all others look slow.
    if trust.owners:
        voters = trust.deciding(best, float) | trust.delegates(best, float)
        usual = max(usual, median_low((voters or best).values()))
    reasons = _slow_traffic(nodes[0].pool, states, facts, votes)
    reasons |= {
        name: _slow_probes(latency, usual)
        for name, latency in best.items()
        if latency > SLOW_MARGIN and latency > _probe_limit(states[name], usual)
    }
    names = reasons.keys() | {name for name, state in states.items() if state.reason}
    if not names:
        return _without_pending(states)
    suspects = [node for node in nodes if node.id in names]
    peers = [
        node
        for node in nodes
        if node.id in states and node.id not in names and takes_clients(node.id, node.pool, facts)
    ]
    if not trust.confirms([node.id for node in peers]):
        peers = []
    load = load_of(peers, facts.running.servers.values())
    has_room = (
        2 * len(suspects) <= len(states) and load <= MAX_LOAD_TO_TAKE and not any(map(is_metered, peers))
    )
    updated = _without_pending(states)
    for node in suspects:
        state = states[node.id]
        if state.reason:
            has_recovered = max(state.latencies, default=0) < _probe_limit(state, usual, RECOVERED_SHARE)
            updated[node.id] = _keep_or_release(state, facts.now, has_recovered, load)
        elif has_room:
            is_safe = len(state.probes) > 1 and not any(_is_behind(peer, node, facts) for peer in peers)
            updated[node.id] = _deprioritise(state, facts.now, reasons[node.id], is_safe)
    return updated


def _without_pending(states: Mapping[str, Slowness]) -> dict[str, Slowness]:
    """Cancel all pending decisions to deprioritise or restore a node. Only the changed states are returned, because
    copying the states of thousands of nodes is slow."""
    return {
        name: replace(state, pending_since=None)
        for name, state in states.items()
        if state.pending_since is not None
    }


def _probe_limit(state: Slowness, usual: float, share: float = 1.0) -> float:
    """Return the latency, in seconds, above which a node's probe counts as slow.

    - `usual`: the median probe latency of the node's tier.
    - `share`: a factor that lowers the limit to test for recovery. It does not lower the allowance for network round
      trips.
    """
    at_distance = PROBE_ROUND_TRIPS * state.round_trip + share * usual
    return max(share * SLOW_FACTOR * usual, at_distance) + share * SLOW_MARGIN


def _slow_probes(latency: float, usual: float) -> str:
    return f"deprioritised: slow, {latency * 1000:,.0f} ms for a probe where the pool takes {usual * 1000:,.0f} ms"


def _slow_traffic(
    pool: str, states: Mapping[str, Slowness], facts: ReconcileFacts, votes: Votes
) -> dict[str, str]:
    """Find the nodes of a tier on which most clients' calls of one class are slow. Return a description by node id."""
    all_clients: Counter[str] = Counter()
    all_slow: Counter[str] = Counter()
    suspects = []
    for name in votes.keys() & states.keys():
        server = server_of(name, pool, facts)
        round_trips = CALL_ROUND_TRIPS + (HANDSHAKE_ROUND_TRIPS if server and server.rewritten else 0)
        for call_class, (clients, delays) in votes[name].items():
            slow = sum(delay > round_trips * states[name].round_trip for delay in delays)
            all_clients[call_class] += clients
            all_slow[call_class] += slow
            if clients >= MIN_CLIENTS and slow >= SLOW_SHARE * clients:
                suspects.append((name, call_class, slow, clients))
    reasons = {}
    for name, call_class, slow, clients in suspects:
        others = all_clients[call_class] - clients
        if others and all_slow[call_class] - slow <= PEER_SHARE * others:
            reasons[name] = (
                f"deprioritised: slow for {slow} of its {clients} recent clients ({call_class} calls)"
            )
    return reasons


def _deprioritise(state: Slowness, now: Instant, reason: str, is_safe: bool) -> Slowness:
    """Deprioritise a node once it has been slow for long enough.

    - `is_safe`: the node has been probed more than once, and its clients would not see older blocks on other nodes.
    """
    since = state.pending_since or now
    age = None if state.changed_at is None else now - state.changed_at
    if not is_safe or now - since < CONFIRM_AFTER or (age is not None and age < MIN_HOLD):
        return replace(state, pending_since=since)
    hold = MIN_HOLD
    # The node is slow again soon after it was restored, so its backoff doubles.
    if age is not None and age <= MAX_HOLD:
        hold = doubled(state.hold, limit=MAX_HOLD)
    return replace(state, reason=reason, changed_at=now, hold=hold, pending_since=None)


def _keep_or_release(state: Slowness, now: Instant, has_recovered: bool, load: float) -> Slowness:
    """Keep a slow node deprioritised, or restore it: after its backoff if its probes have recovered, or earlier if its
    peers are overloaded. Recovery is judged by probes alone, because a deprioritised node gets too few calls from
    clients to measure their latency."""
    assert state.changed_at is not None
    busy_since = None
    if load > MAX_LOAD_TO_KEEP:
        busy_since = state.pending_since or now
    is_needed = busy_since is not None and now - busy_since >= CONFIRM_AFTER
    if is_needed or (has_recovered and now - state.changed_at >= state.hold):
        return replace(state, reason="", changed_at=now, pending_since=None)
    return replace(state, pending_since=busy_since)


def is_metered(node: Node) -> bool:
    """Whether the node's calls cost money or count against a limit. A metered node gets no extra clients for being
    fast."""
    return node.paid_plan is not None and node.paid_plan.counts_calls


def _is_behind(peer: Node, node: Node, facts: ReconcileFacts) -> bool:
    """True if a probe found `peer` without a block that `node` already had, so that clients moved to `peer` would see
    older blocks. A lag within the ordinary propagation delay is ignored, because on a fast chain some peer always has
    one."""
    theirs = facts.health.nodes[peer.id]
    own = facts.health.nodes[node.id]
    if theirs.height is None or own.height is None or theirs.height >= own.height:
        return False
    view = facts.health.pools.get(node.pool)
    if view and view.step and (own.height - theirs.height + 1) * view.step <= CAUGHT_UP_DELAY:
        return False
    return own.height_at is None or theirs.observed_at is None or theirs.observed_at >= own.height_at


def load_of(nodes: Iterable[Node], servers: Iterable[Server]) -> float:
    """Return the share of their concurrency limit that `nodes` use in their busiest lane. An empty `nodes` counts as
    fully loaded (1)."""
    names = {node.id for node in nodes}
    if not names:
        return 1.0
    lanes: dict[str, tuple[int, int]] = {}
    for server in servers:
        if (
            server.name in names
            and server.maxconn
            and server.is_up
            and not server.backend.endswith(UPGRADE_LANE)
        ):
            used, limit = lanes.get(server.backend, (0, 0))
            lanes[server.backend] = (used + server.sessions, limit + server.maxconn)
    return max((used / limit for used, limit in lanes.values()), default=0.0)
