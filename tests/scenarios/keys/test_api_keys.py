"""Stored API keys on whole gateways: how clients send them, what they allow, and how their calls are counted."""

from __future__ import annotations

import asyncio
import base64
import json
import tarfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from nodegate.model import Node as NodeRecord
from support import TEST_TIMEOUT, until
from support.clients.keys import add_key, calls_by_method, outcome, post
from support.dataplane.dataplane_support import Node, Request, http
from support.dataplane.rpc_nodes import ADDRESS, NONCE, responding, rpc
from support.gateway import QUICK, Gateway

pytestmark = pytest.mark.scenario

JWT = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJub2RlIn0.c2lnbmF0dXJlLW9mLXRoZS1ub2Rl"
POOLS = """
[pools.other]
kind = "evm"
paths = ["/other"]

[pools.open]
kind = "http"
paths = ["/open"]
"""


def chain(call: dict[str, Any]) -> dict[str, Any]:
    """A chain that stands at block 5000."""
    head = {"number": "0x1388", "hash": "0x" + "ab" * 32, "parentHash": "0x" + "aa" * 32, "timestamp": "0x1"}
    results = {
        "eth_syncing": False,
        "eth_blockNumber": "0x1388",
        "eth_getBlockByNumber": head,
        "eth_getLogs": [],
    }
    return {"result": results.get(call["method"], "0x1")}


def respond(request: Request) -> bytes:
    if b'"id"' not in request.body:  # not JSON-RPC, or a notification
        return http()
    return responding(chain)(request)


@asynccontextmanager
async def serving(policy: str = "", tables: str = "") -> AsyncIterator[tuple[Gateway, Node]]:
    """A gateway with one EVM node in the pool `main`. In `tables`, {url} is that node's."""
    node = await Node("one", respond).start()
    url = f"http://127.0.0.1:{node.port}"
    toml = QUICK + tables.replace("{url}", url)
    record = NodeRecord(id="one", url=url, kind="evm")
    try:
        async with Gateway([record], toml=toml, policy=f'kind = "evm"\n{policy}') as gateway:
            await gateway.until_serving("one")
            yield gateway, node
    finally:
        await node.stop()
        await asyncio.sleep(0)  # its connections end


def ways(secret: str) -> list[tuple[str, Mapping[str, str]]]:
    """Each way to send a key, as a target and headers."""
    logins = (
        base64.b64encode(login.encode()).decode() for login in (f":{secret}", f"{secret}:", f"me:{secret}")
    )
    return [
        *((target, {}) for target in (f"/{secret}", f"/{secret}/", f"/?apikey={secret}", f"/?key={secret}")),
        *(("/", {"Authorization": f"Basic {login}"}) for login in logins),
        ("/", {"Authorization": f"Bearer {secret}"}),
        ("/", {"X-Api-Key": secret}),
        (f"/{secret}?api_key={secret}", {"X-Api-Key": secret, "Authorization": f"bearer {secret}"}),
    ]


