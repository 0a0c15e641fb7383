"""Clients' unfinished uploads: how HAProxy lists them, and which of them are ended. No I/O."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from nodegate.base.net.addresses import table_key_of
from nodegate.errors import Malformed
from nodegate.haproxy.config.firewall.api_keys import MIN_TARGET_WITH_KEY
from nodegate.haproxy.config.firewall.connections import kept_of
from nodegate.haproxy.config.firewall.crowding import FEW, FULL_SHARE

SLOW_SECONDS = 10.0
"""The age in seconds from which an upload counts as slow."""

SLOW_SHARE = 1 / 4
"""The fraction of the gateway's connections or requests that slow uploads may occupy, unless the gateway is nearly
full."""

_ENTRY = re.compile(r"([0-9a-f.:]+)\|(\d+)\|([01])\|(\d+)\|(\d+)\|(\d*)")


class Exclusion(Enum):
    """The extent of an address's ban or denial: which of its requests the gateway refuses."""

    ALL = auto()
    """All requests are refused, because an operator has banned the address, or every policy denies it."""
    WITHOUT_KEY = auto()
    """Only requests without a valid API key are refused, because the ban was automatic or requested by a node."""


class Upload(NamedTuple):
    """A request whose body did not arrive with its headers."""

    address: str
    number: int
    """HAProxy's number for the request."""
    is_checked: bool
    """Whether HAProxy has itself checked the client for a ban or denial before waiting for the body. It does so if it
    already knew of one when the upload began."""
    may_have_key: bool

    @property
    def network(self) -> str:
        return table_key_of(self.address)

    def falls_under(self, exclusion: Exclusion | None) -> bool:
        is_spared = exclusion is Exclusion.WITHOUT_KEY and self.may_have_key
        return exclusion is not None and not is_spared


def parse_entry(key: str) -> Upload:
    """Parse a key of the stick table of uploads (`config.firewall.open_requests`). Raises Malformed."""
    match = _ENTRY.fullmatch(key)
    if match is None:
        raise Malformed(f"cannot parse an entry of HAProxy's uploads: {key!r}")
    postponed, key_headers, authorization_headers, target_length = (
        int(each or 0) for each in match.groups()[2:]
    )
    may_have_key = key_headers > 0 or authorization_headers > 0 or target_length >= MIN_TARGET_WITH_KEY
    return Upload(match[1], int(match[2]), is_checked=bool(postponed), may_have_key=may_have_key)


def excess(used: int, slow: int, *, capacity: int, limit: int) -> int:
    """Return how many slow uploads must be ended to make room for other clients.

    - `used`: the number of connections, or of requests, that clients have open.
    - `slow`: the number of slow uploads.
    - `capacity`: the most connections or requests that the gateway can hold.
    - `limit`: the value of `used` at which the gateway refuses even addresses with moderate use.
    """
    beyond_full = used - int(capacity * FULL_SHARE)
    # Other clients lose keep-alive and headroom for bursts well before the gateway is full. At that stage, slow uploads
    # are ended only if they take a large share of the capacity.
    beyond_kept = min(used - kept_of(limit), slow - int(capacity * SLOW_SHARE))
    return max(0, beyond_full, beyond_kept)


def giving_way(slow: Iterable[Upload], count: int) -> list[Upload]:
    """Choose up to `count` slow uploads to end, always from the address that has the most left. Each address keeps a
    few. An address's newest uploads end first, because they have made the least progress."""
    by_network: Mapping[str, list[Upload]] = defaultdict(list)
    for upload in sorted(slow, key=lambda each: each.number):
        by_network[upload.network].append(upload)
    ranked = [
        (position, upload)
        for uploads in by_network.values()
        for position, upload in enumerate(uploads)
        if position >= FEW
    ]
    return [upload for _, upload in sorted(ranked, reverse=True)[:count]]
