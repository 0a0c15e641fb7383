"""Recognises the requests for which correct nodes lack the data. A third party could invent a result for those.

For example, a pool has only third parties' nodes, and its head is block 1,000. A client asks for a balance at block
2,000, and its node returns "header not found". Every correct node would, so only a liar could return a result, and the
call is not retried. The same error for block 999 is unexpected, so another node gets that call."""

from __future__ import annotations

from nodegate.haproxy.contract.decision import ANY_BLOCK, Decision
from nodegate.haproxy.contract.referrals import Referral
from nodegate.relay.requests.sending.sender import parse_heights
from nodegate.relay.routing.ports import Gateway

RECENT_STATE = 120
"""Number of recent blocks whose state every correct node has. Geth keeps 128; the rest is a margin for a node that is
ahead of the pool's known head."""


def is_lack_expected(referral: Referral, decision: Decision, gateway: Gateway) -> bool:
    """True if even a correct node would lack the requested data: the request names a block after the pool's head, or
    old state that no node is confirmed to have. Detecting old state needs the request's body, so it is missed if the
    body was too large for HAProxy to keep."""
    heights = parse_heights(referral.heights)
    if heights.head is None or decision.allowed is None:
        return False
    if heights.head < decision.allowed.newest_block < ANY_BLOCK:
        return True
    # These are the heights whose state a correct node may have pruned. Heights below `state.old` are excluded, because
    # reads of them go only to nodes that are confirmed to have that state.
    may_be_pruned = range(heights.state.old, heights.head - RECENT_STATE)
    requested = (call.state_height for call in gateway.calls_in(referral))
    return any(height in may_be_pruned for height in requested if height is not None)
