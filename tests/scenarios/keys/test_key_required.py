"""`gateway.key_required` on whole gateways, and the notes on pools that need no key while others do."""

from __future__ import annotations

import asyncio
import json

import aiohttp
import pytest
from playwright.async_api import expect

from support import TEST_TIMEOUT, until
from support.clients.browser import chromium, is_live, needs_chromium, tab
from support.clients.keys import add_key, outcome, post
from support.dataplane.rpc_nodes import NONCE, rpc
from support.gateway import QUICK, Gateway, declared, quick_lab

pytestmark = pytest.mark.scenario

REQUIRED = '[gateway]\nkey_required = true\nkeyless_pools = ["public", "public-raw"]\n'
POOLS = """
[pools.own]
policy = "own.toml"
[pools.raw]
policy = "off"
[pools.public]
[pools.public-raw]
policy = "off"
"""
OWN_POLICY = 'kind = "evm"\n[client]\nkey_required = false\n[methods.eth_getProof]\ndeny = true\n'
CACHED = rpc("eth_chainId")
BODIES = (
    NONCE,
    CACHED,
    [NONCE, rpc("admin_peers", call_id=2)],
    rpc("eth_sendRawTransaction", "0x" + "00" * 10_000),
)


async def test_one_setting_closes_every_pool_but_its_exceptions_and_follows_a_reload() -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(6, "evm")
        *first, late = nodes
        pools = ("main", "own", "raw", "public", "public-raw")
        toml = (
            QUICK + POOLS + "".join(declared([node], pool) for node, pool in zip(first, pools, strict=True))
        )
        gateway = Gateway(toml=toml)
        (gateway.home / "own.toml").write_text(OWN_POLICY)
        async with gateway:
            await gateway.until_serving(*(node.id for node in first))
            secret = (await add_key(gateway, "acme")).rpartition("/")[2]
            keyed = {"X-Api-Key": secret}

            async def outcomes(path: str, headers: dict[str, str] | None = None) -> set[str]:
                return {await outcome(session, gateway.url + path, body, headers) for body in BODIES}

            async def apply_policy(client: str) -> None:
                await gateway.api(
                    "PUT", "/api/v1/policies/evm", {"toml": f'kind = "evm"\n[client]\n{client}'}
                )

            assert (await gateway.status())["notes"] == []
            await apply_policy("key_required = true")
            (note,) = (await gateway.status())["notes"]
            assert "without one: own, public-raw, raw; set gateway.key_required" in note
            assert f"note: {note}" in " ".join((await gateway.cli("reload")).err.split())
            await apply_policy("")

            assert await outcomes("/") == {""}
            async with session.ws_connect(gateway.url) as websocket:
                gateway.config.write_text(REQUIRED + toml)
                (note,) = (await gateway.api("POST", "/api/v1/reload"))["notes"]
                assert "no policy to check the required API key: raw;" in note
                assert (
                    await asyncio.wait_for(websocket.receive(), TEST_TIMEOUT)
                ).type is aiohttp.WSMsgType.CLOSE

            await until(lambda: _is_refused(session, f"{gateway.url}/raw"))
            await apply_policy("key_required = false")
            await gateway.api(
                "POST", "/api/v1/nodes", {"url": late.url, "kind": "evm", "pool": "late", "id": "late"}
            )
            await gateway.until_serving("late")
            await until(lambda: _is_refused(session, f"{gateway.url}/late"))
            for path in ("/", "/own", "/late"):
                assert await outcomes(path, keyed) == {""}
                assert await outcomes(path) == {"key-required"}
                async with session.post(gateway.url + path, json=NONCE, chunked=True) as response:
                    assert response.status == 401
                with pytest.raises(aiohttp.WSServerHandshakeError, match="401"):
                    await session.ws_connect(gateway.url + path)
            assert await outcomes("/raw") == await outcomes("/raw", keyed) == {"key-required"}
            assert await outcomes("/public") == {""}
            assert await outcome(session, f"{gateway.url}/public-raw") == ""
            for path, headers in (("/public", {}), ("/", keyed)):
                async with session.ws_connect(gateway.url + path, headers=headers) as websocket:
                    await websocket.send_json(NONCE)
                    assert "result" in await websocket.receive_json()

            for path in ("/own", "/raw"):
                await _check_why(gateway, await post(session, gateway.url + path, NONCE))
            await _check_dry_runs(gateway, secret)


