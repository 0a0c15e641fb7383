"""Checks whether an empty part of a pruned node's result is really empty, which saves a retry at an archive node.

There are two cases:

- An IOTA transaction's list of events is empty. A node returns the same for a transaction that it has pruned, so the
  relay asks it whether it still has the transaction.
- An IOTA object has no display (metadata that belongs to its type). Either the type has none, or it was defined before
  the node's index begins. The relay asks an archive node, and remembers the result for that type."""

from __future__ import annotations

import copy
import time
from collections.abc import Callable

from nodegate.model.holdings import Data
from nodegate.relay.jsonrpc import encode_call, is_error
from nodegate.relay.requests.results.gaps import Gaps, Query, argument
from nodegate.relay.requests.results.items import result_items, types_without_entry
from nodegate.relay.requests.results.transactions import Fetch

MAX_TYPES = 16_384

KEEP_SECONDS = 3600.0
"""Seconds to remember an archive node's confirmation that an object type has no metadata, such as IOTA's display.

It expires because the type may get metadata later, which a node restored from a newer snapshot would lack."""


class Doubts:
    """Makes further calls to find out whether an empty part of a pruned node's result is really empty, for one pool.

    It remembers which object types have no metadata, such as IOTA's display (`chain.type_entries` in the policy)."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._plain_until: dict[int, float] = {}
        """The monotonic time until which each object type counts as having no metadata, such as IOTA's display. The key
        is the hash of the type's name, which may be long."""

    async def cleared(
        self, query: Query, gaps: Gaps, response: bytes, node: Fetch, archive: Fetch | None = None
    ) -> Gaps:
        """Make further calls to check whether an empty part of a pruned node's response, such as a list of events, is
        really empty. If so, return `gaps` without the suspicion of pruning. Otherwise return `gaps` unchanged.

        - `node`: sends a call to the same lane as the client's call.
        - `archive`: sends a call to a node whose index reaches back furthest."""
        if gaps.node_has_data or gaps.pruned or gaps.undated or is_error(response):
            return gaps
        if query.rules.transaction_lookup and query.since:
            found = await node(encode_call(query.rules.transaction_lookup, [query.since]))
            is_right = any(query.rules.transaction_height in item for item in result_items(found or b""))
        else:
            lacks_only_index = gaps.need.data == (Data.INDEXES,)
            is_right = lacks_only_index and await self._are_plain(query, response, node, archive)
        return Gaps(unfound=gaps.unfound) if is_right else gaps

    async def _are_plain(self, query: Query, response: bytes, node: Fetch, archive: Fetch | None) -> bool:
        """Whether every object that lacks its type's metadata (IOTA's display) in this response is of a type that has
        none. If so, the node has not merely pruned the metadata.

        For a type that was not checked recently, this asks an archive node."""
        entries = query.rules.type_entries
        if entries is None or not (types := types_without_entry(entries, response)):
            return False
        params = copy.deepcopy(query.params)
        for path in query.rules.options:
            if isinstance(options := argument(params, path[:-1]), dict):
                options[entries.option] = True
        with_types = encode_call(query.method, params)
        if not all(types.values()):
            named = types_without_entry(entries, await node(with_types) or b"")
            types = {each: named.get(each, "") for each in types}
        doubtful = {name for name in types.values() if not name.startswith(entries.never)}
        if archive and not self._are_known(doubtful):
            if len(self._plain_until) > MAX_TYPES:
                self._plain_until.clear()
            confirmed = types_without_entry(entries, await archive(with_types) or b"")
            self._plain_until |= {
                hash(name): self._clock() + KEEP_SECONDS for name in confirmed.values() if name
            }
        return self._are_known(doubtful)

    def _are_known(self, types: set[str]) -> bool:
        return all(self._plain_until.get(hash(name), 0.0) > self._clock() for name in types)
