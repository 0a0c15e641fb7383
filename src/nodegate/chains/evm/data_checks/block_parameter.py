"""Detects EVM nodes that ignore the block parameter of a state read, and return their latest state instead.

A probe reads the balance of an account that collects fees, and so keeps changing. A node is suspected if its balance
for the chain's first block equals its latest balance. If it returns another balance for a recent block, it honours the
parameter only for recent blocks. Otherwise, if the first block's balance changes between two probes, it ignores the
parameter altogether.
"""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.model import Balances, BlockParameter

RECENT_MARGIN_BLOCKS = 16
"""The safety margin, in blocks, that keeps a probe of an old balance away from state that is about to be pruned. For
example, if nodes keep the state of 128 blocks, the probe reads the balance 112 blocks below the head."""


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
    """The balances from the last probe, if they suggest that the node ignores the block parameter: the balance at the
    chain's first block equalled the latest one. The next probe checks whether the supposedly old balance has
    changed."""

    @property
    def account(self) -> str | None:
        """The account whose balances the next probe reads: the same as last time while the node is suspected of
        ignoring the block parameter. None tells the probe to use the latest block's fee recipient."""
        return None if self.suspect is None else self.suspect.account

    def after(self, balances: Balances | None) -> ParameterProbe:
        """Return the test's state updated with the balances that a probe has read. A failed probe (None) changes
        nothing."""
        if balances is None:
            return self
        # A latest balance of zero says nothing about the node, because the balance at the first block is usually zero
        # too. Keep the earlier result, if any.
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
