"""A gateway whose list of nodes is replaced by a half-written one."""

from __future__ import annotations

import pytest
from aiohttp import ClientSession

from support import free_port, until
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = pytest.mark.scenario


async def test_healthy_nodes_serve_until_a_files_replacement_is_healthy(tmp_path):
    file = tmp_path / "nodes.csv"
    async with quick_lab() as lab, ClientSession() as session:
        old, new = await lab.start(2, "evm")
        file.write_text(f"id,url\nold,{old.url}\n")
        async with Gateway(toml=f'{QUICK}[[sources]]\nurl = "file://{file}"\nkind = "evm"\n') as gateway:
            await gateway.until_serving("old")
            file.write_text(f"id,url\nnew,http://127.0.0.1:{free_port()}")
            await gateway.until_node("new", lambda row: row["status"] == "down", "is down")
            call = {"jsonrpc": "2.0", "id": 1, "method": "eth_gasPrice", "params": []}
            async with session.post(gateway.url, json=call) as response:
                assert "result" in await response.json()
            assert "no longer lists old" in (await gateway.cli("status")).out

            file.write_text(f"id,url\nnew,{new.url}\n")
            await gateway.until_serving("new")

            async def only_the_new_one():
                return list(await gateway.nodes()) == ["new"]

            await until(only_the_new_one)
