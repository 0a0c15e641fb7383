"""The planner from top to bottom: which nodes are to serve, and what HAProxy has to do for that now."""

from __future__ import annotations

from collections.abc import Mapping

from nodegate.common.model import Plan
from nodegate.common.model.lanes import Topology
from nodegate.core.facts import PassFacts
from nodegate.core.planner.diff import diff
from nodegate.core.planner.features import able_nodes, with_issuers
from nodegate.core.planner.lanes import with_lanes
from nodegate.core.planner.plan import desired
from nodegate.core.planner.providers import rewritten_nodes, with_key_faults, with_upstreams
from nodegate.core.planner.quotas import with_rests
from nodegate.core.planner.reserve import with_reserve
from nodegate.core.planner.safety import withhold_unsafe
from nodegate.core.planner.tiers import Crowding, with_standby, with_tiers


def placed(facts: PassFacts, crowded: Mapping[str, Crowding]) -> PassFacts:
    """`facts` with the part that each node has in its pool, whatever its health: it rests, is held in reserve, or on standby.
    `crowded` are pools whose better tiers may need help."""
    return with_tiers(with_reserve(with_key_faults(with_rests(facts))), crowded)


def plan_changes(facts: PassFacts, topology: Topology) -> Plan:
    """The changes that bring HAProxy to `topology` with the right servers. Health, intents and safety count each node once, in the
    main lane; the other lanes follow."""
    wanted = desired(facts, topology, rewritten_nodes(facts, topology))
    wanted = with_standby(with_issuers(wanted, facts.inventory.nodes), facts.main)
    plan = withhold_unsafe(diff(facts.main, wanted), facts)
    lanes = topology.lanes
    plan = with_lanes(plan, facts, lanes, able_nodes(lanes, facts))
    return with_upstreams(plan, facts, topology)
