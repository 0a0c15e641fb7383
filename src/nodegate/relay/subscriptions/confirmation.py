"""When third parties have returned the same, so that all subscribers may get it. Pure."""

from __future__ import annotations

import json
from collections import OrderedDict, defaultdict
from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, NamedTuple

from nodegate.common.model.trust import Trust
from nodegate.nodes.kinds.evm.proofs import HEADER_FIELDS

MAX_REMEMBERED = 4096
"""Notifications per node that wait for other nodes."""

_STANDARD_FIELDS = frozenset(
    {*HEADER_FIELDS, "hash", "transactions", "logs"}
    | {"address", "topics", "data", "blockHash", "blockNumber", "transactionHash", "transactionIndex"}
    | {"logIndex", "removed"}
)
"""What subscriptions need of blocks, receipts and logs. All node software returns these alike."""


class Ballot(NamedTuple):
    """A result as canonical JSON: `whole`, and with only its `standard` fields."""

    whole: str
    standard: str


def canonical(value: object) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"))


def ballot_of(response: bytes, *, is_list: bool) -> Ballot | None:
    """None without a result. `is_list`: the result is a list, for which some chains return `null` if it is empty."""
    try:
        document = json.loads(response)
        result = document["result"]
        if result is None and is_list:
            result = []
        if result is None or document.get("error") is not None:
            return None
        return Ballot(canonical(result), canonical(_standard(result)))
    except (ValueError, RecursionError, LookupError, TypeError):
        return None


def _standard(value: Any) -> Any:
    if isinstance(value, list):
        return [_standard(each) for each in value]
    if isinstance(value, dict):
        return {
            name: _standard(value[name])
            for name in value.keys() & _STANDARD_FIELDS
            if value[name] is not None
        }
    return value.lower() if isinstance(value, str) else value


def elect(trust: Trust, ballots: Mapping[str, Ballot]) -> str | None:
    """The result that prevails among the nodes' ballots. It keeps its further fields only if these are confirmed too."""
    standard = trust.elect({node: each.standard for node, each in ballots.items()})
    whole = trust.elect({node: each.whole for node, each in ballots.items() if each.standard == standard})
    return whole or standard


class Tally:
    """Counts the notifications of several nodes. Each node has its own memory, so that its flood evicts nobody else's."""

    def __init__(self, trust: Trust) -> None:
        self._trust = trust
        self._sent: defaultdict[str, OrderedDict[bytes, int]] = defaultdict(OrderedDict)
        self._published: OrderedDict[bytes, int] = OrderedDict()

    def confirms(self, node: str, notification: str) -> bool:
        """Count a notification, and say whether to publish it now. That happens as often as enough owners have sent it."""
        digest = blake2b(notification.encode(), digest_size=16).digest()
        _count(self._sent[node], digest)
        published = self._published.get(digest, 0)
        ahead = [name for name, sent in self._sent.items() if sent.get(digest, 0) > published]
        if not self._trust.confirms(ahead):
            return False
        _count(self._published, digest)
        return True


def _count(counts: OrderedDict[bytes, int], digest: bytes) -> None:
    counts[digest] = counts.pop(digest, 0) + 1
    if len(counts) > MAX_REMEMBERED:
        counts.popitem(last=False)
