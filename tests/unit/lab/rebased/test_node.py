"""Simulated full nodes of IOTA Rebased: answers in the specification's form, payments, and each fault as a probe sees it."""

from __future__ import annotations

import base64
import json
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.text.base58 import base58
from nodegate.chains.rebased import Rebased
from nodegate.errors import Malformed
from nodegate.lab.faults import fault
from nodegate.lab.http1 import Request
from nodegate.lab.outcomes import Reply
from nodegate.lab.rebased import node as rebased
from nodegate.lab.rebased.calls import MAX_PAGE
from nodegate.lab.rebased.checkpoints import MAX_CHECKPOINTS
from nodegate.lab.rebased.ledger import GENESIS_BALANCE, GENESIS_COINS, Ledger
from nodegate.lab.rebased.node import METHODS, VERSION, RebasedNode
from nodegate.lab.rebased.transaction import decode, from_base58, length_prefixed
from nodegate.model import Answer, Instant, Node, Reading, Seconds

NOW = Instant(1_780_000_000.0)
LATER = Instant(NOW + 2)
"""When the next checkpoint is there."""
SENDER = "0x" + "aa" * 32
RECIPIENT = "0x" + "bb" * 32
ALL = {"showInput": True, "showRawInput": True, "showEffects": True, "showBalanceChanges": True}
ANSWERS: dict[str, Any] = json.loads(Path(__file__).with_name("iota_rebased_answers.json").read_text())[
    "answers"
]


@pytest.fixture
def ledger() -> Ledger:
    return Ledger(seed="test", now=NOW)


def a_node(ledger: Ledger, name: str = "rebased-1") -> RebasedNode:
    return RebasedNode(ledger, name=name, delay=Seconds(0.0))


def sent(
    node: RebasedNode, body: bytes, target: str = "/", method: str = "POST", now: Instant = NOW
) -> tuple[int, bytes]:
    request = Request(
        method=method, target=target, headers={"content-type": "application/json"}, body=body, keep_alive=True
    )
    _, reply = node.dispatch(request, now)
    assert isinstance(reply, Reply)
    return reply.status, node.encode(reply, Seconds(0.0))


def call(node: RebasedNode, name: str, *params: Any, now: Instant = NOW) -> Any:
    body = json.dumps({"jsonrpc": "2.0", "id": 7, "method": name, "params": params}).encode()
    status, answer = sent(node, body, now=now)
    document = json.loads(answer)
    assert (status, document["jsonrpc"], document["id"]) == (200, "2.0", 7)
    return document.get("result", document.get("error"))


def reference(coin: dict[str, str]) -> bytes:
    """A coin of the API's in BCS."""
    version = int(coin["version"]).to_bytes(8, "little")
    return bytes.fromhex(coin["coinObjectId"][2:]) + version + length_prefixed(from_base58(coin["digest"]))


def transfer(node: RebasedNode, *, budget: int = 10_000_000, now: Instant = NOW) -> str:
    """A transaction that gives the sender's second coin away and pays with the first."""
    pays, given_away = call(node, "iotax_getCoins", SENDER, None, None, 2, now=now)["data"]
    sender, recipient = (bytes.fromhex(each[2:]) for each in (SENDER, RECIPIENT))
    inputs = b"\2\0" + length_prefixed(recipient) + b"\1\0" + reference(given_away)
    command = b"\1\1\1\1\1\0\1\0\0"  # transfer input 1 to input 0
    gas = b"\1" + reference(pays) + sender + (1000).to_bytes(8, "little") + budget.to_bytes(8, "little")
    return base64.b64encode(b"\0\0" + inputs + command + sender + gas + b"\0").decode()


def execute(node: RebasedNode, transaction: str, now: Instant = NOW) -> Any:
    return call(
        node, "iota_executeTransactionBlock", transaction, ["AAAA"], ALL, "WaitForLocalExecution", now=now
    )


