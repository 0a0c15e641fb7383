"""Messages about trusted nodes that no longer get `prefer_trusted` calls first, or get them first again. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from nodegate.base.text.formats import span
from nodegate.model import Instant
from nodegate.model.preferences import LostPreference


def describe_loss(loss: LostPreference) -> str:
    return f"{loss.node_id} has lost the preference for {loss.call_class} calls, which {loss.reason} there"


def preference_notes(losses: Iterable[LostPreference], now: Instant) -> Iterator[str]:
    """Yield a note for `nodegate status` about each trusted node that has recently begun to get `prefer_trusted` calls
    first again."""
    for loss in losses:
        if loss.regained_at is not None:
            yield (
                f"node {loss.node_id} regained the preference for {loss.call_class} calls "
                f"{span(now - loss.regained_at)} ago, after {span(loss.regained_at - loss.since)} without it"
            )
