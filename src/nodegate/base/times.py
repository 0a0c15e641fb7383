"""Time types: `Seconds` is a duration, an `Instant` is seconds since the Unix epoch.

Instants come from the daemon's monotonic clock, which is set once at start and never stepped.
"""

from __future__ import annotations

from typing import NewType

Seconds = NewType("Seconds", float)
Instant = NewType("Instant", float)
