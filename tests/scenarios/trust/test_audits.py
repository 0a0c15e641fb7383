"""Audits of what clients really get from volunteers, with the shipped sampling rate."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest
from aiohttp.test_utils import RawTestServer

from nodegate.model import Seconds
from support import until
from support.dataplane.rpc_nodes import rpc
from support.gateway import STEADY, Gateway, declared, poll, quick_lab
from support.nodes.volunteer import CLIENT, Volunteer
from support.site import Client, Site, site

WITHOUT_CACHE = "[cache]\nenabled = false\n" + STEADY
KEPT_BLOCKS = 500


@asynccontextmanager
async def pool(kind: Any, *, is_own_pruned: bool = False) -> AsyncIterator[tuple[Site, Volunteer]]:
    """An own node, Ann's honest one, and two of Eve's. Beside a pruned own node, Bob has an honest one too."""
    lab = quick_lab(interval=Seconds(2))
    async with aiohttp.ClientSession() as session:
        own, honest, sibling, hidden = [
            await lab.add(kind=kind, name=name) for name in ("own", "ann-1", "eve-2", "hidden")
        ]
        liar = Volunteer("eve-1", kind, hidden.url, session)
        volunteers = [honest, liar, sibling]
        if is_own_pruned:
            await lab.fault("own", "pruned", milestones=KEPT_BLOCKS)
            volunteers.append(await lab.add(kind=kind, name="bob-1"))
        async with RawTestServer(liar.handle) as server:
            liar.url = f"http://127.0.0.1:{server.port}"
            toml = WITHOUT_CACHE
            for node in volunteers:
                toml += declared([node]) + 'ownership = "third-party"\n'
                toml += f'labels = {{ volunteer = "{node.id[:3]}", probation = "passed" }}\n'
            async with site(lab, nodes=[own], toml=toml, trusted=True) as started:
                await started.gateway.until_serving("own", *(node.id for node in volunteers))
                yield started, liar


async def audits(gateway: Gateway) -> dict[str, float]:
    found = re.findall(r'nodegate_audits_total\{outcome="(\w+)".* (\S+)', await gateway.metrics())
    return {outcome: float(count) for outcome, count in found}


async def call_until(outcome: str, started: Site, path: str, body: Any, encoding: str = "gzip") -> None:
    """Repeat a request as a client of the liar, until an audit has this outcome."""

    async def call(client: Client) -> bool:
        response = await client.request("POST" if body else "GET", path, json=body)
        assert response.status == 200
        assert "error" not in response.json
        return client.node == "eve-1"

    async def liars_client() -> Client | None:
        candidate = started.client(**CLIENT, **{"Accept-Encoding": encoding})
        return candidate if await call(candidate) else None

    async def has_outcome() -> bool:
        for _ in range(10):
            await call(client)
        return outcome in await audits(started.gateway)

    client = await until(liars_client, every=0)
    await poll(has_outcome, what=f"an audit ends as {outcome}")


async def until_suspended(gateway: Gateway) -> None:
    for name in ("eve-1", "eve-2"):
        await gateway.until_node(name, lambda row: row["suspended"] and not row["serving"], "is suspended")
    assert (await gateway.nodes())["ann-1"]["intent"] == "serve"


async def test_a_lie_in_a_large_batch_suspends_all_nodes_of_its_owner_until_the_operator_lifts_that() -> None:
    async with pool("evm") as (started, liar):
        gateway = started.gateway
        height = (await gateway.nodes())["own"]["height"]
        batch = [rpc("eth_getBlockByNumber", hex(height - 5 - n), True, call_id=n) for n in range(8)]
        await call_until("confirmed", started, "/", batch)
        assert "lie" not in await audits(gateway)

        liar.falsify = lambda text: re.sub(r'"value": ?"\w+"', " " * 20_000 + '"value":"0xbad"', text)
        await call_until("lie", started, "/", batch, encoding="identity")
        await until_suspended(gateway)

        async def has_alert() -> bool:
            return "its owner eve is suspended" in json.dumps(await gateway.api("GET", "/api/v1/alerts"))

        await poll(has_alert, what="the operator is alerted")
        await gateway.restart()
        await until_suspended(gateway)
        shown = " ".join((await gateway.cli("nodes", "show", "eve-2")).out.split())
        assert "owner eve (suspended)" in shown
        assert 'result.transactions.0.value is "0xbad" instead of' in shown

        assert (await gateway.cli("nodes", "serve", "eve-1")).code == 0
        await gateway.until_serving("eve-1")
        await gateway.until_node("eve-2", lambda row: not row["suspended"], "is merely drained")


@pytest.mark.parametrize(
    ("kind", "field"), [("rebased", "timestampMs"), ("hornet", "timestamp"), ("iri", "balances")]
)
async def test_a_compressed_lie_of_an_iota_node_is_caught(kind: str, field: str) -> None:
    async with pool(kind) as (started, liar):
        gateway = started.gateway
        height = (await gateway.nodes())["own"]["height"] - 5
        path, body = {
            "rebased": ("/", rpc("iota_getCheckpoint", str(height))),
            "hornet": (f"/api/core/v2/milestones/by-index/{height}", None),
            "iri": ("/", {"command": "getBalances", "addresses": ["A" * 81] * 500, "threshold": 100}),
        }[kind]
        await call_until("confirmed", started, path, body)
        liar.falsify = lambda text: re.sub(rf'("{field}":\D*)', r"\g<1>7", text)
        await call_until("lie", started, path, body)
        await until_suspended(gateway)
        evidence = (await gateway.api("GET", "/api/v1/nodes/eve-1"))["suspension"]
        assert evidence["difference"].startswith(f"result.{field}")
        assert evidence["witnesses"] == ["own"]


async def test_other_owners_prove_a_lie_about_a_checkpoint_that_the_own_node_has_pruned() -> None:
    async with pool("rebased", is_own_pruned=True) as (started, liar):
        gateway = started.gateway
        for name in ("own", "ann-1", "bob-1"):
            await gateway.until_node(name, lambda row: row["first_block"] is not None, "has a known history")
        old = rpc("iota_getCheckpoint", str((await gateway.nodes())["own"]["height"] - 2 * KEPT_BLOCKS))
        await call_until("confirmed", started, "/", old)
        liar.falsify = lambda text: re.sub(r'("timestampMs":\D*)', r"\g<1>7", text)
        await call_until("lie", started, "/", old)
        await until_suspended(gateway)
        evidence = (await gateway.api("GET", "/api/v1/nodes/eve-1"))["suspension"]
        assert sorted(evidence["witnesses"]) == ["ann-1", "bob-1"]
