"""What clients and the gateway rely on in an IOTA Rebased node. A real network must pass, and so must the simulated
node and a recording of a real one, for each release."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from contract.rebased_networks import (
    ARCHIVE,
    CHANGES,
    JSON,
    PRUNED,
    RECIPIENT,
    RECORDINGS,
    RESTORED,
    UNINDEXED,
    Network,
    NotRecorded,
    real,
    recorded,
    simulated,
)
from support.nodes.iota_network import needs_iota_node

UNKNOWN = "1" * 32
FAR = "99999999999"
EFFECTS = {"showEffects": True}
REAL = pytest.param("real", marks=[pytest.mark.system, needs_iota_node, pytest.mark.timeout(900)])
STAND_INS = [f"{source}-{release}" for source in ("simulated", "recorded") for release in RECORDINGS]
INPUT_ERROR = "Error checking transaction input objects: "


@pytest.fixture(scope="module", params=[*STAND_INS, REAL])
def net(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    if request.param == "real":
        with real(tmp_path_factory.mktemp("iota")) as network:
            yield network
    else:
        source, release = request.param.split("-")
        yield simulated(release) if source == "simulated" else recorded(release)


def worded(net: Network, text: str, *, formerly: str) -> str:
    """The text of this network's release; `formerly` is that of 0.9."""
    return formerly if net.release == "0.9" else text


def begins(error: tuple[int, str], code: int, text: str) -> bool:
    return error[0] == code and error[1].startswith(text)


def not_found(digest: str) -> tuple[int, str]:
    return -32602, f"Could not find the referenced transaction [TransactionDigest({digest})]."


def history(net: Network, node: str, options: Any = None, *page: object) -> Any:
    """The sender's transactions; by default the first two."""
    query = {"filter": {"FromAddress": net.facts["sender"]}, "options": options}
    return net.call(node, "iotax_queryTransactionBlocks", query, *(page or (None, 2, False)))


def digests(response: Any) -> list[str]:
    return [each["digest"] for each in response["result"]["data"]]


def numbers(page: Any) -> list[int]:
    return [int(each["sequenceNumber"]) for each in page["data"]]


# ---- Requests


def test_a_request_that_is_not_json_is_refused_in_plain_text(net: Network) -> None:
    status, text = net.post(ARCHIVE, JSON, "{")
    assert (status, text[:40]) == (400, "Failed to parse the request body as JSON")
    assert net.post(ARCHIVE, "text/plain", "{}") == (
        415,
        "Expected request with `Content-Type: application/json`",
    )


def test_only_single_calls_with_a_version_and_an_id_are_served(net: Network) -> None:
    call = {"jsonrpc": "2.0", "id": 7, "method": "iota_getChainIdentifier"}
    bodies = ([call], {"id": 7, "method": call["method"]}, {"jsonrpc": "2.0", "method": call["method"]})
    responses = [net.send(ARCHIVE, body) for body in bodies]
    assert [(each["id"], each["error"]["code"]) for each in responses] == [
        (None, -32005),
        (7, -32600),
        (None, -32700),
    ]
    assert net.send(ARCHIVE, call | {"params": None}) == net.send(ARCHIVE, call | {"params": [None]})


def test_parameters_may_be_named_in_snake_case_or_in_camel_case(net: Network) -> None:
    expected = net.result(ARCHIVE, "iota_getCheckpoints", "3", 1, True)
    for name in ("descending_order", "descendingOrder"):
        params = {"limit": 1, "cursor": "3", name: True}
        call = {"jsonrpc": "2.0", "id": 1, "method": "iota_getCheckpoints", "params": params}
        assert net.send(ARCHIVE, call)["result"] == expected


@pytest.mark.parametrize(
    "call",
    [("iota_getObject", "xyz"), ("iota_getObject",), ("iota_getCheckpoint", 5), ("iota_getEvents", "0")],
)
def test_the_reason_for_invalid_parameters_is_in_the_data(net: Network, call: tuple[Any, ...]) -> None:
    error = net.call(ARCHIVE, *call)["error"]
    assert (error["code"], error["message"], type(error["data"])) == (-32602, "Invalid params", str)


