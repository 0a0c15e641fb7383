"""What a pass knows, as one value that all its steps read: first those of `health`, then those of `planner`."""

from __future__ import annotations

from collections.abc import Mapping, Set
from dataclasses import dataclass, field, replace

from nodegate.common.model import (
    Criteria,
    Granted,
    Instant,
    Inventory,
    Judgement,
    Observation,
    Routing,
    Seconds,
    Verdict,
)
from nodegate.common.settings import Settings

_NOTHING = Routing(skeleton="")


@dataclass(frozen=True, slots=True, kw_only=True)
class PassFacts:
    """All of it is as it is `now`; `judgement` is the last one until the nodes are judged anew.

    `observations` are the latest by node id, without those of nodes whose records have changed since. `criteria` are by pool name.
    `ages` are for how long observations count of nodes that are asked seldom, by node id; infinity is for those that are not
    asked at all. `chains` are those that pools remember, by pool name. Other pools `may_elect` one, unless the other gateways
    have yet to be asked for theirs.

    The rest is known once HAProxy has answered: `running` is all that it does, `main` the same without the servers of other lanes
    than the main one. The clients of `affine` pools stay with one node each. `granted` is what providers let their nodes have."""

    now: Instant
    settings: Settings
    inventory: Inventory
    judgement: Judgement
    observations: Mapping[str, Observation] = field(default_factory=dict)
    criteria: Mapping[str, Criteria] = field(default_factory=dict)
    ages: Mapping[str, Seconds] = field(default_factory=dict)
    chains: Mapping[str, str] = field(default_factory=dict)
    may_elect: bool = True

    running: Routing = _NOTHING
    main: Routing = _NOTHING
    affine: Set[str] = frozenset()
    granted: Granted = field(default_factory=Granted)

    def with_verdicts(self, verdicts: Mapping[str, Verdict]) -> PassFacts:
        """The same with these in place of what was thought of their nodes."""
        if not verdicts:
            return self
        known = self.judgement
        return replace(self, judgement=replace(known, verdicts={**known.verdicts, **verdicts}))
