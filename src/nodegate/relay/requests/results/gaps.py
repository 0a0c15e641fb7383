"""Finds out whether a pruned or lagging node's response lacks data, so that another node should be asked. Pure.

Most missing data shows in the response: as an error, a requested field that is absent, or a string that the method's
policy names. But a list that is cut off where the node's history begins looks complete. Such a result is *in doubt*,
unless the node is known to keep the old data."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from enum import IntEnum, auto
from http import HTTPStatus
from typing import Any, NamedTuple

from nodegate.base.text.phrases import phrase_pattern
from nodegate.haproxy.contract.referrals import NOT_FOUND
from nodegate.haproxy.contract.result_rules import Argument, ResultRules
from nodegate.model import ALL_BLOCKS, Heights
from nodegate.model.call_stats import CallOutcome, RetryReason
from nodegate.model.holdings import (
    HISTORY,
    STATE_INDEX,
    Availability,
    Claim,
    Data,
    Holdings,
    Need,
    availability,
)
from nodegate.model.node_errors import Classification, ErrorClass
from nodegate.relay.requests.results.items import Item, result_items

NO_HISTORY = "the nodes with the oldest data are unavailable, try again later"

MAX_LAG_BLOCKS = 100
"""The most blocks by which a node in service is assumed to lag. If a node's listing of blocks ends further before the
pool's head, it counts as cut short by pruning."""

_HEIGHT = re.compile(r"[0-9]{1,19}")
_NOT_FOUND = re.compile(NOT_FOUND.encode())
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
    """The number of the result's items, such as transactions, that lack a block height. Either the node has pruned the
    data on which block they are in, or they are not in a block yet."""
    is_in_doubt: bool = False
    """Whether the result may be incomplete without any sign of it, like a list that is cut off where
    the node's history begins."""
    need: Need = Need()
    """The kinds of old data, such as blocks or indexes, that a node must keep in order to return what this response
    lacks. Empty if the gap cannot be due to pruning."""
    node_has_data: bool = True
    """Whether the responding node keeps the old data on which this response depends. If not, a node with more history
    should be asked."""

    @property
    def reason(self) -> RetryReason | None:
        """The reason to retry the call at another node, or None. `BEHIND` means that an item was not found, and may be
        too new for this node. `PRUNED` means that the node lacks old data."""
        if self.unfound or self.kind is ResponseKind.NOT_FOUND:
            return RetryReason.BEHIND
        return None if self.node_has_data else RetryReason.PRUNED

    @property
    def missing(self) -> int:
        return len(self.unfound) + self.pruned + self.undated

    def improves_on(self, earlier: Gaps) -> bool:
        """Whether this response is more complete than another node's earlier one.

        Normally, the response with fewer missing items wins. But any result beats one that a pruned node may have cut
        off silently, because a shorter list also shows fewer missing items."""
        if earlier.is_in_doubt and not earlier.node_has_data and self.kind is ResponseKind.RESULT:
            return True
        return self._rank < earlier._rank

    @property
    def _rank(self) -> tuple[ResponseKind, int, bool]:
        return self.kind, self.missing, not self.node_has_data


FAILURE = Gaps(ResponseKind.FAILURE)


