"""What transactions do to coins, command by command."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from nodegate.errors import Refused
from nodegate.lab.rebased import ledger as rebased_ledger
from nodegate.lab.rebased.ledger import (
    GAS_PRICE,
    GENESIS_BALANCE,
    GENESIS_COINS,
    Coin,
    Effects,
    Executed,
    Ledger,
    execute,
    validate_inputs,
)
from nodegate.lab.rebased.transaction import Transaction
from nodegate.model import Instant

NOW = Instant(1_780_000_000.0)
SENDER = "0x" + "aa" * 32
RECIPIENT = "0x" + "bb" * 32
TO = bytes.fromhex("bb" * 32)
AMOUNT = (700).to_bytes(8, "little")
GAS = "GasCoin"
FIRST = {"Input": 0}
SECOND = {"Input": 1}
THIRD = {"Input": 2}
COMPUTATION, STORAGE = 1_000 * GAS_PRICE, 980_400
"""Nanos for a transaction, and for each coin that it leaves."""


@pytest.fixture
def ledger() -> Ledger:
    return Ledger(seed="test", now=NOW)


def own(ledger: Ledger, owner: str = SENDER) -> list[Coin]:
    return ledger.coins(owner, lambda done: True)


def made(
    ledger: Ledger, *commands: dict[str, Any], inputs: tuple[Any, ...] = (), pays: int = 1
) -> Transaction:
    """A transaction of the sender's, whose first coins pay for it."""
    payment = tuple(coin.ref for coin in own(ledger)[:pays])
    return Transaction(
        digest="digest",
        sender=SENDER,
        inputs=inputs,
        commands=commands,
        payment=payment,
        payer=SENDER,
        price=GAS_PRICE,
        budget=10_000_000,
    )


def done(ledger: Ledger, *commands: dict[str, Any], **given: Any) -> Effects:
    transaction = made(ledger, *commands, **given)
    return execute(transaction, validate_inputs(transaction, ledger))


def left(effects: Effects, identity: str) -> tuple[str | None, int]:
    """Whose a coin is afterwards, and how much is in it."""
    return effects.after[identity].owner, effects.after[identity].balance


def test_a_split_coin_goes_to_whom_it_is_given(ledger: Ledger) -> None:
    split = {"SplitCoins": (GAS, [FIRST])}
    give = {"TransferObjects": ([{"Result": 0}], SECOND)}
    effects = done(ledger, split, give, inputs=(AMOUNT, TO))
    (new,) = effects.after.keys() - effects.before.keys()
    assert (effects.error, left(effects, new)) == (None, (RECIPIENT, 700))
    assert (effects.computation, effects.storage, effects.rebate) == (COMPUTATION, 2 * STORAGE, STORAGE)
    assert left(effects, effects.gas_coin) == (SENDER, GENESIS_BALANCE - 700 - COMPUTATION - STORAGE)


def test_merged_coins_are_one_and_what_they_took_to_store_comes_back(ledger: Ledger) -> None:
    pays, merged, other, *_ = own(ledger)
    effects = done(ledger, {"MergeCoins": (GAS, [FIRST])}, inputs=(merged.ref,))
    assert left(effects, merged.id) == (None, 0)
    assert left(effects, pays.id) == (SENDER, 2 * GENESIS_BALANCE - COMPUTATION + STORAGE)
    apart = done(ledger, {"MergeCoins": (FIRST, [SECOND])}, inputs=(merged.ref, other.ref))
    assert left(apart, merged.id) == (SENDER, 2 * GENESIS_BALANCE)


def test_all_coins_that_pay_become_the_first(ledger: Ledger) -> None:
    pays, second, third, *_ = own(ledger)
    effects = done(ledger, pays=3)
    assert effects.gas_coin == pays.id
    assert left(effects, pays.id) == (SENDER, 3 * GENESIS_BALANCE - COMPUTATION + 2 * STORAGE)
    assert {left(effects, coin.id) for coin in (second, third)} == {(None, 0)}


