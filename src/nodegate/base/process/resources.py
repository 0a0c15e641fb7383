"""The part of a machine that a process may use."""

from __future__ import annotations

import math
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Resources:
    """A process's limits on memory, CPU and open files, from which the gateway sizes itself. The defaults stand for one
    core and practically no other limit."""

    memory: int = 2**40
    """The memory limit in bytes."""
    cores: int = 1
    """The number of cores that the process may run on."""
    cpu_quota: float = math.inf
    """The CPU time that the process gets on all cores together, in cores."""
    open_files: int | None = None
    """The hard limit on open files; None if the process may raise it."""

    @property
    def usable_cores(self) -> int:
        return math.ceil(min(self.cores, self.cpu_quota))
