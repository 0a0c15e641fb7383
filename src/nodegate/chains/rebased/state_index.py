"""Tests whether an IOTA Rebased node's indexes of owners, coins and dynamic fields are complete.

Before 1.36, a node fills all three only as it executes transactions, so after a restore from a snapshot they lack every
object that has not changed since. The test looks up such an object: a staking pool's exchange rate for epoch 1. That
dynamic field is written when epoch 0 ends, so it is in every snapshot, and it never changes. The rate for epoch 0 would
not do, because new indexes start with the genesis objects.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from nodegate.chains.rebased.calls import ask, system_state
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_quantity
from nodegate.kinds.jsonrpc import Call
from nodegate.model import Scalar
from nodegate.model.holdings import NO_STATE_INDEX

RELEARN_SECONDS: Final = 3600
"""Seconds after which a node that fails the index test gets a newly chosen object to look up, since it may have moved
to another network. Choosing one needs the system state, which is too large to request for each test. Time is measured
by checkpoint timestamps."""

IS_COMPLETE: Final = "known_state_index"
_TABLE = "known_rates_table"
_EPOCH = "known_rates_epoch"
_CHOSEN_AT = "known_rates_at"
LEARNED: Final = (IS_COMPLETE, _TABLE, _EPOCH, _CHOSEN_AT)
"""The options in which probes remember whether a node's indexes are complete, and which exchange rate they look up to
test that. Operators cannot set them."""

_OBJECT_ID: Final = re.compile(r"0x[0-9a-f]{64}")


def probe(known: Mapping[str, Scalar], time: int) -> Conversation[dict[str, Scalar]]:
    """Test whether a node's indexes of current state are complete, by looking up an old object in them. Return the
    result as node options; if a call fails, the earlier result in `known` is kept. `time` is the timestamp of the
    node's newest checkpoint."""
    found = {name: known[name] for name in LEARNED if name in known}
    is_recent = 0 <= time - int(found.get(_CHOSEN_AT, 0)) < RELEARN_SECONDS
    is_chosen = _TABLE in found and (is_recent or found.get(IS_COMPLETE))
    if not is_chosen and (oldest := _oldest_rate((yield from system_state()))) is not None:
        found[_EPOCH], found[_TABLE] = oldest
        found[_CHOSEN_AT] = time
    if _TABLE not in found:
        return found
    name = {"type": "u64", "value": str(found[_EPOCH])}
    field = yield from ask(Call(method="iotax_getDynamicFieldObject", params=(found[_TABLE], name)))
    if dig(field.result, "data", "objectId") is not None:
        found[IS_COMPLETE] = True
    elif dig(field.result, "error", "code") == "dynamicFieldNotFound" or NO_STATE_INDEX in field.message:
        found[IS_COMPLETE] = False
    return found


def _oldest_rate(state: Any) -> tuple[int, str] | None:
    """Find the oldest staking exchange rate after genesis in the chain's system `state`. Return its epoch and the id of
    the table that holds it; None during epoch 0, when there is none yet."""
    validators = dig(state, "activeValidators")
    if not isinstance(validators, list) or not optional_quantity(dig(state, "epoch")):
        return None
    rates = []
    for validator in validators:
        since = optional_quantity(dig(validator, "stakingPoolActivationEpoch"))
        table = dig(validator, "exchangeRatesId")
        if since is not None and isinstance(table, str) and _OBJECT_ID.fullmatch(table):
            rates.append((max(since, 1), table))
    return min(rates, default=None)
