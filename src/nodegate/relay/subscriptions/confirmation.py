"""Decides when enough third parties agree on a result or notification for subscribers to get it. Pure."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Mapping
from hashlib import blake2b
from typing import NamedTuple

from cachetools import FIFOCache

from nodegate.chains.evm.proofs import HEADER_FIELDS
from nodegate.kinds.differences import Comparison, Level, compact, differences_of
from nodegate.model.trust import Trust

MAX_REMEMBERED = 4096
"""The most notifications that are remembered per node, to be matched with those of other nodes."""

_STANDARD_FIELDS = frozenset(
    {*HEADER_FIELDS, "hash", "transactions", "logs"}
    | {"address", "topics", "data", "blockHash", "blockNumber", "transactionHash", "transactionIndex"}
    | {"logIndex", "removed"}
)
"""The fields of blocks, receipts and logs that subscriptions need. All node software returns these alike."""


class Ballot(NamedTuple):
    """One node's result, in the two forms in which it is compared with other nodes' results."""

    whole: str
    """The complete result, as canonical JSON."""
    standard: str
    """The result as canonical JSON, with only the fields that all node software returns alike."""


def ballot_of(response: bytes, *, is_list: bool) -> Ballot | None:
    """Convert a node's response for comparison with other nodes'. Return None if it has no result.

    - `is_list`: the method returns a list, so `null` counts as an empty one, as on some chains."""
    try:
        document = json.loads(response)
        result = document["result"]
        if result is None and is_list:
            result = []
        if result is None or document.get("error") is not None:
            return None
        standard = Comparison(Level.EQUIVALENT, differences_of("evm"), _STANDARD_FIELDS).normal_form(result)
        return Ballot(compact(result), compact(standard))
    except (ValueError, RecursionError, LookupError, TypeError):
        return None


def elect(trust: Trust, ballots: Mapping[str, Ballot]) -> str | None:
    """Return the JSON of the result that wins the nodes' vote under the pool's trust rules, or None.

    The vote compares only the fields that all node software returns alike. Other fields are included in the result only
    if the nodes agree on them too."""
    standard = trust.elect({node: each.standard for node, each in ballots.items()})
    whole = trust.elect({node: each.whole for node, each in ballots.items() if each.standard == standard})
    return whole or standard


class Tally:
    """Counts which nodes have sent each notification, so that it is published only once enough owners agree.

    Each node has its own bounded history, so that a flood from one node evicts no other node's notifications."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._sent: defaultdict[str, FIFOCache[bytes, int]] = defaultdict(lambda: FIFOCache(MAX_REMEMBERED))
        self._published: FIFOCache[bytes, int] = FIFOCache(MAX_REMEMBERED)

    def confirms(self, node: str, notification: str) -> bool:
        """Record a third party's notification. Return True if it should be published now, because other owners' nodes
        have sent it too.

        Occurrences are counted, so a notification that the nodes all send twice, as after a reorg, is published
        twice."""
        digest = blake2b(notification.encode(), digest_size=16).digest()
        self._sent[node][digest] = self._sent[node].get(digest, 0) + 1
        published = self._published.get(digest, 0)
        ahead = [name for name, sent in self._sent.items() if sent.get(digest, 0) > published]
        if not self._trust.confirms(ahead):
            return False
        self._published[digest] = published + 1
        return True
