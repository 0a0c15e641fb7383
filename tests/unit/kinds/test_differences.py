"""What each level of strictness tolerates."""

from __future__ import annotations

from copy import deepcopy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.kinds.differences import Comparison, Differences, Level, differences_of, digest_of

KNOWN = Differences(
    cosmetic=frozenset({"size", "events.time"}),
    varying=frozenset({"miner"}),
    unordered=frozenset({"changes"}),
    keyed={"objects": "id"},
    placeholders={"bloom": "0x0+"},
)
RECORD = {
    "hash": "0xab",
    "size": "0x1",
    "time": "5",
    "miner": "0x1",
    "bloom": "0x10",
    "status": "0x1",
    "type": "0x2::a::A",
    "events": [{"time": "5", "id": "1"}, {"time": "5", "id": "2"}],
    "changes": [{"amount": "1"}, {"amount": "2"}],
    "objects": [{"id": "0x1"}, {"id": "0x2"}],
}

NAMES = st.sampled_from(["size", "time", "miner", "status", "events", "changes", "amount"])
SCALARS = st.sampled_from([None, "0xab", "0xAB", "0x0ab", "171", 171, "0x2", "text"])
VALUES = st.recursive(SCALARS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner))


def agree(level: Level, first: Any, second: Any, known: Differences = KNOWN) -> bool:
    """Use a level as the product does."""
    comparison = Comparison(level, known)
    forms = [comparison.normal_form(each) for each in (first, second)]
    if level is Level.EXACT:
        return digest_of(forms[0]) == digest_of(forms[1])
    return comparison.agree(*forms) if level is Level.PLAUSIBLE else comparison.agree(first, second)


@pytest.mark.parametrize(
    ("change", "strictest"),
    [
        ({"size": "0x2", "other": None}, Level.EXACT),
        ({"events": [{"time": "6", "id": "1"}, {"id": "2"}]}, Level.EXACT),
        ({"changes": RECORD["changes"][::-1], "objects": RECORD["objects"][::-1]}, Level.EXACT),
        ({"hash": "0xAB"}, Level.EQUIVALENT),
        ({"other": "0x1"}, Level.EQUIVALENT),
        ({"status": None}, Level.CONSISTENT),
        ({"miner": "0x2"}, Level.CONSISTENT),
        ({"time": 5, "type": "0x02::a::A"}, Level.CONSISTENT),
        ({"events": []}, Level.PLAUSIBLE),
        ({"bloom": "0x00"}, Level.PLAUSIBLE),
        ({"objects": [{"id": "0x2"}]}, Level.PLAUSIBLE),
        ({"time": "6"}, None),
        ({"type": "0x2::a::a"}, None),
        ({"status": ["0x1"]}, None),
        ({"events": RECORD["events"][::-1]}, None),
        ({"changes": [{"amount": "1"}, {"amount": "1"}]}, None),
    ],
)
def test_a_difference_is_tolerated_from_one_level_on(change: dict[str, Any], strictest: Level | None) -> None:
    for level in Level:
        expected = strictest is not None and level >= strictest
        assert agree(level, RECORD, RECORD | change) is expected, level
        assert agree(level, RECORD | change, RECORD) is expected, level


@given(st.dictionaries(NAMES, VALUES), st.dictionaries(NAMES, VALUES, max_size=1), st.booleans())
def test_each_level_tolerates_what_a_stricter_one_does(
    fields: dict[str, Any], change: dict[str, Any], is_record: bool
) -> None:
    first = fields | ({"hash": "0x1"} if is_record else {})
    before = deepcopy(first)
    verdicts = [agree(level, first, first | change) for level in Level]
    assert verdicts == sorted(verdicts)
    assert first == before


@given(st.lists(VALUES, max_size=5), st.data())
def test_an_unordered_list_may_be_shuffled_but_not_extended(items: list[Any], data: st.DataObject) -> None:
    shuffled = data.draw(st.permutations(items))
    assert agree(Level.EXACT, {"changes": items}, {"changes": shuffled})
    assert not agree(Level.EXACT, {"changes": items}, {"changes": [*shuffled, "0x3"]})
    assert agree(Level.EQUIVALENT, {"changes": items}, {"changes": shuffled})


@pytest.mark.parametrize("holder", ["parsedJson", "fields", "display"])
def test_a_quorum_tolerates_nothing_in_a_contracts_own_data(holder: str) -> None:
    known = differences_of("rebased")
    for first, second in [
        ({"validatorSignature": "a"}, {"validatorSignature": "b"}),
        ({"balanceChanges": [1, 2]}, {"balanceChanges": [2, 1]}),
        ({"events": [{"timestampMs": "1"}]}, {"events": [{"timestampMs": "2"}]}),
    ]:
        assert agree(Level.EXACT, first, second, known)
        assert not agree(Level.EXACT, {holder: {"inner": first}}, {holder: {"inner": second}}, known)


@pytest.mark.parametrize(
    ("method", "expected"), [("iotax_queryEvents", True), ("iota_getCheckpoints", False)]
)
def test_only_the_times_of_events_may_differ(method: str, expected: bool) -> None:
    pages = [{"data": [{"timestampMs": time}]} for time in "12"]
    assert agree(Level.EXACT, pages[0], pages[1], differences_of("rebased", method=method)) is expected
