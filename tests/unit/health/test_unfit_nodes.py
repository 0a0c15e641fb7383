"""What is known against a node stands, whatever happens to the better ones."""

from __future__ import annotations

import pytest

from nodegate.model import FleetHealth, Intent, NodeHealth, Reading, Status

START = 1_800_000_000


def block(second, **fields):
    """The head of a chain that adds a block each second."""
    return Reading(height=100_000 + second, head_time=START + second, **fields)


def run(pool, seconds, **heads):
    for second in seconds:
        pool.see(START + second, **{name: head(second) for name, head in heads.items()})


def frozen_at(last):
    return lambda second: block(min(second, last))


@pytest.mark.parametrize("warm_up", [2, 100], ids=["unknown block time", "known block time"])
@pytest.mark.parametrize("size", [2, 3, 5])
def test_frozen_nodes_do_not_outvote_a_trusted_one_with_fresh_blocks(fleet, size, warm_up):
    pool = fleet(size, max_lag=10)
    frozen = dict.fromkeys(list(pool.nodes)[1:], frozen_at(warm_up))
    run(pool, range(0, warm_up + 30, 2), a=block, **frozen)
    assert (pool.serving, pool["a"].status) == ({"a"}, Status.UP)
    assert all(pool[name].is_unfit for name in frozen)


def test_a_majority_that_froze_before_the_start_never_serves(fleet):
    pool = fleet(3, max_lag=10)
    run(pool, [9000], a=block, b=frozen_at(0), c=frozen_at(0))
    assert pool.serving == {"a"}


def test_a_frozen_majority_stays_down_across_a_restart(fleet):
    pool = fleet(3, max_lag=10)
    heads = {"a": block, "b": frozen_at(20), "c": frozen_at(20)}
    run(pool, range(0, 60, 2), **heads)
    stored = {
        name: NodeHealth(node_id=name, status=Status.UNKNOWN, since=START, missed=pool[name].missed)
        for name in "bc"
    }
    pool.health = FleetHealth(nodes=stored)
    for second in range(60, 80, 2):
        run(pool, [second], **heads)
        assert pool.serving == {"a"}


def test_a_node_that_only_claims_a_greater_height_is_outvoted(fleet):
    pool = fleet(3, max_lag=10)
    run(pool, range(60), a=lambda s: Reading(height=200_000 + s, head_time=START + s), b=block, c=block)
    assert pool.serving == {"b", "c"}


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("fate", ["dies", "is drained"])
def test_a_lagging_node_stays_down_without_the_better_ones_until_it_has_their_blocks(
    fleet, refused, size, fate
):
    pool = fleet(size, max_lag=10)
    good = list(pool.nodes)[1:]
    run(pool, range(40), a=frozen_at(10), **dict.fromkeys(good, block))
    for name in good if fate == "is drained" else ():
        pool.intend(name, Intent.DRAIN)
    others = dict.fromkeys(good, block if fate == "is drained" else lambda _: refused)
    for second in range(40, 200):
        run(pool, [second], a=frozen_at(10), **others)
        assert (pool["a"].status, pool["a"].is_unfit) == (Status.DOWN, True)
    run(pool, range(200, 203), a=block, **others)
    assert pool["a"].status is Status.UP


def test_failed_probes_neither_make_a_node_unfit_nor_clear_it(fleet, refused):
    pool = fleet(2, max_lag=10)
    run(pool, range(5), a=block, b=lambda second: block(second - 90_000, syncing=True))
    run(pool, range(5, 10), a=lambda _: refused, b=lambda _: refused)
    assert (pool.serving, pool["a"].is_unfit, pool["b"].is_unfit) == (set(), False, True)


@pytest.mark.parametrize("size", [1, 3])
def test_nodes_of_a_halted_chain_are_never_unfit(fleet, size):
    pool = fleet(size, max_lag=10, max_head_age=60)
    for second in range(0, 1000, 2):
        run(pool, [second], **dict.fromkeys(pool.nodes, frozen_at(20)))
        assert not pool["a"].is_unfit
    assert pool["a"].status is Status.DOWN


def test_a_node_that_catches_up_is_unfit_until_it_stands_at_the_end_of_a_halted_chain(fleet):
    pool = fleet(1, max_head_age=60)
    for second in range(9000, 9070, 2):
        run(pool, [second], a=lambda now: block(min(10 * (now - 9000), 200)))
        assert pool["a"].is_unfit
    run(pool, range(9070, 9090, 2), a=frozen_at(200))
    assert not pool["a"].is_unfit


@pytest.mark.parametrize(("size", "is_unfit"), [(1, True), (2, False)])
def test_only_several_nodes_show_that_the_hosts_clock_is_wrong(fleet, size, is_unfit):
    pool = fleet(size, max_head_age=60)
    run(pool, range(0, 10, 2), **dict.fromkeys(pool.nodes, lambda second: block(second - 3600)))
    assert (pool["a"].status, pool["a"].is_unfit) == (Status.DOWN, is_unfit)


@pytest.mark.parametrize("max_lag", [10, 20])
@pytest.mark.parametrize("size", [2, 3])
def test_a_drained_node_shows_that_the_others_are_frozen(fleet, size, max_lag):
    pool = fleet(size, max_lag=max_lag)
    pool.intend("a", Intent.DRAIN)
    others = list(pool.nodes)[1:]
    run(pool, range(0, 540, 2), a=block, **dict.fromkeys(others, frozen_at(500)))
    assert all(pool[name].is_unfit and pool[name].status is Status.DOWN for name in others)
    run(pool, range(540, 550, 2), **dict.fromkeys(pool.nodes, block))
    assert pool.serving == set(pool.nodes)
