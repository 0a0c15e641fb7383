"""Finds when an IOTA Rebased node's epoch is due to end.

The validators begin to close an epoch at the first checkpoint whose time reaches the epoch's start plus its duration.
Both values are in the system state. That is large, because it describes every validator, so it is requested only once
per epoch.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from nodegate.chains.rebased.calls import system_state
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_quantity
from nodegate.model import Instant, Scalar

_ASKED_EPOCH = "known_asked_epoch"
_ASKED_AT = "known_asked_at"
_DUE = "known_epoch_due"
LEARNED: Final = (_ASKED_EPOCH, _ASKED_AT, _DUE)
"""The options in which probes remember the epoch that they last asked about, when they asked, and its end time (0 while
unknown). Operators cannot set them."""

_MAX_SECONDS: Final = 2**40
"""The cap on an epoch's end time. A later time is not a real date, and would overflow the guard's clock."""


def probe(
    known: Mapping[str, Scalar], epoch: int, time: int, *, interval: int
) -> Conversation[dict[str, Scalar]]:
    """Ask a node when the current epoch ends, unless `known` already says so, and return the result as node options.
    `epoch` and `time` come from the node's newest checkpoint. A failed request is repeated after `interval` seconds."""
    if known.get(_ASKED_EPOCH) == epoch and (known[_DUE] or 0 <= time - int(known[_ASKED_AT]) < interval):
        return {name: known[name] for name in LEARNED}
    state = yield from system_state()
    number, start_ms, duration_ms = (
        optional_quantity(dig(state, name)) for name in ("epoch", "epochStartTimestampMs", "epochDurationMs")
    )
    due = 0
    if number == epoch and start_ms is not None and duration_ms is not None:
        due = min((start_ms + duration_ms) // 1000, _MAX_SECONDS)
    return {_ASKED_EPOCH: epoch, _ASKED_AT: time, _DUE: due}


def due_of(learned: Mapping[str, Scalar]) -> Instant | None:
    due = learned.get(_DUE)
    return Instant(float(due)) if due else None
