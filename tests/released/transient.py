"""State that expires or can be rebuilt, yet must outlive an upgrade: bans, validator registrations and the persistent cache."""

from __future__ import annotations

import time
from pathlib import Path

import aiohttp

from nodegate.chains.beacon.registrations.formats import TOPICS
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from support import until
from support.clients.keys import add_key, outcome
from support.clients.validator_registrations import builder_registration, fee_recipient, sync_subscription
from support.dataplane.cache_rig import TOKEN, CacheRig, ChainNode, block, get_logs, rpc
from support.gateway import Gateway

POLICY = 'kind = "beacon"\n[budget]\nper_10s = 100000\nban_after = 3\nban_seconds = 86400\n'
REGISTRATIONS = {
    "prepare_beacon_proposer": [fee_recipient(7)],
    "register_validator": [builder_registration(7)],
    "sync_committee_subscriptions": [sync_subscription(7, 10**9)],
}
CACHED = (block(7), get_logs(1, 9), rpc("eth_getBalance", TOKEN, "0x7"))


async def fill(gateway: Gateway) -> dict[str, object]:
    """Ban clients and register a validator on a gateway with a beacon node and `POLICY`. Returns what was stored, and when."""
    urls = [await add_key(gateway, "acme", per_1m=2), await add_key(gateway, "dapp", address_per_1m=2)]
    await gateway.api("POST", "/api/v1/bans", {"client": "192.0.2.9"})
    async with aiohttp.ClientSession(headers={"Cache-Control": "no-cache"}) as session:

        async def all_are_banned() -> bool:
            for url in urls:
                async with session.get(f"{url}/eth/v1/node/version"):
                    pass
            return len(await bans(gateway)) == 3

        await until(all_are_banned)
        for route, items in REGISTRATIONS.items():
            url = f"{gateway.url}/eth/v1/validator/{route}"

            async def is_accepted(url=url, items=items) -> bool:
                return await outcome(session, url, items) == ""

            await until(is_accepted, every=0.5)
    now = time.time()
    return {"at": now, "bans": await bans(gateway), "registrations": await registrations(gateway.state, now)}


async def bans(gateway: Gateway) -> list[str]:
    return sorted(ban["client"] for ban in (await gateway.api("GET", "/api/v1/bans"))["bans"])


async def registrations(state: Path, now: float) -> list[str]:
    store = RegistrationStore(state)
    try:
        return [each.item for topic in TOPICS for each in await store.read(Scope("main", topic, now, None))]
    finally:
        await store.close()


async def add_nodes(rig: CacheRig) -> None:
    """Two, so that one confirms the other's results. They are added together, because a missing node's entries are deleted."""
    for name in ("one", "two"):
        await rig.serve(name, ChainNode())
    await rig.agree()