def test_lists_and_pages_have_limits(net: Network) -> None:
    too_long = (-32602, "Page size limit 101 exceeds max limit 100")
    assert net.error(ARCHIVE, "iota_getCheckpoints", None, 101, False) == too_long
    ids = [hex(100 + each) for each in range(51)]
    assert net.error(ARCHIVE, "iota_multiGetObjects", ids) == (-32602, "Input exceeds limit of 50")
    twice = net.error(ARCHIVE, "iota_multiGetTransactionBlocks", [UNKNOWN] * 2)
    assert twice == (-32602, "Input contains duplicates")


def test_a_full_node_lacks_the_methods_and_filters_of_indexers(net: Network) -> None:
    assert net.error(ARCHIVE, "iotax_getEpochs", None, 1, True) == (-32601, "Method not found")
    either = {"filter": {"FromOrToAddress": {"addr": RECIPIENT}}}
    unsupported = INPUT_ERROR + worded(net, "Feature is not supported: ", formerly="Unsupported(")
    assert begins(net.error(ARCHIVE, "iotax_queryTransactionBlocks", either), -32602, unsupported)
    with suppress(NotRecorded):
        assert begins(net.error(ARCHIVE, "iotax_queryEvents", {"Any": []}), -32602, unsupported)


# ---- Checkpoints


def test_a_checkpoint_is_found_by_its_number_or_its_digest(net: Network) -> None:
    checkpoint = net.result(ARCHIVE, "iota_getCheckpoint", str(net.facts["first_kept"]))
    assert net.result(PRUNED, "iota_getCheckpoint", checkpoint["digest"]) == checkpoint
    assert list(checkpoint)[:4] == ["epoch", "sequenceNumber", "digest", "networkTotalTransactions"]
    missing = "Verified checkpoint not found for"
    assert net.error(ARCHIVE, "iota_getCheckpoint", FAR) == (-32600, f"{missing} sequence number: {FAR}")
    unknown = (-32600, f"{missing} digest: CheckpointDigest({UNKNOWN})")
    assert net.error(ARCHIVE, "iota_getCheckpoint", UNKNOWN) == unknown


def test_an_epochs_last_checkpoint_says_so(net: Network) -> None:
    first = net.facts["first_of_epoch"]
    last, following = net.result(ARCHIVE, "iota_getCheckpoints", str(first - 2), 2, False)["data"]
    assert ("endOfEpochData" in last, "endOfEpochData" in following) == (True, False)
    assert int(following["epoch"]) == int(last["epoch"]) + 1


def test_a_cursor_beyond_the_head_gives_the_newest_checkpoint_again(net: Network) -> None:
    page = net.result(ARCHIVE, "iota_getCheckpoints", FAR, 5, False)
    assert (len(page["data"]), page["nextCursor"], page["hasNextPage"]) == (1, None, False)
    assert numbers(page)[0] > net.facts["first_kept"]


def test_pruning_leaves_only_the_first_checkpoint(net: Network) -> None:
    assert net.result(PRUNED, "iota_getCheckpoint", "0") == net.result(ARCHIVE, "iota_getCheckpoint", "0")
    name = worded(net, "sequence number: 1", formerly="digest: CheckpointContentsDigest(")
    assert begins(
        net.error(PRUNED, "iota_getCheckpoint", "1"), -32600, f"Verified checkpoint not found for {name}"
    )


def test_a_page_over_pruned_checkpoints_is_a_short_last_page_without_an_error(net: Network) -> None:
    first = net.facts["first_kept"]
    cases = [(None, False, [0]), ("1", False, []), (str(first + 1), True, [first])]
    for cursor, is_descending, kept in cases:
        page = net.result(PRUNED, "iota_getCheckpoints", cursor, 2, is_descending)
        assert (numbers(page), page["hasNextPage"]) == (kept, False)
        assert net.result(ARCHIVE, "iota_getCheckpoints", cursor, 2, is_descending)["hasNextPage"]


