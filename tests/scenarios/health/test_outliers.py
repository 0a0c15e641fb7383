"""Outlier ejection in a whole gateway."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from support import until
from support.dataplane.rpc_nodes import ADDRESS, NONCE, rpc
from support.gateway import (
    ROUND_ROBIN,
    STEADY,
    TRUSTING,
    Declared,
    Gateway,
    calm_lab,
    ids,
    poll,
)
from support.nodes.geth import Geth, needs_geth

pytestmark = pytest.mark.scenario

TIP = "eth_maxPriorityFeePerGas"


async def post(session: aiohttp.ClientSession, url: str, call: object) -> Any:
    async with session.post(url, json=call) as response:
        return await response.json()


async def test_a_broken_node_fails_no_call_is_ejected_with_its_error_and_returns_gradually() -> None:
    async with calm_lab() as lab, aiohttp.ClientSession() as session:
        nodes = await lab.start(3, "evm")
        broken = nodes[2].id
        async with Gateway(nodes, toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(*ids(nodes))
            await lab.fault(broken, "missing-data")

            async def is_ejected() -> bool:
                responses = await asyncio.gather(*(post(session, gateway.url, NONCE) for _ in range(10)))
                assert [each.get("result") for each in responses] == ["0x0"] * 10
                return bool((await gateway.nodes())[broken]["status"] == "down")

            await until(is_ejected, every=0.1)
            await gateway.until_out(
                broken, 'missing data: eth_getTransactionCount fails with "missing trie node'
            )

            # A fault is confirmed only after its retry, so the daemon may collect the two counts at different times.
            async def row_with_all_faults_confirmed() -> dict[str, Any] | None:
                (row,) = (await gateway.api("GET", f"/api/v1/nodes/{broken}"))["methods"]
                return row if row["faults"] == row["calls"] else None

            row = await until(row_with_all_faults_confirmed)
            assert (row["method"], row["error_rate"]) == (NONCE["method"], 1)
            assert row["causes"]["missing"] == row["calls"] > 0
            assert "100.0%" in (await gateway.cli("nodes", "show", broken)).out
            metrics = await gateway.metrics()
            assert f'nodegate_node_faults_total{{method="{NONCE["method"]}",node="{broken}"}}' in metrics

            gateway.config.write_text(gateway.config.read_text().replace("timeout = 5.0", "timeout = 6.0"))
            assert (await gateway.cli("reload")).code == 0
            detail = await gateway.api("GET", f"/api/v1/nodes/{broken}")
            assert (detail["status"], detail["serving"], len(detail["methods"])) == ("down", False, 1)

            await lab.heal(broken)
            await gateway.until_node(
                broken, lambda row: "10% of its weight" in str(row["reasons"]), "returns"
            )
            await gateway.until_serving(broken)
            servers = (await gateway.api("GET", f"/api/v1/nodes/{broken}"))["servers"]
            assert max(server["weight"] for server in servers) < 100


@dataclass
class StuckProxy:
    """Stands for a node that never responds to requests with the `word`, and passes the others on."""

    id: str
    kind: str
    url: str = ""
    word: str = ""


@asynccontextmanager
async def stuck_proxy(node: Declared, session: aiohttp.ClientSession) -> AsyncIterator[StuckProxy]:
    proxy = StuckProxy(node.id, node.kind)

    async def handle(request: web.Request) -> web.Response:
        body = await request.read()
        if proxy.word and proxy.word in request.path + body.decode():
            await asyncio.Event().wait()
        headers = {name: value for name, value in request.headers.items() if name.lower() != "host"}
        url = node.url.rstrip("/") + request.path_qs
        async with session.request(request.method, url, data=body or None, headers=headers) as response:
            return web.Response(
                status=response.status, body=await response.read(), content_type=response.content_type
            )

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    async with TestServer(app) as server:
        proxy.url = f"http://127.0.0.1:{server.port}"
        yield proxy


@pytest.mark.parametrize(
    ("kind", "method", "word", "path", "call"),
    [
        ("evm", TIP, TIP, "/", [NONCE, rpc(TIP, call_id=2)]),
        ("rebased", "iotax_getAllBalances", "iotax_getAllBalances", "/", rpc("iotax_getAllBalances", "0x1")),
        ("beacon", "block_parts", "/head/root", "/eth/v1/beacon/blocks/head/root", None),
        ("hornet", "outputs", "/outputs/", "/api/core/v2/outputs/0x" + "12" * 34, None),
        ("iri", "getBalances", "getBalances", "/", {"command": "getBalances", "addresses": ["A" * 81]}),
        ("bitcoin", "getrawtransaction", "getrawtransaction", "/", rpc("getrawtransaction", "12" * 32)),
        ("cometbft", "block_results", "block_results", "/", {**rpc("block_results"), "params": {}}),
    ],
)
async def test_a_node_that_passes_probes_but_hangs_on_one_read_is_out_until_it_recovers(
    kind: str, method: str, word: str, path: str, call: object
) -> None:
    methods = [method, NONCE["method"]] if kind == "evm" else [method]
    policy = TRUSTING.format(kind=kind) + "".join(f"[methods.{name}]\ntimeout = 2\n" for name in methods)
    async with calm_lab() as lab, aiohttp.ClientSession(headers={"X-IOTA-API-Version": "1"}) as session:
        *others, last = await lab.start(3, kind)
        async with (
            stuck_proxy(last, session) as stuck,
            Gateway([*others, stuck], toml=STEADY + "affinity = false\n", policy=policy) as gateway,
        ):

            async def status() -> int:
                async with session.request(
                    "POST" if call else "GET", gateway.url + path, json=call
                ) as response:
                    return response.status

            async def is_ejected() -> bool:
                await asyncio.gather(*(status() for _ in range(15)))
                return bool((await gateway.nodes())[stuck.id]["status"] == "down")

            await gateway.until_serving(*ids(others), stuck.id)
            stuck.word = word
            await until(is_ejected, within=60)
            reason = f"timeouts: {method} gets no response within 2 s"
            await gateway.until_out(stuck.id, reason)
            assert 504 not in await asyncio.gather(*(status() for _ in range(15)))

            async def is_reported() -> bool:
                return reason in str(await gateway.api("GET", "/api/v1/events"))

            await poll(is_reported)
            stuck.word = ""
            await gateway.until_serving(stuck.id)


async def test_a_providers_exhausted_plan_fails_over_and_quorum_failures_are_events() -> None:
    policy = TRUSTING.format(kind="evm") + "[methods.eth_getBalance]\nquorum = 2\n"
    async with calm_lab() as lab, aiohttp.ClientSession() as session:
        own, paid = await lab.start(2, "evm")
        toml = f'{ROUND_ROBIN}[[nodes]]\nid = "paid"\nkind = "evm"\nurl = "{paid.url}"\nprovider = {{ max_batch = 100 }}\n'
        async with Gateway([own], toml=toml, policy=policy) as gateway:
            await gateway.until_serving(own.id, "paid")
            balance = rpc("eth_getBalance", ADDRESS, "latest")
            assert "result" in await post(session, gateway.url, balance)
            await lab.fault(paid.id, "plan-exhausted")

            async def is_ejected() -> bool:
                assert "result" in await post(session, gateway.url, NONCE)
                return bool((await gateway.nodes())["paid"]["status"] == "down")

            await until(is_ejected)
            await gateway.until_out(
                "paid", "access refused: eth_getTransactionCount fails with status 402", 60
            )
            assert "no quorum" in (await post(session, gateway.url, balance))["error"]["message"]

            async def has_event() -> bool:
                return (
                    f"only 1 returned a result: {own.id}"
                    in (await gateway.cli("events", "--kind", "quorum-failed")).out
                )

            await until(has_event, every=0.5)


@pytest.mark.system
@needs_geth
async def test_geths_compressed_errors_are_classified() -> None:
    async with Geth("geth") as geth, aiohttp.ClientSession() as session, Gateway([geth]) as gateway:
        (sender, *_) = (await post(session, geth.url, rpc("eth_accounts")))["result"]
        await post(
            session, geth.url, rpc("eth_sendTransaction", {"from": sender, "to": ADDRESS})
        )  # the first block
        await gateway.until_serving(geth.id)
        for call in (
            rpc("eth_getBalance", ADDRESS, {"blockHash": "0x" + "ab" * 32}),
            rpc("eth_call", {"data": "0x60006000fd"}, "latest"),
            NONCE,
        ):
            await post(session, gateway.url, call)

        async def causes() -> dict[str, Any] | None:
            rows = (await gateway.api("GET", f"/api/v1/nodes/{geth.id}"))["methods"]
            return {row["method"]: row["causes"] for row in rows} if len(rows) == 3 else None

        assert await until(causes) == {
            "eth_getBalance": {"missing": 1},
            "eth_call": {"client": 1},
            NONCE["method"]: {},
        }
