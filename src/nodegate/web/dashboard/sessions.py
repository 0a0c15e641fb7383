"""The sessions of logged-in users. Time is passed in as seconds of a monotonic clock."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from nodegate.model.access import Role
from nodegate.web.dashboard.formats import UTC_ZONE, Zone

INTERNAL_PROOF = secrets.token_hex(16)
"""A random stand-in for a password hash. It validates the internal session with which the dashboard preloads its
pages."""
MAX_SESSIONS = 1000
"""Maximum number of sessions; at the limit, a new one evicts the longest idle. Only a correct login creates one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Session:
    """One login to the dashboard.

    - `proof`: the password's hash, or the admin token, that the user logged in with. The session ends if that changes.
    - `address`: the user's IP address at login.
    - `theme`: light, dark, or auto for the device's setting.
    - `zone`: the time zone for display.
    """

    id: str
    role: Role
    proof: str
    began: float
    used: float
    address: str = ""
    theme: str = "auto"
    zone: Zone = UTC_ZONE


class Sessions:
    """All dashboard sessions of this process. Each has an unguessable id, which is the cookie's value.

    `idle` is the idle timeout and `max_age` the absolute lifetime, in seconds. `is_current` checks that the password
    hash or token with which a session began is still valid for its role.
    """

    def __init__(self, *, idle: float, max_age: float, is_current: Callable[[Role, str], bool]) -> None:
        self._idle = idle
        self._max_age = max_age
        self._is_current = is_current
        self._by_id: dict[str, Session] = {}

    def begin(self, role: Role, proof: str, now: float, address: str = "") -> str:
        """Log somebody in; returns the session's id."""
        self._by_id = {known.id: known for known in self._by_id.values() if self._is_valid(known, now)}
        if len(self._by_id) >= MAX_SESSIONS:
            del self._by_id[min(self._by_id.values(), key=lambda known: known.used).id]
        session = Session(
            id=secrets.token_urlsafe(24), role=role, proof=proof, began=now, used=now, address=address
        )
        self._by_id[session.id] = session
        return session.id

    def get(self, session_id: str, now: float) -> Session | None:
        """The session if it is still valid, else None."""
        session = self._by_id.get(session_id)
        if session is not None and not self._is_valid(session, now):
            del self._by_id[session_id]
            return None
        return session

    def change(self, session_id: str, **fields: Any) -> None:
        """Update fields of a session, such as its theme. Setting `used` to the current time restarts its idle
        timeout."""
        if (session := self._by_id.get(session_id)) is not None:
            self._by_id[session_id] = replace(session, **fields)

    def end(self, session_id: str) -> None:
        self._by_id.pop(session_id, None)

    def _is_valid(self, session: Session, now: float) -> bool:
        return (
            now - session.used <= self._idle
            and now - session.began <= self._max_age
            and (session.proof == INTERNAL_PROOF or self._is_current(session.role, session.proof))
        )
