from __future__ import annotations

import pytest

from nodegate.lab.iri import tangle as tangle_module
from nodegate.lab.iri.tangle import FIRST_INDEX, HISTORY_MILESTONES, OLD_REFERENCE, Tangle
from nodegate.lab.iri.transaction import (
    NULL_HASH,
    SUPPLY,
    TRANSACTION_TRYTES,
    Transaction,
    fake_trytes,
    number,
    with_fields,
)
from nodegate.model import Instant

NOW = Instant(1_600_000_000.0)


def trytes(
    name: str, *, trunk: str, branch: str, value: int = 0, index: int = 0, last: int = 0, bundle: str = ""
) -> str:
    return with_fields(
        "9" * TRANSACTION_TRYTES,
        address=fake_trytes(name),
        value=number(value, 27),
        current_index=number(index, 9),
        last_index=number(last, 9),
        bundle=fake_trytes(bundle or f"bundle of {name}"),
        trunk=trunk,
        branch=branch,
        tag=name.upper().replace(" ", "9"),
    )


def newest(tangle: Tangle) -> str:
    return tangle.hash_of(tangle.height(Instant(NOW + 1e9)))


def transfer(tangle: Tangle, source: str, target: str, value: int, *, given: str = "") -> list[Transaction]:
    """A bundle of two: `value` from the address `source` to the one made up from `target`. Tail first."""
    base = newest(tangle)
    bundle = f"{source[:9]} to {target} {value}"
    spend = tangle.add(
        with_fields(
            trytes("spend", trunk=base, branch=base, value=-value, index=1, last=1, bundle=bundle),
            address=source,
        )
    )
    tail = tangle.add(
        trytes(target, trunk=given or spend.hash, branch=base, value=value, index=0, last=1, bundle=bundle)
    )
    return [tail, spend]


def test_history_ends_now_at_the_first_index(tangle: Tangle) -> None:
    assert (tangle.height(NOW), tangle.time_of(FIRST_INDEX)) == (FIRST_INDEX, int(NOW))
    assert tangle.height(Instant(NOW - 2.0)) == FIRST_INDEX - 1
    assert tangle.height(Instant(0.0)) == FIRST_INDEX - HISTORY_MILESTONES + 1


def test_the_same_seed_makes_the_same_network(tangle: Tangle) -> None:
    again = Tangle(seed="test", now=NOW)
    other = Tangle(seed="other", now=NOW)
    assert again.hash_of(FIRST_INDEX) == tangle.hash_of(FIRST_INDEX)
    assert again.coordinator == tangle.coordinator != other.coordinator


def test_a_milestone_is_a_transaction_that_approves_the_one_before(tangle: Tangle) -> None:
    before = tangle.height(NOW)
    issued = tangle.extend(Instant(NOW + 1))
    held = tangle.get(tangle.hash_of(issued))
    assert held is not None
    assert held.trunk == tangle.hash_of(before)
    assert tangle.confirmed.get(tangle.hash_of(issued)) == issued == before + 1


def test_a_new_milestone_is_seen_from_its_time_on_and_not_before(tangle: Tangle) -> None:
    issued = tangle.extend(Instant(NOW + 5))
    assert tangle.height(Instant(NOW + 4.9)) == issued - 1
    assert tangle.height(Instant(NOW + 5)) == issued


def test_an_unknown_milestone_has_a_made_up_hash_that_stays(tangle: Tangle) -> None:
    assert tangle.hash_of(9_999_999) == tangle.hash_of(9_999_999)
    assert tangle.get(tangle.hash_of(9_999_999)) is None


def test_a_transaction_is_found_by_each_of_its_fields(tangle: Tangle) -> None:
    base = newest(tangle)
    held = tangle.add(trytes("one", trunk=base, branch=base))
    assert tangle.find("address", [fake_trytes("one")]) == {held.hash}
    assert tangle.find("bundle", [held.bundle]) == {held.hash}
    assert tangle.find("tag", [held.tag]) == {held.hash}
    assert held.hash in tangle.find("approvee", [base])
    assert tangle.find("address", [fake_trytes("nobody")]) == set()


def test_the_next_milestone_confirms_a_tip_and_all_it_approves(tangle: Tangle) -> None:
    base = newest(tangle)
    first = tangle.add(trytes("first", trunk=base, branch=base))
    second = tangle.add(trytes("second", trunk=first.hash, branch=base))
    assert tangle.confirmed.get(first.hash) is None
    assert first.hash not in tangle.tips
    assert second.hash in tangle.tips
    issued = tangle.extend(Instant(NOW + 1))
    assert tangle.confirmed.get(first.hash) == tangle.confirmed.get(second.hash) == issued


