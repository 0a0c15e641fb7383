"""The passwords of the dashboard: one per role, as argon2 hashes in the file `passwords` of the state directory."""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Mapping, Sequence
from pathlib import Path

from argon2 import PasswordHasher
from argon2.exceptions import Argon2Error, InvalidHashError

from nodegate.base.files.private import locked, owner_for, write_private
from nodegate.base.files.reserve import Purpose
from nodegate.errors import BadDocument, Unavailable
from nodegate.model.access import Role

FILE = "passwords"
MIN_PASSWORD_LENGTH = 10
"""Minimum characters of a password. It must resist guessing: the login's rate limit still allows tens of thousands of
attempts a day."""
MAX_PASSWORD_LENGTH = 1024
"""The maximum characters of a password, so that clients cannot make the hash function process megabytes."""

_HASHER = PasswordHasher()


class Passwords:
    """The passwords file. It is read each time, so a new password works at once."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / FILE

    def hashes(self) -> Mapping[Role, str]:
        """Role → hash, empty when there is no file. Raises Unavailable when it cannot be understood."""
        try:
            document = json.loads(self.path.read_text("utf-8"))
            return {Role(name): str(known) for name, known in document.items()}
        except FileNotFoundError:
            return {}
        except OSError as error:
            raise Unavailable(f"{self.path} cannot be read: {error.strerror}") from error
        except (ValueError, AttributeError) as error:
            raise Unavailable(
                f"{self.path} cannot be understood: {error}; remove it and set the passwords again"
            ) from error

    def role_of(self, password: str) -> Role | None:
        """Return the role whose password this is, or None. Hashing deliberately takes 0.1 s of CPU and 64 MiB, so call
        this in a thread. Raises Unavailable if the passwords file is unusable."""
        if len(password) > MAX_PASSWORD_LENGTH:
            return None
        return next((role for role, known in self.hashes().items() if _matches(known, password)), None)

    def check(self, role: Role, password: str) -> None:
        """Raises BadDocument for a password that the role cannot have: too short, too long, or the other role's."""
        if not MIN_PASSWORD_LENGTH <= len(password) <= MAX_PASSWORD_LENGTH:
            message = f"a password has {MIN_PASSWORD_LENGTH} to {MAX_PASSWORD_LENGTH} characters, this one has {len(password)}"
            raise BadDocument.at("password", message)
        if any(other is not role and _matches(known, password) for other, known in self.hashes().items()):
            message = "the other role has this password already: logins would be ambiguous"
            raise BadDocument.at("password", message)

    def put(self, role: Role, password: str) -> None:
        """Set a role's password. Raises BadDocument if it is too short, too long or the other role's, and Unavailable
        if the passwords file is unusable."""
        with locked(self.path.parent):
            self.check(role, password)
            self._write({**self.hashes(), role: _HASHER.hash(password)})

    def remove(self, role: Role) -> bool:
        """Remove a role's password; False when it had none. Raises Unavailable."""
        with locked(self.path.parent):
            hashes = dict(self.hashes())
            if hashes.pop(role, None) is None:
                return False
            self._write(hashes)
            return True

    def _write(self, hashes: Mapping[Role, str]) -> None:
        document = {role.value: known for role, known in sorted(hashes.items())}
        text = json.dumps(document, indent=1) + "\n"
        write_private(self.path, text, owner=owner_for(self.path), reserve=Purpose.CHANGES)


def _matches(known: str, password: str) -> bool:
    try:
        return _HASHER.verify(known, password)
    except (Argon2Error, InvalidHashError):
        return False


WINDOW = 60.0
MAX_FAILURES_PER_CLIENT = 5
"""Failures allowed for one address within `WINDOW`: enough for typing errors."""
MAX_FAILURES_TOTAL = 30
"""Failed logins allowed for all addresses together within `WINDOW`, against distributed guessing. This also bounds the
number of failures stored."""


class Throttle:
    """Counts failures in a sliding window."""

    def __init__(self) -> None:
        self._failures: deque[tuple[str, float]] = deque(maxlen=MAX_FAILURES_TOTAL)

    def wait(self, client: str, now: float) -> float:
        """Seconds that `client` has to wait before it may try, 0 for none."""
        mine = [at for known, at in self._failures if known == client]
        return max(
            _wait([at for _, at in self._failures], MAX_FAILURES_TOTAL, now),
            _wait(mine, MAX_FAILURES_PER_CLIENT, now),
        )

    def failed(self, client: str, now: float) -> None:
        """Count a failure. Call it before the password is checked, so that parallel attempts count too."""
        self._failures.append((client, now))

    def succeeded(self, client: str) -> None:
        """Record a correct login, by removing the failure that was counted in advance for this attempt.

        The client's earlier failures stay. Otherwise somebody who knows the viewer's password could keep resetting the
        count while guessing the operator's.
        """
        latest = next((failure for failure in reversed(self._failures) if failure[0] == client), None)
        if latest is not None:
            self._failures.remove(latest)


def _wait(times: Sequence[float], limit: int, now: float) -> float:
    """Seconds until the oldest of the latest `limit` failures leaves the window."""
    if len(times) >= limit:
        return max(0.0, times[-limit] + WINDOW - now)
    return 0.0
