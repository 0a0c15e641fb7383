"""With a valid API key, the key is the client: customers at one address, and the users of one key, do not harm each other."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest
import pytest_asyncio

from nodegate.model import Node as NodeRecord
from nodegate.policy.values import key_hash
from support import TEST_TIMEOUT, until
from support.clients.keys import add_key, outcome, post
from support.dataplane.dataplane_support import Node
from support.dataplane.rpc_nodes import NONCE, responding, rpc
from support.gateway import QUICK, Gateway

pytestmark = [pytest.mark.scenario, pytest.mark.asyncio(loop_scope="module")]

BAN_AFTER = 10
SHORT_SECRET = "hunter2"
POLICY = f"""kind = "evm"
client = {{ trusted_proxies = ["127.0.0.0/8"], max_subscriptions = 2 }}
budget = {{ ban_after = {BAN_AFTER}, ban_seconds = 3600 }}
keys.short.hash = "{key_hash(SHORT_SECRET.encode())}"
methods.{NONCE["method"]}.cost = 10
"""
OTHER_POOL = """
[pools.other]
kind = "evm"
paths = ["/other"]
policy = "other.toml"

[[nodes]]
id = "two"
kind = "evm"
pool = "other"
url = "{url}/two"
"""
PAGE = "https://app.example"
NEW_FILTER = rpc("eth_newBlockFilter")
BROKEN = "not an object"


def chain(call: dict[str, Any]) -> dict[str, Any]:
    head = {"number": "0x1", "hash": "0x" + "ab" * 32, "parentHash": "0x" + "aa" * 32, "timestamp": "0x1"}
    results = {"eth_syncing": False, "eth_getBlockByNumber": head, "eth_getLogs": []}
    return {"result": results.get(call["method"], "0x1")}


class Rig:
    """One gateway for all tests, which use their own keys and addresses."""

    def __init__(self, gateway: Gateway, session: aiohttp.ClientSession) -> None:
        self.gateway = gateway
        self.session = session

    async def send(self, url: str, address: str, body: object = NONCE, **headers: str) -> str:
        """The rule that refuses the request, or nothing."""
        return await outcome(self.session, url, body, {**at(address), **headers})

    async def is_ready(self) -> bool:
        urls = (self.gateway.url, f"{self.gateway.url}/other")
        headers = {"X-Api-Key": SHORT_SECRET}
        return not any([await self.send(url, "198.51.100.1", **headers) for url in urls])

    async def repeat(self, count: int, url: str, address: str, body: object = NONCE) -> Counter[str]:
        return Counter([await self.send(url, address, body) for _ in range(count)])

    async def opens_filter(self, url: str, address: str) -> bool:
        return "result" in await (await post(self.session, url, NEW_FILTER, at(address))).json()

    async def bans(self) -> set[str]:
        return {ban["client"] for ban in (await self.gateway.api("GET", "/api/v1/bans"))["bans"]}


def at(address: str) -> dict[str, str]:
    return {"X-Forwarded-For": address, "Origin": PAGE}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def rig() -> AsyncIterator[Rig]:
    node = await Node("one", responding(chain)).start()
    url = f"http://127.0.0.1:{node.port}"
    toml = QUICK + OTHER_POOL.format(url=url)
    gateway = Gateway([NodeRecord(id="one", url=url, kind="evm")], toml=toml, start=False)
    (gateway.home / "other.toml").write_text(POLICY)
    try:
        async with gateway, aiohttp.ClientSession() as session:
            await gateway.start()
            applied = await gateway.cli("policy", "apply", str(gateway.home / "other.toml"))
            assert applied.code == 0, applied.err
            await gateway.until_serving("one", "two")
            await gateway.api("POST", "/api/v1/plans", {"name": "paid"})
            rig = Rig(gateway, session)
            await until(rig.is_ready, what="both pools serve under their policies")
            yield rig
    finally:
        await node.stop()
        await asyncio.sleep(0)  # its connections end


async def test_of_fifty_keys_at_one_address_only_the_one_that_floods_is_refused(rig: Rig) -> None:
    office = "192.0.2.1"
    flooder = await add_key(rig.gateway, "flooder", plan="paid", per_1m=20)
    others = [await add_key(rig.gateway, f"customer{number}") for number in range(49)]
    flood, *during = await asyncio.gather(
        rig.repeat(200, flooder, office), *(rig.repeat(2, url, office) for url in others)
    )
    after = [await rig.repeat(1, url, office) for url in (*others, rig.gateway.url)]
    assert sum([*during, *after], Counter()) == {"": 3 * 49 + 1}
    assert flood.keys() == {"", "budget-1m", "banned"}

    elsewhere = await post(rig.session, flooder, NONCE, at("192.0.2.2"))
    assert elsewhere.headers["X-Nodegate-Rule"] == "banned"
    assert 60 < int(elsewhere.headers["Retry-After"]) <= 3600
    assert await rig.bans() & {"key:flooder", office} == {"key:flooder"}

    assert (await rig.gateway.cli("clients", "unban", "key:flooder")).code == 0
    await rig.gateway.api("PATCH", "/api/v1/keys/flooder", {"per_1m": 1000})
    assert await rig.send(flooder, office, BROKEN) == "json-shape"
    assert await rig.send(flooder, office) == "", "its strikes are forgotten"


async def test_only_an_operators_ban_of_an_address_applies_to_valid_keys(rig: Rig) -> None:
    office = "192.0.2.3"
    url = await add_key(rig.gateway, "neighbour")
    revoked = await add_key(rig.gateway, "revoked")
    await rig.gateway.api("DELETE", "/api/v1/keys/revoked")
    async with rig.session.ws_connect(url, headers=at(office)) as socket:
        assert "banned" in await rig.repeat(3 * BAN_AFTER, rig.gateway.url, office, BROKEN)
        assert [await rig.send(each, office) for each in (url, revoked)] == ["", "banned"]
        await socket.send_json(NONCE)
        assert "result" in await socket.receive_json()

        await rig.gateway.api("POST", "/api/v1/bans", {"client": office})
        assert await rig.send(url, office) == "banned"
        assert (await socket.receive(TEST_TIMEOUT)).extra == "this client is banned"
    assert await rig.send(url, "192.0.2.4") == ""


async def test_an_address_that_guesses_cannot_find_a_short_key(rig: Rig) -> None:
    async def attempt(secret: str, address: str) -> str:
        return await rig.send(rig.gateway.url, address, **{"X-Api-Key": secret})

    wrong = [await attempt(f"hunter{number}0", "192.0.2.5") for number in range(4 * BAN_AFTER)]
    assert await attempt(SHORT_SECRET, "192.0.2.5") == wrong[-1] == "banned"
    assert await attempt(SHORT_SECRET, "192.0.2.6") == ""


async def test_a_keys_rate_limit_applies_to_all_pools_together(rig: Rig) -> None:
    url = await add_key(rig.gateway, "two-pools", per_1m=21)
    other = url.replace("/ngk_", "/other/ngk_")
    assert [await rig.send(each, "192.0.2.7") for each in (url, other, url, other)] == [
        "",
        "",
        "budget-1m",
        "budget-1m",
    ]
    rows = (await rig.gateway.api("GET", "/api/v1/clients?top=1000"))["clients"]
    assert [(row["kind"], row["requests"]) for row in rows if row["key"] == "two-pools"] == [("evm", 4)]


async def test_a_request_that_exceeds_the_whole_limit_is_free_and_invites_no_retry(rig: Rig) -> None:
    url = await add_key(rig.gateway, "small", per_1m=15)
    for _ in range(3):
        response = await post(rig.session, url, [NONCE, {**NONCE, "id": 2}], at("192.0.2.8"))
        assert (response.status, response.headers.get("Retry-After")) == (200, None)
        errors = [each["error"]["message"] for each in await response.json()]
        assert ["20 units, but the rate limit is 15" in each for each in errors] == [True, True]
    assert await rig.send(url, "192.0.2.8") == ""


async def test_filters_count_for_each_address_of_a_key_unless_it_is_one_customers(rig: Rig) -> None:
    first = await add_key(rig.gateway, "first", plan="paid")
    second = await add_key(rig.gateway, "second")
    public = await add_key(rig.gateway, "page", plan="paid", origins=[PAGE])
    await until(lambda: rig.opens_filter(rig.gateway.url, "192.0.2.9"), what="the relay follows the chain")
    addresses = ("192.0.2.10", "192.0.2.10", "192.0.2.10", "192.0.2.11")
    for url, expected in ((first, False), (second, True), (public, True)):
        assert [await rig.opens_filter(url, each) for each in addresses] == [True, True, False, expected]
    rows = (await rig.gateway.api("GET", "/api/v1/clients?top=1000&by=open"))["clients"]
    filters = {row["key"]: row["open"]["filters"] for row in rows if row["key"] and row["open"]["filters"]}
    assert filters == {"first": 2, "second": 3, "page": 3}


async def test_one_user_of_a_key_without_a_plan_is_banned_alone(rig: Rig) -> None:
    url = await add_key(rig.gateway, "app")
    assert "banned" in await rig.repeat(3 * BAN_AFTER, url, "192.0.2.14", BROKEN)
    assert await rig.send(url, "192.0.2.14") == "banned"
    assert await rig.send(url, "192.0.2.15") == ""
    assert await rig.send(rig.gateway.url, "192.0.2.14") == ""
    assert (await rig.gateway.api("DELETE", "/api/v1/bans/key:app"))["lifted"] == ["key:app/192.0.2.14"]
    assert await rig.send(url, "192.0.2.14") == ""


async def test_one_user_of_a_public_key_is_limited_and_banned_alone(rig: Rig) -> None:
    url = await add_key(rig.gateway, "dapp", address_per_1m=21)
    assert (await rig.repeat(4 * BAN_AFTER, url, "2001:db8::1")).keys() == {"", "address-1m", "banned"}
    assert await rig.send(url, "2001:db8::2") == "banned", "the same /64"
    assert await rig.repeat(3, url, "2001:db8:1::1") == {"": 2, "address-1m": 1}
    assert await rig.send(rig.gateway.url, "2001:db8::1") == ""
    await rig.gateway.api("DELETE", "/api/v1/bans/key:dapp/2001:db8::1")
    assert "key:dapp/2001:db8::" not in await rig.bans()


async def test_by_default_one_of_several_users_gets_half_of_a_public_keys_limit(rig: Rig) -> None:
    alone = await add_key(rig.gateway, "alone", origins=[PAGE], per_1m=42)
    assert await rig.repeat(5, alone, "192.0.2.12") == {"": 4, "budget-1m": 1}
    shared = await add_key(rig.gateway, "shared", origins=[PAGE], per_1m=42)
    assert await rig.send(shared, "192.0.2.13") == ""
    assert await rig.repeat(3, shared, "192.0.2.12") == {"": 2, "address-1m": 1}
    assert await rig.send(shared, "192.0.2.13") == ""