class Query(NamedTuple):
    """A client's call, with the context for checking whether a node's result is complete: the policy's rules for its
    method, and how much history each node keeps."""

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
        """Find what a server's response to this call lacks, and whether the server's pruning could explain that.

        - `found`: the guard's classification of the response, such as success or "not found".
        - `is_whole`: False if `text` is only the beginning of the response."""
        is_result = status < HTTPStatus.BAD_REQUEST and found.outcome is CallOutcome.OK
        may_be_empty = is_result and not self.rules.is_partial
        is_empty = may_be_empty and (_NOT_FOUND.search(text) or _matches(self.rules.new_texts, text))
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
        """Whether the call reads an index of the current state, such as objects by owner, and this server's
        index may be incomplete."""
        return self.rules.state_index and not self.has(STATE_INDEX, server)

    @property
    def need(self) -> Need:
        """The kinds of old data, such as blocks or indexes, that a node may need in order to serve this
        call completely."""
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
        """The kinds of old data, usually indexes, that a node must keep in order to find all items for this call's
        list. A node without them returns a shorter list, and no error."""
        if not self.rules.history or self.rules.cursor_is_height:
            return self.need
        return self.need._replace(data=(Data.INDEXES,))

    @property
    def since(self) -> str:
        """The call's argument that names the oldest block or transaction to read, such as a transaction's hash; empty
        if there is none."""
        values = (argument(self.params, path) for path in self.rules.since)
        return next((str(value) for value in values if value is not None), "")

    @property
    def begins_early(self) -> bool:
        """Whether the call asks for a page, oldest items first, whose beginning some node may have pruned.

        That applies to a first page, and to a cursor that is an old block height. A cursor that is an item's id is
        safe, because a node that knows that item also has all later ones."""
        if not self.rules.cursor or self.is_descending:
            return False
        if self.rules.cursor_is_height:
            return not self._is_kept_by_all(self._cursor)
        return self._cursor is None and not self.since

    @property
    def reaches_head(self) -> bool:
        """Whether new blocks may change this call's result."""
        is_older_page = self.is_descending and self._cursor is not None
        return (self.rules.is_current or self.rules.state_index) and not is_older_page

    def is_last_page(self, text: bytes) -> bool:
        return not self.rules.last_page or bool(_matches((self.rules.last_page,), text))

    def is_unproven(self, earlier: Gaps, server: str, text: bytes) -> bool:
        """Whether a third party's result looks fabricated: another node has not found the requested items, although the
        result places all of them in recent blocks that no node has pruned.

        `earlier` describes the other node's response, and `text` is the response from `server`."""
        is_trusted = self.holdings.get(server, Holdings()).claim is Claim.TRUSTED
        is_lookup = self.rules.is_dated and not self.rules.cursor and earlier.reason is RetryReason.BEHIND
        if is_trusted or not is_lookup or not (items := result_items(text)):
            return False
        heights = (item.get(self.rules.height_field) for item in items)
        return all(each is None or self._is_kept_by_all(bytes(each).decode().strip('"')) for each in heights)

    def is_settled(self, responses: Sequence[Gaps]) -> bool:
        """Whether to stop asking further nodes for a more complete result. That is so once there are several responses,
        and a node that keeps the needed history has found every item that any other has."""
        counting = [own for own in responses if own.node_has_data and own.need.data]
        is_list = self.rules.is_partial and bool(self.rules.new_texts)

        def covers(own: Gaps, other: Gaps) -> bool:
            if len(counting) > 1 and (own.kind, own.missing) <= (other.kind, other.missing):
                # Bound the retries: once nodes with the needed history have responded twice, accept such a node's
                # response if it lacks no more items than the other response. The two may lack different items.
                return True
            if own.kind is not ResponseKind.NOT_FOUND:
                return set(own.unfound) <= set(other.unfound)
            # A node with the needed history has responded "not found". For a call that asks for several items, keep
            # retrying, because the error does not say which item is missing. For a single item, stop retrying. The
            # exception is if another node has returned a page or a partly pruned result, which a further attempt may
            # complete.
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

        `height` is a client's argument. Anything but plain decimal digits gives False, to be safe: a node may parse it
        as an old height."""
        return _HEIGHT.fullmatch(str(height)) is not None and int(height) >= kept_by_all(self.heights)

    def _gaps_of_result(self, text: bytes, *, is_whole: bool) -> Gaps:
        rules = self.rules
        has_parts = not rules.options or any(argument(self.params, path) is True for path in rules.options)
        requested = {
            field for path, field in rules.fields if argument(self.params, path) not in (None, False)
        }
        items = result_items(text) if is_whole and (requested or rules.is_dated or rules.ids) else []
        if rules.ids and rules.is_dated:  # an unknown item may be listed with its id and some error
            items = [item for item in items if rules.height_field in item or not requested.isdisjoint(item)]
        omitted = self._omitted_ids(items) if is_whole else ()
        reported = self._as_ids(_matches(rules.new_texts, text))
        gaps = Gaps(
            unfound=reported + tuple(each for each in omitted if each not in reported),
            pruned=len(_matches(rules.old_texts, text)) * has_parts
            + sum(len(requested.difference(item)) for item in items if "error" not in item),
        )
        if not self.holdings:
            return gaps
        if not is_whole and (has_parts or rules.cursor or rules.is_dated):
            return gaps._replace(is_in_doubt=True, need=self.need)
        if rules.is_dated and (has_parts or not rules.cursor):
            gaps = gaps._replace(undated=self._count_undated(items) + len(omitted))
        is_in_doubt = self._is_page_in_doubt(text) or (has_parts and bool(_matches(rules.index_texts, text)))
        may_be_old = bool(gaps.unfound) and not rules.live and not self._is_recent
        if gaps.pruned or gaps.undated or may_be_old:
            return gaps._replace(is_in_doubt=is_in_doubt, need=self.need)
        return gaps._replace(is_in_doubt=True, need=self.listing_need) if is_in_doubt else gaps

    @property
    def _ids(self) -> list[bytes]:
        """Return the ids of the items that the call requests, such as transactions, as JSON strings. The list is empty
        unless the policy names the argument that has the ids."""
        ids = argument(self.params, self.rules.ids)
        return [f'"{each}"'.encode() for each in ids] if isinstance(ids, list) else []

    def _omitted_ids(self, items: list[Item]) -> tuple[bytes, ...]:
        """Return the ids that the call requests, such as transaction digests, which none of the result's items has."""
        if len(items) >= len(ids := self._ids):
            return ()
        found = {bytes(value) for item in items for value in item.values()}
        return tuple(each for each in ids if each not in found)

    def _as_ids(self, excerpts: tuple[bytes, ...]) -> tuple[bytes, ...]:
        """Replace each excerpt of a response that reports an item as unknown with that item's id. A node that reports
        an item as unknown can then be compared with a node that omits the item."""
        ids = self._ids if excerpts else []
        return tuple(next((each for each in ids if each in excerpt), excerpt) for excerpt in excerpts)

    def _count_undated(self, items: list[Item]) -> int:
        are_dated = [self.rules.height_field in item for item in items]
        # An item without a block height normally counts as partly pruned. Skip such items at the newest end of a page,
        # because those are just not in a block yet.
        if self.rules.cursor and any(are_dated):
            newest_first = are_dated if self.is_descending else are_dated[::-1]
            are_dated = newest_first[newest_first.index(True) :]
        return are_dated.count(False)

    def _is_page_in_doubt(self, text: bytes) -> bool:
        rules = self.rules
        # Only a paginated list can be cut short by pruning without an error. A list that starts at a specific block or
        # transaction is safe too, because a node that has pruned that starting point returns an error.
        if not rules.cursor or self.since:
            return False
        is_last = self.is_last_page(text)
        if self.is_descending:
            return is_last
        if not rules.cursor_is_height:
            return self.begins_early
        # A node that has pruned some of the requested blocks returns a short page, and marks it as the last one. So
        # only a last page is suspect.
        return is_last and (self.begins_early or self._ends_early(text))

    def _ends_early(self, text: bytes) -> bool:
        """Whether an ascending page of blocks ends far before the pool's head. If the node has marked that page as the
        last one, it must lack blocks, even if the probes have not noticed."""
        end = int(self._cursor) + len(_matches((f'"{self.rules.height_field}":',), text))
        return bool(self.rules.height_field) and end + MAX_LAG_BLOCKS < (self.heights.head or 0)


def kept_by_all(heights: Heights) -> int:
    """Return the lowest height that every node of the pool can be assumed to have.

    Nodes keep pruning between probes, so this leaves a margin of half the range. If all had blocks 1,000 to 2,000 when
    they were probed, it returns 1,500."""
    if heights.head is None:
        return ALL_BLOCKS
    # Start from the oldest block that all nodes had when they were probed. If that is 0, which may mean "unknown",
    # assume only that they have the head.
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
    return tuple(match for text in texts for match in phrase_pattern(text).findall(response))
