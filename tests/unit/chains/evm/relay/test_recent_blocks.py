"""Whatever heads nodes announce, in any order, a subscriber gets each block once and ends on the nodes' chain."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.chains.evm.relay.recent_blocks import (
    MAX_BLOCKS,
    MAX_HEADER_BYTES,
    Block,
    Chain,
    Change,
    parse_block,
)
from nodegate.errors import Malformed


def block(name: int, parent: int, number: int) -> Block:
    return Block(hash=str(name), parent=str(parent), number=number, header=b"{}")


@st.composite
def trees(draw: st.DrawFn) -> list[Block]:
    """Blocks that have others of the list as parents: forks of any length."""
    blocks = [block(0, -1, 100)]
    for name in range(1, draw(st.integers(1, 40))):
        parent = blocks[draw(st.integers(max(0, name - 4), name - 1))]
        blocks.append(block(name, int(parent.hash), parent.number + 1))
    return blocks


def offered(chain: Chain, head: Block, known: dict[str, Block]) -> Change:
    """The change that a head causes, if every requested block is available."""
    while isinstance(change := chain.offer(head), str):
        chain.add_ancestor(known[change])
    return change


@given(trees(), st.data())
def test_applying_the_changes_reproduces_the_nodes_chain(tree: list[Block], data: st.DataObject) -> None:
    known = {each.hash: each for each in tree}
    chain = Chain()
    offered(chain, tree[0], known)
    followed = [tree[0]]
    for head in [*data.draw(st.lists(st.sampled_from(tree), max_size=40)), tree[-1], tree[-1]]:
        change = offered(chain, head, known)
        for gone in change.removed:
            assert followed.pop() == gone
        for new in change.added:
            assert new.parent == followed[-1].hash
            followed.append(new)
        assert chain.head == followed[-1]
    assert tree[-1] in followed


def test_a_node_that_is_behind_changes_nothing() -> None:
    chain = Chain()
    for number in (1, 2, 3, 2, 1, 1, 3):
        offered(chain, block(number, number - 1, number), {})
    assert chain.head == block(3, 2, 3)


def test_after_a_long_gap_only_the_newest_blocks_are_published() -> None:
    known = {str(name): block(name, name - 1, name) for name in range(2000)}
    chain = Chain()
    offered(chain, known["1"], known)
    change = offered(chain, known["1999"], known)
    assert (change.removed, len(change.added), change.added[-1]) == ((), MAX_BLOCKS, known["1999"])


def test_a_chain_reset_removes_all_earlier_blocks() -> None:
    chain = Chain()
    offered(chain, block(50, 49, 50), {})
    reborn = block(1, 0, 1)
    assert chain.is_jump(reborn)
    assert offered(chain, reborn, {}) == Change(removed=(block(50, 49, 50),), added=(reborn,), has_gap=True)


def test_a_reorg_has_a_gap_only_if_it_begins_before_the_known_blocks() -> None:
    chain = Chain()
    offered(chain, block(50, 49, 50), {})
    known = {"150": block(150, 49, 50), "250": block(250, 249, 50), "251": block(251, 250, 51)}
    assert not offered(chain, block(151, 150, 51), known).has_gap
    assert offered(chain, block(252, 251, 52), known).has_gap


@pytest.mark.parametrize("odd", [None, [], {}, {"hash": "0x1", "parentHash": "0x0", "number": None}])
def test_an_invalid_block_is_malformed(odd: object) -> None:
    with pytest.raises(Malformed):
        parse_block(odd)


def test_a_node_cannot_make_a_header_large() -> None:
    header = {"hash": "0x2", "parentHash": "0x1", "number": "0x2"}
    assert json.loads(parse_block({**header, "extraData": "0" * MAX_HEADER_BYTES}).header) == header
    with pytest.raises(Malformed, match="larger than"):
        parse_block({**header, **dict.fromkeys(map(str, range(MAX_HEADER_BYTES // 4)), 0)})