async def _is_refused(session: aiohttp.ClientSession, url: str) -> bool:
    """After HAProxy has reloaded, an open connection serves one more request under the old configuration."""
    return await outcome(session, url) == "key-required"


async def _check_why(gateway: Gateway, response: aiohttp.ClientResponse) -> None:
    request_id = response.headers["X-Request-Id"]
    await until(lambda: request_id in (gateway.state / "access.log").read_text())
    explanation = await gateway.api("GET", f"/api/v1/requests/{request_id}")
    assert explanation["outcome"] == "refused by the rule key-required with status 401"
    assert explanation["advice"][0].startswith("gateway.key_required in nodegate.toml")


async def _check_dry_runs(gateway: Gateway, secret: str) -> None:
    async def rule_of(*options: str) -> str | None:
        command = ("policy", "try", "--kind", "evm", "--body", json.dumps(NONCE), "--json", *options)
        rule: str | None = (await gateway.cli(*command)).json.get("rule")
        return rule

    assert await rule_of() == "key-required"
    assert await rule_of("--pool", "public") is None
    assert await rule_of("--pool", "own", "--path", f"/{secret}") is None


@pytest.mark.parametrize("policy", ["", 'policy = "off"\n'])
async def test_a_websocket_that_was_opened_without_a_key_is_closed_by_the_reload(policy: str) -> None:
    async with quick_lab() as lab, aiohttp.ClientSession() as session:
        (node,) = await lab.start(1, "evm")
        async with Gateway([node], toml=QUICK + policy) as gateway:
            await gateway.until_serving(node.id)
            async with session.ws_connect(gateway.url) as websocket:
                gateway.config.write_text("[gateway]\nkey_required = true\n" + gateway.config.read_text())
                await gateway.api("POST", "/api/v1/reload")
                await until(lambda: _is_refused(session, gateway.url))
                await asyncio.wait_for(websocket.receive(), TEST_TIMEOUT)
                assert websocket.closed


async def test_a_pool_of_another_kind_with_an_invalid_policy_is_closed_to_grpc_too() -> None:
    path = "/iota.grpc.v1.ledger_service.LedgerService/GetHealth"
    headers = {"Content-Type": "application/grpc-web"}
    async with quick_lab() as lab:
        (node,) = await lab.start(1, "rebased-grpc")
        toml = f"{QUICK}[gateway]\nkey_required = true\n"
        async with (
            Gateway([node], toml=toml, policy="not TOML") as gateway,
            aiohttp.ClientSession(headers=headers) as session,
        ):
            await gateway.until_serving(node.id)
            assert (await gateway.api("GET", "/api/v1/policies"))["faults"]
            for url in (gateway.url, await add_key(gateway, "acme")):
                async with session.post(url + path, data=bytes(5)) as response:
                    assert (response.status, response.headers["X-Nodegate-Rule"]) == (503, "pool-closed")


@needs_chromium
async def test_the_dashboard_names_the_pools_that_need_no_key_while_others_do() -> None:
    toml = '[pools.main]\nkind = "evm"\n[pools.base]\nkind = "evm"\n'
    async with (
        Gateway(toml=toml, policy='kind = "evm"\n[client]\nkey_required = true\n') as gateway,
        chromium() as browser,
        tab(browser) as window,
    ):
        page = window.page
        await page.goto(f"http://{gateway.admin}/ui/")
        await page.get_by_label("Password or admin token").fill((gateway.state / "token").read_text().strip())
        await page.get_by_role("button", name="Log in").click()
        await is_live(page)
        await expect(page.get_by_role("list", name="Notes")).to_contain_text("without one: base;")
        assert await window.axe() == []
