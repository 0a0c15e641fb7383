"""Reports operators' changes that the replicated registry (`gateways://`) may lose or has lost, for example to a
concurrent change on another gateway."""

from __future__ import annotations

import json
import logging
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import unquote

from nodegate.common.model import Instant
from nodegate.common.ports import Clock
from nodegate.monitoring.telemetry.events import Event, Kind, event
from nodegate.nodes.registry.replicated.keys import LostChange

log = logging.getLogger("nodegate.cluster")

FAULT_SECONDS = 86_400.0
MAX_FAULTS = 20

_NOUNS = {
    "nodes": "node",
    "policies": "the policy of",
    "bans": "the ban of",
    "api-keys": "the API key",
    "key-plans": "the plan",
}
_SHOWN_FIELDS = ("intent", "weight", "tier", "pool")
"""Fields of a node whose values a report shows; others may contain secrets."""


def subject_of(key: str) -> str | None:
    """Describe for operators what a registry key holds, such as "node eu-1". None for the keys that only gateways write
    for themselves."""
    group, _, name = key.removeprefix("nodegate/").partition("/")
    if group in _NOUNS:
        return f"{_NOUNS[group]} {unquote(name)}"
    return None


def describe(change: LostChange) -> str | None:
    """A sentence about the lost change; None if no operator needs to know. Pure."""
    if (subject := subject_of(change.key)) is None:
        return None
    lost = _fields(change.lost)
    kept = _fields(change.kept)
    if lost.get("node") and kept.get("node"):  # two nodes have banned the same client
        return None
    if change.kept is None and lost.get("intent") == "remove":
        return None
    names = [name for name in _SHOWN_FIELDS if name in lost and name in kept and lost[name] != kept[name]]
    details = ", ".join(f"{name} is {kept[name]}, not {lost[name]}" for name in names)
    if change.lost is None or change.kept is None:
        details = "its removal was undone" if change.lost is None else "it was removed"
    text = f"a change of {subject} was overwritten by a concurrent one on another gateway"
    return f"{text}: {details}" if details else text


def _fields(value: bytes | None) -> dict[str, object]:
    with suppress(ValueError, TypeError):
        return dict(json.loads(value or b"{}"))
    return {}


class LostChanges:
    """Turns each lost change into an event, and into a fault that lasts a day or until `dismiss`."""

    def __init__(self, clock: Clock, emit: Callable[[Event], None]) -> None:
        self._clock = clock
        self._emit = emit
        self._recent = deque[tuple[Instant, str]](maxlen=MAX_FAULTS)
        self.dismiss = self._recent.clear

    @property
    def faults(self) -> tuple[str, ...]:
        since = self._clock.now() - FAULT_SECONDS
        advice = "repeat it if it is still wanted; `nodegate registry confirm` dismisses this"
        return tuple(f"{text}; {advice}" for at, text in self._recent if at > since)

    def overwritten(self, change: LostChange) -> None:
        if (text := describe(change)) is not None:
            self._report(text)

    def discarded(self, keys: list[str]) -> None:
        """Report the registry `keys` that this gateway has dropped after a long absence, because the rest of the
        cluster no longer has them."""
        if subjects := list(filter(None, map(subject_of, keys))):
            listed = ", ".join(subjects[:MAX_FAULTS]) + (", …" if len(subjects) > MAX_FAULTS else "")
            text = f"this gateway's copy was older than deletions are remembered; it has dropped {listed}"
            log.warning("%s", text)
            self._emit(event(self._clock.now(), Kind.CHANGE_LOST, "gateway", text))

    def _report(self, text: str) -> None:
        log.warning("%s", text)
        self._recent.append((self._clock.now(), text))
        self._emit(event(self._clock.now(), Kind.CHANGE_LOST, "gateway", text))
