"""Whole gateways with their registry in a real Kubernetes API server."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from support import free_port, until
from support.clients.keys import add_key
from support.cluster.kubernetes import ApiServer
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = [pytest.mark.scenario, pytest.mark.system]

POLICY = 'kind = "iri"\n[client]\ntrusted = ["127.0.0.0/8"]\n[methods.getTips]\ncost = {cost}\n'


@pytest.fixture(scope="module")
def server() -> Iterator[ApiServer]:
    with ApiServer() as server:
        yield server


def settings(name: str, exchange: str) -> str:
    """All of nodegate.toml but `[registry]`."""
    cluster = f'name = "{name}"\naddress = "127.0.0.1"\nexchange = "{exchange}"\nsecret_file = "secret"\n'
    return f'{QUICK}kind = "iri"\n\n[cluster]\n{cluster}'


@asynccontextmanager
async def gateways(exchanges: dict[str, str], registry: str) -> AsyncIterator[list[Gateway]]:
    async with AsyncExitStack() as stack:
        found = []
        for name, exchange in exchanges.items():
            gateway = Gateway(toml=settings(name, exchange) + registry, start=False)
            (gateway.home / "secret").write_text("shared by all\n")
            found.append(await stack.enter_async_context(gateway))
        await asyncio.gather(*(gateway.start() for gateway in found))
        yield found


async def state(gateway: Gateway) -> dict[str, Any]:
    (policy,) = (await gateway.api("GET", "/api/v1/policies"))["policies"]
    return {
        "nodes": {name: row["intent"] for name, row in (await gateway.nodes()).items()},
        "policy": policy["version"],
        "bans": {ban["client"] for ban in (await gateway.api("GET", "/api/v1/clients"))["bans"]},
        "gateways": {
            row["name"] for row in (await gateway.api("GET", "/api/v1/gateways"))["gateways"] if row["alive"]
        },
    }


async def until_state(expected: dict[str, Any], *all_gateways: Gateway) -> None:
    async def reached() -> bool:
        return all([await state(gateway) == expected for gateway in all_gateways])

    await until(reached, what=f"all gateways have {expected}", every=0.1)


async def apply_policy(gateway: Gateway, cost: int) -> str:
    applied = await gateway.api("PUT", "/api/v1/policies/iri", {"toml": POLICY.format(cost=cost)})
    return str(applied["version"])


async def ban(gateway: Gateway, client: str) -> None:
    await gateway.api("POST", "/api/v1/bans", {"client": client, "seconds": 3600})


async def test_changes_are_shared_and_refused_while_the_api_server_is_down(server: ApiServer) -> None:
    exchanges = {name: f"127.0.0.1:{free_port()}" for name in "ab"}
    async with quick_lab() as lab, gateways(exchanges, server.cluster().toml) as (a, b):
        for name, node in zip(("n1", "n2"), await lab.start(2), strict=True):
            await a.api("POST", "/api/v1/nodes", {"id": name, "url": node.url, "kind": "iri"})
        await b.until_serving("n1", "n2")
        await b.intend("n2", "drain")
        await ban(b, "192.0.2.9")
        await add_key(a, "acme")
        expected = {
            "nodes": {"n1": "serve", "n2": "drain"},
            "policy": await apply_policy(a, 7),
            "bans": {"192.0.2.9"},
            "gateways": {"a", "b"},
        }
        await until_state(expected, a, b)

        async def has_key() -> bool:
            return "acme" in json.dumps(await b.api("GET", "/api/v1/keys"))

        await until(has_key)
        await a.until_status(lambda status: not status["faults"], "no permission is missing")

        server.kill()
        try:
            await a.api("PATCH", "/api/v1/nodes/n1", {"intent": "drain"}, expect=503)
            await a.api("PUT", "/api/v1/policies/iri", {"toml": POLICY.format(cost=8)}, expect=503)
            assert (await a.cli("keys", "add", "other")).code == 4
            await b.restart()
            await b.until_serving("n1")
            await until_state(expected, a, b)
        finally:
            server.start()
        await a.until_status(lambda status: not status["faults"], "the API server is back")
        await a.intend("n2", "serve")
        await b.until_serving("n2")
