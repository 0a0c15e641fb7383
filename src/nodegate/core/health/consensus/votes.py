"""Compares the responses of one round, and finds the nodes that differ from the majority."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from nodegate.common.model import (
    BlockRef,
    BlockReport,
    Check,
    Mismatch,
)
from nodegate.core.health.formats import format_heights, format_number

FINALITY_FACTOR = 2
FINALITY_SLACK_BLOCKS = 32
"""A node's finalized block may be twice or half as far below the head as the pool's, plus this slack."""


class Result(NamedTuple):
    """One check of one node at one height; `mismatch` is None if it passed. `expected` is the hash that others have,
    and `actual` the node's own in a fork check. `may_be_late`: a late index can explain the mismatch. `doubt` describes a
    difference that proves nothing."""

    node_id: str
    check: Check
    height: int
    mismatch: Mismatch | None = None
    expected: str | None = None
    actual: str | None = None
    may_be_late: bool = False
    doubt: str = ""


class Electorate(NamedTuple):
    """The nodes that were queried in a round, and those of them that are already `ejected`."""

    nodes: Collection[str]
    ejected: Collection[str] = ()

    def elect(self, values: Mapping[str, str]) -> str | None:
        """The value that is unopposed, or that more than half of the nodes returned; None without one. Ejected nodes
        vote, so that a wrong majority can be corrected, but they cannot cause a tie."""
        trusted = [name for name in self.nodes if name not in self.ejected]
        for voters in (self.nodes, trusted):
            counts = Counter(values[name] for name in voters if name in values)
            for value, count in counts.most_common(1):
                unopposed = len(counts) == 1 and any(name in values for name in trusted)
                if unopposed or 2 * count > max(2, len(voters)):
                    return value
        return None


def agreed_hashes(reports: Mapping[str, BlockReport], electorate: Electorate) -> dict[int, str]:
    """The majority's hash by height, where there is one."""
    elected = ((height, electorate.elect(hashes)) for height, hashes in _by_height(reports).items())
    return {height: found for height, found in elected if found is not None}


def _by_height(reports: Mapping[str, BlockReport]) -> dict[int, dict[str, str]]:
    found: dict[int, dict[str, str]] = {}
    for name, report in reports.items():
        for height, block_hash in report.hashes.items():
            found.setdefault(height, {})[name] = block_hash
    return dict(sorted(found.items()))


def compare_blocks(
    reports: Mapping[str, BlockReport], agreed: Mapping[int, str], unit: str
) -> Iterator[Result]:
    """A result for each node at each height that at least two nodes have, lowest first."""
    for height, hashes in _by_height(reports).items():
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
                mismatch = Mismatch(check=Check.FORK, text=f"{cause}: {block} is {contrast}", decided=decided)
            expected = agreed.get(height) or _rival(name, hashes)
            yield Result(name, Check.FORK, height, mismatch, expected, actual=own)


def contrast_of(
    name: str, values: Mapping[str, str], shown: Mapping[str, str], winner: str | None
) -> str | None:
    """`A, but B on 2 of 3 nodes`: a node's value against the `winner`, or against its strongest rival. None without one."""
    if (rival := _rival(name, values)) is None:
        return None
    if winner is not None:
        rival = winner
    holders = [other for other, value in values.items() if value == rival]
    where = holders[0] if len(holders) == 1 else f"{len(holders)} of {len(values)} nodes"
    return f"{shown[name]}, but {shown[holders[0]]} on {where}"


def _rival(name: str, values: Mapping[str, str]) -> str | None:
    """The most common value among those that differ from this node's."""
    rivals = Counter(value for value in values.values() if value != values[name])
    return rivals.most_common(1)[0][0] if rivals else None


def short_hash(text: str) -> str:
    """Enough of a hash to find it in an explorer. Both ends are kept, since some chains begin it with the height."""
    if len(text) <= 20:
        return text
    return f"{text[:10]}…{text[-8:]}"


def majority_block(blocks: Iterable[BlockRef | None]) -> BlockRef | None:
    """The highest of the nodes' tagged blocks that more than half of them have reached; None if no node has the tag."""
    ordered = sorted((block for block in blocks if block is not None), key=lambda block: block.height)
    if not ordered:
        return None
    return ordered[(len(ordered) - 1) // 2]


def compare_finality(
    reports: Mapping[str, BlockReport], heads: Mapping[str, int], unit: str
) -> Iterator[Result]:
    """A result for each node with a finalized block, which may be much further below its head than on other nodes, or
    much closer. Finality advances in jumps that nodes see minutes apart, so that is only a doubt. A node fails if it
    calls its head final while the others do not."""
    heights = {
        name: report.finalized.height
        for name, report in reports.items()
        if report.finalized is not None and heads[name] in report.hashes
    }
    depths = {name: max(0, heads[name] - height) for name, height in heights.items()}
    ordered = sorted(depths, key=lambda name: depths[name])
    for name, own in heights.items():
        decided = len(ordered) > 2
        if decided:
            other = ordered[len(ordered) // 2]
            whose = "the pool's"
            cause = "wrong finality"
        else:  # of two nodes either may be wrong, so each is compared with the other
            other = ordered[-1] if name == ordered[0] else ordered[0]
            whose = "the other node's"
            cause = "finality differs, and no majority decides"
        pool = heights[other]
        (near, far) = sorted((depths[name], depths[other]))
        if far <= FINALITY_FACTOR * near + FINALITY_SLACK_BLOCKS:
            yield Result(name, Check.FINALITY, 0)
            continue
        distance = format_heights(abs(own - pool), unit)
        direction = "behind" if own < pool else "ahead of"
        text = f"its finalized {unit} {format_number(own)} is {distance} {direction} {whose}"
        if depths[name]:
            yield Result(name, Check.FINALITY, 0, doubt=f"finality differs: {text}")
            continue
        mismatch = Mismatch(check=Check.FINALITY, text=f"{cause}: {text}", decided=decided)
        yield Result(name, Check.FINALITY, 0, mismatch)
