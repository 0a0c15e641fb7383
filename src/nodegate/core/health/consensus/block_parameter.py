"""Detects whether an EVM node honours the block parameter, by reading the balances of an account that collects fees.

A node that returns the account's latest balance for the chain's first block is a suspect. It ignores the parameter if
the account had another balance recently, or if that result changes along with the latest balance.
"""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.model import Balances, BlockParameter

RECENT_MARGIN_BLOCKS = 16
"""The safety margin in blocks above the oldest state that all nodes keep, so that the block under test is not pruned
while the chain advances."""


def recent_block(head: int, recent_state: int) -> int:
    """Return a height near the oldest one whose state every node should still have.

    - `recent_state`: the number of blocks below the head for which state reads may go to any node.
    """
    return max(1, head - max(1, recent_state - RECENT_MARGIN_BLOCKS))


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterProbe:
    """The state of the test of whether one node honours the block parameter of state reads."""

    result: BlockParameter | None = None
    """How the node treats the block parameter; None until a probe has shown it."""
    suspect: Balances | None = None
    """The last probe's balances, kept for comparison if the node returned its latest balance for the first block."""

    @property
    def account(self) -> str | None:
        """The account whose balances the next probe reads; None for the latest block's fee recipient."""
        return None if self.suspect is None else self.suspect.account

    def after(self, balances: Balances | None) -> ParameterProbe:
        """Return the test's state updated with the balances that a probe has read. A failed probe (None) changes
        nothing."""
        if balances is None:
            return self
        # An empty account proves nothing, because its balance at the first block is usually zero too.
        if balances.latest <= {0}:
            return ParameterProbe(result=self.result or BlockParameter.HONOURED)
        if balances.first not in balances.latest:
            return ParameterProbe(result=BlockParameter.HONOURED)
        if balances.recent is not None and balances.recent not in balances.latest:
            return ParameterProbe(result=BlockParameter.RECENT_ONLY)
        if self.suspect is None:
            return ParameterProbe(result=self.result, suspect=balances)
        if balances.first != self.suspect.first:
            return ParameterProbe(result=BlockParameter.IGNORED, suspect=balances)
        return ParameterProbe(result=self.result or BlockParameter.HONOURED, suspect=balances)
