"""Compares the block hashes and the finality that nodes report, and finds the nodes that differ from the majority."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from nodegate.health.formats import format_heights, format_number
from nodegate.model import (
    BlockRef,
    BlockReport,
    Check,
    Mismatch,
)
from nodegate.model.trust import Trust

FORGED = "forged"
"""The placeholder that replaces a node's block hash if the header that it returned does not belong to that hash."""

FINALITY_FACTOR = 2
"""The factor by which nodes may differ in how far their safe or finalized block is below their head."""
FINALITY_SLACK_BLOCKS = 32
"""The fixed part, in blocks, of the tolerance between nodes' finality. One node's safe or finalized block may trail its
head by `FINALITY_FACTOR` times another node's distance, plus this many blocks."""


class Side(Enum):
    """A node's position relative to the majority, when its data differs without being provably wrong."""

    UNDECIDED = auto()
    MINORITY = auto()
    BEHIND = auto()
    """Other nodes have confirmed a much newer safe or finalized block than this node's."""


class Result(NamedTuple):
    """The result of one check of one node at one height."""

    node_id: str
    check: Check
    height: int
    mismatch: Mismatch | None = None
    """The description of the failure; None if the node passed."""
    expected: str | None = None
    """The value that the node should have returned, usually the other nodes' block hash. If it changes between two
    comparisons, the other nodes have probably had a reorg."""
    actual: str | None = None
    """The block hash that the node returned; set only by fork checks."""
    may_be_late: bool = False
    """True if slow indexing on the node can explain the failure."""
    doubt: str = ""
    """The description of a difference that does not prove the node wrong; empty if there is none."""
    side: Side = Side.UNDECIDED
    """The node's position relative to the majority, for a difference that does not prove it wrong."""


class Electorate(NamedTuple):
    """The nodes that vote in one comparison round, together with which of them are trusted and which are already
    ejected."""

    nodes: Collection[str]
    ejected: Collection[str] = ()
    trust: Trust = Trust()

    def elect(self, values: Mapping[str, str]) -> str | None:
        """Return the block hash or response digest that wins the nodes' vote, or None if none does. `values` is by node
        id.

        Ejected nodes vote too, because the majority that ejected them may have been wrong. If the vote has no winner,
        it is repeated without them. If only ejected nodes have responded, they must be a majority of the queried nodes.
        """
        sound = [name for name in self.nodes if name not in self.ejected]
        if not any(name in values for name in sound) and 2 * len(values) <= max(2, len(self.nodes)):
            return None
        return self.trust.elect(values, self.nodes) or self.trust.elect(values, sound)


def with_forgeries(report: BlockReport) -> BlockReport:
    """Return a node's report with the placeholder `FORGED` in place of each block hash that does not match its header.
    The node then differs from the majority, like a forked one."""
    return replace(report, hashes={**report.hashes, **dict.fromkeys(report.forged, FORGED)})


def agreed_hashes(reports: Mapping[str, BlockReport], electorate: Electorate) -> dict[int, str]:
    """Return the block hash that wins the nodes' vote at each height. Heights without a winner are absent."""
    elected = ((height, electorate.elect(hashes)) for height, hashes in _by_height(reports).items())
    return {height: found for height, found in elected if found is not None and found != FORGED}


def _by_height(reports: Mapping[str, BlockReport]) -> dict[int, dict[str, str]]:
    found: dict[int, dict[str, str]] = {}
    for name, report in reports.items():
        for height, block_hash in report.hashes.items():
            found.setdefault(height, {})[name] = block_hash
    return dict(sorted(found.items()))


def compare_blocks(
    reports: Mapping[str, BlockReport], agreed: Mapping[int, str], unit: str, trust: Trust
) -> Iterator[Result]:
    """Yield a fork check result for each node at each height that at least two nodes have reported, lowest first."""
    for height, reported in _by_height(reports).items():
        # A node without a vote is checked against the majority's hash, but cannot make other nodes look forked.
        hashes = {name: each for name, each in reported.items() if height in agreed or trust.has_vote(name)}
        if len(hashes) < min(2, len(reports)):
            continue
        shown = {name: short_hash(each) for name, each in hashes.items()}
        block = f"{unit} {format_number(height)}"
        for name, own in hashes.items():
            mismatch = None
            if own != agreed.get(height):
                decided = height in agreed
                if (contrast := contrast_of(name, hashes, shown, agreed.get(height))) is None:
                    continue
                cause = "on a minority fork" if decided else "on a fork, and no majority decides"
                if own == FORGED:
                    cause = "header does not match its hash"
                mismatch = Mismatch(check=Check.FORK, text=f"{cause}: {block} is {contrast}", decided=decided)
            expected = agreed.get(height) or _rival(name, hashes)
            yield Result(name, Check.FORK, height, mismatch, expected, actual=own)


def contrast_of(
    name: str, values: Mapping[str, str], shown: Mapping[str, str], winner: str | None
) -> str | None:
    """Describe how a node's value differs from the winning one, as in `A, but B on 2 of 3 nodes`; None if all agree.

    - `shown`: each node's value as it is displayed.
    - `winner`: the majority's value. Without one, the most common other value is used.
    """
    if (rival := _rival(name, values)) is None:
        return None
    if winner is not None:
        rival = winner
    holders = [other for other, value in values.items() if value == rival]
    where = holders[0] if len(holders) == 1 else f"{len(holders)} of {len(values)} nodes"
    return f"{shown[name]}, but {shown[holders[0]]} on {where}"


