"""Whose heights count. `with_owners` explains the letters; L is the liar."""

import pytest

from nodegate.model import Instant, Intent, Reading
from support.daemon.volunteers import with_owners


def pool_of(fleet, owners):
    pool = fleet(len(owners), max_lag=5)
    pool.nodes = with_owners(pool.nodes, owners)
    run(pool, range(30))
    return pool


def run(pool, seconds, **outcomes):
    """A block and a probe each second. `outcomes` are functions of the true height."""
    for now in seconds:
        pool.see(now, **{name: outcomes.get(name, int)(5000 + now) for name in pool.nodes})


@pytest.mark.parametrize("owners", ["-LLLL", "-llll", "--aLLLLL", "-ABLLLL", "ABLLLL", "abllll"])
@pytest.mark.parametrize("error", [-1000, -3, 3, 1000])
def test_an_owner_with_most_nodes_moves_no_height_and_ejects_nobody(fleet, owners, error):
    pool = pool_of(fleet, owners)
    liars = {name for name, owner in zip(pool.nodes, owners, strict=True) if owner in "Ll"}
    run(pool, range(30, 50), **dict.fromkeys(liars, lambda height: height + error))
    assert pool.height == 5049
    assert pool.serving == pool.nodes.keys() - (liars if abs(error) > 5 else set())


def test_owners_together_cannot_depose_a_trusted_node_that_advances(fleet):
    pool = pool_of(fleet, "-ABC")
    run(pool, range(30, 60), **dict.fromkeys("bcd", lambda height: height + 1000))
    assert (pool.height, pool["a"].status) == (5059, "up")


@pytest.mark.parametrize("fault", ["stall", "death", "old blocks", "syncing"])
def test_established_owners_take_over_until_the_trusted_node_is_back(fleet, refused, fault):
    pool = pool_of(fleet, "-ABLLL")
    own = {
        "stall": lambda _: 5029,
        "death": lambda _: refused,
        "old blocks": lambda height: Reading(height=height - 900, head_time=Instant(height - 5900)),
        "syncing": lambda height: Reading(height=height - 900, syncing=True),
    }[fault]
    lies = dict.fromkeys("def", lambda height: height + 1000)
    for now in range(30, 60):
        run(pool, [now], a=own, **lies)
        assert {"b", "c"} <= pool.serving
    assert (pool.height, pool.serving, pool.health.pools["main"].by_owners) == (5059, {"b", "c"}, True)
    run(pool, range(60, 65), **lies)
    assert (pool.serving, pool.health.pools["main"].by_owners) == ({"a", "b", "c"}, False)


def test_a_stalled_trusted_node_ejects_no_node_on_probation(fleet):
    pool = pool_of(fleet, "-ab")
    for now in range(30, 90):
        run(pool, [now], a=lambda _: 5029)
        assert {"b", "c"} <= pool.serving


def test_draining_a_wrong_majority_brings_the_others_back(fleet):
    pool = pool_of(fleet, "-------")
    lies = dict.fromkeys("abcd", lambda height: height + 1000)
    run(pool, range(30, 40), **lies)
    assert pool.serving == set("abcd")
    for name in "abcd":
        pool.intend(name, Intent.DRAIN)
    run(pool, range(40, 45), **lies)
    assert (pool.height, pool.serving) == (5044, set("efg"))


@pytest.mark.parametrize("owners", ["-LLL", "ablll"])
def test_an_owner_with_most_nodes_does_not_choose_the_chain(fleet, owners):
    pool = fleet(len(owners))
    pool.nodes = with_owners(pool.nodes, owners)
    for name, owner in reversed(list(zip(pool.nodes, owners, strict=True))):
        pool.see(0, **{name: Reading(height=1, chain="other" if owner in "Ll" else "right")})
    assert pool.health.pools["main"].chain == "right"
