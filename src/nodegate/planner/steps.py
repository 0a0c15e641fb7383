"""The planner's steps in order: which nodes should serve, and the HAProxy changes that this requires."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.health.facts import ReconcileFacts
from nodegate.model import Plan
from nodegate.model.lanes import Topology
from nodegate.planner.deprioritised import with_outvoted_nodes, with_unreliable_nodes
from nodegate.planner.diff import diff
from nodegate.planner.features import eligible_nodes, with_issuers, with_stand_ins
from nodegate.planner.holdings import (
    holdings_of_pools,
    readings_of_pools,
    with_holdings,
    with_volunteer_archives,
)
from nodegate.planner.lanes import with_lanes
from nodegate.planner.latency import Slowness, with_slow_nodes
from nodegate.planner.plan import Settled, desired_routing
from nodegate.planner.providers import rewritten_nodes, with_key_errors, with_upstreams
from nodegate.planner.quotas import with_cooldowns
from nodegate.planner.safety import withhold_unsafe
from nodegate.planner.third_parties import with_probation_cap
from nodegate.planner.tiers import Overflow, with_standby, with_tiers


def assign_roles(
    facts: ReconcileFacts, overflow: Mapping[str, Overflow], slow: Mapping[str, Slowness]
) -> ReconcileFacts:
    """Mark nodes as in cooldown, deprioritised or on standby.

    - `overflow`: by pool, whether backup tiers help to carry the load.
    - `slow`: by node id, the state of latency-aware routing.
    """
    facts = with_cooldowns(facts)
    facts = with_key_errors(facts)
    facts = with_unreliable_nodes(facts)
    facts = with_outvoted_nodes(facts)
    facts = with_slow_nodes(facts, slow)
    return with_tiers(facts, overflow)


def plan_changes(
    facts: ReconcileFacts, topology: Topology, settled: Settled | None = None
) -> tuple[Plan, Settled]:
    """Plan the changes that give HAProxy the topology's configuration and the right servers. Health, intents and safety
    checks count each node once, in its pool's backend for ordinary reads; the other lanes get copies of these servers.

    The second result records the servers that need no change. Pass it to the next call as `settled`, to save time.
    """
    wanted, settled = desired_routing(facts, topology, rewritten_nodes(facts, topology), settled)
    wanted = with_probation_cap(wanted, facts)
    wanted = with_standby(with_issuers(wanted, facts.inventory.nodes), facts.main)
    lanes = topology.lanes
    holdings = holdings_of_pools(facts, readings_of_pools(facts, lanes, wanted), wanted)
    eligible = with_volunteer_archives(eligible_nodes(lanes, facts), holdings, wanted)
    wanted = with_stand_ins(wanted, eligible, facts)
    plan = withhold_unsafe(diff(facts.main, with_holdings(wanted, holdings)), facts)
    plan = with_lanes(plan, facts, lanes, eligible, topology.with_trusted_backends)
    return with_upstreams(plan, facts, topology), settled
