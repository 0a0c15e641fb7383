"""The rule by which a nearly full gateway refuses the addresses that hold the most connections or requests.

An address may hold only a fraction of the capacity that is still free. Each greedy address thus leaves most of the
remainder to the next, and a new client always gets in.
"""

from __future__ import annotations

from nodegate.haproxy.config.language.conditions import cond
from nodegate.haproxy.config.language.syntax import Words
from nodegate.haproxy.contract.variables import Var

FULL_SHARE = 7 / 8
"""The share of a capacity above which the gateway counts as nearly full."""

FREE_PARTS = 8
"""On a nearly full gateway, an address may hold the free capacity divided by this number."""

USUAL = 300
"""The number of connections or open requests that one address may hold on a busy gateway, until it is nearly full."""

FEW = 16
"""The number of connections or open requests that one address may hold even on a nearly full gateway. That is enough
for a browser or a wallet."""


def if_crowding_out(held: Var, total: str, capacity: int) -> Words:
    """Return the condition that the gateway is nearly full, and the client's address holds too much of its `capacity`
    for connections or requests.

    - `held`: the variable with the number of connections or requests that the address holds.
    - `total`: the sample for the number that all addresses hold together.
    """
    return (
        *cond(f"var({held})", "gt", FEW),
        *cond(total, "gt", int(capacity * FULL_SHARE)),
        # This is `held > (capacity - total) / FREE_PARTS`, arranged for HAProxy's converters.
        *cond(f"{total},div({FREE_PARTS}),add({held})", "gt", capacity // FREE_PARTS),
    )
