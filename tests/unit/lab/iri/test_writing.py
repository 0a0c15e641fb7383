"""Commands that choose, attach, store and broadcast."""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import product
from typing import Any

import pytest

from nodegate.lab.faults import fault
from nodegate.lab.http1 import Request
from nodegate.lab.iri.commands import COMMANDS
from nodegate.lab.iri.node import RELEASES, SERIALISED
from nodegate.lab.iri.tangle import FIRST_INDEX, HISTORY_MILESTONES, OLD_REFERENCE, Tangle
from nodegate.lab.iri.transaction import (
    SUPPLY,
    TRANSACTION_TRYTES,
    fake_trytes,
    field,
    number,
    parse,
    value_of,
    with_fields,
)
from nodegate.lab.outcomes import Work
from nodegate.model import Instant, Seconds

NOW = Instant(1_600_000_000.0)
Ask = Callable[..., Any]
EMPTY = "9" * TRANSACTION_TRYTES


def test_a_transaction_goes_the_whole_way_from_tips_to_confirmation(asked: Ask, tangle: Tangle) -> None:
    ask = asked(remote_limited=frozenset())
    _, tips = ask(command="getTransactionsToApprove", depth=3)
    trunk = tips["trunkTransaction"]
    branch = tips["branchTransaction"]
    body = with_fields(EMPTY, address=fake_trytes("me"), obsolete_tag="HELLO", bundle=fake_trytes("b"))
    _, answer = ask(
        command="attachToTangle",
        trunkTransaction=trunk,
        branchTransaction=branch,
        minWeightMagnitude=9,
        trytes=[body],
    )
    (attached,) = answer["trytes"]
    assert (field(attached, "trunk"), field(attached, "branch")) == (trunk, branch)
    assert field(attached, "tag").startswith("HELLO")
    assert value_of(field(attached, "attached_at")) == int(NOW * 1000)
    assert ask(command="storeTransactions", trytes=[attached]) == (200, {})
    assert ask(command="broadcastTransactions", trytes=[attached]) == (200, {})
    name = parse(attached).hash
    assert ask(command="findTransactions", addresses=[fake_trytes("me")])[1] == {"hashes": [name]}
    assert ask(command="getTrytes", hashes=[name])[1] == {"trytes": [attached]}
    tangle.extend(Instant(NOW + 1))
    ask.now = Instant(NOW + 1)
    assert ask(command="getInclusionStates", transactions=[name])[1] == {"states": [True]}


def test_only_what_is_broadcast_is_known_to_other_nodes(asked: Ask) -> None:
    one = asked(remote_limited=frozenset())
    other = asked()
    other.node.name = "other"
    trytes = with_fields(EMPTY, trunk=fake_trytes("trunk"), address=fake_trytes("me"))
    name = parse(trytes).hash
    assert one(command="storeTransactions", trytes=[trytes]) == (200, {})
    assert one(command="findTransactions", addresses=[fake_trytes("me")])[1] == {"hashes": [name]}
    assert other(command="findTransactions", addresses=[fake_trytes("me")])[1] == {"hashes": []}
    assert other(command="getTrytes", hashes=[name])[1] == {"trytes": [EMPTY]}
    assert one(command="broadcastTransactions", trytes=[trytes]) == (200, {})
    assert other(command="getTrytes", hashes=[name])[1] == {"trytes": [trytes]}


def test_a_bundle_is_chained_head_first_and_returned_tail_first(asked: Ask) -> None:
    ask = asked(remote_limited=frozenset())
    trunk = fake_trytes("trunk")
    branch = fake_trytes("branch")
    bodies = [with_fields(EMPTY, current_index=number(at, 9), last_index=number(1, 9)) for at in (1, 0)]
    _, answer = ask(
        command="attachToTangle",
        trunkTransaction=trunk,
        branchTransaction=branch,
        minWeightMagnitude=9,
        trytes=bodies,
    )
    tail, head = map(parse, answer["trytes"])
    assert (tail.current_index, head.current_index) == (0, 1)
    assert (head.trunk, head.branch) == (trunk, branch)
    assert (tail.trunk, tail.branch) == (head.hash, trunk)


def test_attaching_takes_as_long_as_there_are_transactions(asked: Ask) -> None:
    ask = asked(remote_limited=frozenset(), work=Seconds(0.5))
    ask(
        command="attachToTangle",
        trunkTransaction=fake_trytes("t"),
        branchTransaction=fake_trytes("b"),
        minWeightMagnitude=9,
        trytes=[EMPTY] * 3,
    )
    assert ask.held == [1.5]


@pytest.mark.parametrize("depth", [-1, 16])
def test_a_depth_out_of_bounds_is_refused(asked: Ask, depth: int) -> None:
    assert asked()(command="getTransactionsToApprove", depth=depth) == (400, {"error": "Invalid depth input"})


@pytest.mark.parametrize(("depth", "status"), [(16, 200), (1000, 200), (-1, 400), (0, 400)])
def test_the_old_release_takes_any_depth_above_zero(asked: Ask, depth: int, status: int) -> None:
    assert asked("1.4.1.7")(command="getTransactionsToApprove", depth=depth)[0] == status


