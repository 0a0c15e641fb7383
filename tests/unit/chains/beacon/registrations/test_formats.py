"""Parsing validator registrations, and the bodies in which they are replayed."""

from __future__ import annotations

import json
from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.beacon.registrations.formats import (
    BUILDER_REGISTRATIONS,
    COMMITTEE_SUBSCRIPTIONS,
    FEE_RECIPIENTS,
    PROPOSER_PREFERENCES,
    SSZ,
    SYNC_SUBSCRIPTIONS,
    TOPICS,
    TooMany,
    Topic,
    batches,
    error_message,
    parse,
)
from nodegate.errors import Malformed
from support.clients.validator_registrations import (
    ALICE,
    BOB,
    builder_registration,
    builder_ssz,
    committee_subscription,
    fee_recipient,
    parsed,
    sync_subscription,
)


def test_all_spellings_of_a_validator_index_are_one_validator_and_the_last_item_wins() -> None:
    items = [
        {"validator_index": "007", "fee_recipient": ALICE},
        {"validator_index": 7, "fee_recipient": "0x" + BOB[2:].upper(), "comment": "unknown field"},
    ]
    (body,) = batches(parsed(FEE_RECIPIENTS, items, 0))
    assert json.loads(body) == [fee_recipient(7, BOB)]


def test_builder_registrations_are_the_same_in_ssz_and_json() -> None:
    items = [builder_registration(index) for index in range(3)]
    from_ssz = parse(BUILDER_REGISTRATIONS, b"".join(map(builder_ssz, items)), SSZ, 0)
    assert from_ssz == parsed(BUILDER_REGISTRATIONS, items, 0)
    assert [json.loads(each.item) for each in from_ssz] == items


def test_proposer_preferences_in_ssz_have_the_fields_of_the_specification() -> None:
    numbers = [number.to_bytes(8, "little") for number in (90, 7, 60_000_000)]
    body = b"\x01" * 32 + numbers[0] + numbers[1] + bytes.fromhex(ALICE[2:]) + numbers[2] + b"\x02" * 96
    (preferences,) = parse(PROPOSER_PREFERENCES, body, SSZ, 0)
    assert preferences.last_slot == 90
    assert json.loads(preferences.item)["message"] == {
        "dependent_root": "0x" + "01" * 32,
        "proposal_slot": "90",
        "validator_index": "7",
        "fee_recipient": ALICE,
        "target_gas_limit": "60000000",
    }


@pytest.mark.parametrize(
    ("item", "message"),
    [
        (fee_recipient(2, "0x1234"), r"\[1\].fee_recipient"),
        (fee_recipient(2, ALICE + "\n"), r"\[1\].fee_recipient"),
        (fee_recipient(-2), r"\[1\].validator_index"),
        (fee_recipient(2**64), "more than 64 bits"),
        ({"validator_index": "2"}, "missing required field `fee_recipient`"),
    ],
)
def test_one_malformed_item_fails_the_request_with_an_error_that_names_it(
    item: dict[str, str], message: str
) -> None:
    with pytest.raises(Malformed, match=message):
        parsed(FEE_RECIPIENTS, [fee_recipient(1), item], 0)


def test_truncated_and_oversized_ssz_lists_are_refused() -> None:
    with pytest.raises(Malformed, match="no multiple of 180 bytes"):
        parse(BUILDER_REGISTRATIONS, bytes(181), SSZ, 0)
    with pytest.raises(TooMany):
        parse(PROPOSER_PREFERENCES, bytes(172 * 2001), SSZ, 0)


@given(
    st.sampled_from(TOPICS), st.binary() | st.text('[]{}":,0x', max_size=20).map(str.encode), st.booleans()
)
def test_any_body_is_parsed_or_refused_as_malformed(topic: Topic, body: bytes, is_ssz: bool) -> None:
    with suppress(Malformed):
        assert isinstance(parse(topic, body, SSZ if is_ssz else "application/json", 0), list)


def test_a_sync_committee_subscription_ends_before_its_until_epoch() -> None:
    (subscription,) = parsed(SYNC_SUBSCRIPTIONS, [sync_subscription(1, 10)], 0)
    assert subscription.last_slot == 319


def test_subscriptions_are_replayed_in_one_request_per_slot_with_the_earliest_first() -> None:
    items = [committee_subscription(index, slot) for index, slot in enumerate((9, 8, 9))]
    bodies = batches(parsed(COMMITTEE_SUBSCRIPTIONS, items, 0))
    assert [json.loads(body) for body in bodies] == [[items[1]], [items[0], items[2]]]


def test_no_replayed_request_exceeds_one_mebibyte() -> None:
    items = [builder_registration(index) for index in range(2500)]
    bodies = list(batches(parsed(BUILDER_REGISTRATIONS, items, 0)))
    assert max(map(len, bodies)) < 2**20
    assert [item for body in bodies for item in json.loads(body)] == items


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        (b'{"message": "no\\u001b builder"}', "status 400: no builder"),
        (b"<html>", "status 400"),
        (b"[]", "status 400"),
    ],
)
def test_a_nodes_error_is_quoted_without_control_characters(body: bytes, expected: str) -> None:
    assert error_message(400, body) == expected
