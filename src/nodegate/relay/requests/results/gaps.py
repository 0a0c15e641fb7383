"""Finds what a node's response may lack, and whether the client may get it nevertheless. Pure.

The method's rules in the policy say how a gap shows in the text, and most gaps do. But a list that is cut off where the
node's history begins looks complete. Such a result is *in doubt*, unless its node is known to have the old data."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import IntEnum, auto
from functools import lru_cache
from http import HTTPStatus
from typing import Any, NamedTuple

from nodegate.common.model import ALL_BLOCKS, Heights
from nodegate.common.model.call_stats import CallOutcome, RetryReason
from nodegate.common.model.holdings import (
    HISTORY,
    STATE_INDEX,
    Availability,
    Claim,
    Data,
    Holdings,
    Need,
    availability,
)
from nodegate.common.model.node_errors import Classification, ErrorClass
from nodegate.haproxy.contract.referrals import NOT_FOUND
from nodegate.haproxy.contract.result_rules import Argument, ResultRules
from nodegate.relay.requests.results.items import result_items

NO_HISTORY = "the nodes with the oldest data are unavailable, try again later"

MAX_LAG_BLOCKS = 100
"""The most blocks that a node in service is behind its pool. A last page that ends earlier has been cut short."""

_HEIGHT = re.compile(r"[0-9]{1,19}")
_NOT_FOUND = re.compile(NOT_FOUND.encode())
_SPELLINGS = {"*": rb'[^"]*', ":": rb":\s*", ",": rb",\s*"}
_LACKS_DATA = frozenset({ErrorClass.NOT_FOUND, ErrorClass.MISSING, ErrorClass.PRUNED})


class ResponseKind(IntEnum):
    """The kinds of response, ordered from the most to the least useful for the client."""

    RESULT = auto()
    CLIENT_ERROR = auto()
    NOT_FOUND = auto()
    FAILURE = auto()


class Gaps(NamedTuple):
    """What one node's response lacks, such as pruned parts or items that were not found."""

    kind: ResponseKind = ResponseKind.RESULT
    unfound: tuple[bytes, ...] = ()
    """The excerpts of the response that report an item as not found. The node may be behind, or pruned."""
    pruned: int = 0
    """The number of parts of the result that the response shows to be pruned."""
    undated: int = 0
    """The number of items that name no block. They are pruned, or too new to be in one."""
    is_in_doubt: bool = False
    """Whether the result may lack more than its text shows."""
    need: Need = Need()
    """The old data that a node must have before this response can be believed."""
    node_has_data: bool = True
    """Whether the responding node has the data in `need`, so that the client may get this response."""

    @property
    def reason(self) -> RetryReason | None:
        """Why another node may have more: one that is ahead (`BEHIND`), or only one with more history (`PRUNED`)."""
        if self.unfound or self.kind is ResponseKind.NOT_FOUND:
            return RetryReason.BEHIND
        return None if self.node_has_data else RetryReason.PRUNED

    @property
    def missing(self) -> int:
        return len(self.unfound) + self.pruned + self.undated

    def improves_on(self, earlier: Gaps) -> bool:
        """Whether this response is more complete than an earlier one.

        Any result replaces one that is in doubt: that may be a shorter list, which has fewer gaps to show."""
        if earlier.is_in_doubt and not earlier.node_has_data and self.kind is ResponseKind.RESULT:
            return True
        return self._rank < earlier._rank

    @property
    def _rank(self) -> tuple[ResponseKind, int, bool]:
        return self.kind, self.missing, not self.node_has_data


FAILURE = Gaps(ResponseKind.FAILURE)


