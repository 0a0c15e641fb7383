"""What simulated IOTA Rebased nodes with incomplete data return, where the contract's recording has no example.

Only a node that was set up before release 1.36 has incomplete indexes of the current state, or none."""

from __future__ import annotations

from typing import Any

import pytest

from contract.rebased_networks import ARCHIVE, PRUNED, RECIPIENT, Network, simulated
from nodegate.lab.faults import fault
from nodegate.lab.rebased.fields import EXCHANGE_RATES

RESTORED, UNINDEXED = "restored", "unindexed"


@pytest.fixture(scope="module")
def net() -> Network:
    return simulated({RESTORED: fault("restored-bare", milestones=1), UNINDEXED: fault("no-indexes")})


def test_a_restored_node_lists_only_what_has_changed_since_its_snapshot(net: Network) -> None:
    def counts(node: str) -> tuple[int, int, int]:
        return (
            net.result(node, "iotax_getBalance", RECIPIENT)["coinObjectCount"],
            len(net.result(node, "iotax_getOwnedObjects", RECIPIENT)["data"]),
            len(net.result(node, "iotax_getStakes", net.facts["sender"])[0]["stakes"]),
        )

    assert counts(ARCHIVE) == counts(PRUNED) == (19, 19, 2)
    assert counts(RESTORED) == (1, 6, 1)  # the index of owners has the five genesis coins


def test_a_restored_node_says_that_an_idle_wallet_is_empty(net: Network) -> None:
    assert net.result(RESTORED, "iotax_getBalance", "0xab")["totalBalance"] == "0"
    assert net.result(RESTORED, "iotax_getAllBalances", "0xab") == []
    assert net.result(RESTORED, "iotax_getCoins", "0xab") == {
        "data": [],
        "nextCursor": None,
        "hasNextPage": False,
    }


def test_a_restored_node_has_the_dynamic_fields_of_genesis_but_no_other_old_ones(net: Network) -> None:
    def epochs(page: Any) -> tuple[list[str], bool]:
        return [each["name"]["value"] for each in page["data"]], page["hasNextPage"]

    fields = ("iotax_getDynamicFields", EXCHANGE_RATES)
    first = net.result(ARCHIVE, *fields, None, 2)
    assert epochs(first) == (["0", "1"], True)
    assert epochs(net.result(ARCHIVE, *fields, first["nextCursor"], 2)) == (["2", "3"], True)
    assert epochs(net.result(RESTORED, *fields)) == (["0"], False)


def test_a_node_without_indexes_serves_only_lookups(net: Network) -> None:
    for method in ("Balance", "AllBalances", "Coins", "OwnedObjects", "Stakes"):
        assert net.error(UNINDEXED, f"iotax_get{method}", RECIPIENT) == (
            -32602,
            "Index store not available on this Fullnode.",
        )
    for call in (("iotax_queryTransactionBlocks", {}), ("iotax_queryEvents", {"Sender": RECIPIENT})):
        code, message = net.error(UNINDEXED, *call)
        assert (code, message[:23]) == (-32602, "Use of disabled feature")
    assert "checkpoint" in net.result(UNINDEXED, "iota_getTransactionBlock", net.facts["new_stake"])


def test_the_object_before_a_version_is_the_newest_that_is_kept_up_to_it(net: Network) -> None:
    coin, version = net.facts["old_version"]
    before = ("iota_tryGetObjectBeforeVersion", coin)
    newest = net.result(ARCHIVE, "iota_getObject", coin)["data"]["version"]
    assert net.result(ARCHIVE, *before, version)["details"]["version"] == str(version)
    assert net.result(PRUNED, *before, 10**9)["details"]["version"] == newest
    assert net.result(PRUNED, *before, version) == {"status": "VersionNotFound", "details": [coin, 0]}
