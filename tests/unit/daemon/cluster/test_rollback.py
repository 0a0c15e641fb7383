"""An operator returns to the state that the registry had before the gateways wrote their changes back."""

from __future__ import annotations

import pytest

from nodegate.daemon.cluster.records import BANS, POLICIES, BanRecord, PolicyRecord, read_record
from nodegate.daemon.cluster.rollback import roll_back
from nodegate.errors import NotFound, Refused
from nodegate.store.recovery import report
from nodegate.store.recovery.keys import RecoveringKeys
from support.cluster.memory_store import MemoryStore
from support.daemon.daemon_double import SetClock

NODES = "nodegate/nodes/"
API_KEYS = "nodegate/api-keys/"


async def test_a_rollback_on_any_gateway_reverts_all_but_api_keys_and_later_changes() -> None:
    store = MemoryStore()
    clock = SetClock()
    keys = RecoveringKeys(store, clock, None)
    for key in (NODES + "drained", NODES + "removed", NODES + "later", API_KEYS + "revoked"):
        await keys.put(key, b"old")
    snapshot = store.snapshot()
    for key in (
        NODES + "drained",
        NODES + "added",
        NODES + "later",
        API_KEYS + "revoked",
        POLICIES + "evm",
        BANS + "x",
    ):
        await keys.put(key, b"new")
    await keys.delete(NODES + "removed")
    store.restore(snapshot)
    await keys.maintain()
    await keys.put(NODES + "later", b"later")

    reverted = await roll_back(RecoveringKeys(store, clock, None), clock)

    assert reverted == ("the ban of x", "node added", "node drained", "node removed", "the policy of evm")
    await keys.sync()
    await keys.maintain()
    assert keys.report.current is None
    assert store.values(NODES) == {"drained": b"old", "removed": b"old", "later": b"later"}
    assert store.values(API_KEYS) == {"revoked": b"new"}
    assert read_record(PolicyRecord, "evm", store.values(POLICIES)["evm"]).toml is None
    assert read_record(BanRecord, "x", store.values(BANS)["x"]).until == 0


async def test_a_rollback_needs_a_complete_report() -> None:
    keys = RecoveringKeys(MemoryStore(), SetClock(), None)
    with pytest.raises(NotFound):
        await roll_back(keys, SetClock())
    await keys.put(report.KEY, b"damaged")
    with pytest.raises(Refused):
        await roll_back(keys, SetClock())
