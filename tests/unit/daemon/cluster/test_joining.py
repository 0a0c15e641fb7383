"""A new gateway waits until the others have checked the registry for lost data."""

from __future__ import annotations

import pytest

from nodegate.daemon.cluster.joining import MAX_WAIT, Joining, reason_to_wait
from nodegate.errors import Unavailable
from nodegate.store.recovery.checkpoints import Checkpoint
from nodegate.store.recovery.keys import RecoveringKeys
from support.cluster.memory_store import MemoryStore
from support.daemon.daemon_double import SetClock

SILENT = Checkpoint(gateway="a")
RESPONDED = Checkpoint(gateway="b", verified_for=frozenset({"own"}))
ALSO_NEW = Checkpoint(gateway="a", joining=True, verified_for=frozenset({"own"}))


@pytest.mark.parametrize(
    ("peers", "live", "ready_after"),
    [
        ([], "", 7.0),
        ([RESPONDED], "b", 0.0),
        ([SILENT], "", 7.0),
        ([SILENT, RESPONDED], "b", 0.0),
        ([SILENT, RESPONDED], "ab", MAX_WAIT),
        ([ALSO_NEW], "a", 7.0),
        ([SILENT, ALSO_NEW], "a", 7.0),
    ],
)
def test_the_wait_ends_when_all_live_gateways_with_state_have_responded(
    peers: list[Checkpoint], live: str, ready_after: float
) -> None:
    checkpoints = {str(number): peer for number, peer in enumerate(peers)}
    for waited in (0.0, 6.9, 7.0, MAX_WAIT - 1, MAX_WAIT):
        reason = reason_to_wait("own", checkpoints, set(live), waited=waited, join_wait=7.0)
        assert (reason is None) == (waited >= ready_after)


async def test_a_new_gateway_trusts_an_emptied_store_only_after_the_write_back() -> None:
    store = MemoryStore()
    old = RecoveringKeys(store, SetClock(), None)
    await old.put("nodegate/policies/evm", b"closed")
    store.restore({})
    new = RecoveringKeys(store, SetClock(), None)
    new.is_joining = lambda: True
    joining = Joining(new, set, join_wait=600)
    with pytest.raises(Unavailable, match="newer copy"):
        await joining.require_verified()
    await old.maintain()
    await joining.require_verified()
    assert store.values("nodegate/policies/") == {"evm": b"closed"}
