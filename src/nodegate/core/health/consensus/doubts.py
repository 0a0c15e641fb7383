"""Differences between nodes that prove nothing. If one lasts, it raises an alert, and calls avoid the outvoted node."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from nodegate.common.model import Check, Instant, Seconds
from nodegate.core.health.consensus.disputes import INDEX_GRACE, Key
from nodegate.core.health.consensus.votes import Result, Side

FINALITY_GRACE = Seconds(900.0)
"""Seconds for a jump of finality to reach all nodes."""

BEHIND_GRACE = Seconds(5.0)
"""Seconds until calls avoid a node whose finality is behind. Its results are outdated even if it is only late for a jump."""

MAX_DOUBT_AGE = Seconds(600.0)
"""Seconds for which a doubt is kept after it was last seen. Few blocks have system logs, and the alert must not flap."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Doubt:
    """A difference that was first seen at `since`, and last at `seen_at`."""

    text: str
    since: Instant
    seen_at: Instant
    is_raised: bool
    side: Side

    @property
    def is_outvoted(self) -> bool:
        if self.side is Side.BEHIND:
            return self.seen_at - self.since >= BEHIND_GRACE
        return self.side is Side.MINORITY and self.is_raised


@dataclass(frozen=True, slots=True, kw_only=True)
class Doubts:
    """A pool's `open` doubts, by node and check."""

    open: Mapping[Key, Doubt] = field(default_factory=dict)

    @property
    def pending(self) -> list[Key]:
        return [key for key, doubt in self.open.items() if not doubt.is_raised]

    @property
    def raised(self) -> dict[str, tuple[str, ...]]:
        """`Consensus.doubts`."""
        texts: dict[str, tuple[str, ...]] = {}
        for (name, _), doubt in sorted(self.open.items()):
            if doubt.is_raised:
                texts[name] = (*texts.get(name, ()), doubt.text)
        return texts

    @property
    def outvoted(self) -> dict[str, str]:
        """`Consensus.outvoted`."""
        return {name: doubt.text for (name, _), doubt in self.open.items() if doubt.is_outvoted}

    def without(self, node_ids: Collection[str]) -> Doubts:
        return Doubts(open={key: each for key, each in self.open.items() if key[0] not in node_ids})

    def after(self, results: Iterable[Result], now: Instant) -> Doubts:
        """The doubts after a round with these results."""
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
    """Seconds for which a doubt stays open after it was last seen."""
    if doubt.is_raised:
        return MAX_DOUBT_AGE
    return _grace(check)
