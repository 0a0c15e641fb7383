"""Finds how far back a node keeps data that it does not report, by asking for that data at some heights.

The first sample is of the oldest block, which is all that an archive node needs. If the node lacks it, further samples
bisect the depth at which its data ends. A search takes a few samples in each probe. Its state is a learned option, so
it starts again when the learned options expire.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Mapping
from dataclasses import astuple, dataclass
from enum import Enum, auto
from typing import Final

from nodegate.kinds.adapter import Conversation, OptionValidator, whole_number
from nodegate.model import Node, Scalar
from nodegate.model.reach import Reach

POSTPONED: Final = "postpone_samples"
"""The internal node option for a probe that must take no samples."""

SAMPLES_PER_PROBE: Final = 4
MAX_SAMPLES: Final = 64
MAX_PAID_SAMPLES: Final = 24
"""The most samples of one search on a provider that meters calls."""

MIN_DEPTH: Final = 16
"""The minimum distance of a sample from the head, in blocks, because a node may still be writing newer data. It also
limits a search's precision."""

_EARLY_STEPS: Final = 16
"""The number of attempts to find a block with data in the older part of the chain, where many are empty. Further
attempts move quickly towards the head."""

_GOLDEN_RATIO: Final = 0.618034
"""Determines where a binary search tries next if a block was empty: it moves on by this fraction of the range, and
wraps around. The golden ratio spreads the attempts evenly, and matches no periodic pattern of empty blocks."""


class Finding(Enum):
    """What a sample shows about a node."""

    HAS = auto()
    LACKS = auto()
    NOTHING = auto()  # the block has no such data, or the response is not understood
    FAILED = auto()  # no response or a rate limit; the search continues in the next probe


Sample = Callable[[int], Conversation[Finding]]
"""Asks a node for the data of the block at a height."""


@dataclass(slots=True)
class _Progress:
    """The state of a search for how far back a node keeps data. Depths are in blocks below the head; 0 means unknown.

    - `began_at`: the chain's height when the search started.
    - `kept`: the greatest depth at which the node had the data.
    - `lost`: the smallest depth at which it lacked the data.
    """

    began_at: int
    kept: int = 0
    lost: int = 0
    samples: int = 0
    misses: int = 0
    """The number of consecutive inconclusive samples."""
    is_final: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Search:
    """The search for how far back a node keeps one type of data.

    `first_option` and `kept_option` name the node options that make the search unnecessary. They declare the first
    block that has the data, and the number of newest blocks that have it. The search ends once it knows the depth to
    within 1/`precision`, and gives up after `max_misses` consecutive inconclusive samples.
    """

    first_option: str
    kept_option: str
    precision: int
    max_misses: int

    @property
    def options(self) -> Mapping[str, OptionValidator]:
        return {self.first_option: whole_number, self.kept_option: whole_number}

    @property
    def _progress_option(self) -> str:
        return f"search_{self.first_option}"

    def reach(self, options: Mapping[str, Scalar], head: int) -> Reach | None:
        """How far back a node has the data, according to its declared and learned options; None before the first
        sample."""
        if declared := self._declared(options, head):
            return declared
        if self._progress_option not in options:
            return None
        progress = self._progress(options, head)
        return Reach(kept=progress.kept, lost=progress.lost or None, is_final=progress.is_final)

    def is_due(self, options: Mapping[str, Scalar], head: int) -> bool:
        if POSTPONED in options:
            return False
        reach = self.reach(options, head)
        return head > 2 * MIN_DEPTH and (reach is None or not reach.is_final)

    def advance(
        self, node: Node, head: int, sample: Sample, *, oldest: int = 1
    ) -> Conversation[dict[str, Scalar]]:
        """Take the next samples between the blocks `oldest` and `head`, if any are due. Return the learned options."""
        if not self.is_due(node.options, head):
            return {}
        progress = self._progress(node.options, head)
        limit = MAX_SAMPLES if node.paid_plan is None else MAX_PAID_SAMPLES
        for _ in range(SAMPLES_PER_PROBE):
            depth = _depth_between(progress) if progress.lost else _oldest_depth(progress, head - oldest)
            if depth < MIN_DEPTH:
                progress.is_final = True
                break
            finding = yield from sample(head - depth)
            _record(progress, finding, depth)
            progress.is_final = (
                self._is_exact(progress) or progress.misses >= self.max_misses or progress.samples >= limit
            )
            if progress.is_final or finding is Finding.FAILED:
                break
        return {self._progress_option: json.dumps(astuple(progress))}

    def _declared(self, options: Mapping[str, Scalar], head: int) -> Reach | None:
        starts = []
        if type(first := options.get(self.first_option)) is int:
            starts.append(first)
        if type(kept := options.get(self.kept_option)) is int:
            starts.append(head - kept)
        return Reach.since(max(starts), head) if starts else None

    def _progress(self, options: Mapping[str, Scalar], head: int) -> _Progress:
        """The stored state of the search, or a new one. A search restarts when the chain's height has doubled, because
        a node on a young chain may not have begun to prune."""
        if isinstance(stored := options.get(self._progress_option), str):
            progress = _Progress(*json.loads(stored))
            if head < 2 * progress.began_at:
                return progress
        return _Progress(head)

    def _is_exact(self, progress: _Progress) -> bool:
        if not progress.lost:
            return progress.kept > 0
        return progress.lost - progress.kept <= max(2 * MIN_DEPTH, progress.kept // self.precision)


def _oldest_depth(progress: _Progress, span: int) -> int:
    """Return the depth below the head of the next block to test, as long as the node has not been found to lack any
    data.

    The first test is near the oldest of the `span` blocks. A chain's first blocks are often empty, so each inconclusive
    test moves towards the head. The first `_EARLY_STEPS` moves grow, and cover a quarter to half of the chain. They
    hardly depend on the head, so that all nodes are asked for the same blocks. Each later move halves the depth.
    """
    early = min(progress.misses, _EARLY_STEPS)
    quarter = (1 << span.bit_length()) // 4
    # The jitter avoids periodic patterns of empty blocks.
    jitter = zlib.crc32(bytes(early)) % (1 + min(quarter // 8, 100))
    depth = span - jitter - quarter * early**3 // _EARLY_STEPS**3
    return depth >> (progress.misses - early)


def _depth_between(progress: _Progress) -> int:
    """The depth of the next bisection step. It is the geometric mean of the bounds, because retention windows range
    from minutes to years. After each miss, it is another depth between them."""
    low = max(progress.kept, MIN_DEPTH)
    fraction = (0.5 + progress.misses * _GOLDEN_RATIO) % 1
    return int(low * (progress.lost / low) ** fraction)


def _record(progress: _Progress, finding: Finding, depth: int) -> None:
    progress.samples += 1
    if finding is Finding.HAS:
        progress.kept = depth
        progress.misses = 0
    elif finding is Finding.LACKS:
        progress.lost = depth
        progress.misses = 0
    elif finding is Finding.NOTHING:
        progress.misses += 1