def differences(answer: Any, example: Any, path: str = "") -> list[str]:
    """How a response differs in form from an example: fields, types, and which strings are numbers."""
    if isinstance(example, dict) and isinstance(answer, dict):
        missing = [f"{path}.{name} is missing" for name in example if name not in answer]
        both = [name for name in example if name in answer]
        return missing + [
            each for name in both for each in differences(answer[name], example[name], f"{path}.{name}")
        ]
    if isinstance(example, list) and isinstance(answer, list):
        assert len(answer) >= len(example), path
        return [
            each for pair in zip(answer, example, strict=False) for each in differences(*pair, f"{path}[]")
        ]
    same = type(answer) is type(example) and str(answer).isdecimal() == str(example).isdecimal()
    return [] if same else [f"{path}: {answer!r}, not like {example!r}"]


def test_responses_have_the_form_of_the_specifications_examples(ledger: Ledger) -> None:
    node = a_node(ledger)
    coin = call(node, "iotax_getCoins", SENDER)["data"][0]["coinObjectId"]
    options = {
        f"show{name}": True for name in ("Type", "Owner", "PreviousTransaction", "Content", "StorageRebate")
    }
    params: dict[str, list[Any]] = {
        "iota_getCheckpoint": ["1000"],
        "iota_getCheckpoints": ["1004", 4, False],
        "iota_getObject": [coin, options],
        "iota_multiGetObjects": [[coin], options],
        "iota_getTransactionBlock": [execute(node, transfer(node))["digest"], ALL],
        "iotax_getOwnedObjects": [SENDER, {"filter": None, "options": options}],
        **{name: [SENDER] for name in ("iotax_getAllBalances", "iotax_getBalance", "iotax_getCoins")},
    }
    for name, example in ANSWERS.items():
        assert differences(call(node, name, *params.get(name, [])), example) == [], name


def test_an_awaited_payment_is_known_to_its_node_at_once_and_to_others_with_the_checkpoint(
    ledger: Ledger,
) -> None:
    one = a_node(ledger, "one")
    other = a_node(ledger, "other")
    done = execute(one, transaction := transfer(one))
    assert done["effects"]["status"] == {"status": "success"}
    assert decode(base64.b64decode(transaction)).digest == done["digest"]
    paid = int(done["effects"]["gasUsed"]["computationCost"])
    changes = {each["owner"]["AddressOwner"]: int(each["amount"]) for each in done["balanceChanges"]}
    assert changes == {SENDER: -GENESIS_BALANCE - paid, RECIPIENT: GENESIS_BALANCE}

    def balance(node: RebasedNode, now: Instant) -> int:
        return int(call(node, "iotax_getBalance", RECIPIENT, now=now)["totalBalance"])

    before = GENESIS_COINS * GENESIS_BALANCE
    assert (balance(one, NOW), balance(other, NOW)) == (before + GENESIS_BALANCE, before)
    assert call(other, "iota_getTransactionBlock", done["digest"])["code"] == -32003
    ledger.extend(LATER)
    assert balance(other, LATER) == before + GENESIS_BALANCE
    found = call(other, "iota_getTransactionBlock", done["digest"], now=LATER)
    assert done["digest"] in call(other, "iota_getCheckpoint", found["checkpoint"], now=LATER)["transactions"]


def test_another_payment_is_known_to_its_node_after_a_moment(ledger: Ledger) -> None:
    node = a_node(ledger)
    digest = call(node, "iota_executeTransactionBlock", transfer(node), ["AAAA"])["digest"]
    assert call(node, "iota_getTransactionBlock", digest, now=Instant(NOW + 0.3))["code"] == -32003
    assert call(node, "iota_getTransactionBlock", digest, now=Instant(NOW + 1)) == {"digest": digest}


def test_a_coin_is_spent_once(ledger: Ledger) -> None:
    node = a_node(ledger)
    first = transfer(node)
    second = transfer(node, budget=20_000_000)
    effects = execute(node, first)["effects"]
    assert execute(node, first)["effects"] == effects
    refused = execute(node, second)
    assert refused["code"] == -32002
    assert "is not available for consumption, current version: 2" in refused["message"]


def test_a_transaction_that_fails_costs_its_budget_and_changes_nothing_else(ledger: Ledger) -> None:
    done = execute(a_node(ledger), transfer(a_node(ledger), budget=5))
    assert done["effects"]["status"] == {"status": "failure", "error": "InsufficientGas"}
    assert [each["amount"] for each in done["balanceChanges"]] == ["-5"]


