"""The guard's cache for IOTA Rebased: an entry outlives checkpoints, but never its epoch."""

from __future__ import annotations

import json

import pytest

from guard.response_cache import Lookup, ResponseCache
from nodegate.base.documents import parse
from nodegate.kinds.policies import load_policy

PRICE = "iotax_getReferenceGasPrice"
STATE = "iotax_getLatestIotaSystemStateV2"
HOUR_MS = 3_600_000
CHECKPOINT_MS = 200


def new_cache(*, lasts: int = HOUR_MS, changing: bool = True, toml: str = "") -> ResponseCache:
    """Node 1 is at checkpoint 100, in epoch 7."""
    cache = ResponseCache(load_policy("rebased", parse(toml, file="policy.toml")).policy)
    grow(cache, 100)
    cache.enter_epoch(7, 90, lasts=lasts, changing=changing)
    return cache


def grow(cache: ResponseCache, height: int) -> None:
    cache.see(height, affine=True, level=False, block=CHECKPOINT_MS)
    cache.report(height)


def ask(cache: ResponseCache, method: str, near: str = "1", **options: str) -> Lookup:
    return cache.ask(json.dumps({"jsonrpc": "2.0", "id": 1, "method": method}).encode(), near=near, **options)


def respond(cache: ResponseCache, miss: Lookup, value: str = "a", node: str = "1") -> None:
    cache.keep(miss, json.dumps({"jsonrpc": "2.0", "id": 1, "result": value}).encode(), node=node)


@pytest.mark.parametrize("method", [PRICE, STATE])
def test_an_entry_serves_only_its_own_nodes_clients_at_later_checkpoints(method: str) -> None:
    cache = new_cache()
    respond(cache, ask(cache, method))
    cache.now += 3000
    grow(cache, 115)
    assert [ask(cache, method, near=near, client="192.0.2.9").word for near in "012"] == [
        "first",
        "hit",
        "first",
    ]


@pytest.mark.parametrize("method", [PRICE, STATE])
def test_the_cache_is_bypassed_once_the_epoch_is_due_and_starts_empty_in_the_next(method: str) -> None:
    cache = new_cache(lasts=1000)
    respond(cache, ask(cache, method))
    cache.now += 999
    assert ask(cache, method).word == "hit"
    cache.now += 1
    assert ask(cache, method).word == ""
    grow(cache, 110)
    cache.enter_epoch(8, 110, lasts=HOUR_MS, changing=True)
    assert ask(cache, method).word == "first"


@pytest.mark.parametrize(("height", "word"), [(100, "first"), (200, "hit")])
def test_a_result_from_the_start_of_an_epoch_is_soon_fetched_again(height: int, word: str) -> None:
    """An indexer keeps the previous epoch's system packages for ten seconds."""
    cache = new_cache()
    grow(cache, height)
    respond(cache, ask(cache, PRICE))
    cache.now += 15_000
    assert ask(cache, PRICE).word == word


def test_an_epoch_that_ends_early_takes_its_entries_and_its_late_responses_along() -> None:
    cache = new_cache()
    respond(cache, ask(cache, PRICE))
    late = ask(cache, STATE)
    cache.now += 10
    grow(cache, 101)
    cache.enter_epoch(8, 101, lasts=HOUR_MS, changing=True)
    respond(cache, late)
    assert [ask(cache, method).word for method in (PRICE, STATE)] == ["first", "first"]


def test_the_result_of_a_node_that_is_not_yet_in_the_epoch_is_not_stored() -> None:
    cache = new_cache()
    cache.report(89, node="2")
    respond(cache, ask(cache, PRICE, "2"), "old", node="2")
    cache.report(90, node="2")
    respond(cache, ask(cache, PRICE, "2"), "new", node="2")
    assert ask(cache, PRICE, "2").json["result"] == "new"


def test_by_default_a_changing_result_lasts_half_a_second() -> None:
    cache = new_cache(changing=False)
    respond(cache, ask(cache, STATE))
    cache.now += 300
    assert ask(cache, STATE, client="192.0.2.9").word == "hit"
    cache.now += 200
    assert ask(cache, STATE, client="192.0.2.9").word == "first"


@pytest.mark.parametrize(("changing", "word"), [(False, "first"), (True, "hit")])
def test_only_the_setting_allows_a_result_that_is_older_than_its_client_has_seen(
    changing: bool, word: str
) -> None:
    cache = new_cache(changing=changing, toml="[methods.iota_getLatestCheckpointSequenceNumber]\ncache = 1")
    respond(cache, ask(cache, STATE, client="192.0.2.9"))
    cache.now += 10
    respond(cache, ask(cache, "iota_getLatestCheckpointSequenceNumber"), "101")
    cache.now += 10
    assert ask(cache, STATE).word == word


def test_changing_results_are_not_for_a_client_that_has_sent_a_transaction() -> None:
    cache = new_cache()
    for method in (PRICE, STATE):
        respond(cache, ask(cache, method))
    cache.write()
    assert (ask(cache, PRICE).word, ask(cache, STATE).word) == ("hit", "")
    assert ask(cache, STATE, client="192.0.2.9").word == "hit"


def test_five_seconds_include_the_requests_duration_and_the_nodes_lag() -> None:
    cache = new_cache()
    cache.report(100 - 1000 // CHECKPOINT_MS, node="2")
    miss = ask(cache, STATE, "2")
    cache.now += 2000
    respond(cache, miss, node="2")
    cache.now += 1999
    assert [ask(cache, STATE, "2").word for _ in range(2)] == ["first", "stale"]
    cache.now += 1
    assert ask(cache, STATE, "2").word == "later"


def test_a_call_waits_only_a_second_for_an_identical_call() -> None:
    cache = new_cache()
    assert ask(cache, PRICE, near="1").word == "first"
    waiting = ask(cache, PRICE, client="192.0.2.9")
    cache.now += 1000
    assert cache.again(waiting).word == "later"
    cache.now += 1
    assert cache.again(waiting).word == "alone"


def test_an_operators_own_cache_key_keeps_its_meaning() -> None:
    off = new_cache(toml=f"[methods.{PRICE}]\ncache = 0")
    respond(off, ask(off, PRICE))
    assert ask(off, PRICE).word == "first"

    per_head = new_cache(lasts=0, changing=False, toml=f"[methods.{STATE}]\ncache = 3")
    respond(per_head, ask(per_head, STATE, near="1"))
    assert ask(per_head, STATE, near="1").word == "hit"
    grow(per_head, 101)
    assert ask(per_head, STATE, near="1").word == "first"