def test_a_page_across_the_oldest_checkpoint_has_the_transactions_of_others(net: Network) -> None:
    cursor = str(net.facts["first_kept"] - 2)
    wrong, right = (net.result(node, "iota_getCheckpoints", cursor, 3, False) for node in (PRUNED, ARCHIVE))
    assert [each["digest"] for each in wrong["data"]] == [each["digest"] for each in right["data"]]
    assert wrong["data"][0]["transactions"] == right["data"][1]["transactions"]
    assert (wrong["hasNextPage"], right["hasNextPage"]) == (False, True)


# ---- Transactions, events and objects


@pytest.mark.parametrize(("node", "name"), [(ARCHIVE, None), (PRUNED, "old_stake")])
def test_a_pruned_transaction_looks_like_an_unknown_one(net: Network, node: str, name: str | None) -> None:
    digest = net.facts[name] if name else UNKNOWN
    assert net.error(node, "iota_getTransactionBlock", digest) == not_found(digest)
    if net.release == "0.9":
        assert net.error(node, "iota_getEvents", digest) == not_found(digest)
    else:
        assert net.result(node, "iota_getEvents", digest) == []
    listed = (node, "iota_multiGetTransactionBlocks", [digest])
    with suppress(NotRecorded):
        assert net.result(*listed, EFFECTS) == [{"digest": digest}]
        assert net.result(*listed, {"showEvents": True}) == [{"digest": digest, "events": []}]
        assert net.error(*listed, CHANGES) == (
            -32602,
            "unable to derive balance changes because effect is empty",
        )


def test_a_transaction_whose_inputs_are_pruned_has_errors_in_place_of_its_changes(net: Network) -> None:
    digest = net.facts["middle_payment"]
    whole = net.result(ARCHIVE, "iota_getTransactionBlock", digest, CHANGES)
    assert {"owner": {"AddressOwner": RECIPIENT}, "coinType": "0x2::iota::IOTA", "amount": "5"} in whole[
        "balanceChanges"
    ]
    alone = net.result(PRUNED, "iota_getTransactionBlock", digest, CHANGES)
    (listed,) = net.result(PRUNED, "iota_multiGetTransactionBlocks", [digest], CHANGES)
    assert list(alone) == list(listed) == ["digest", "timestampMs", "checkpoint", "errors"]
    assert alone["errors"][0].startswith("Cannot retrieve balance changes")
    assert listed["errors"][0].startswith("Failed to fetch balance changes")


def test_a_checkpoints_first_transaction_shows_whether_its_inputs_are_pruned(net: Network) -> None:
    for name, is_whole in (("middle_payment", False), ("new_stake", True)):
        number = net.result(PRUNED, "iota_getTransactionBlock", net.facts[name])["checkpoint"]
        first = net.result(PRUNED, "iota_getCheckpoint", number)["transactions"][0]
        found = net.result(PRUNED, "iota_getTransactionBlock", first, {"showBalanceChanges": True})
        assert ("balanceChanges" in found) is is_whole


def test_a_stake_has_an_event_and_a_payment_has_none(net: Network) -> None:
    assert net.result(PRUNED, "iota_getEvents", net.facts["new_payment"]) == []
    (event,) = net.result(PRUNED, "iota_getEvents", net.facts["new_stake"])
    assert event["id"] == {"txDigest": net.facts["new_stake"], "eventSeq": "0"}
    assert (event["type"], event["sender"]) == ("0x3::validator::StakingRequestEvent", net.facts["sender"])
    (pool,) = net.result(ARCHIVE, "iotax_getStakes", net.facts["sender"])
    assert [each["principal"] for each in pool["stakes"]] == [event["parsedJson"]["amount"]] * 2


