"""Command-line options of the benchmarks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """`quick`: fewer rounds, and less certain figures. `peers`: commands of further proxies, by name, and `paths`
    those of their URLs. `workloads`: those of `indexers`. The others give the size of `consistency`: seeds per kind, operations per seed,
    and how many runs share the machine."""

    quick: bool = False
    peers: Mapping[str, str] = field(default_factory=dict)
    paths: Mapping[str, str] = field(default_factory=dict)
    workloads: Sequence[str] = ("calls", "blocks", "batches")
    kinds: Sequence[str] = ("evm", "rebased", "hornet", "iri", "beacon")
    seeds: int = 3
    operations: int = 10_000
    jobs: int = 3

    @property
    def rounds(self) -> int:
        """How often a comparison measures each of its targets."""
        return 2 if self.quick else 5
