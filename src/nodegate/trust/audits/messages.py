"""The messages about audits: the daemon sends the pools' state to the relay, which responds with its `Findings`."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from nodegate.model.suspensions import Lie, Tally

STATE_PATH = "/audits-1"

BLOCKS = "blocks"
"""The key of `Coverage.starts` for a node's oldest block."""


class Outcome(StrEnum):
    CONFIRMED = "confirmed"
    LIE = "lie"
    DISPUTED = "disputed"
    """Another node contradicts the audited result, but that proves no lie: further nodes confirm the result, or too few
    third parties contradict it."""
    UNVERIFIABLE = "unverifiable"
    """The audited response is malformed, or other nodes cannot confirm it although they should have the data. This
    proves no lie, but counts against the node's owner."""
    INCONCLUSIVE = "inconclusive"
    """No other node could confirm or refute the result, and the audited node is not to blame."""
    UNCHECKABLE = "uncheckable"
    """No audit rule can check this call and result, or the response was too large to keep."""
    SKIPPED = "skipped"
    """The audit did not run, because the audits' limit on calls or memory was reached, or because the node's owner has
    just been caught lying."""


class Coverage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The blocks and state that one node has, according to the daemon's probes."""

    height: int | None = None
    last_final: int = -1
    """The highest of the pool's finalized blocks that the node has; -1 if unknown."""
    honours_block: bool = False
    """Whether a probe has shown that the node reads state at the requested block. False until it is probed."""
    ignores_block: bool = False
    """Whether a probe has shown that the node ignores the block parameter. False until it is probed."""
    pruned: int | None = None
    """The height up to which the node has pruned its state; None if unknown."""
    starts: dict[str, int] = {}
    """The height at which each type of the node's history begins, such as its `BLOCKS`. A type is absent if that is
    unknown."""
    is_provider: bool = False

    def keeps_all_of(self, other: Coverage) -> bool:
        """Whether this node is known to keep all the history that the `other` node may have."""
        if not self.starts or not self.starts.keys() >= other.starts.keys():
            return False
        # Some chains begin at height 1, so a node whose history begins there is an archive too.
        return all(start <= max(1, other.starts.get(data, 0)) for data, start in self.starts.items())

    def has_final(self, height: int) -> bool:
        """Whether the node has the finalized block at this height. False for block 0, which some nodes read as their
        earliest or latest block."""
        return 0 < height <= self.last_final


class AuditedPool(Struct, frozen=True, kw_only=True):
    """The state of one pool that the relay needs for audits."""

    kind: str
    chain: str = ""
    method_key: str | None = "method"
    """The JSON field of a request that names its method; None for a REST API."""
    headers: dict[str, str] = {}
    """The HTTP headers that requests to this kind of node need."""
    nodes: dict[str, Coverage] = {}
    """The blocks and state that each healthy node has, by node id."""
    established: int = 0
    """The number of owners past probation, including owners whose nodes are down or suspended."""

    def coverage(self, node: str) -> Coverage:
        return self.nodes.get(node, Coverage())


class Findings(Struct):
    """The results of the audits since the daemon last fetched them."""

    counts: dict[str, dict[Outcome, int]] = {}
    """The number of audits, by pool and outcome."""
    lies: dict[str, Lie] = {}
    """The first proven lie of each owner."""
    tallies: dict[str, dict[str, Tally]] = {}
    """The numbers of confirmed and unverifiable responses, by pool and owner."""
    contested: dict[str, dict[str, str]] = {}
    """The trusted nodes that most owners contradict, each with a description of the difference, by pool and node id."""
