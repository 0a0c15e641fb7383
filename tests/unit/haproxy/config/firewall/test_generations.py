"""What kept answers hold for."""

from __future__ import annotations

from nodegate.common.model import PoolView, Seconds
from nodegate.haproxy.config.firewall.generations import Generations, PoolSnapshot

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


def test_haproxy_is_told_how_far_a_pool_is_and_how_long_its_blocks_last() -> None:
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
