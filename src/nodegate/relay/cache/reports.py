"""Reports to the daemon that a node contradicts a cache entry or another node, as files in the cache's directory."""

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
    """A report that a node's current result differs from a cache entry."""

    pool: str
    method: str
    entry_nodes: tuple[str, ...]
    """The labels (`ID@DIGEST`) of the nodes that supplied the cache entry."""
    node: str
    """The label (`ID@DIGEST`) of the node whose result differs from the cache entry."""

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
    """A report that two nodes have returned different results for the same query about finalized blocks."""

    pool: str
    identity: str
    """The digest that identified the pool's chain when the two nodes' results were compared."""
    nodes: frozenset[str]
    """The labels (`ID@DIGEST`) of the two nodes whose results differ."""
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
    """The daemon's conclusion about a difference between two nodes' results, which it has reproduced."""

    dispute: Dispute
    since: float
    seen_at: float
    """When the daemon last reproduced the difference between the nodes."""
    reviewed_at: float
    wrong: frozenset[str] = frozenset()
    """The nodes, each as `ID@DIGEST`, whose result is proven wrong; empty if nothing shows which node is right."""
    evidence: str = ""
    """What has proven a node's result wrong, as a phrase that completes the message "its result contradicts …". For
    example: "the block's hashes"."""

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
    """Report to the daemon that a node contradicts a cache entry or another node, by writing a file atomically. Raises
    OSError.

    A repeated report about the same pool, method and nodes overwrites the earlier file, so that files cannot pile
    up."""
    draft = directory / f"report-{os.getpid()}-{id(report)}.new"
    try:
        draft.write_bytes(msgspec.json.encode(report))
        draft.replace(directory / f"{type(report).__name__.lower()}-{report.key}.json")
    finally:
        draft.unlink(missing_ok=True)


def take(directory: Path, kind: type[Report]) -> list[Report]:
    """Read and delete the files in which the relay has reported that a node contradicts a cache entry (`Mismatch`) or
    another node (`Dispute`), as `kind` selects."""
    found = []
    for path in sorted(directory.glob(f"{kind.__name__.lower()}-*.json")):
        with suppress(OSError, ValueError):
            content = path.read_bytes()
            path.unlink()
            found.append(msgspec.json.decode(content, type=kind))
    return found