def test_a_depth_that_is_text_is_invalid(asked: Ask) -> None:
    answer = asked()(command="getTransactionsToApprove", depth="3")
    assert answer == (500, {"exception": "Invalid depth input"})


@pytest.mark.parametrize("reference", [OLD_REFERENCE, "oldest milestone"])
def test_an_old_reference_holds_the_lock_for_long(asked: Ask, tangle: Tangle, reference: str) -> None:
    name = tangle.hash_of(FIRST_INDEX - HISTORY_MILESTONES + 1) if " " in reference else reference
    ask = asked(stall=Seconds(20.0), walk=Seconds(0.02))
    assert ask(command="getTransactionsToApprove", depth=3, reference=name)[0] == 200
    assert (
        ask(command="getTransactionsToApprove", depth=3, reference=tangle.hash_of(tangle.height(NOW)))[0]
        == 200
    )
    assert ask(command="getTransactionsToApprove", depth=3)[0] == 200
    assert ask.held == [20.0, 0.02, 0.02]


def test_a_node_without_the_weakness_refuses_an_old_reference_at_once(asked: Ask) -> None:
    ask = asked(stall=Seconds(0.0))
    answer = ask(command="getTransactionsToApprove", depth=3, reference=OLD_REFERENCE)
    assert answer == (400, {"error": "reference transaction is too old"})
    assert ask.held == [0.02]


def test_an_unknown_reference_is_refused_by_the_new_release_and_ignored_by_the_old(asked: Ask) -> None:
    question = {"command": "getTransactionsToApprove", "depth": 3, "reference": fake_trytes("no")}
    assert asked()(**question) == (400, {"error": "reference transaction not found"})
    assert asked("1.4.1.7")(**question)[0] == 200


def test_a_reference_is_among_what_is_to_be_approved(asked: Ask, tangle: Tangle) -> None:
    name = tangle.hash_of(FIRST_INDEX - 1)
    _, answer = asked()(command="getTransactionsToApprove", depth=3, reference=name)
    assert answer["branchTransaction"] == name


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("A", "Error: Invalid trytes input"),
        (EMPTY, "Error: Invalid transaction: not attached"),
        (
            with_fields(EMPTY, value=number(SUPPLY + 1, 27), trunk=fake_trytes("t")),
            "Error: Invalid transaction value",
        ),
    ],
)
def test_a_bad_transaction_is_not_stored_and_the_node_says_why(asked: Ask, body: str, words: str) -> None:
    assert asked()(command="storeTransactions", trytes=[body]) == (400, {"error": words})


def test_a_bad_transaction_is_dropped_from_a_broadcast_in_silence(asked: Ask, tangle: Tangle) -> None:
    good = with_fields(EMPTY, trunk=tangle.hash_of(tangle.height(NOW)))
    assert asked()(command="broadcastTransactions", trytes=[EMPTY, good]) == (200, {})
    assert tangle.get(parse(good).hash) is not None


def test_exactly_the_synchronized_commands_share_the_lock(asked: Ask) -> None:
    params = {
        "hashes": [],
        "trytes": [],
        "addresses": [],
        "transactions": [],
        "tips": [],
        "tails": [],
        "uris": [],
        "depth": 3,
        "minWeightMagnitude": 9,
        "threshold": 100,
        "limit": 1,
        "trunkTransaction": fake_trytes("t"),
        "branchTransaction": fake_trytes("b"),
    }
    works = {}
    for release, name in product(RELEASES, COMMANDS):
        body = json.dumps({**params, "command": name}).encode()
        headers = {"x-iota-api-version": "1"}
        request = Request(method="POST", target="/", headers=headers, body=body, keep_alive=True)
        _, work = asked(release, remote_limited=frozenset()).node.dispatch(request, NOW)
        works |= {name: work} if isinstance(work, Work) else {}
    assert works.keys() == COMMANDS.keys()
    assert {name for name, work in works.items() if work.serialised} == SERIALISED
    assert {name for name, work in works.items() if work.interrupted is not None} == {"attachToTangle"}
    assert {name for name, work in works.items() if work.interrupts} == {"interruptAttachingToTangle"}


def test_the_tips_to_approve_exist_even_if_the_reference_does_not(asked: Ask, tangle: Tangle) -> None:
    status, answer = asked()(command="getTransactionsToApprove", depth=3, reference=OLD_REFERENCE)
    assert status == 200
    assert tangle.get(answer["trunkTransaction"]) is not None
    assert tangle.get(answer["branchTransaction"]) is not None


def test_a_late_node_receives_other_nodes_broadcasts_late(asked: Ask, tangle: Tangle) -> None:
    late = asked()
    late.node.set_fault(fault("late", seconds=1), NOW)
    own = with_fields(EMPTY, trunk=fake_trytes("own"))
    foreign = with_fields(EMPTY, trunk=fake_trytes("foreign"))
    late(command="broadcastTransactions", trytes=[own])
    tangle.add(foreign, "another node", NOW)
    hashes = [parse(own).hash, parse(foreign).hash]
    assert late(command="getTrytes", hashes=hashes) == (200, {"trytes": [own, EMPTY]})
    late.now = Instant(NOW + 1)
    assert late(command="getTrytes", hashes=hashes) == (200, {"trytes": [own, foreign]})