def test_many_tips_are_all_confirmed_after_as_many_milestones(tangle: Tangle) -> None:
    base = newest(tangle)
    held = [
        tangle.add(trytes(f"tip {place}".translate(str.maketrans("0123", "ABCD")), trunk=base, branch=base))
        for place in range(4)
    ]
    for step in range(5):
        tangle.extend(Instant(NOW + 1 + step))
    assert all(tangle.confirmed.get(each.hash) for each in held)


def test_iotas_move_when_a_bundle_is_confirmed_and_none_are_made_or_lost(tangle: Tangle) -> None:
    before = tangle.height(NOW)
    transfer(tangle, tangle.treasury, "shop", 1000)
    assert tangle.balance(fake_trytes("shop"), before) == 0
    after = tangle.extend(Instant(NOW + 1))
    assert tangle.balance(fake_trytes("shop"), after) == 1000
    assert tangle.balance(tangle.treasury, after) == SUPPLY - 1000
    assert tangle.balance(tangle.treasury, before) == SUPPLY  # as a node that lags sees it
    assert tangle.treasury in tangle.spent
    assert fake_trytes("shop") not in tangle.spent


def test_a_bundle_that_spends_what_is_not_there_is_never_confirmed(tangle: Tangle) -> None:
    tail, _ = transfer(tangle, fake_trytes("poor"), "thief", 5)
    assert not tangle.is_consistent([tail.hash])
    for step in range(3):
        tangle.extend(Instant(NOW + 1 + step))
    assert tangle.confirmed.get(tail.hash) is None
    assert tangle.balance(fake_trytes("thief"), tangle.height(Instant(NOW + 9))) == 0


def test_a_bundle_with_a_missing_part_is_not_whole(tangle: Tangle) -> None:
    tail, _ = transfer(tangle, tangle.treasury, "shop", 5, given=fake_trytes("elsewhere"))
    assert tangle.bundle_of(tail) == []
    assert not tangle.is_solid(tail.hash)
    assert list(tangle.missing) == [fake_trytes("elsewhere")]
    assert len(tangle.missing) == 1


def test_storing_a_missing_transaction_ends_its_missing(tangle: Tangle) -> None:
    base = newest(tangle)
    wanted = Tangle(seed="test", now=NOW).add(trytes("late", trunk=base, branch=base))
    early = tangle.add(trytes("early", trunk=wanted.hash, branch=base))
    assert list(tangle.missing) == [wanted.hash]
    tangle.add(wanted.trytes)
    assert list(tangle.missing) == []
    assert tangle.is_solid(early.hash)
    assert wanted.hash not in tangle.tips


def test_storing_twice_changes_nothing(tangle: Tangle) -> None:
    base = newest(tangle)
    text = trytes("twice", trunk=base, branch=base)
    tangle.add(text)
    counts = (len(tangle.tips), len(tangle.missing))
    tangle.add(text)
    assert (len(tangle.tips), len(tangle.missing)) == counts
    assert len(tangle.find("address", [fake_trytes("twice")])) == 1


def test_age_distinguishes_old_references_from_pending_and_unknown_ones(tangle: Tangle) -> None:
    base = newest(tangle)
    pending = tangle.add(trytes("pending", trunk=base, branch=base))
    assert tangle.age_of(base) == FIRST_INDEX
    assert tangle.age_of(pending.hash) == 0
    assert tangle.age_of(fake_trytes("unknown")) is None
    assert tangle.age_of(OLD_REFERENCE) == 1


def test_memory_is_bounded_and_the_newest_survive(tangle: Tangle, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tangle_module, "RETAINED_TRANSACTIONS", 20)
    oldest = tangle.hash_of(FIRST_INDEX - HISTORY_MILESTONES + 1)
    issued = tangle.extend(Instant(NOW + 1))
    assert tangle.get(oldest) is None
    assert tangle.get(tangle.hash_of(issued)) is not None
    assert tangle.get(NULL_HASH) is not None
    assert tangle.age_of(oldest) == 1  # pruned counts as very old, not as unknown
    assert tangle.is_solid(tangle.hash_of(issued))
    assert list(tangle.missing) == []
    assert "transactions=20" in repr(tangle)
