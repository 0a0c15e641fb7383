"""Tracks doubts: differences between nodes' data that do not prove any node wrong.

A lasting doubt raises an alert, and deprioritises the node if a majority disagrees with it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from nodegate.health.consensus.disputes import INDEX_GRACE, Key
from nodegate.health.consensus.votes import Result, Side
from nodegate.model import Check, Instant, Seconds

FINALITY_GRACE = Seconds(900.0)
"""Seconds for which nodes' safe or finalized blocks may be far apart before an alert is raised. Finality advances in
jumps, which nodes see minutes apart."""

BEHIND_GRACE = Seconds(5.0)
"""Seconds until a node whose safe or finalized block is far behind its pool's is deprioritised. The time is short
because the node's results are outdated even if it is about to catch up."""

MAX_DOUBT_AGE = Seconds(600.0)
"""Seconds for which an alert about differing data stays raised after the difference was last seen. Some differences,
such as system logs, show in few blocks, and the alert must not flap."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Doubt:
    """A difference between one node's data and its pool's that does not prove the node wrong."""

    text: str
    since: Instant
    """The time at which the difference was first seen."""
    seen_at: Instant
    """The time at which the difference was last seen."""
    is_raised: bool
    """True once the difference has outlasted its grace period, and so raises an alert."""
    side: Side

    @property
    def is_outvoted(self) -> bool:
        if self.side is Side.BEHIND:
            return self.seen_at - self.since >= BEHIND_GRACE
        return self.side is Side.MINORITY and self.is_raised


@dataclass(frozen=True, slots=True, kw_only=True)
class Doubts:
    """The current differences in a pool that prove no node wrong, by node id and check."""

    open: Mapping[Key, Doubt] = field(default_factory=dict)

    @property
    def pending(self) -> list[Key]:
        return [key for key, doubt in self.open.items() if not doubt.is_raised]

    @property
    def raised(self) -> dict[str, tuple[str, ...]]:
        """The descriptions of the differences that have lasted long enough for an alert, by node id."""
        texts: dict[str, tuple[str, ...]] = {}
        for (name, _), doubt in sorted(self.open.items()):
            if doubt.is_raised:
                texts[name] = (*texts.get(name, ()), doubt.text)
        return texts

    @property
    def outvoted(self) -> dict[str, str]:
        """The reason for deprioritising each node whose data keeps differing from the majority's, by node id."""
        return {name: doubt.text for (name, _), doubt in self.open.items() if doubt.is_outvoted}

    def without(self, node_ids: Collection[str]) -> Doubts:
        return Doubts(open={key: each for key, each in self.open.items() if key[0] not in node_ids})

    def after(self, results: Iterable[Result], now: Instant) -> Doubts:
        """Return the tracked differences between nodes' data, updated with one comparison round: new ones are added,
        repeated ones renewed, and old ones dropped."""
        doubts = {
            key: doubt for key, doubt in self.open.items() if now - doubt.seen_at < _lifetime(doubt, key[1])
        }
        for result in results:
            key = (result.node_id, result.check)
            old = doubts.get(key)
            if result.doubt:
                since = now if old is None else old.since
                is_raised = now - since >= _grace(result.check)
                doubts[key] = Doubt(
                    text=result.doubt, since=since, seen_at=now, is_raised=is_raised, side=result.side
                )
            elif old is not None and (not old.is_raised or result.check is Check.FINALITY):
                del doubts[key]
        return Doubts(open=doubts)


def _grace(check: Check) -> Seconds:
    return FINALITY_GRACE if check is Check.FINALITY else INDEX_GRACE


def _lifetime(doubt: Doubt, check: Check) -> float:
    """Return the seconds for which a difference between nodes is remembered after it was last seen."""
    if doubt.is_raised:
        return MAX_DOUBT_AGE
    return _grace(check)