class Query(NamedTuple):
    """A client's call, with what is needed to judge its results: its method's rules, and the data that each node
    has."""

    method: str
    rules: ResultRules
    params: Any
    """The call's arguments. Those of a REST request are the segments of its path."""
    heights: Heights
    holdings: Mapping[str, Holdings]
    """The old data that each node keeps, by server name."""

    def gaps(
        self, server: str, status: int, text: bytes, found: Classification, *, is_whole: bool = True
    ) -> Gaps:
        """Judge a server's response, which the policy's error table has classified as `found`."""
        is_result = status < HTTPStatus.BAD_REQUEST and found.outcome is CallOutcome.OK
        is_empty = is_result and not self.rules.is_partial and _NOT_FOUND.search(text) is not None
        if is_empty or status == HTTPStatus.NOT_FOUND or found.error_class in _LACKS_DATA:
            gaps = Gaps(ResponseKind.NOT_FOUND, need=Need() if self._is_recent else self.need)
        elif not is_result:
            return (
                FAILURE
                if found.outcome.is_fault or found.error_class is None
                else Gaps(ResponseKind.CLIENT_ERROR)
            )
        else:
            gaps = self._gaps_of_result(text, is_whole=is_whole) if self.rules.is_partial else Gaps()
        if self.lacks_state(server):
            gaps = gaps._replace(is_in_doubt=True, need=STATE_INDEX)
        return gaps._replace(node_has_data=self.has(gaps.need, server))

    def has(self, need: Need, *servers: str) -> bool:
        """Whether these servers together have as much of the needed data as any node of the pool."""
        return availability(need, servers, self.holdings) is Availability.HAS

    def lacks_state(self, server: str) -> bool:
        """Whether the call reads an index of the current state, such as that of owners, which this server may lack in
        part."""
        return self.rules.state_index and not self.has(STATE_INDEX, server)

    @property
    def need(self) -> Need:
        """All the old data on which the call may depend."""
        rules = self.rules
        if not rules.history:
            return Need()
        if rules.cursor_is_height:
            return Need((Data.BLOCKS,))
        if rules.state_index:
            return Need(HISTORY.data, Data.STATE)
        return Need(HISTORY.data, Data.INDEXES if rules.cursor else None)

    @property
    def listing_need(self) -> Need:
        """The data that a node needs in order to list all items of the result. Without it, items are silently
        absent."""
        if not self.rules.history or self.rules.cursor_is_height:
            return self.need
        return self.need._replace(data=(Data.INDEXES,))

    @property
    def since(self) -> str:
        """The height or the transaction with which the call's data begins; empty if it names none."""
        values = (argument(self.params, path) for path in self.rules.since)
        return next((str(value) for value in values if value is not None), "")

    @property
    def begins_early(self) -> bool:
        """Whether the call asks for an ascending page that may begin before some node's oldest data.

        A cursor that is an id rules that out: a node that knows the id has everything after it."""
        if not self.rules.cursor or self.is_descending:
            return False
        if self.rules.cursor_is_height:
            return not self._is_kept_by_all(self._cursor)
        return self._cursor is None and not self.since

    @property
    def reaches_head(self) -> bool:
        """Whether the result may change with new blocks."""
        is_older_page = self.is_descending and self._cursor is not None
        return (self.rules.is_current or self.rules.state_index) and not is_older_page

    def is_last_page(self, text: bytes) -> bool:
        return not self.rules.last_page or bool(_matches((self.rules.last_page,), text))

    def is_unproven(self, earlier: Gaps, server: str, text: bytes) -> bool:
        """Whether a third party has found only items so recent that the node of the `earlier` response would have them
        too.

        Pruning does not explain the difference then, so the third party may have made them up."""
        is_trusted = self.holdings.get(server, Holdings()).claim is Claim.TRUSTED
        is_lookup = self.rules.is_dated and not self.rules.cursor and earlier.reason is RetryReason.BEHIND
        if is_trusted or not is_lookup or not (items := result_items(text)):
            return False
        heights = (item.get(self.rules.height_field) for item in items)
        return all(each is None or self._is_kept_by_all(bytes(each).decode().strip('"')) for each in heights)

    def is_settled(self, responses: Sequence[Gaps]) -> bool:
        """True if no further attempt can help: a node with the old data has found all that the other nodes have."""
        counting = [own for own in responses if own.node_has_data and own.need.data]
        is_list = self.rules.is_partial and bool(self.rules.new_texts)

        def covers(own: Gaps, other: Gaps) -> bool:
            if len(counting) > 1 and (own.kind, own.missing) <= (other.kind, other.missing):
                # A node with the old data was asked again after it had caught up, and lacks no more than the other.
                return True
            if own.kind is not ResponseKind.NOT_FOUND:
                return set(own.unfound) <= set(other.unfound)
            # "Not found" for a list does not say which item is missing, so it settles nothing. A single item that a
            # node with the old data lacks can only be new.
            return not is_list and (
                other.kind is ResponseKind.NOT_FOUND or not (other.pruned or self.rules.cursor)
            )

        return len(responses) > 1 and any(all(covers(own, other) for other in responses) for own in counting)

    @property
    def _cursor(self) -> Any:
        return argument(self.params, self.rules.cursor)

    @property
    def is_descending(self) -> bool:
        return argument(self.params, self.rules.descending) is True

    @property
    def _is_recent(self) -> bool:
        return self._is_kept_by_all(self._cursor if self.rules.cursor_is_height else self.since)

    def _is_kept_by_all(self, height: Any) -> bool:
        """Whether every node still has the block at this height.

        An unusual spelling of a number counts as not kept, because a node may read it as an old height."""
        return _HEIGHT.fullmatch(str(height)) is not None and int(height) >= kept_by_all(self.heights)

    def _gaps_of_result(self, text: bytes, *, is_whole: bool) -> Gaps:
        rules = self.rules
        has_parts = not rules.options or any(argument(self.params, path) is True for path in rules.options)
        gaps = Gaps(
            unfound=_matches(rules.new_texts, text), pruned=len(_matches(rules.old_texts, text)) * has_parts
        )
        if not self.holdings:
            return gaps
        if not is_whole and (has_parts or rules.cursor or rules.is_dated):
            return gaps._replace(is_in_doubt=True, need=self.need)
        if rules.is_dated and (has_parts or not rules.cursor):
            gaps = gaps._replace(undated=self._count_undated(text))
        is_in_doubt = self._is_page_in_doubt(text) or (has_parts and bool(_matches(rules.index_texts, text)))
        may_be_old = bool(gaps.unfound) and not rules.live and not self._is_recent
        if gaps.pruned or gaps.undated or may_be_old:
            return gaps._replace(is_in_doubt=is_in_doubt, need=self.need)
        return gaps._replace(is_in_doubt=True, need=self.listing_need) if is_in_doubt else gaps

    def _count_undated(self, text: bytes) -> int:
        are_dated = [self.rules.height_field in item for item in result_items(text)]
        if self.rules.cursor and any(are_dated):  # those at the newest end of a page are in no block yet
            newest_first = are_dated if self.is_descending else are_dated[::-1]
            are_dated = newest_first[newest_first.index(True) :]
        return are_dated.count(False)

    def _is_page_in_doubt(self, text: bytes) -> bool:
        rules = self.rules
        # A query for a given block or transaction is never in doubt: a node that lacks it returns an error.
        if not rules.cursor or self.since:
            return False
        is_last = self.is_last_page(text)
        if self.is_descending:
            return is_last
        if not rules.cursor_is_height:
            return self.begins_early
        # A page of blocks with a gap is shorter than requested, so the node marks it as the last page.
        return is_last and (self.begins_early or self._ends_early(text))

    def _ends_early(self, text: bytes) -> bool:
        """True if an ascending page ends far before the head. That shows even if a node has pruned more than is known."""
        end = int(self._cursor) + len(_matches((f'"{self.rules.height_field}":',), text))
        return bool(self.rules.height_field) and end + MAX_LAG_BLOCKS < (self.heights.head or 0)


