"""What the gateway responds itself: to an empty `GET /`, and to a path that is no pool's."""

from __future__ import annotations

import aiohttp
import pytest

from nodegate.policy.values import key_hash
from support import until
from support.dataplane.policy_rig import PolicyRig, rule
from support.gateway import Gateway

pytestmark = pytest.mark.scenario

KEYS = f'[client]\nkey_required = true\n[keys.a]\nhash = "{key_hash(b"secret")}"\n'


@pytest.mark.parametrize("client", ["", KEYS], ids=["open", "keys required"])
async def test_an_empty_get_reports_whether_the_pool_can_serve(client: str) -> None:
    async with PolicyRig(f"{client}[budget]\nban_after = 2\n", kind="evm") as rig:
        empty = await rig.ask(b"", method="GET")
        assert (empty.status, rule(empty)) == (503, "no-node")
        node = await rig.serve()
        for method in ("GET", "HEAD", "GET", "GET"):
            response = await rig.ask(b"", method=method)
            assert (response.status, response.body) == (200, b"")
        line = await rig.last_line()
        assert (line["verdict"], line["rule"]) == ("served", "-")
        assert (await rig.ask(b"{}", method="GET")).status in {401, 405}
        assert node.requests == []


async def test_a_denied_network_gets_no_health_report() -> None:
    async with PolicyRig('[client]\ndenied = ["127.0.0.0/8"]\n', kind="evm") as rig:
        assert rule(await rig.ask(b"", method="GET")) == "network-denied"


async def test_a_path_without_a_pool_is_not_found() -> None:
    toml = '[pools.eth]\nkind = "evm"\n[pools.base]\nkind = "evm"\n'
    call = {"jsonrpc": "2.0", "id": 1, "method": "eth_chainId", "params": []}
    async with Gateway(toml=toml) as gateway, aiohttp.ClientSession(gateway.url) as session:

        async def status(path: str) -> int:
            async with session.post(path, json=call) as response:
                return response.status

        assert [await status(path) for path in ("/polygon", "/ethereum", "/", "/eth")] == [404, 404, 404, 503]
        async with session.get("/base") as response:
            assert (response.status, response.headers["X-Nodegate-Rule"]) == (503, "no-node")

        await gateway.api("POST", "/api/v1/nodes", {"url": "http://127.0.0.1:9", "kind": "evm"})

        async def has_main() -> bool:
            return await status("/") == 503

        await until(has_main, what="a node in `main` opens the root path")
        assert await status("/polygon") == 404
