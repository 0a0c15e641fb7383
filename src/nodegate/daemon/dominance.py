"""Decides whether nearly all requests come from one private address, as behind a proxy or source NAT. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from nodegate.base.net.addresses import PRIVATE_NETWORKS, is_within

LOOPBACK = ("127.0.0.1", "::1")
"""The addresses from which a proxy on the same host connects."""

MIN_REQUESTS = 50
"""The minimum number of recent requests needed to conclude that one address sends nearly all traffic, and so is
probably a proxy. It is half the default number of refused requests after which an address is banned."""
ENTER_SHARE = 0.9
"""Share of all requests at which one address starts to count as dominant, and so as a probable proxy."""
LEAVE_SHARE = 0.5
"""Share of all requests below which an address stops counting as dominant."""


def dominant_client(clients: Collection[str], current: str | None) -> str | None:
    """Return the private address that sends nearly all requests, if there is one.

    - `clients`: the client address of each recent request.
    - `current`: the previous result.
    """
    if len(clients) < MIN_REQUESTS:
        return current
    ((address, count),) = Counter(clients).most_common(1)
    share = LEAVE_SHARE if address == current else ENTER_SHARE
    is_private = is_within(address, (*PRIVATE_NETWORKS, *LOOPBACK))
    if is_private and count >= share * len(clients):
        return address
    return None