def reading(node: RebasedNode, now: Instant = NOW) -> Reading:
    """What a probe makes of the node."""
    adapter = Rebased()
    declared = Node(id="n", url="http://192.0.2.1:9000", kind="rebased")
    answers: tuple[Answer, ...] = ()
    while questions := adapter.ask(declared, answers):
        for question in questions:
            status, body = sent(node, question.body, now=now)
            answers += (Answer(status=status, body=body, duration=Seconds(0.0)),)
    return adapter.read(declared, answers)


def test_a_probe_sees_each_fault(ledger: Ledger) -> None:
    node = a_node(ledger)
    well = reading(node)
    assert well.height is not None
    assert (well.head_time, well.features) == (NOW, ("history", "indexes"))
    node.set_fault(fault("lag", milestones=60), NOW)
    assert reading(node).height == well.height - 60
    node.set_fault(fault("lie", milestones=60), NOW)
    assert reading(node).height == well.height + 60
    node.set_fault(fault("pruned"), NOW)
    assert reading(node).features == ("indexes",)
    node.set_fault(fault("wrong-chain"), NOW)
    assert reading(node).chain != well.chain
    node.set_fault(fault("frozen"), NOW)
    ledger.extend(LATER)
    assert reading(node, LATER).head_time == NOW
    node.set_fault(None, NOW)
    assert reading(node, LATER).height == well.height + 1


def test_a_probe_finds_a_renamed_method(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    usual = reading(a_node(ledger))
    renamed = {name.replace("getCheckpoints", "getCheckpointsV2"): method for name, method in METHODS.items()}
    monkeypatch.setattr(rebased, "METHODS", renamed)
    assert reading(a_node(ledger)) == replace(usual, version=VERSION)


def test_health_is_about_the_newest_checkpoints_age(ledger: Ledger) -> None:
    node = a_node(ledger)
    late = Instant(NOW + 60)
    assert sent(node, b"", "/health", "GET", late) == (200, b"up")
    assert sent(node, b"", "/health?threshold_seconds=60", "GET", late) == (200, b"up")
    assert sent(node, b"", "/health?threshold_seconds=59", "GET", late) == (503, b"down")


@given(st.binary(max_size=200) | st.binary(max_size=120).map(b"\0\0".__add__))
def test_any_bytes_are_a_transaction_or_malformed(raw: bytes) -> None:
    with suppress(Malformed):
        assert decode(raw).sender.startswith("0x")


@given(st.binary(max_size=40))
def test_base_58_keeps_leading_zeros(raw: bytes) -> None:
    text = base58(raw)
    assert len(text) - len(text.lstrip("1")) == len(raw) - len(raw.lstrip(b"\0"))


_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=3) | st.sampled_from([SENDER, "1", "AAAA"]),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=5,
)


@settings(max_examples=200)
@given(st.sampled_from(sorted(METHODS)), st.lists(_VALUES, max_size=4))
def test_any_parameters_get_a_response(name: str, params: list[Any]) -> None:
    call(a_node(Ledger(seed="test", now=NOW)), name, *params)


def test_checkpoints_come_in_pages_from_either_end(ledger: Ledger) -> None:
    node = a_node(ledger)
    top = node.height(NOW)

    def page(*params: Any) -> tuple[list[int], str | None, bool]:
        found = call(node, "iota_getCheckpoints", *params)
        numbers = [int(each["sequenceNumber"]) for each in found["data"]]
        return numbers, found["nextCursor"], found["hasNextPage"]

    assert page(str(top - 3), 2, False) == ([top - 2, top - 1], str(top - 1), True)
    assert page(str(top - 1), 2, False) == ([top], None, False)
    assert page(None, 2, True) == ([top, top - 1], str(top - 1), True)
    assert page("1", 9, True) == ([0], None, False)
    assert len(page(None, None, True)[0]) == MAX_CHECKPOINTS


