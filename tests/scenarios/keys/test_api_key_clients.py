"""Real clients that have nothing but a URL with an API key, and an operator who manages keys in a browser."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest
from playwright.async_api import expect

from support import TEST_TIMEOUT
from support.clients.browser import chromium, is_live, needs_chromium, tab
from support.clients.keys import add_key, calls_by_method, outcome
from support.clients.programs import needs_npm, output_of
from support.dataplane.rpc_nodes import NONCE, rpc
from support.gateway import STEADY, Gateway, quick_lab
from support.nodes.anvil import CHAIN_ID, Anvil, SharedChain, cast, mine_empty_blocks, needs_anvil

pytestmark = pytest.mark.scenario

REQUIRED = 'kind = "{}"\n[client]\nkey_required = true\n'
LEDGER = "/iota.grpc.v1.ledger_service.LedgerService"

SOCKET = """url => new Promise((resolve, reject) => {
    const socket = new WebSocket(url);
    socket.onopen = () => socket.send(JSON.stringify({jsonrpc: "2.0", id: 1, method: "eth_chainId", params: []}));
    socket.onmessage = message => resolve(Number(JSON.parse(message.data).result));
    socket.onerror = reject;
    window.closing = new Promise(closed => socket.onclose = () => closed("closed"));
})"""


@needs_anvil
@needs_npm("viem")
async def test_ethers_viem_web3_and_cast_need_only_a_url() -> None:
    web3 = pytest.importorskip("web3")
    async with (
        Anvil("one") as node,
        Gateway([node], toml=STEADY, policy=REQUIRED.format("evm")) as gateway,
    ):
        await gateway.until_serving("one")
        in_path = await add_key(gateway, "acme")
        secret = in_path.rpartition("/")[2]
        for url in (in_path, f"{gateway.url}/?apikey={secret}", f"http://acme:{secret}@{gateway.listen}"):
            ws = url.replace("http", "ws")
            if "@" not in url:  # viem leaves a WebSocket's credentials to the platform
                assert await output_of("keyed.mjs", url) == [CHAIN_ID] * 4
            for each in (url, ws):
                assert int(await cast("rpc", "eth_chainId", "--rpc-url", each), 16) == CHAIN_ID
            client = web3.Web3(web3.HTTPProvider(url))
            assert await asyncio.to_thread(getattr, client.eth, "chain_id") == CHAIN_ID
            async with web3.AsyncWeb3(web3.WebSocketProvider(ws)) as socket:
                assert await socket.eth.chain_id == CHAIN_ID


@needs_anvil
async def test_calls_that_the_gateway_repeats_splits_or_serves_from_disk_count_once() -> None:
    policy = 'kind = "evm"\n[methods.eth_getLogs.range]\nsplit = 10\n'
    async with SharedChain("a", "b") as chain, aiohttp.ClientSession() as session:
        for peer in chain.peers:
            await mine_empty_blocks(peer, 200)
        async with Gateway(chain.peers, policy=policy) as gateway:
            await gateway.until_serving("a", "b")
            plain = await add_key(gateway, "plain")
            quorum = await add_key(gateway, "quorum", quorum=2)
            block = rpc("eth_getBlockByNumber", "0x5", False)
            logs = rpc("eth_getLogs", {"fromBlock": "0x1", "toBlock": "0xc0"})
            batch = [block, *({**NONCE, "id": number} for number in range(2, 402))]
            for url in (plain, plain, plain, quorum):
                for body in (block, logs, NONCE, batch, rpc("eth_sendRawTransaction", "0x" + "00" * 30_000)):
                    assert await outcome(session, url, body) == ""
            assert await calls_by_method(gateway) == {
                "eth_getBlockByNumber": 8,
                "eth_getLogs": 4,
                NONCE["method"]: 4 * 401,
                "eth_sendRawTransaction": 4,
            }


async def test_a_grpc_call_counts_once_and_revocation_ends_a_stream() -> None:
    grpc = pytest.importorskip("grpc")
    async with quick_lab() as lab:
        nodes = await lab.start(1, "rebased-grpc")
        async with (
            Gateway(nodes, policy=REQUIRED.format("rebased-grpc")) as gateway,
            grpc.aio.insecure_channel(gateway.listen) as channel,
            aiohttp.ClientSession(headers={"content-type": "application/grpc-web"}) as session,
        ):
            await gateway.until_serving(nodes[0].id)
            url = await add_key(gateway, "acme")
            secret = url.rpartition("/")[2]
            health = channel.unary_unary(f"{LEDGER}/GetHealth")
            bearer = [("authorization", f"Bearer {secret}")]
            for metadata in (bearer, [("x-api-key", secret)]):
                assert await health(b"", metadata=metadata, timeout=TEST_TIMEOUT)
            async with session.post(f"{url}{LEDGER}/GetHealth", data=bytes(5)) as response:
                assert b"grpc-status: 0" in await response.read()
            stream = channel.unary_stream(f"{LEDGER}/StreamCheckpoints")(
                b"", metadata=bearer, timeout=TEST_TIMEOUT
            )
            assert await stream.read()
            assert sorted((await calls_by_method(gateway)).values()) == [1, 3]
            await gateway.api("DELETE", "/api/v1/keys/acme")
            with suppress(grpc.aio.AioRpcError):
                while await stream.read():
                    pass
            assert await stream.code() not in {grpc.StatusCode.OK, grpc.StatusCode.DEADLINE_EXCEEDED}
            assert await health(b"", metadata=bearer).code() is grpc.StatusCode.UNAUTHENTICATED


@needs_anvil
@needs_chromium
async def test_an_operator_adds_and_revokes_a_key_in_the_dashboard_that_a_browser_uses() -> None:
    async with (
        Anvil("one") as node,
        Gateway([node], toml=STEADY, policy=REQUIRED.format("evm")) as gateway,
        chromium() as browser,
        tab(browser) as window,
        aiohttp.ClientSession() as session,
    ):
        await gateway.until_serving("one")
        page = window.page
        dialog = window.page.get_by_role("dialog")
        await page.goto(f"http://{gateway.admin}/ui/keys")
        await page.get_by_label("Password or admin token").fill((gateway.state / "token").read_text().strip())
        await page.get_by_role("button", name="Log in").click()
        await is_live(page)
        await page.get_by_role("button", name="Add a key").click()
        await dialog.get_by_label("Name", exact=True).fill("<b>acme")
        await expect(dialog.get_by_role("status")).to_contain_text("Name: must be a letter")
        for label, text in (("Name", "acme"), ("Note", "<b>Acme</b>"), ("Calls per day", "1000")):
            await dialog.get_by_label(label, exact=True).fill(text)
        await expect(dialog.get_by_role("status")).to_contain_text("no restriction")
        await dialog.get_by_role("checkbox", name="Trusted nodes only").click()
        await window.screenshot("key-dialog")
        await dialog.get_by_role("button", name="Add", exact=True).click()
        url = f"{gateway.url}/{await page.get_by_label('Secret', exact=True).input_value()}"
        await page.get_by_role("button", name="Done").click()
        assert "trusted only" in (await gateway.cli("keys", "show", "acme")).out

        client = await window.context.new_page()
        assert await client.evaluate(SOCKET, url.replace("http", "ws")) == CHAIN_ID
        assert await outcome(session, url) == ""
        await page.reload()
        await is_live(page)
        table = page.get_by_role("table", name="API keys")
        await expect(table).to_contain_text("2 of 1,000")
        await expect(table).to_contain_text("<b>Acme</b>")
        await expect(page.get_by_role("img", name="Calls per day").locator("svg")).to_be_visible()
        await window.screenshot("keys")
        async with page.expect_download() as download:
            await page.get_by_role("button", name="Download CSV").click()
        assert ",acme,eth_chainId,1," in await asyncio.to_thread(
            Path(await (await download.value).path()).read_text
        )

        await table.get_by_role("button", name="Change acme").click()
        await dialog.get_by_role("button", name="Revoke").click()
        await page.get_by_role("dialog", name="Revoke acme").get_by_role("button", name="Revoke").click()
        assert await client.evaluate("window.closing") == "closed"
        await expect(table).to_contain_text("revoked")
        assert await window.axe() == []
        assert window.faults == []
