"""The pool state that determines how long cached responses are valid."""

from __future__ import annotations

from dataclasses import replace

from nodegate.haproxy.config.caching.generations import Cacheable, Generations, PoolSnapshot, cacheable_of
from nodegate.model import FleetHealth, Instant, NodeHealth, PoolView, Seconds, Status
from nodegate.model.consensus import BlockRef, Consensus
from support.daemon.daemon_double import an_iri

START = Generations(since=1)


def pool(
    height: int | None,
    *,
    chain: str | None = "1",
    step: float | None = 12.0,
    level: bool = True,
    affine: bool = False,
) -> dict[str, PoolSnapshot]:
    view = PoolView(pool="main", height=height, chain=chain, step=None if step is None else Seconds(step))
    return {"main": PoolSnapshot(view=view, level=level, affine=affine)}


def test_a_pools_height_and_block_time_are_sent_to_haproxy() -> None:
    assert START.updated(pool(5, affine=True)).numbers()["main"][1:] == (5, 5, 12_000, 1, 1, 0)
    assert START.updated(pool(None, level=False, step=None)).numbers()["main"][1:] == (0, 600, 0, 0, 0, 0)


def test_a_chain_that_goes_back_or_is_another_one_ends_all_and_nothing_of_before_comes_back() -> None:
    states = [START.updated(pool(5))]
    for found in (pool(5), pool(6), pool(4), pool(5), pool(4), pool(4, chain="2"), pool(4)):
        states.append(states[-1].updated(found))
    states.append(Generations(since=2).updated(pool(5)))
    kept = [state.numbers()["main"][0] for state in states]
    assert len(set(kept[:3])) == 1
    assert len({kept[0], *kept[3:]}) == 6
    assert kept[3] == kept[4]


def test_a_reorg_at_the_same_height_and_a_reset_chain_begin_a_generation_and_a_new_block_does_not() -> None:
    state = START
    generations = []
    for height, hash, identity in (
        (5, "a", None),
        (6, "b", "x"),
        (6, "c", "x"),
        (7, "d", "x"),
        (8, "e", "y"),
    ):
        (snapshot,) = pool(height).values()
        consensus = Consensus(head=BlockRef(height=height, hash=hash), identity=identity)
        state = state.updated({"main": replace(snapshot, view=replace(snapshot.view, consensus=consensus))})
        generations.append(state.numbers()["main"][0])
    assert [generations.index(each) for each in generations] == [0, 0, 2, 2, 4]


def test_a_node_is_trusted_while_it_is_healthy_and_passes_its_pools_comparison() -> None:
    compared = Consensus(head=BlockRef(height=5, hash="a"), verified=frozenset({"right", "down"}))
    views = (PoolView(pool="evm", chain="10", consensus=compared), PoolView(pool="iota", chain="mainnet"))
    pools = {"right": "evm", "forked": "evm", "down": "evm", "uncompared": "iota"}
    verdicts = {
        id: NodeHealth(node_id=id, status=Status.DOWN if id == "down" else Status.UP, since=Instant(0))
        for id in pools
    }
    nodes = [replace(an_iri(id), pool=name) for id, name in pools.items()]
    assert cacheable_of(nodes, FleetHealth(nodes=verdicts, pools={view.pool: view for view in views})) == {
        "evm": Cacheable(chain=10, nodes=frozenset({"right"})),
        "iota": Cacheable(chain=0, nodes=frozenset({"uncompared"})),
    }
