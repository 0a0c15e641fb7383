"""The part of a machine that a process may use."""

from __future__ import annotations

import math
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Resources:
    """The defaults describe a machine on which nothing has to be reduced."""

    memory: int = 2**40
    """Bytes."""
    cores: int = 1
    """Those that it may run on."""
    cpu_quota: float = math.inf
    """The CPU time that it gets on all of them together, in cores."""
    open_files: int | None = None
    """Its hard limit; None if it may raise that."""

    @property
    def usable_cores(self) -> int:
        return math.ceil(min(self.cores, self.cpu_quota))
