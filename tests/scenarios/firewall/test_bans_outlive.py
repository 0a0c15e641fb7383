"""Bans and counters: what a reload, a crash and a stop of HAProxy leave of them."""

from __future__ import annotations

import time
from typing import Any

import aiohttp
import pytest

from support import until
from support.dataplane.haproxies import VERSIONS, haproxy
from support.gateway import QUICK, Gateway, poll, quick_lab

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(900)]

POLICY = """
kind = "iri"
[budget]
ban_after = 3
ban_seconds = 3600
"""
HANDS_OVER_AFTER = 6.0
"""Seconds after which HAProxy 2.8 hands its counters to a successor."""


async def asked(gateway: Gateway, body: str) -> tuple[int, str | None]:
    """Status and rule of the response to a client's request."""
    headers = {"X-IOTA-API-Version": "1", "Content-Type": "application/json"}
    async with (
        aiohttp.ClientSession() as client,
        client.post(gateway.url, data=body, headers=headers) as response,
    ):
        return response.status, response.headers.get("X-Nodegate-Rule")


async def bans(gateway: Gateway) -> dict[str, tuple[bool, str]]:
    """By client: whether it was made by the policy, and until when."""
    rows: list[dict[str, Any]] = (await gateway.api("GET", "/api/v1/bans"))["bans"]
    return {row["client"]: (row["automatic"], row["until"]) for row in rows}


@pytest.mark.parametrize("name", VERSIONS)
async def test_bans_outlive_everything_and_counters_a_reload(name: str) -> None:
    program = haproxy(name)
    toml = f'[gateway]\nhaproxy = "{program}"\n' + QUICK.replace("interval = 0.25", "interval = 1.0")
    async with quick_lab() as lab:
        await lab.start(2)
        async with Gateway(lab.nodes[:1], toml=toml, policy=POLICY) as gateway:
            await gateway.until_serving("iri-1")
            began = time.monotonic()
            await gateway.api("POST", "/api/v1/bans", {"client": "192.0.2.9", "seconds": 7200})
            assert await asked(gateway, '{"command":"getNodeInfo"}') == (200, None)
            for _ in range(3):
                assert (await asked(gateway, '{"command":')) == (400, "json-syntax")
            banned = await bans(gateway)
            assert {client: automatic for client, (automatic, _) in banned.items()} == {
                "127.0.0.1": True,
                "192.0.2.9": False,
            }
            (before,) = (await gateway.api("GET", "/api/v1/clients"))["clients"]
            assert before["refusals_1m"] == 3

            await until(lambda: time.monotonic() > began + HANDS_OVER_AFTER)
            node = {"id": "late", "url": lab.nodes[1].url, "kind": "iri", "pool": "second"}
            await gateway.api("POST", "/api/v1/nodes", node)
            await gateway.until_serving("late")
            assert "reloading HAProxy" in gateway.log
            assert await bans(gateway) == banned

            async def handed_over() -> bool:
                rows = (await gateway.api("GET", "/api/v1/clients"))["clients"]
                return [(row["cost_1m"], row["refusals_1m"]) for row in rows] == [(before["cost_1m"], 3)]

            await poll(handed_over, what="the new HAProxy has the counters")

            gateway.kill_haproxy()
            await until(lambda: gateway.log.count("started HAProxy") == 2)
            assert await bans(gateway) == banned

            await gateway.down()
            await gateway.ended()
            await gateway.start()
            assert await bans(gateway) == banned
            assert await asked(gateway, '{"command":"getNodeInfo"}') == (429, "banned")
            assert (await gateway.cli("clients", "unban", "--all")).code == 0
            await gateway.restart()
            assert await bans(gateway) == {}