async def test_a_key_works_wherever_it_is_sent_and_reaches_no_node_log_or_bundle_even_if_mistyped() -> None:
    nodes = "".join(
        f'[[nodes]]\nid = "{pool}"\nkind = "{kind}"\npool = "{pool}"\nurl = "{{url}}/{pool}"\n'
        for pool, kind in (("other", "evm"), ("open", "http"))
    )
    async with (
        serving("[budget]\nban_after = 0\n", POOLS + nodes) as (gateway, node),
        aiohttp.ClientSession() as session,
    ):
        await gateway.until_serving("one", "other", "open")
        workers = gateway.haproxy_pids
        secret = (await gateway.cli("keys", "add", "acme")).out.strip()
        large = rpc("eth_estimateGas", {"to": ADDRESS, "data": "0x" + "00" * 20_000})
        for target, headers in ways(secret):
            for body in (NONCE, large, [NONCE, rpc("admin_peers", call_id=2)]):
                assert await outcome(session, gateway.url + target, body, headers) == "", (target, headers)
        assert await outcome(session, f"{gateway.url}/other/{secret}") == ""
        assert gateway.haproxy_pids == workers, "no reload"
        assert await calls_by_method(gateway) == {
            NONCE["method"]: 2 * len(ways("")) + 1,
            "eth_estimateGas": len(ways("")),
        }

        for typo in (
            secret[:-1],
            secret + "x",
            "m" + secret[1:],
            secret.replace("_", ""),
            secret.replace("ngk", "NGK"),
        ):
            for target, headers in ways(typo):
                assert await outcome(session, gateway.url + target, NONCE, headers) == "key-unknown", (
                    target,
                    headers,
                )
        assert await outcome(session, f"{gateway.url}/othr/{secret}") == "path-unknown"
        for target, headers in ways(secret):
            async with session.get(f"{gateway.url}/open{target}", headers=headers) as response:
                assert response.status == 403, "a pool without a policy cannot check it"

        await post(session, f"{gateway.url}/{secret}", NONCE, {"Authorization": f"Bearer {JWT}"})
        assert any(each.headers.get("authorization") == f"Bearer {JWT}" for each in node.requests)
        assert not any("basic" in each.headers.get("authorization", "").lower() for each in node.requests)

        log = gateway.state / "access.log"
        await until(lambda: r'"path":"\/othr\/***"' in log.read_text(), what="the masked path is logged")
        bundle = gateway.home / "bundle.tar.gz"
        assert (await gateway.cli("support", "--output", str(bundle), "--no-doctor")).code == 0
        with tarfile.open(bundle) as archive:
            texts = [file.read() for member in archive if (file := archive.extractfile(member))]
        texts += [path.read_bytes() for path in gateway.state.rglob("*") if path.is_file()]
        texts += [gateway.log.encode(), repr(node.requests).encode()]
        assert not any(secret[6:-2].encode() in text for text in texts)


async def test_restrictions_apply_at_once_and_also_to_cache_hits_and_websockets() -> None:
    async with (
        serving("[client]\nkey_required = true\n") as (gateway, node),
        aiohttp.ClientSession() as session,
    ):
        url = await add_key(gateway, "acme")
        other = await add_key(gateway, "other")
        cached = rpc("eth_chainId")

        async def is_hit() -> bool:
            return (await post(session, other, cached)).headers.get("x-cache") == "hit"

        await until(is_hit, what="the call is cached")
        assert (await post(session, url, cached)).headers.get("x-cache") == "hit", "keys share the cache"
        assert await outcome(session, gateway.url, cached) == "key-required"

        async def change(*options: str) -> None:
            said = await gateway.cli("keys", "set", "acme", *options)
            assert said.code == 0, said.err

        await change("--method", "eth_get*", "--origin", "https://*.acme.example")
        page = {"Origin": "https://app.acme.example"}
        assert await outcome(session, url, NONCE, page) == ""
        assert await outcome(session, url, cached, page) == "key-method"
        assert await outcome(session, url, NONCE) == "key-origin"
        assert await outcome(session, url, NONCE, {"Origin": "https://acme.example.org"}) == "key-origin"
        async with session.ws_connect(url, headers=page) as socket:
            await socket.send_json([NONCE, rpc("eth_chainId", call_id=2)])
            assert ["result" in each for each in await socket.receive_json()] == [True, False]

        await change("--method", "none", "--origin", "none", "--per-1m", "1")
        assert "budget-1m" in [await outcome(session, url) for _ in range(3)]
        assert await outcome(session, other) == ""
        await change("--per-1m", "none", "--expires", "2020-01-01")
        assert await outcome(session, url) == "key-expired"
        assert (await gateway.cli("keys", "show", "acme", "--json")).json["state"] == "expired"
        assert all(each.path == "/" for each in node.requests)


