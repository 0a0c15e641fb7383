"""Finds what a response may lack, by its method's rules in the policy, and whether it counts nevertheless. Pure.

Most gaps show in the text. A list that begins or ends with the node's data does not show that, so it is only in doubt."""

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
"""No node in service is further behind its pool, so a last page that ends earlier has been cut short."""

_HEIGHT = re.compile(r"[0-9]{1,19}")
_NOT_FOUND = re.compile(NOT_FOUND.encode())
_SPELLINGS = {"*": rb'[^"]*', ":": rb":\s*", ",": rb",\s*"}
_LACKS_DATA = frozenset({ErrorClass.NOT_FOUND, ErrorClass.MISSING, ErrorClass.PRUNED})


class Worth(IntEnum):
    """What a response is, from best to worst."""

    RESULT = auto()
    CLIENTS_ERROR = auto()
    NOT_FOUND = auto()
    FAILURE = auto()


class Gaps(NamedTuple):
    """What one response lacks."""

    worth: Worth = Worth.RESULT
    unfound: tuple[bytes, ...] = ()
    """The strings for the items that the node has not found. It may be behind, or pruned."""
    pruned: int = 0
    """The number of parts that it shows to be pruned."""
    undated: int = 0
    """The number of items without their block. They are pruned, or too new to have one."""
    is_in_doubt: bool = False
    """It may lack more than it shows."""
    need: Need = Need()
    counts: bool = True
    """Its node has the data of that `need`."""

    @property
    def reason(self) -> RetryReason | None:
        """Why another node may have more: one that is ahead (`BEHIND`), or only one with more history (`PRUNED`)."""
        if self.unfound or self.worth is Worth.NOT_FOUND:
            return RetryReason.BEHIND
        return None if self.counts else RetryReason.PRUNED

    @property
    def missing(self) -> int:
        return len(self.unfound) + self.pruned + self.undated

    def improves_on(self, earlier: Gaps) -> bool:
        """True if it is the better response. A result in doubt may be the shorter list, which has fewer gaps to show."""
        if earlier.is_in_doubt and not earlier.counts and self.worth is Worth.RESULT:
            return True
        return self._rank < earlier._rank

    @property
    def _rank(self) -> tuple[Worth, int, bool]:
        return self.worth, self.missing, not self.counts


FAILURE = Gaps(Worth.FAILURE)


class Query(NamedTuple):
    """A call, with what is known about the nodes of its pool."""

    method: str
    rules: ResultRules
    params: Any
    """Its arguments. Those of a REST request are the segments of its path."""
    heights: Heights
    holdings: Mapping[str, Holdings]

    def gaps(
        self, server: str, status: int, text: bytes, found: Classification, *, is_whole: bool = True
    ) -> Gaps:
        """Judge a server's response, which the policy's error table has classified as `found`."""
        is_result = status < HTTPStatus.BAD_REQUEST and found.outcome is CallOutcome.OK
        is_empty = is_result and not self.rules.is_partial and _NOT_FOUND.search(text) is not None
        if is_empty or status == HTTPStatus.NOT_FOUND or found.error_class in _LACKS_DATA:
            gaps = Gaps(Worth.NOT_FOUND, need=Need() if self._is_recent else self.need)
        elif not is_result:
            return (
                FAILURE if found.outcome.is_fault or found.error_class is None else Gaps(Worth.CLIENTS_ERROR)
            )
        else:
            gaps = self._gaps_of_result(text, is_whole=is_whole) if self.rules.is_partial else Gaps()
        if self.lacks_state(server):
            gaps = gaps._replace(is_in_doubt=True, need=STATE_INDEX)
        return gaps._replace(counts=self.has(gaps.need, server))

    def has(self, need: Need, *servers: str) -> bool:
        return availability(need, servers, self.holdings) is Availability.HAS

    def lacks_state(self, server: str) -> bool:
        """True if none of this server's results for the call counts, because they come from an incomplete index."""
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
        """The data from which a node lists the result's items. Nothing in the result shows a gap there."""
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
        """True for an ascending page that may begin before some node's data. A node that knows an id has all after it."""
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
        """True if a third party has found only items so recent that the node of the `earlier` response would have them."""
        is_trusted = self.holdings.get(server, Holdings()).claim is Claim.TRUSTED
        is_lookup = self.rules.is_dated and not self.rules.cursor and earlier.reason is RetryReason.BEHIND
        if is_trusted or not is_lookup or not (items := result_items(text)):
            return False
        heights = (item.get(self.rules.height_field) for item in items)
        return all(each is None or self._is_kept_by_all(bytes(each).decode().strip('"')) for each in heights)

    def is_settled(self, responses: Sequence[Gaps]) -> bool:
        """True if no further attempt can help: a node with the old data has found all that the other nodes have."""
        counting = [own for own in responses if own.counts and own.need.data]
        is_list = self.rules.is_partial and bool(self.rules.new_texts)

        def covers(own: Gaps, other: Gaps) -> bool:
            if len(counting) > 1 and (own.worth, own.missing) <= (other.worth, other.missing):
                return True  # it was asked again after it had caught up
            if own.worth is not Worth.NOT_FOUND:
                return set(own.unfound) <= set(other.unfound)
            # An error for a list does not say which item is missing. A single item that this node lacks is new.
            return not is_list and (other.worth is Worth.NOT_FOUND or not (other.pruned or self.rules.cursor))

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
        """False also for an unusual spelling of a number, which a node may still read."""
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
        if not rules.cursor or self.since:  # a node fails a query for a block or transaction that it lacks
            return False
        is_last = self.is_last_page(text)
        if self.is_descending:
            return is_last
        if not rules.cursor_is_height:
            return self.begins_early
        # A page of heights that lacks any is shorter, and so is the last one.
        return is_last and (self.begins_early or self._ends_early(text))

    def _ends_early(self, text: bytes) -> bool:
        """True if an ascending page ends far before the head. That shows even if a node has pruned more than is known."""
        end = int(self._cursor) + len(_matches((f'"{self.rules.height_field}":',), text))
        return bool(self.rules.height_field) and end + MAX_LAG_BLOCKS < (self.heights.head or 0)


def kept_by_all(heights: Heights) -> int:
    """The first block that every node has. They go on pruning between two probes, so only the newer half of what they all
    had is safe."""
    if heights.head is None:
        return ALL_BLOCKS
    common = heights.blocks.old or heights.head  # 0 may also mean that a node's start is unknown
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
    """A proxy in front of a node may add spaces."""
    return re.compile(b"".join(_SPELLINGS.get(char) or re.escape(char.encode()) for char in text))
