"""Asks the running HAProxy which addresses are banned or denied."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterable

from nodegate.haproxy.config.firewall.counters import BANS
from nodegate.haproxy.config.firewall.policies import CLOSED_NETWORKS, GuardedPools, policy_map
from nodegate.haproxy.protocol import wire
from nodegate.haproxy.protocol.uploads import Exclusion
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.tables import client_network, read_exclusion
from nodegate.model import Instant


async def exclusions_of(
    runtime: RuntimeSocket, guarded: GuardedPools, addresses: Collection[str]
) -> dict[str, Exclusion]:
    """Return those of the addresses that are banned, or that every policy denies. Raises NodegateError."""
    found = await bans_of(runtime, addresses)
    return found | dict.fromkeys(await _denied(runtime, guarded, addresses), Exclusion.ALL)


async def bans_of(runtime: RuntimeSocket, addresses: Collection[str]) -> dict[str, Exclusion]:
    """Return those of the addresses that are banned. Raises NodegateError."""
    replies = await runtime.send([wire.show_entry(BANS, client_network(each)) for each in addresses])
    now = Instant(time.time())
    exclusions = (read_exclusion(reply, now) for reply in replies)
    return {address: each for address, each in zip(addresses, exclusions, strict=True) if each is not None}


async def _denied(runtime: RuntimeSocket, guarded: GuardedPools, addresses: Iterable[str]) -> list[str]:
    denied = list(addresses)
    for policy in guarded.used:
        name = policy_map("networks", policy.name)
        if not policy.maps[name]:
            return []
        replies = await runtime.send([wire.get_map(name, each) for each in denied])
        pairs = zip(denied, replies, strict=True)
        denied = [address for address, reply in pairs if wire.map_value(reply) in CLOSED_NETWORKS]
    return denied