def test_a_past_object_says_why_it_is_missing(net: Network) -> None:
    coin, version = net.facts["old_version"]
    cases = [
        (ARCHIVE, coin, version, "VersionFound"),
        (PRUNED, coin, version, "VersionNotFound"),
        (ARCHIVE, coin, 10**9, "VersionTooHigh"),
        (ARCHIVE, "0x1234", 1, "ObjectNotExists"),
    ]
    for node, name, wanted, status in cases:
        found = net.result(node, "iota_tryGetPastObject", name, wanted)
        assert found["status"] == status
        assert net.result(
            node, "iota_tryMultiGetPastObjects", [{"objectId": name, "version": str(wanted)}]
        ) == [found]
    assert net.result(ARCHIVE, "iota_getObject", "0x1234")["error"]["code"] == "notExists"
    shown = net.result(ARCHIVE, "iota_getObject", coin, {"showDisplay": True})
    assert shown["data"]["display"] == {"data": None, "error": None}


# ---- Queries


def test_a_query_continues_behind_its_cursor_in_both_directions(net: Network) -> None:
    facts = net.facts
    first = history(net, ARCHIVE, None, None, 1, False)["result"]
    assert first == {
        "data": [{"digest": facts["old_payment"]}],
        "nextCursor": facts["old_payment"],
        "hasNextPage": True,
    }
    assert digests(history(net, ARCHIVE, None, first["nextCursor"], 1, False)) == [facts["old_stake"]]
    assert digests(history(net, ARCHIVE, None, facts["new_stake"], 1, True)) == [facts["new_payment"]]
    end = history(net, ARCHIVE, None, facts["new_stake"], 1, False)["result"]
    assert end == {"data": [], "nextCursor": facts["new_stake"], "hasNextPage": False}


def test_events_are_paged_by_their_ids(net: Network) -> None:
    query = (ARCHIVE, "iotax_queryEvents", {"Sender": net.facts["sender"]})
    first = net.result(*query, None, 1, False)
    assert (first["nextCursor"], first["hasNextPage"]) == (
        {"txDigest": net.facts["old_stake"], "eventSeq": "0"},
        True,
    )
    second = net.result(*query, first["nextCursor"], 1, False)
    assert (second["data"][0]["id"]["txDigest"], second["hasNextPage"]) == (net.facts["new_stake"], False)
    assert "timestampMs" in second["data"][0]


def test_an_unknown_cursor_is_an_error(net: Network) -> None:
    assert net.error(ARCHIVE, "iotax_queryTransactionBlocks", {}, UNKNOWN, 1, False) == not_found(UNKNOWN)
    cursor = {"txDigest": UNKNOWN, "eventSeq": "0"}
    assert net.error(ARCHIVE, "iotax_queryEvents", {"Sender": RECIPIENT}, cursor, 1, False) == not_found(
        UNKNOWN
    )


def test_a_pruned_node_finds_what_it_cannot_show(net: Network) -> None:
    assert history(net, PRUNED) == history(net, ARCHIVE) == history(net, PRUNED, EFFECTS)
    error = history(net, PRUNED, CHANGES)["error"]
    assert (error["code"], "unable to derive balance changes" in error["message"]) == (-32000, True)
    code, message = net.error(PRUNED, "iotax_queryEvents", {"Sender": net.facts["sender"]})
    assert (code, message[:48]) == (-32603, "Could not find the referenced transaction events")
    by_checkpoint = net.error(PRUNED, "iotax_queryTransactionBlocks", {"filter": {"Checkpoint": "1"}})
    missing = worded(
        net, "Verified checkpoint not found for sequence number: 1", formerly="VerifiedCheckpointNotFound(1)"
    )
    assert by_checkpoint == (-32602, INPUT_ERROR + missing)


def test_a_restored_node_leaves_out_what_is_older_than_its_indexes_without_a_sign(net: Network) -> None:
    facts = net.facts
    for is_descending in (False, True):
        page = history(net, RESTORED, None, None, 50, is_descending)
        assert (facts["new_stake"] in digests(page), facts["old_stake"] in digests(page)) == (True, False)
        assert page["result"]["hasNextPage"] is False
    assert (
        history(net, RESTORED, None, facts["old_stake"], 1, False)["error"]["message"]
        == not_found(facts["old_stake"])[1]
    )
    restored, archive = (
        int(net.result(node, "iota_getTotalTransactionBlocks")) for node in (RESTORED, ARCHIVE)
    )
    assert restored < archive - 100