@pytest.mark.parametrize(
    ("commands", "error"),
    [
        ([{"SplitCoins": (GAS, [FIRST])}], "UnusedValueWithoutDrop { result_idx: 0, secondary_idx: 0 }"),
        ([{"SplitCoins": (GAS, [THIRD])}], "InsufficientCoinBalance in command 0"),
        ([{"SplitCoins": (GAS, [SECOND])}], "InvalidBCSBytes } in command 0"),
        ([{"SplitCoins": ({"Result": 3}, [FIRST])}], "IndexOutOfBounds } in command 0"),
        ([{"SplitCoins": ({"NestedResult": (0, 0)}, [FIRST])}], "IndexOutOfBounds } in command 0"),
        ([{"MergeCoins": (GAS, [GAS])}], "InvalidValueUsage } in command 0"),
        ([{"MergeCoins": (GAS, [FIRST])}], "InvalidValueUsage } in command 0"),
        (
            [{"TransferObjects": ([GAS], SECOND)}, {"SplitCoins": (GAS, [FIRST])}],
            "InvalidValueUsage } in command 1",
        ),
    ],
)
def test_a_command_that_fails_is_named_and_only_the_computation_is_paid(
    ledger: Ledger, commands: list[dict[str, Any]], error: str
) -> None:
    effects = done(ledger, *commands, inputs=(AMOUNT, TO, (2**63).to_bytes(8, "little")))
    assert str(effects.error).endswith(error)
    assert left(effects, effects.gas_coin) == (SENDER, GENESIS_BALANCE - COMPUTATION)


def test_a_budget_has_to_cover_all_that_it_costs(ledger: Ledger) -> None:
    transaction = made(ledger)
    coins = validate_inputs(transaction, ledger)
    assert execute(replace(transaction, budget=COMPUTATION), coins).error is None
    assert execute(replace(transaction, budget=COMPUTATION - 1), coins).error == "InsufficientGas"


def test_without_a_payment_a_transaction_is_tried_out_with_a_coin_of_nobodys(ledger: Ledger) -> None:
    effects = done(ledger, {"TransferObjects": ([FIRST], SECOND)}, inputs=(own(ledger)[0].ref, TO), pays=0)
    assert effects.error is None
    assert effects.gas_coin not in {coin.id for coin in own(ledger)}


def test_a_transaction_that_no_node_would_sign_is_refused(ledger: Ledger) -> None:
    transaction = made(ledger)
    theirs = own(ledger, RECIPIENT)[0]
    for changes, words in (
        ({"price": GAS_PRICE - 1}, "under reference gas price"),
        ({"budget": GENESIS_BALANCE + 1}, "is lower than the needed amount"),
        ({"payment": (theirs.ref,)}, f"is owned by account address {RECIPIENT}, but signer is {SENDER}"),
        ({"inputs": (replace(theirs.ref, id="0x" + "0" * 64),)}, "Could not find the referenced object"),
        ({"inputs": (replace(theirs.ref, version=0),)}, "current version: 1"),
        ({"inputs": (replace(theirs.ref, version=9),)}, "Could not find the referenced object"),
    ):
        with pytest.raises(Refused, match=words):
            validate_inputs(replace(transaction, **changes), ledger)
    validate_inputs(replace(transaction, budget=GENESIS_BALANCE), ledger)


def test_memory_is_bounded_and_totals_go_on(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rebased_ledger, "RETAINED_TRANSACTIONS", 2)
    monkeypatch.setattr(rebased_ledger, "RETAINED_ADDRESSES", 2)
    height = ledger.height(NOW)
    for place in range(3):
        transaction = replace(made(ledger), digest=f"d{place}")
        outcome = execute(transaction, validate_inputs(transaction, ledger))
        ledger.add(
            Executed(
                transaction=transaction,
                raw=b"",
                signatures=(),
                outcome=outcome,
                node="n",
                checkpoint=height + 1 + place // 2,
            )
        )
    assert list(ledger.executed) == ["d1", "d2"]
    assert (ledger.included(height), ledger.included(height + 1), ledger.included(height + 2)) == (
        [],
        ["d1"],
        ["d2"],
    )
    assert [ledger.total(height + more) for more in (1, 2)] == [height + 2 + 2, height + 3 + 3]
    spent = own(ledger)[0]
    assert spent.balance < GENESIS_BALANCE
    for letter in "cde":
        assert len(own(ledger, f"0x{letter * 64}")) == GENESIS_COINS
    assert own(ledger)[0].balance == GENESIS_BALANCE  # an evicted address is reset


def test_a_coin_that_was_given_away_is_the_others(ledger: Ledger) -> None:
    _, given, *_ = own(ledger)
    give = {"TransferObjects": ([FIRST], SECOND)}
    transaction = made(ledger, give, inputs=(given.ref, TO))
    outcome = execute(transaction, validate_inputs(transaction, ledger))
    ledger.add(
        Executed(transaction=transaction, raw=b"", signatures=(), outcome=outcome, node="n", checkpoint=1)
    )
    assert given.id not in {coin.id for coin in own(ledger)}
    assert given.id in {coin.id for coin in own(ledger, RECIPIENT)}
    assert given.id not in {coin.id for coin in ledger.coins(RECIPIENT, lambda done: False)}
