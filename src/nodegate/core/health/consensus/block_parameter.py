"""Whether an EVM node honours the block parameter, from the balances of an account that collects fees.

A node that returns the account's latest balance for the chain's first block is a suspect. It ignores the parameter if the
account had another balance recently, or if that result changes along with the latest balance."""

from __future__ import annotations

from dataclasses import dataclass

from nodegate.common.model import Balances, BlockParameter

RECENT_MARGIN_BLOCKS = 16
"""Keeps the recent block within the state that all nodes have, while the chain advances."""


def recent_block(head: int, recent_state: int) -> int:
    """About the oldest block whose state reads may go to any node."""
    return max(1, head - max(1, recent_state - RECENT_MARGIN_BLOCKS))


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterProbe:
    """One node's `result`, None until it is known. `suspect` has the last balances while they are ambiguous."""

    result: BlockParameter | None = None
    suspect: Balances | None = None

    @property
    def account(self) -> str | None:
        """The account to read next; None for the latest block's fee recipient."""
        return None if self.suspect is None else self.suspect.account

    def after(self, balances: Balances | None) -> ParameterProbe:
        """The state after a probe; `balances` is None if that has failed."""
        if balances is None:
            return self
        if balances.latest <= {0}:  # an account without funds shows nothing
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
