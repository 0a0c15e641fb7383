"""Policy: a pending nonce counts the client's own transactions, and is never below that of a block that it has seen.

Only the client's own node is sure to know the former, and only a node with that block the latter. So the greater one counts.

For example, a wallet sends the transaction with nonce 7 to node A, and gets its receipt in block 100 from node B. A has
only block 98 and keeps no mempool, so it still returns 7 at `pending`. B returns 8, which the wallet gets."""

from __future__ import annotations

from nodegate.common.model.call_stats import RetryReason
from nodegate.haproxy.contract.attempts import Advice
from nodegate.haproxy.contract.decision import PENDING_BLOCK
from nodegate.haproxy.contract.referrals import Instruction
from nodegate.nodes.kinds.fields import optional_quantity
from nodegate.relay.jsonrpc import json_field
from nodegate.relay.routing import floors, steps
from nodegate.relay.routing.case import Case
from nodegate.relay.routing.steps import Step


def is_pending_nonce(case: Case) -> bool:
    """False on the further trip that fetches the second nonce."""
    allowed = case.decision.allowed
    is_pending = allowed is not None and allowed.newest_block == PENDING_BLOCK
    return is_pending and not case.referral.referred and case.rules is not None and case.rules.is_nonce


async def take_greater(case: Case, server: str) -> Instruction:
    """Compare the present response with that of this server, which has the client's floor."""
    step = Step(RetryReason.OLDER, Advice(server), floors.no_floor(case))
    case.discard(step.reason)
    response = await steps.execute(case, step.advice)
    if response is None or (other := _nonce_in(response.body or b"")) is None:
        return steps.refuse(step.refusal)
    own = _nonce_in(case.text)
    return Instruction() if own is not None and own >= other else steps.deliver(case, step, response)


def _nonce_in(response: bytes) -> int | None:
    return optional_quantity(json_field(response, "result"))