def test_the_first_entry_of_the_indexes_shows_where_they_begin(net: Network) -> None:
    def first_indexed(node: str) -> int:
        (digest,) = digests(net.call(node, "iotax_queryTransactionBlocks", {}, None, 1, False))
        return int(net.result(node, "iota_getTransactionBlock", digest)["checkpoint"])

    assert first_indexed(ARCHIVE) == first_indexed(PRUNED) == 0
    assert first_indexed(RESTORED) > net.facts["first_kept"]


def test_a_node_without_indexes_serves_only_lookups(net: Network) -> None:
    for method in (
        "iotax_getBalance",
        "iotax_getAllBalances",
        "iotax_getCoins",
        "iotax_getOwnedObjects",
        "iotax_getStakes",
    ):
        assert net.error(UNINDEXED, method, RECIPIENT) == (
            -32602,
            "Index store not available on this Fullnode.",
        )
    for call in (("iotax_queryTransactionBlocks", {}), ("iotax_queryEvents", {"Sender": RECIPIENT})):
        code, message = net.error(UNINDEXED, *call)
        assert (code, message[:23]) == (-32602, "Use of disabled feature")
    assert "checkpoint" in net.result(UNINDEXED, "iota_getTransactionBlock", net.facts["new_stake"])


# ---- Writes


def test_the_same_transaction_again_has_the_same_effects_but_no_changes(net: Network) -> None:
    again = net.result(PRUNED, "iota_executeTransactionBlock", *net.facts["executed"], EFFECTS | CHANGES)
    assert list(again) == ["digest", "effects", "confirmedLocalExecution"]
    assert (
        again["effects"]
        == net.result(ARCHIVE, "iota_getTransactionBlock", net.facts["new_payment"], EFFECTS)["effects"]
    )


def test_a_spent_coin_fails_a_transaction_but_not_a_dry_run(net: Network) -> None:
    transaction, signatures = net.facts["spends_again"]
    code, message = net.error(ARCHIVE, "iota_executeTransactionBlock", transaction, signatures)
    assert (code, "is not available for consumption" in message) == (-32002, True)
    assert net.result(ARCHIVE, "iota_dryRunTransactionBlock", transaction)["effects"]["status"] == {
        "status": "success"
    }


def test_a_dry_run_with_a_pruned_version_fails(net: Network) -> None:
    call = ("iota_dryRunTransactionBlock", net.facts["spends_old_version"][0])
    assert "effects" in net.result(ARCHIVE, *call)
    spent = worded(net, "is not available for consumption", formerly="ObjectVersionUnavailableForConsumption")
    assert spent in net.error(PRUNED, *call)[1]


def test_a_version_that_does_not_exist_yet_is_not_found(net: Network) -> None:
    transaction, signatures = net.facts["spends_too_early"]
    missing = INPUT_ERROR + worded(net, "Could not find the referenced object", formerly="ObjectNotFound")
    assert begins(net.error(ARCHIVE, "iota_dryRunTransactionBlock", transaction), -32602, missing)
    with suppress(NotRecorded):
        code, message = net.error(ARCHIVE, "iota_executeTransactionBlock", transaction, signatures)
        assert (code, "Could not find the referenced object" in message) == (-32002, True)


def test_a_wrong_signature_and_a_broken_transaction_are_refused(net: Network) -> None:
    code, message = net.error(
        ARCHIVE, "iota_executeTransactionBlock", net.facts["unsent"][0], net.facts["executed"][1]
    )
    assert (code, message[:22]) == (-32002, "Invalid user signature")
    broken = net.error(ARCHIVE, "iota_dryRunTransactionBlock", base64.b64encode(bytes(3)).decode())
    assert broken == (-32602, "Deserialization error: unexpected end of input")
