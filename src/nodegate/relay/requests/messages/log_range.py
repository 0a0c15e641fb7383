"""The range of blocks in a call such as eth_getLogs. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Self

from nodegate.errors import Malformed
from nodegate.relay.block_ids import LATEST, PENDING, range_bound
from nodegate.relay.jsonrpc import Call


@dataclass(frozen=True, slots=True, kw_only=True)
class Range:
    """An inclusive range of block heights."""

    first: int
    last: int
    end: str
    """The value to send as `toBlock`. It is a block number in hex, or the client's tag, such as "latest". The tag is
    kept so that the result includes blocks that have arrived since the range was parsed."""

    def __len__(self) -> int:
        return self.last - self.first + 1

    def parts(self, blocks: int) -> Iterator[Self]:
        """Split the range into consecutive ranges of at most `blocks` blocks."""
        for first in range(self.first, self.last + 1, blocks):
            last = min(self.last, first + blocks - 1)
            yield replace(self, first=first, last=last, end=self.end if last == self.last else hex(last))


def parse_range(call: Call, head: int | None) -> Range:
    """Parse `fromBlock` and `toBlock` of a call like eth_getLogs. A `toBlock` of `latest` or `pending` counts as the
    height `head`. Raises Malformed if the height of either end is unknown, or the range is empty."""
    criteria = call.params[0] if isinstance(call.params, list) and call.params else None
    if not isinstance(criteria, dict):
        raise Malformed("the call has no filter")
    end = criteria.get("toBlock") or LATEST
    first = range_bound(criteria.get("fromBlock"))
    last = head if end in (LATEST, PENDING) else range_bound(end)
    if first is None or last is None or first > last:
        raise Malformed("the blocks of the range are not known")
    return Range(first=first, last=last, end=end)


def with_range(call: Call, part: Range) -> Call:
    criteria, *others = call.params
    return call.with_params([{**criteria, "fromBlock": hex(part.first), "toBlock": part.end}, *others])


def ending_at(call: Call, head: int) -> bytes | None:
    """Return the call's body with `toBlock: "latest"` replaced by the height `head`; None if it has no such range."""
    try:
        requested = parse_range(call, head)
    except Malformed:
        return None
    if requested.end != LATEST:
        return None
    return with_range(call, replace(requested, end=hex(head))).text