def test_a_checkpoint_is_found_by_number_and_digest_while_the_node_has_it(ledger: Ledger) -> None:
    node = a_node(ledger)
    top = node.height(NOW)
    found = call(node, "iota_getCheckpoint", str(top - 20))
    assert call(node, "iota_getCheckpoint", found["digest"]) == found
    before = call(node, "iota_getCheckpoint", str(top - 21))
    assert (found["previousDigest"], int(found["timestampMs"])) == (before["digest"], (NOW - 40) * 1000)
    node.set_fault(fault("pruned", milestones=20), NOW)
    for wanted in (str(top - 20), found["digest"], str(top + 1)):
        assert call(node, "iota_getCheckpoint", wanted)["code"] == -32600
    assert call(node, "iota_getCheckpoint", str(top - 19))["sequenceNumber"] == str(top - 19)
    assert "previousDigest" not in call(a_node(ledger), "iota_getCheckpoint", "0")


def test_coins_come_in_pages_and_only_those_of_the_kind(ledger: Ledger) -> None:
    node = a_node(ledger)
    ids = [each["coinObjectId"] for each in call(node, "iotax_getAllCoins", SENDER)["data"]]
    assert len(ids) == GENESIS_COINS
    first = call(node, "iotax_getCoins", SENDER, "0x2::iota::IOTA", None, 3)
    assert ([each["coinObjectId"] for each in first["data"]], first["hasNextPage"]) == (ids[:3], True)
    rest = call(node, "iotax_getCoins", SENDER, None, first["nextCursor"], 2)
    assert ([each["coinObjectId"] for each in rest["data"]], rest["hasNextPage"]) == (ids[3:], False)
    assert call(node, "iotax_getCoins", SENDER, "0x7::usd::USD")["data"] == []
    none = call(node, "iotax_getBalance", SENDER, "0x7::usd::USD")
    assert (none["coinObjectCount"], none["totalBalance"]) == (0, "0")


def test_an_object_has_the_requested_fields_and_a_missing_one_is_reported(ledger: Ledger) -> None:
    node = a_node(ledger)
    coin = call(node, "iotax_getCoins", SENDER)["data"][0]["coinObjectId"]
    plain, owned = call(node, "iota_multiGetObjects", [coin, "0x7"], {"showOwner": True})
    assert plain["data"].keys() == {"objectId", "version", "digest", "owner"}
    assert owned["error"] == {"code": "notExists", "object_id": "0x" + "7".zfill(64)}
    assert call(node, "iota_multiGetObjects", [coin] * MAX_PAGE)
    assert call(node, "iota_multiGetObjects", [coin] * (MAX_PAGE + 1))["code"] == -32602


def test_a_transaction_has_its_checkpoint_once_there_is_one_and_goes_with_it(ledger: Ledger) -> None:
    node = a_node(ledger)
    digest = execute(node, transfer(node))["digest"]
    assert call(node, "iota_getTransactionBlock", digest).keys() == {"digest"}
    assert call(node, "iota_isTransactionIndexedOnNode", digest) is False
    ledger.extend(LATER)
    found = call(node, "iota_getTransactionBlock", digest, now=LATER)
    assert (found["checkpoint"], found["timestampMs"]) == (str(node.height(LATER)), str(int(LATER) * 1000))
    node.set_fault(fault("pruned", milestones=1), NOW)
    assert call(node, "iota_isTransactionIndexedOnNode", digest, now=LATER) is True
    ledger.extend(Instant(LATER + 2))
    assert call(node, "iota_isTransactionIndexedOnNode", digest, now=Instant(LATER + 2)) is False


def test_a_dry_run_needs_no_payment_and_changes_nothing(ledger: Ledger) -> None:
    node = a_node(ledger)
    before = call(node, "iotax_getBalance", SENDER)
    tried = call(node, "iota_dryRunTransactionBlock", transfer(node))
    assert (tried["effects"]["status"], len(tried["objectChanges"])) == ({"status": "success"}, 2)
    assert call(node, "iotax_getBalance", SENDER) == before


def test_the_health_route_takes_a_get_and_a_threshold_in_seconds(ledger: Ledger) -> None:
    node = a_node(ledger)
    assert sent(node, b"", "/health?threshold_seconds=soon", "GET")[0] == 400
    assert sent(node, b"{}", "/health")[0] == 404
    assert sent(node, b"", "/", "GET")[0] == 405