def _rival(name: str, values: Mapping[str, str]) -> str | None:
    """Return the most common value that differs from the value of the node `name`; None if all nodes agree."""
    rivals = Counter(value for value in values.values() if value != values[name])
    return rivals.most_common(1)[0][0] if rivals else None


def short_hash(text: str) -> str:
    """Abbreviate a hash for display, keeping enough to find it in an explorer. Both ends are kept, since some chains
    begin it with the height."""
    if len(text) <= 20:
        return text
    return f"{text[:10]}…{text[-8:]}"


def majority_block(
    tagged: Mapping[str, BlockRef | None], agreed: Mapping[int, BlockRef], trust: Trust
) -> BlockRef | None:
    """Return the highest safe or finalized block that more than half of the voters have reached, or None if unknown.

    - `tagged`: each node's block for the tag in question, by node id.
    - `agreed`: the majority's blocks, by height.
    """
    blocks = trust.deciding(
        {name: block for name, block in tagged.items() if block}, lambda block: block.height
    )
    if not blocks:
        return None
    name = sorted(blocks, key=lambda name: blocks[name].height)[(len(blocks) - 1) // 2]
    if trust.is_trusted(name):
        return blocks[name]
    # The median safe or finalized block comes from a third party, whose hash nobody may have confirmed. So the highest
    # block up to that height on which the majority agrees is returned instead.
    reached = [block for block in agreed.values() if block.height <= blocks[name].height]
    return max(reached, key=lambda block: block.height, default=None)


def compare_finality(
    reports: Mapping[str, BlockReport], heads: Mapping[str, int], unit: str, trust: Trust
) -> Iterator[Result]:
    """Compare how far each node's safe and finalized blocks are below its head, and yield one result per node that
    reports a finalized block.

    Finality advances in jumps that nodes see minutes apart, so even a large difference does not eject a node. A node
    fails only if it reports its head as finalized while the other nodes' finalized blocks are far older.
    """
    reports = {name: report for name, report in reports.items() if heads[name] in report.hashes}
    finalized = {name: each.finalized.height for name, each in reports.items() if each.finalized}
    safe = {name: each.safe.height for name, each in reports.items() if each.safe}
    by_safe = {each.node_id: each for each in _compare_tag("safe", safe, heads, unit, trust)}
    for result in _compare_tag("finalized", finalized, heads, unit, trust):
        yield result if result.mismatch or result.doubt else by_safe.get(result.node_id, result)


def _compare_tag(
    tag: str, heights: Mapping[str, int], heads: Mapping[str, int], unit: str, trust: Trust
) -> Iterator[Result]:
    depths = {name: max(0, heads[name] - height) for name, height in heights.items()}
    ordered = sorted(trust.deciding(depths, float), key=lambda name: depths[name])
    if not ordered:
        return
    for name, own in heights.items():
        side = _side(depths[name], {each: depths[each] for each in ordered}, trust)
        decided = len(ordered) > 2 or (name not in ordered and trust.is_trusted(ordered[0]))
        if decided:
            other = ordered[(len(ordered) - (side is Side.BEHIND)) // 2]
            whose = "the pool's"
            cause = "wrong finality"
        else:
            # With at most two voters, there is no majority to compare this node's finality with, so it is compared with
            # the other voter's.
            other = ordered[-1] if name == ordered[0] else ordered[0]
            whose = "the other node's"
            cause = "finality differs, and no majority decides"
        pool = heights[other]
        (near, far) = sorted((depths[name], depths[other]))
        if not _is_much_deeper(far, near):
            yield Result(name, Check.FINALITY, 0)
            continue
        distance = format_heights(abs(own - pool), unit)
        direction = "behind" if own < pool else "ahead of"
        text = f"its {tag} {unit} {format_number(own)} is {distance} {direction} {whose}"
        if depths[name] or tag == "safe":
            yield Result(name, Check.FINALITY, 0, doubt=f"finality differs: {text}", side=side)
            continue
        mismatch = Mismatch(check=Check.FINALITY, text=f"{cause}: {text}", decided=decided)
        yield Result(name, Check.FINALITY, 0, mismatch)


def _side(depth: int, votes: Mapping[str, int], trust: Trust) -> Side:
    """Return whether a node's finality is far behind the majority's (BEHIND), far ahead (MINORITY), or neither.

    If the voters are evenly split, the half with the older block counts as behind, because finality stalls more often
    than it runs ahead. But the tie stays undecided if a node of the other half reports its head as safe or finalized,
    which is suspect in itself.

    - `depth`: the distance in blocks of the node's safe or finalized block from its head.
    - `votes`: the same distance for each voting node.
    """
    newer = {name: each for name, each in votes.items() if _is_much_deeper(depth, each)}
    wins_tie = 2 * len(newer) == len(votes) and all(newer.values())
    if (2 * len(newer) > len(votes) or wins_tie) and trust.confirms(newer):
        return Side.BEHIND
    if 2 * sum(_is_much_deeper(each, depth) for each in votes.values()) > len(votes):
        return Side.MINORITY
    return Side.UNDECIDED


def _is_much_deeper(depth: int, other: int) -> bool:
    return depth > FINALITY_FACTOR * other + FINALITY_SLACK_BLOCKS
