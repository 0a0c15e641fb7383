"""The interface by which a chain proves results right or wrong by its blocks' hashes: a class `Part` in the module
`cache_proofs` of the chain's folder."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import ClassVar, NamedTuple, Protocol

from nodegate.base.chains import parts
from nodegate.kinds.differences import Differences
from nodegate.relay.cache.evidence import Query

Fetch = Callable[[Query], Awaitable[bytes | None]]
"""Sends a query to one node, and returns its result, or None on failure."""


class Ruling(NamedTuple):
    """The decision about a call for which nodes returned different results: which nodes are `wrong`, and a phrase that
    names the `evidence`. Both are empty if nothing shows who is right."""

    wrong: frozenset[str] = frozenset()
    evidence: str = ""


class Proofs(Protocol):
    """The checks for the results of some `methods`. An instance serves one chain, and may learn which checks work on
    it."""

    methods: ClassVar[frozenset[str]]

    async def accepts(self, method: str, height: int, value: bytes, fetch: Fetch | None) -> bool:
        """Whether one node's result may be cached. Without `fetch`, the checks that need further data are skipped."""

    async def rule(
        self,
        query: Query,
        height: int,
        results: Mapping[str, bytes],
        nodes: Mapping[str, Fetch],
        known: Differences,
    ) -> Ruling | None:
        """Name the nodes whose differing `results` are provably wrong; None if there are none."""


def proofs_by_method() -> dict[str, type[Proofs]]:
    return {method: part for part in parts("cache_proofs") for method in part.methods}
