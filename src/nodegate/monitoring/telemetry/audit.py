"""Audit entries: events that have an actor.

Each interface sets the actor once, with `acting`. The code that makes a change then needs no parameter for it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import replace

from nodegate.model import Instant
from nodegate.model.actor import AUTOMATIC, Actor
from nodegate.monitoring.telemetry.events import Event, Kind, event

_CAUSE: ContextVar[tuple[Actor, str | None]] = ContextVar("cause", default=(AUTOMATIC, None))


@contextmanager
def acting(actor: Actor, reason: str | None = None) -> Iterator[None]:
    """Attribute the changes that this task makes within the block to `actor`, who gave `reason` for them."""
    previous = _CAUSE.set((actor, reason or None))
    try:
        yield
    finally:
        _CAUSE.reset(previous)


def current_actor() -> Actor:
    return _CAUSE.get()[0]


def current_reason() -> str | None:
    return _CAUSE.get()[1]


def audit_event(at: Instant, kind: Kind, subject: str, text: str, /, **data: object) -> Event:
    """An event by the current actor. By convention `old` and `new` in `data` are the values before and after the
    change; they must contain no secret."""
    actor, reason = _CAUSE.get()
    return replace(event(at, kind, subject, text, severity=None, **{"reason": reason, **data}), actor=actor)