def kept_by_all(heights: Heights) -> int:
    """Return the lowest height that every node of the pool can be assumed to have.

    Nodes go on pruning between two probes, so only the newer half of the blocks that they all had is safe."""
    if heights.head is None:
        return ALL_BLOCKS
    # An oldest height of 0 may mean that it is unknown, so only the head is safe in that case.
    common = heights.blocks.old or heights.head
    return common + max(0, heights.head - common) // 2


def argument(params: Any, path: Argument) -> Any:
    """The argument in a call's positional or named `params`; None if it is absent."""
    value = params if path else None
    for spellings in path:
        if isinstance(value, list):
            value = {str(position): item for position, item in enumerate(value)}
        if not isinstance(value, dict):
            return None
        value = next((value[name] for name in spellings if name in value), None)
    return value


def _matches(texts: Sequence[str], response: bytes) -> tuple[bytes, ...]:
    return tuple(match for text in texts for match in _pattern(text).findall(response))


@lru_cache(maxsize=256)
def _pattern(text: str) -> re.Pattern[bytes]:
    """Compile a policy's search text, in which `*` stands for any part of a JSON string.

    Spaces may follow colons and commas, because a proxy in front of a node may reformat its responses."""
    return re.compile(b"".join(_SPELLINGS.get(char) or re.escape(char.encode()) for char in text))