async def test_each_call_counts_once_on_every_path_and_survives_the_death_of_both_processes() -> None:
    async with serving() as (gateway, _), aiohttp.ClientSession() as session:
        url = await add_key(gateway, "acme")
        mixed = [rpc("net_version", call_id="v"), *({**NONCE, "id": number} for number in range(3))]
        large = [rpc("net_version", call_id="v"), *({**NONCE, "id": number} for number in range(150))]
        logs = rpc("eth_getLogs", {"address": ADDRESS})
        notification = {"jsonrpc": "2.0", "method": "web3_clientVersion", "params": []}
        for body in (
            mixed,
            large,
            [*mixed, rpc("admin_peers")],
            logs,
            notification,
            *[rpc("eth_chainId")] * 5,
        ):
            assert await outcome(session, url, body, {"X-Nodegate-Charged": "charged"}) == ""
        async with session.ws_connect(url, headers={"X-Nodegate-Charged": "charged"}) as socket:
            for body in (mixed, large, rpc("eth_newFilter", {"address": ADDRESS})):
                await socket.send_json(body)
                response = await socket.receive_json()
            await socket.send_json(rpc("eth_getFilterLogs", response["result"]))
            assert (await socket.receive_json())["result"] == []
        expected = {
            "net_version": 5,
            NONCE["method"]: 309,
            "eth_getLogs": 1,
            "web3_clientVersion": 1,
            "eth_chainId": 5,
            "eth_newFilter": 1,
            "eth_getFilterLogs": 1,
        }
        assert await calls_by_method(gateway) == expected

        await gateway.api("PATCH", "/api/v1/keys/acme", {"calls_per_day": sum(expected.values()) + 50})
        await gateway.kill()
        outcomes = await asyncio.gather(*(outcome(session, url) for _ in range(30)))
        gateway.kill_haproxy()
        await gateway.start()
        await gateway.until_serving("one")
        async with aiohttp.ClientSession() as fresh:
            assert await outcome(fresh, url, large[:21]) == "key-quota-day", (
                "a batch fits as a whole, or not at all"
            )
            outcomes += await asyncio.gather(*(outcome(fresh, url) for _ in range(30)))
        assert (outcomes.count(""), outcomes.count("key-quota-day")) == (50, 10)
        assert await calls_by_method(gateway) == expected | {NONCE["method"]: 359}
        assert "exhausted" in (await gateway.cli("keys", "list")).out
        rows = (await gateway.cli("keys", "usage", "--by", "key", "--csv")).out.splitlines()
        assert [row.split(",")[:2] for row in rows] == [["key", "calls"], ["acme", "373"]]


@pytest.mark.parametrize("relayed", [True, False], ids=["relayed", "to the node"])
async def test_revocation_expiry_and_rotation_close_only_the_websockets_of_that_key(relayed: bool) -> None:
    methods = "subscribe unsubscribe newFilter newBlockFilter newPendingTransactionFilter getFilterChanges getFilterLogs uninstallFilter"
    policy = "" if relayed else "".join(f"[methods.eth_{name}]\ndeny = true\n" for name in methods.split())
    async with serving(policy) as (gateway, node), aiohttp.ClientSession() as session:
        urls = {name: await add_key(gateway, name) for name in ("revoked", "expired", "rotated", "graced")}
        # The node echoes frames as they are, so only a silent socket stays open.
        sockets = {name: await session.ws_connect(url) for name, url in urls.items()}
        messages = {name: asyncio.create_task(socket.receive()) for name, socket in sockets.items()}
        graced = await gateway.api("POST", "/api/v1/keys/graced/rotate", {"grace_seconds": 3600})
        await gateway.api("POST", "/api/v1/keys/rotated/rotate")
        await gateway.api("DELETE", "/api/v1/keys/revoked")
        assert (await gateway.cli("keys", "set", "expired", "--expires", "3s")).code == 0
        async with asyncio.timeout(TEST_TIMEOUT):
            for name in ("revoked", "expired", "rotated"):
                assert (await messages[name]).type in {aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED}
        assert not messages["graced"].done()
        messages["graced"].cancel()
        await asyncio.wait(messages.values())
        for socket in sockets.values():
            await socket.close()
        urls["new"] = f"{gateway.url}/{graced['secret']}"
        assert {name: await outcome(session, url) for name, url in urls.items()} == {
            "revoked": "key-revoked",
            "expired": "key-expired",
            "rotated": "key-unknown",
            "graced": "",
            "new": "",
        }
        assert "ngk_" not in repr(node.requests)

        async def events() -> list[Any]:
            found = (await gateway.api("GET", "/api/v1/events"))["events"]
            changes = [each for each in found if each["subject"] == "key/revoked"]
            return changes if len(changes) == 2 else []

        changes = {each["data"]["action"]: each["data"] for each in await until(events, what="two events")}
        assert (changes["revoked"]["old"]["state"], changes["revoked"]["new"]["state"]) == (
            "active",
            "revoked",
        )
        assert "hash" not in json.dumps(changes)
