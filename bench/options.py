"""Command-line options of the benchmarks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """`quick`: fewer rounds, and less certain figures. `peers`: commands of further proxies, by name."""

    quick: bool = False
    peers: Mapping[str, str] = field(default_factory=dict)

    @property
    def rounds(self) -> int:
        """How often a comparison measures each of its targets."""
        return 2 if self.quick else 5
