"""The search for how far back a node keeps data, and the comparison of its results."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.evm.transaction_index import SEARCH
from nodegate.kinds.adapter import Conversation
from nodegate.kinds.sampling import MAX_PAID_SAMPLES, MAX_SAMPLES, SAMPLES_PER_PROBE, Finding
from nodegate.model import Instant, Node, Observation, Provider, Reading, Scalar, Seconds
from nodegate.model.reach import Reach, starts_of

NODE = Node(id="a", url="http://192.0.2.1", kind="evm")
HEAD = 23_000_000


def searched(find: Callable[[int], Finding], head: int = HEAD, node: Node = NODE) -> tuple[Reach, int]:
    """The result of a whole search, and its number of samples."""
    heights: list[int] = []

    def sample(height: int) -> Conversation[Finding]:
        heights.append(height)
        return find(height)
        yield

    while SEARCH.is_due(node.options, head):
        before = len(heights)
        with pytest.raises(StopIteration) as stop:
            next(SEARCH.advance(node, head, sample))
        node = replace(node, options=stop.value.value)
        assert len(heights) - before <= SAMPLES_PER_PROBE
    assert all(1 <= height < head for height in heights)
    reach = SEARCH.reach(node.options, head)
    assert reach is not None
    return reach, len(heights)


def keeping(blocks: int, head: int = HEAD, every: int = 1) -> Callable[[int], Finding]:
    """A node of a chain in which one block of `every` has the data."""

    def find(height: int) -> Finding:
        if height % every:
            return Finding.NOTHING
        return Finding.HAS if head - height <= blocks else Finding.LACKS

    return find


def test_an_archive_node_needs_one_sample_and_a_pruned_one_about_a_dozen() -> None:
    complete, samples = searched(keeping(HEAD))
    assert (complete.first(HEAD), samples) == (0, 1)
    pruned, samples = searched(keeping(2_350_000))
    assert 2_300_000 < pruned.kept <= 2_350_000
    assert samples <= 12


@given(st.integers(201, 10**9), st.integers(0, 10**7), st.integers(1, 500), st.integers(0, 10_000))
def test_the_bounds_are_true_and_nodes_with_the_same_window_never_differ(
    head: int, window: int, every: int, later: int
) -> None:
    reaches = {str(at): searched(keeping(window, at, every), at)[0] for at in (head, head + later)}
    for reach in reaches.values():
        assert reach.kept <= window < (reach.lost or window + 1)
    assert len(set(starts_of(reaches, head).values())) <= 1


@pytest.mark.parametrize("every", [1, 2, 3, 5])
def test_a_short_index_is_found_among_empty_blocks(every: int) -> None:
    complete, pruned = (searched(keeping(blocks, every=every))[0] for blocks in (HEAD, 2_350_000))
    assert pruned.is_shorter_than(complete)


@pytest.mark.parametrize("finding", [Finding.NOTHING, Finding.FAILED])
def test_an_inconclusive_search_ends_and_leaves_the_node_unknown(finding: Finding) -> None:
    provider = replace(NODE, provider=Provider(requests_per_month=1_000_000))
    for node, limit in ((NODE, MAX_SAMPLES), (provider, MAX_PAID_SAMPLES)):
        reach, samples = searched(lambda _: finding, node=node)
        assert (reach, samples <= limit) == (Reach(), True)


@pytest.mark.parametrize(
    ("options", "first"),
    [({"first_indexed": 1}, 0), ({"first_indexed": 500}, 500), ({"kept_indexed": 90}, HEAD - 90)],
)
def test_a_declared_index_needs_no_samples(options: dict[str, Scalar], first: int) -> None:
    reach, samples = searched(keeping(0), node=replace(NODE, options=options))
    assert (reach.first(HEAD), samples) == (first, 0)


@pytest.mark.parametrize("latest", [None, Reach(), Reach(lost=HEAD, is_final=False)])
def test_a_result_stands_until_the_next_search_has_one(latest: Reach | None) -> None:
    known = Reach(kept=100, lost=120)
    earlier, later = (
        Observation(node_id="a", at=Instant(0), duration=Seconds(0), outcome=Reading(blobs=reach))
        for reach in (known, latest)
    )
    assert later.after(earlier).reading == Reading(blobs=known)


def test_a_probe_without_samples_does_not_erase_an_inconclusive_search() -> None:
    earlier, later = (
        Observation(node_id="a", at=Instant(0), duration=Seconds(0), outcome=Reading(state=reach))
        for reach in (Reach(), None)
    )
    assert later.after(earlier).reading == Reading(state=Reach())
