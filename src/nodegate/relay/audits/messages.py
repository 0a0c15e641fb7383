"""What the daemon and the relay exchange about audits: the daemon puts the pools' state, and gets the `Findings`."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from nodegate.common.model.suspensions import Lie, Tally

STATE_PATH = "/audits-1"


class Outcome(StrEnum):
    CONFIRMED = "confirmed"
    LIE = "lie"
    DISPUTED = "disputed"  # a witness contradicts the node, but other nodes prevent a verdict
    UNVERIFIABLE = "unverifiable"  # the response cannot be read or compared, although an honest one could be
    INCONCLUSIVE = "inconclusive"
    UNCHECKABLE = "uncheckable"
    SKIPPED = "skipped"  # because of a limit


class Coverage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node has the pool's final blocks up to `last_final`. Its state is `pruned` up to a block; None if unknown. Until it
    has been probed, it neither honours nor ignores the block parameter."""

    height: int | None = None
    last_final: int = -1
    honours_block: bool = False
    ignores_block: bool = False
    pruned: int | None = None
    is_provider: bool = False

    def has_final(self, height: int) -> bool:
        """Never block 0, which some nodes take for their earliest or latest block."""
        return 0 < height <= self.last_final


class AuditedPool(Struct, frozen=True, kw_only=True):
    """`method_key` is as in `Traffic`, and `headers` as in `Conventions`. `nodes` are the healthy ones.
    `established` counts the owners past probation, including those whose nodes are down or suspended."""

    kind: str
    chain: str = ""
    method_key: str | None = "method"
    headers: dict[str, str] = {}
    nodes: dict[str, Coverage] = {}
    established: int = 0

    def coverage(self, node: str) -> Coverage:
        return self.nodes.get(node, Coverage())


class Findings(Struct):
    """Since the last exchange: the number of audits by pool and outcome, and the first lie of each owner. By pool,
    `tallies` has each owner's audits, and `contested` describes how most owners contradict each of some trusted nodes."""

    counts: dict[str, dict[Outcome, int]] = {}
    lies: dict[str, Lie] = {}
    tallies: dict[str, dict[str, Tally]] = {}
    contested: dict[str, dict[str, str]] = {}
