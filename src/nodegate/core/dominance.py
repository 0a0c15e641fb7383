"""Decides whether nearly all requests come from one private address, as behind a proxy or source NAT. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from ipaddress import ip_address, ip_network

PRIVATE_NETWORKS = (
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "169.254.0.0/16",
    "fc00::/7",
)
"""Where load balancers, Ingress controllers and container bridges connect from."""
LOOPBACK = ("127.0.0.1", "::1")
"""Where a proxy on the same host connects from."""

MIN_REQUESTS = 50
"""Requests needed for a decision: half of the refusals that lead to a ban by default."""
ENTER_SHARE = 0.9
LEAVE_SHARE = 0.5
"""An address becomes dominant at the first share of the requests, and stays so down to the second."""


def dominant_client(clients: Collection[str], current: str | None) -> str | None:
    """The dominant address among the `clients` of the latest requests, if any. `current` is the previous result."""
    if len(clients) < MIN_REQUESTS:
        return current
    ((address, count),) = Counter(clients).most_common(1)
    share = LEAVE_SHARE if address == current else ENTER_SHARE
    is_private = is_within(address, (*PRIVATE_NETWORKS, *LOOPBACK))
    if is_private and count >= share * len(clients):
        return address
    return None


def is_within(address: str, networks: Iterable[str]) -> bool:
    """False also for a string that is no address."""
    try:
        parsed = ip_address(address)
    except ValueError:
        return False
    return any(parsed in ip_network(network) for network in networks)
