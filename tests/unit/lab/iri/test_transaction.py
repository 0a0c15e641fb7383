from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.lab.iri.transaction import (
    ALPHABET,
    SUPPLY,
    TRANSACTION_TRYTES,
    attached,
    curl,
    fake_trytes,
    field,
    is_trytes,
    milestone,
    number,
    parse,
    value_of,
    with_fields,
)

EMPTY = "9" * TRANSACTION_TRYTES


def test_fields_are_read_from_where_they_are_written() -> None:
    trytes = with_fields(
        EMPTY,
        address=fake_trytes("address"),
        value=number(-SUPPLY, 27),
        tag="TAG",
        current_index=number(1, 9),
        last_index=number(2, 9),
        bundle=fake_trytes("bundle"),
        trunk=fake_trytes("trunk"),
        branch=fake_trytes("branch"),
    )
    assert len(trytes) == TRANSACTION_TRYTES
    read = parse(trytes)
    assert (read.address, read.value, read.bundle) == (fake_trytes("address"), -SUPPLY, fake_trytes("bundle"))
    assert (read.trunk, read.branch, read.tag) == (
        fake_trytes("trunk"),
        fake_trytes("branch"),
        "TAG".ljust(27, "9"),
    )
    assert (read.current_index, read.last_index) == (1, 2)


def test_a_transaction_is_named_by_the_curl_hash_of_all_its_trytes() -> None:
    trytes = with_fields(EMPTY, tag="X")
    assert parse(trytes).hash == curl(trytes)


def test_attaching_takes_the_old_tag_only_when_there_is_no_new_one() -> None:
    old = with_fields(EMPTY, obsolete_tag="OLD")
    both = with_fields(old, tag="NEW")
    how: dict[str, Any] = {
        "trunk": fake_trytes("t"),
        "branch": fake_trytes("b"),
        "milliseconds": 5,
        "nonce": fake_trytes("n", 27),
    }
    assert field(attached(old, **how), "tag").startswith("OLD")
    assert field(attached(both, **how), "tag").startswith("NEW")


def test_a_milestone_carries_its_index_in_its_tag() -> None:
    made = parse(
        milestone(
            coordinator=fake_trytes("c"),
            index=77,
            trunk=fake_trytes("t"),
            branch=fake_trytes("b"),
            bundle=fake_trytes("x"),
            seconds=9,
        )
    )
    assert made.tag == number(77, 27)
    assert made.address == fake_trytes("c")


TRYTES = st.text(alphabet=ALPHABET, max_size=200)


@pytest.mark.parametrize(
    ("text", "wanted"),
    [
        # Computed with the Curl of the @iota/curl package.
        (
            "ABCDEFGHIJKLMNOPQRSTUVWXYZ9" * 99,
            "CCKMVNGLUAFT9XX9TPXPPJQODVYZKVCNBFKUPWBNWA99FPQFQXGGFWXQPAYVPVSDVYLPMCTFOZCYYAW9M",
        ),
        ("A" * 81, "XAL9SMWRVVMYNSIIUVHXH9LBAHYHUWXRRKOTWECQULPRVVHMJXIIHAKPMZZGUFQPJNNAWBRUMZMRLFXNP"),
        ("9" * 2673, "9" * 81),
    ],
)
def test_curl_gives_the_hashes_that_the_official_client_gives(text: str, wanted: str) -> None:
    assert curl(text) == wanted


@settings(max_examples=25)
@given(TRYTES)
def test_curl_agrees_with_the_definition_trit_by_trit(text: str) -> None:
    assert curl(text) == curl_by_definition(text)


def curl_by_definition(text: str) -> str:
    """Curl-P-81 as it is defined: 81 rounds of a table lookup over 729 trits."""
    table = (1, 0, -1, 2, 1, -1, 0, 2, -1, 1, 0)
    trits = [trit for letter in text for trit in trits_of(value_of(letter))]
    state = [0] * 729
    for start in range(0, len(trits), 243):
        block = trits[start : start + 243]
        state[: len(block)] = block
        for _ in range(81):
            old = state[:]
            place = 0
            for at in range(729):
                before = place
                place = place + (364 if place < 365 else -365)
                state[at] = table[old[before] + (old[place] << 2) + 5]
    return "".join(letter_of(state[at : at + 3]) for at in range(0, 243, 3))


def trits_of(value: int) -> list[int]:
    trits = []
    for _ in range(3):
        trit = (value + 1) % 3 - 1
        trits.append(trit)
        value = (value - trit) // 3
    return trits


def letter_of(trits: list[int]) -> str:
    return ALPHABET[(trits[0] + 3 * trits[1] + 9 * trits[2]) % 27]


@settings(max_examples=100)
@given(st.integers(min_value=-(27**9 - 1) // 2, max_value=(27**9 - 1) // 2))
def test_a_number_reads_back(value: int) -> None:
    text = number(value, 9)
    assert len(text) == 9
    assert value_of(text) == value


def test_a_number_that_does_not_fit_is_refused() -> None:
    with pytest.raises(OverflowError):
        number(14, 1)


def test_made_up_trytes_are_the_same_for_the_same_seed_and_differ_otherwise() -> None:
    assert fake_trytes("a") == fake_trytes("a") != fake_trytes("b")
    assert is_trytes(fake_trytes("a"), 81)
    assert set(fake_trytes("long", 5000)) == set(ALPHABET)


@pytest.mark.parametrize("text", ["a", "A1", None, 5, ["A"], "A\n"])
def test_invalid_trytes_are_detected(text: object) -> None:
    assert not is_trytes(text)


def test_the_length_of_trytes_counts_when_it_is_given() -> None:
    assert is_trytes("AB9", 3)
    assert not is_trytes("AB9", 4)
