"""Failed rechecks and differences between nodes, which the relay's processes report to the daemon as files in the cache's directory."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TypeVar

import msgspec

from nodegate.relay.cache.backend import node_id_of
from nodegate.relay.cache.calls import key_of
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import Span


class Mismatch(msgspec.Struct, frozen=True, kw_only=True):
    """`node` has returned another result than a cache entry from `entry_nodes`. All are labels."""

    pool: str
    method: str
    entry_nodes: tuple[str, ...]
    node: str

    @property
    def key(self) -> str:
        return key_of(self.pool, self.method, self.node, *self.entry_nodes)

    @property
    def is_retraction(self) -> bool:
        """Whether the node contradicts its own earlier result. That proves a fault, as final data cannot change."""
        return self.node in self.entry_nodes

    @property
    def text(self) -> str:
        sources = " and ".join(map(node_id_of, self.entry_nodes))
        return f"a cached result of {self.method} from {sources} differs from what {node_id_of(self.node)} returns now"


class Dispute(msgspec.Struct, frozen=True, kw_only=True):
    """Two `nodes`, by label, have returned different results of `query`, about the blocks in `span` of the chain `identity`."""

    pool: str
    identity: str
    nodes: frozenset[str]
    query: Query
    span: Span

    @property
    def key(self) -> str:
        return key_of(self.pool, self.query.method, *sorted(self.nodes))

    @property
    def subject(self) -> str:
        first, last = self.span
        if first == last:
            return f"{self.query.method} for block {first}"
        return f"{self.query.method} for blocks {first} to {last}"


class Verdict(msgspec.Struct, frozen=True, kw_only=True):
    """A dispute that the daemon has reproduced, last at `seen_at`. The `wrong` nodes, if any, contradict the `evidence`."""

    dispute: Dispute
    since: float
    seen_at: float
    reviewed_at: float
    wrong: frozenset[str] = frozenset()
    evidence: str = ""

    @property
    def parties(self) -> frozenset[str]:
        return self.dispute.nodes | self.wrong

    @property
    def text(self) -> str:
        if self.wrong:
            return f"its result of {self.dispute.subject} contradicts {self.evidence}"
        nodes = " and ".join(sorted(map(node_id_of, self.dispute.nodes)))
        return f"{nodes} differ in {self.dispute.subject}, and nothing shows which is right"


Report = TypeVar("Report", Mismatch, Dispute)


def write(directory: Path, report: Mismatch | Dispute) -> None:
    """Reports with one key share a file, which bounds their number. Raises OSError."""
    draft = directory / f"report-{os.getpid()}-{id(report)}.new"
    try:
        draft.write_bytes(msgspec.json.encode(report))
        draft.replace(directory / f"{type(report).__name__.lower()}-{report.key}.json")
    finally:
        draft.unlink(missing_ok=True)


def take(directory: Path, kind: type[Report]) -> list[Report]:
    """Read and delete the reports of one kind."""
    found = []
    for path in sorted(directory.glob(f"{kind.__name__.lower()}-*.json")):
        with suppress(OSError, ValueError):
            content = path.read_bytes()
            path.unlink()
            found.append(msgspec.json.decode(content, type=kind))
    return found
