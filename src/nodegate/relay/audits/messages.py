"""What the daemon and the relay exchange about audits: the daemon puts the pools' state, and gets the `Findings`."""

from __future__ import annotations

from enum import StrEnum

from msgspec import Struct

from nodegate.common.model.suspensions import Lie

STATE_PATH = "/audits-1"


class Outcome(StrEnum):
    CONFIRMED = "confirmed"
    LIE = "lie"
    DISPUTED = "disputed"  # a witness contradicts the node, but other nodes prevent a verdict
    INCONCLUSIVE = "inconclusive"
    UNCHECKABLE = "uncheckable"
    SKIPPED = "skipped"  # because of a limit


class Coverage(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A node has the pool's final blocks up to `last_final`. Its state is `pruned` up to a block; None if unknown."""

    last_final: int = -1
    honours_block: bool = False
    pruned: int | None = None
    is_provider: bool = False


class AuditedPool(Struct, frozen=True, kw_only=True):
    """`method_key` is as in `Traffic`, and `headers` as in `Conventions`. `nodes` are the healthy ones."""

    kind: str
    chain: str = ""
    method_key: str | None = "method"
    headers: dict[str, str] = {}
    nodes: dict[str, Coverage] = {}

    def coverage(self, node: str) -> Coverage:
        return self.nodes.get(node, Coverage())


class Findings(Struct):
    """Since the last exchange: the number of audits by pool and outcome, and the first lie of each owner."""

    counts: dict[str, dict[Outcome, int]] = {}
    lies: dict[str, Lie] = {}
