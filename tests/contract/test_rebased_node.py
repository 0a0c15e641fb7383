"""What clients and the gateway rely on in an IOTA Rebased node. A real network must pass, and so must the simulated
node and a recording of a real one."""

from __future__ import annotations

import base64
from collections.abc import Iterator
from typing import Any

import pytest

from contract.rebased_networks import (
    ARCHIVE,
    CACHED,
    CHANGES,
    JSON,
    PRUNED,
    REBUILT,
    RECIPIENT,
    Network,
    real,
    recorded,
    simulated,
)
from nodegate.base.text.base58 import base58
from nodegate.kinds.protobuf import child, children, fields, wrapped
from nodegate.lab.rebased.node import METHODS, VERSION
from support.nodes import iota_grpc as grpc
from support.nodes.iota_grpc import END_MARKER, HEADER
from support.nodes.iota_network import needs_iota_node

UNKNOWN = "1" * 32
FAR = "99999999999"
EFFECTS = {"showEffects": True}
REAL = pytest.param("real", marks=[pytest.mark.system, needs_iota_node, pytest.mark.timeout(1800)])
INPUT_ERROR = "Error checking transaction input objects: "
NO_FIRST_CHECKPOINT = "Verified checkpoint not found for sequence number: 1"


@pytest.fixture(scope="module", params=["simulated", "recorded", REAL])
def net(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    if request.param == "real":
        with real(tmp_path_factory.mktemp("iota")) as network:
            yield network
    else:
        yield simulated() if request.param == "simulated" else recorded()


def begins(error: tuple[int, str], code: int, text: str) -> bool:
    return error[0] == code and error[1].startswith(text)


def not_found(digest: str, code: int = -32602) -> tuple[int, str]:
    return code, f"Could not find the referenced transaction [{digest}]"


def history(net: Network, node: str, options: Any = None, *page: object) -> Any:
    """The sender's transactions; by default the first two."""
    query = {"filter": {"FromAddress": net.facts["sender"]}, "options": options}
    return net.call(node, "iotax_queryTransactionBlocks", query, *(page or (None, 2, False)))


def digests(response: Any) -> list[str]:
    return [each["digest"] for each in response["result"]["data"]]


def numbers(page: Any) -> list[int]:
    return [int(each["sequenceNumber"]) for each in page["data"]]


# ---- Requests


def test_the_node_is_of_the_labs_release_and_names_parameters_alike(net: Network) -> None:
    assert net.facts["version"] == VERSION
    for name in METHODS.keys() - {
        "rpc.discover",
        "iota_tryGetObjectBeforeVersion",
    }:  # no node lists these two
        names = METHODS[name].names.split()
        assert net.facts["parameters"][name][: len(names)] == names, name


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
    unsupported = INPUT_ERROR + "Feature is not supported: "
    assert begins(net.error(ARCHIVE, "iotax_queryTransactionBlocks", either), -32602, unsupported)
    assert begins(net.error(ARCHIVE, "iotax_queryEvents", {"Any": []}), -32602, unsupported)


# ---- Checkpoints


def test_a_checkpoint_is_found_by_its_number_or_its_digest(net: Network) -> None:
    checkpoint = net.result(ARCHIVE, "iota_getCheckpoint", str(net.facts["first_kept"]))
    assert net.result(PRUNED, "iota_getCheckpoint", checkpoint["digest"]) == checkpoint
    assert list(checkpoint)[:4] == ["epoch", "sequenceNumber", "digest", "networkTotalTransactions"]
    missing = "Verified checkpoint not found for"
    assert net.error(ARCHIVE, "iota_getCheckpoint", FAR) == (-32600, f"{missing} sequence number: {FAR}")
    unknown = (-32600, f"{missing} digest: {UNKNOWN}")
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


def test_pruning_removes_even_the_genesis_checkpoint(net: Network) -> None:
    assert net.result(ARCHIVE, "iota_getCheckpoint", "0")["sequenceNumber"] == "0"
    assert net.error(PRUNED, "iota_getCheckpoint", "0")[0] == -32600
    assert net.error(PRUNED, "iota_getCheckpoint", "1") == (-32600, NO_FIRST_CHECKPOINT)


def test_a_page_over_pruned_checkpoints_is_a_short_last_page_without_an_error(net: Network) -> None:
    first = net.facts["first_kept"]
    cases = [(None, False, []), ("1", False, []), (str(first + 1), True, [first])]
    for cursor, is_descending, kept in cases:
        page = net.result(PRUNED, "iota_getCheckpoints", cursor, 2, is_descending)
        assert (numbers(page), page["hasNextPage"]) == (kept, False)
        assert net.result(ARCHIVE, "iota_getCheckpoints", cursor, 2, is_descending)["hasNextPage"]


def test_a_page_across_the_oldest_checkpoint_leaves_out_the_older_ones(net: Network) -> None:
    cursor = str(net.facts["first_kept"] - 2)
    short, whole = (net.result(node, "iota_getCheckpoints", cursor, 3, False) for node in (PRUNED, ARCHIVE))
    assert short["data"][:2] == whole["data"][1:]
    assert (short["hasNextPage"], whole["hasNextPage"]) == (False, True)


# ---- Transactions, events and objects


@pytest.mark.parametrize(("node", "name"), [(ARCHIVE, None), (PRUNED, "old_stake")])
def test_a_pruned_transaction_looks_like_an_unknown_one(net: Network, node: str, name: str | None) -> None:
    digest = net.facts[name] if name else UNKNOWN
    assert net.error(node, "iota_getTransactionBlock", digest) == not_found(digest, -32003)
    assert net.error(node, "iotax_queryEvents", {"Transaction": digest}) == not_found(digest)
    assert net.result(node, "iota_getEvents", digest) == []
    assert net.result(node, "iota_isTransactionIndexedOnNode", digest) is False
    for options in (None, EFFECTS, {"showEvents": True}, CHANGES):
        missing, found = net.result(
            node, "iota_multiGetTransactionBlocks", [digest, net.facts["new_stake"]], options
        )
        assert missing == {"digest": digest, "errors": [not_found(digest)[1]]}
        assert ("checkpoint" in found, "errors" in found) == (True, False)


def test_until_it_restarts_a_node_has_pruned_transactions_without_checkpoint_or_time(net: Network) -> None:
    digest = net.facts["old_stake"]
    whole, undated = (
        net.result(node, "iota_getTransactionBlock", digest, EFFECTS) for node in (ARCHIVE, CACHED)
    )
    assert list(whole) == ["digest", "effects", "timestampMs", "checkpoint"]
    assert undated == {"digest": digest, "effects": whole["effects"]}
    assert net.result(CACHED, "iota_multiGetTransactionBlocks", [digest], EFFECTS) == [undated]
    assert net.result(CACHED, "iota_isTransactionIndexedOnNode", digest) is False
    (event,) = net.result(ARCHIVE, "iota_getEvents", digest)
    assert net.result(CACHED, "iota_getEvents", digest) == [event]
    query = ("iotax_queryEvents", {"Transaction": digest})
    assert net.result(ARCHIVE, *query)["data"] == [event | {"timestampMs": whole["timestampMs"]}]
    assert net.result(CACHED, *query)["data"] == [event]


def test_a_transaction_whose_inputs_are_pruned_has_errors_in_place_of_its_changes(net: Network) -> None:
    digest = net.facts["middle_payment"]
    whole = net.result(ARCHIVE, "iota_getTransactionBlock", digest, CHANGES)
    assert {"owner": {"AddressOwner": RECIPIENT}, "coinType": "0x2::iota::IOTA", "amount": "5"} in whole[
        "balanceChanges"
    ]
    alone = net.result(PRUNED, "iota_getTransactionBlock", digest, CHANGES)
    (listed,) = net.result(PRUNED, "iota_multiGetTransactionBlocks", [digest], CHANGES)
    query = {"filter": {"Checkpoint": alone["checkpoint"]}, "options": CHANGES}
    assert alone == listed
    assert alone in net.result(PRUNED, "iotax_queryTransactionBlocks", query)["data"]
    assert (alone["checkpoint"], "balanceChanges" in alone) == (whole["checkpoint"], False)
    assert alone["errors"][0].startswith(
        "cannot retrieve balance changes: Could not find the referenced object 0x"
    )
    assert alone["errors"][0].endswith("))")
    assert len(alone["errors"]) == (1 if "objectChanges" in alone else 2)  # those need only the outputs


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


def test_coins_come_largest_first_with_a_cursor_that_is_no_object_id(net: Network) -> None:
    coins = ("iotax_getCoins", net.facts["sender"], None)
    whole = net.result(ARCHIVE, *coins)["data"]
    assert whole == sorted(whole, key=lambda each: (-int(each["balance"]), each["coinObjectId"]))
    first = net.result(ARCHIVE, *coins, None, 2)
    assert first["data"] + net.result(PRUNED, *coins, first["nextCursor"])["data"] == whole
    as_an_indexers = net.error(ARCHIVE, *coins, first["data"][-1]["coinObjectId"])
    assert begins(as_an_indexers, -32602, "this cursor was not issued by this node")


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


@pytest.mark.parametrize("node", [PRUNED, CACHED, REBUILT])
def test_a_query_leaves_out_pruned_transactions_without_a_sign(net: Network, node: str) -> None:
    facts = net.facts
    oldest = history(net, node)
    assert list(oldest["result"]) == ["data", "nextCursor", "hasNextPage"]
    assert len(digests(oldest)) == 2
    assert not {facts["old_payment"], facts["old_stake"]} & set(digests(oldest))
    events = net.result(node, "iotax_queryEvents", {"Sender": facts["sender"]}, None, 50, True)
    assert ([each["id"]["txDigest"] for each in events["data"]], events["hasNextPage"]) == (
        [facts["new_stake"]],
        False,
    )
    error = history(net, node, None, facts["old_stake"], 1, False)["error"]
    assert (error["code"], error["message"]) == not_found(facts["old_stake"])
    by_checkpoint = net.error(node, "iotax_queryTransactionBlocks", {"filter": {"Checkpoint": "1"}})
    assert by_checkpoint == (-32602, INPUT_ERROR + NO_FIRST_CHECKPOINT)


def test_the_first_entry_of_the_indexes_shows_where_they_begin(net: Network) -> None:
    def first_indexed(node: str) -> int:
        (digest,) = digests(net.call(node, "iotax_queryTransactionBlocks", {}, None, 1, False))
        return int(net.result(node, "iota_getTransactionBlock", digest)["checkpoint"])

    assert (first_indexed(ARCHIVE), first_indexed(PRUNED)) == (0, net.facts["first_kept"])
    assert "error" in net.call(REBUILT, "iota_getCheckpoint", str(first_indexed(REBUILT) - 1))


def test_rebuilt_indexes_have_the_whole_current_state(net: Network) -> None:
    for call in (
        ("iotax_getBalance", net.facts["sender"]),
        ("iotax_getCoins", net.facts["sender"]),
        ("iotax_getOwnedObjects", net.facts["sender"]),
    ):
        assert net.result(REBUILT, *call) == net.result(ARCHIVE, *call)
    newest = net.result(ARCHIVE, "iota_getTransactionBlock", net.facts["new_stake"])["checkpoint"]
    total = int(net.result(ARCHIVE, "iota_getCheckpoint", newest)["networkTotalTransactions"])
    assert int(net.result(REBUILT, "iota_getTotalTransactionBlocks")) >= total


def test_a_key_without_smart_accounts_has_an_empty_page(net: Network) -> None:
    empty = {"data": [], "nextCursor": None, "hasNextPage": False}
    assert net.result(ARCHIVE, "iotax_getSmartAccounts", UNKNOWN, None, 5) == empty
    assert net.error(ARCHIVE, "iotax_getSmartAccounts", RECIPIENT) == (-32602, "Invalid params")


# ---- Writes


def test_a_payment_is_unknown_to_its_own_node_at_first_unless_the_client_waits(net: Network) -> None:
    hasty, patient = net.facts["payments"][:2]
    sent = net.result(ARCHIVE, "iota_executeTransactionBlock", *hasty, EFFECTS)
    assert net.error(ARCHIVE, "iota_getTransactionBlock", sent["digest"]) == not_found(sent["digest"], -32003)
    assert (sent["effects"]["status"], sent["confirmedLocalExecution"]) == ({"status": "success"}, False)
    sent = net.result(ARCHIVE, "iota_executeTransactionBlock", *patient, EFFECTS, "WaitForLocalExecution")
    assert (
        net.result(ARCHIVE, "iota_getTransactionBlock", sent["digest"], EFFECTS)["effects"] == sent["effects"]
    )
    assert sent["confirmedLocalExecution"] is True


def test_the_same_transaction_again_has_the_same_effects_and_changes(net: Network) -> None:
    again = net.result(PRUNED, "iota_executeTransactionBlock", *net.facts["executed"], EFFECTS | CHANGES)
    assert list(again) == ["digest", "effects", "objectChanges", "balanceChanges", "confirmedLocalExecution"]
    assert (
        again["effects"]
        == net.result(ARCHIVE, "iota_getTransactionBlock", net.facts["new_payment"], EFFECTS)["effects"]
    )


def test_a_spent_coin_fails_a_transaction(net: Network) -> None:
    transaction, signatures = net.facts["spends_again"]
    code, message = net.error(ARCHIVE, "iota_executeTransactionBlock", transaction, signatures)
    assert (code, "is not available for consumption" in message) == (-32002, True)


def test_a_dry_run_with_an_old_version_fails_even_where_that_is_kept(net: Network) -> None:
    call = ("iota_dryRunTransactionBlock", net.facts["spends_old_version"][0])
    assert "effects" in net.result(ARCHIVE, call[0], net.facts["unsent"][0])
    assert begins(net.error(ARCHIVE, *call), -32602, f"{INPUT_ERROR}Object ID")
    assert "is not available for consumption" in net.error(PRUNED, *call)[1]


def test_a_version_that_does_not_exist_yet_is_not_found(net: Network) -> None:
    transaction, signatures = net.facts["spends_too_early"]
    missing = INPUT_ERROR + "Could not find the referenced object"
    assert begins(net.error(ARCHIVE, "iota_dryRunTransactionBlock", transaction), -32602, missing)
    code, message = net.error(ARCHIVE, "iota_executeTransactionBlock", transaction, signatures)
    assert (code, "Could not find the referenced object" in message) == (-32002, True)


def test_a_wrong_signature_and_a_broken_transaction_are_refused(net: Network) -> None:
    code, message = net.error(
        ARCHIVE, "iota_executeTransactionBlock", net.facts["unsent"][0], net.facts["executed"][1]
    )
    assert (code, message[:22]) == (-32002, "Invalid user signature")
    broken = net.error(ARCHIVE, "iota_dryRunTransactionBlock", base64.b64encode(bytes(3)).decode())
    assert broken == (-32602, "Deserialization error: unexpected end of input")


# ---- gRPC


def checkpoint_of(net: Network, name: str) -> int:
    return int(net.result(ARCHIVE, "iota_getTransactionBlock", net.facts[name])["checkpoint"])


def test_grpc_names_the_oldest_checkpoint_and_the_oldest_with_objects(net: Network) -> None:
    response = net.grpc(PRUNED, (grpc.LEDGER + "GetServiceInfo", b""))
    info = fields(response.messages[0])
    assert net.facts["first_kept"] == info[6] <= checkpoint_of(net, "middle_payment") < info[7]
    name = "x-iota-lowest-available-checkpoint"
    assert (response.metadata[name], response.metadata[f"{name}-objects"]) == (str(info[6]), str(info[7]))
    assert response.metadata["x-iota-server"].startswith(f"iota-node/{VERSION}")
    archive = fields(net.grpc(ARCHIVE, (grpc.LEDGER + "GetServiceInfo", b"")).messages[0])
    assert (archive[6], archive[7]) == (0, 0)


def test_grpc_refuses_a_pruned_checkpoint_without_metadata_and_a_future_one_with_it(net: Network) -> None:
    text = f"Requested checkpoint 1 is below the lowest available checkpoint {net.facts['first_kept']}"
    for request in (grpc.get_checkpoint(1), grpc.stream_checkpoints(1, 2)):
        assert net.grpc(PRUNED, request) == (grpc.NOT_FOUND, text, {}, [])
    future = net.grpc(ARCHIVE, grpc.get_checkpoint(int(FAR)))
    assert (future.code, future.text, future.messages) == (grpc.NOT_FOUND, f"Checkpoint {FAR} not found", [])
    assert "x-iota-checkpoint-height" in future.metadata


@pytest.mark.parametrize("part", ["transactions.transaction.digest", "events"])
def test_a_grpc_checkpoint_without_its_objects_fails_after_its_header(net: Network, part: str) -> None:
    number = checkpoint_of(net, "middle_payment")
    mask = ("checkpoint.sequence_number", part)
    for request in (grpc.get_checkpoint(number, *mask), grpc.stream_checkpoints(number, number, *mask)):
        failed, whole = (net.grpc(node, request) for node in (PRUNED, ARCHIVE))
        assert (failed.code, failed.parts) == (grpc.INTERNAL, [(HEADER, number)])
        assert failed.text.startswith("transaction stream error")
        assert "missing input object key" in failed.text
        assert (whole.code, whole.parts) == (grpc.OK, [(HEADER, number), (END_MARKER, number)])
    assert net.grpc(PRUNED, grpc.get_checkpoint(number, mask[0])).parts == whole.parts


def test_a_grpc_checkpoint_has_the_digests_that_json_rpc_shows(net: Network) -> None:
    number = checkpoint_of(net, "new_stake")
    expected = net.result(ARCHIVE, "iota_getCheckpoint", str(number))
    request = grpc.get_checkpoint(number, "checkpoint.summary.digest", "transactions.transaction.digest")
    header, transactions, _ = net.grpc(PRUNED, request).messages
    assert base58(wrapped(header, HEADER, 2, 1)) == expected["digest"]
    listed = children(child(transactions, grpc.TRANSACTIONS), 1)
    assert [base58(wrapped(each, 1, 1)) for each in listed] == expected["transactions"]


def test_each_transaction_of_a_grpc_lookup_has_its_own_status(net: Network) -> None:
    wanted = [net.facts[name] for name in ("old_stake", "middle_payment", "new_stake")]
    plain = net.grpc(PRUNED, grpc.get_transactions(wanted))
    assert (plain.code, plain.codes) == (grpc.OK, [grpc.NOT_FOUND, grpc.OK, grpc.OK])
    assert fields(child(plain.results[0], 2))[2] == f"Transaction {wanted[0]} not found".encode()
    assert fields(child(plain.results[2], 1))[5] == checkpoint_of(net, "new_stake")
    for part in ("balance_changes", "input_objects"):
        codes = net.grpc(PRUNED, grpc.get_transactions(wanted, part)).codes
        assert codes == [grpc.NOT_FOUND, grpc.FAILED_PRECONDITION, grpc.OK]
    assert net.grpc(PRUNED, grpc.get_object(*net.facts["old_version"])).codes == [grpc.NOT_FOUND]


def test_until_it_restarts_a_node_has_pruned_transactions_without_checkpoint_over_grpc(net: Network) -> None:
    def present(node: str, *mask: str) -> set[int]:
        response = net.grpc(node, grpc.get_transactions([net.facts["old_stake"]], *mask))
        assert response.codes == [grpc.OK]
        return set(fields(child(response.results[0], 1)))

    assert (present(ARCHIVE) & {1, 5, 6}, present(CACHED) & {1, 5, 6}) == ({1, 5, 6}, {1})
    assert present(CACHED, "checkpoint", "timestamp") == set()


def test_a_grpc_payment_is_unknown_to_its_own_node_at_first_unless_the_client_waits(net: Network) -> None:
    for payment, waits, code in zip(
        net.facts["payments"][2:4], (False, True), (grpc.NOT_FOUND, grpc.OK), strict=True
    ):
        sent = net.grpc(ARCHIVE, grpc.execute(*payment, waits=waits))
        assert (sent.code, sent.codes) == (grpc.OK, [grpc.OK])
        digest = base58(wrapped(sent.results[0], 1, 1, 1))
        assert net.grpc(ARCHIVE, grpc.get_transactions([digest])).codes == [code]
