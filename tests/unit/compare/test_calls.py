"""The shipped reads, and how calls are made from them."""

import json

import pytest

from nodegate.compare.calls import at_height, call_with, calls_of, found, heights_to_try
from nodegate.compare.transports import Protocol, Transport
from nodegate.kinds import adapter_of, adapters
from nodegate.kinds.policies import load_policy
from nodegate.kinds.reads import comparison_note, reads_of
from nodegate.model import Answer, Seconds
from support.manual import DOCS

KINDS = [kind for kind in adapters() if reads_of(kind).reads]


def protocol_of(kind):
    return Protocol(policy=load_policy(kind).policy, traffic=adapter_of(kind).traffic, headers={})


def every_call(kind):
    reads = reads_of(kind)
    inputs = {name: "12" for source in reads.inputs for name in source.find} | reads.absent | at_height(7)
    return calls_of(reads, load_policy(kind).policy, [inputs])


def test_every_kind_of_node_has_reads():
    assert set(adapters()) - set(KINDS) == {"http"}


@pytest.mark.parametrize("kind", KINDS)
def test_each_read_has_its_inputs_can_be_sent_and_is_no_write(kind):
    calls, protocol = every_call(kind), protocol_of(kind)
    assert {call.method for call in calls} >= set(reads_of(kind).reads)
    assert calls_of(reads_of(kind), protocol.policy, [{}])[0] == calls[0]
    for call in calls:
        assert protocol.request([call], Transport.ALONE)
        if rules := protocol.policy.methods.get(call.method):
            assert rules.deny or (rules.idempotent and rules.class_ != "write"), call
        else:
            assert "Execute" not in call.method.rpartition("/")[2]


@pytest.mark.parametrize("kind", ["evm", "rebased", "bitcoin", "cometbft"])
def test_each_read_that_a_policy_allows_is_compared(kind):
    methods = load_policy(kind).policy.methods
    allowed = {
        name for name, each in methods.items() if each.idempotent and each.class_ != "write" and not each.deny
    }
    variants = {each.variant for each in methods.values()}
    assert allowed - variants - {call.method for call in every_call(kind)} == set()


def test_a_block_is_taken_from_each_range_in_which_histories_differ():
    assert heights_to_try(1_000_000, [700_000, 800_000, 700_002, 2_000_000]) == [
        999_998,
        900_000,
        750_001,
        700_001,
        350_000,
        1,
    ]
    assert heights_to_try(0, []) == [0]


def test_inputs_are_converted_and_a_call_without_them_is_left_out():
    inputs = {"height": 255, "version": "7", "id": "ff00"}
    template = [
        "{height}",
        "{height:hex}",
        "{version:number}",
        {"{id}": "{id:base64}"},
        "n={height}",
        "{ a }",
    ]
    assert call_with("m", template, inputs).params == [255, "0xff", 7, {"ff00": "/wA="}, "n=255", "{ a }"]
    assert call_with("m", ["{other}"], inputs) is None
    assert call_with("m", ["{id:number}"], inputs) is None


def test_a_list_stands_for_its_last_item_that_has_the_input():
    block = {"transactions": [{"to": "a"}, {"to": "b"}, {"to": None}, 5]}
    assert (found(block, "transactions.to"), found(block, "logs.address")) == ("b", None)


@pytest.mark.parametrize(
    "body", [b"[" * 5000, b"[" * 300 + b"]" * 300, b"<html>", b"[1]", b'{"error":5}', b"\xff"]
)
def test_a_malformed_response_is_a_failure(body):
    (outcome,) = protocol_of("evm").outcomes(Answer(status=200, body=body, duration=Seconds(0)), 1)
    assert outcome.error
    assert outcome.code is None


def test_a_batchs_responses_are_matched_by_their_ids():
    body = json.dumps([{"id": 2, "result": None}, {"id": 0, "result": 1, "error": None}]).encode()
    outcomes = protocol_of("evm").outcomes(Answer(status=200, body=body, duration=Seconds(0)), 3)
    assert [(each.result, bool(each.error)) for each in outcomes] == [(1, False), (None, True), (None, False)]


@pytest.mark.parametrize(
    ("app", "version", "suggests"),
    [
        ("Geth", "1.17.12-stable", False),
        ("Geth", "1.9.0", False),
        ("Geth", "1.100.0", True),
        ("reth", "1.0.0", True),
    ],
)
def test_compare_is_suggested_for_software_that_is_newer_or_unknown(app, version, suggests):
    note = comparison_note("evm", app, version)
    assert ("`nodegate compare`" in note) == suggests
    assert ("with Geth 1.17.12" in note) == (app == "Geth")


def test_the_manual_names_the_releases_that_were_compared():
    page = (DOCS / "tools/compare.md").read_text()
    for kind in KINDS:
        assert all(f"| {app} | {version} |" in page for app, version in reads_of(kind).compared.items())
