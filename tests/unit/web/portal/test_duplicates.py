"""One node under several addresses."""

from __future__ import annotations

from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from nodegate.model import Node
from nodegate.web.portal.duplicates import Duplicates
from support.daemon.portal_double import WAITING, Rig
from support.nodes.geth import Geth, needs_geth


@dataclass
class Backend:
    id: str
    claims_all_filters: bool = False
    filters: set[str] = field(default_factory=set)

    async def handle(self, request: web.BaseRequest) -> web.Response:
        if request.path == "/eth/v1/node/identity":
            return web.json_response({"data": {"peer_id": self.id}})
        call = await request.json()
        result: object = {"node_info": {"id": self.id}}
        if call["method"] == "eth_newBlockFilter":
            self.filters.add(self.id)
            result = self.id
        elif call["method"] == "eth_uninstallFilter":
            result = self.claims_all_filters or call["params"][0] in self.filters
            self.filters -= set(call["params"])
        return web.json_response({"jsonrpc": "2.0", "id": 1, "result": result})


async def is_duplicate(directory: Path, kind: str, known: str, new: str) -> bool:
    rig = Rig(directory)
    rig.open()
    await rig.registry.put(Node(id="known", url=known, kind=kind))
    await rig.service.store.close()
    return await Duplicates(rig.context).is_in_pool(replace(WAITING, url=new, kind=kind, address="127.0.0.1"))


@pytest.mark.parametrize("kind", ["evm", "beacon", "cometbft"])
async def test_only_the_same_node_is_a_duplicate(tmp_path: Path, kind: str) -> None:
    node = Backend("a" * 32)
    urls = []
    async with AsyncExitStack() as stack:
        for backend in (node, node, Backend("b" * 32), Backend("c" * 32, claims_all_filters=True)):
            server = await stack.enter_async_context(RawTestServer(backend.handle))
            urls.append(f"http://127.0.0.1:{server.port}")
        assert [await is_duplicate(tmp_path, kind, known, urls[0]) for known in urls[1:]] == [
            True,
            False,
            False,
        ]
    assert not node.filters


@needs_geth
@pytest.mark.system
async def test_a_filter_reveals_a_real_geth(tmp_path: Path) -> None:
    async with Geth("first") as first, Geth("second") as second:
        assert await is_duplicate(tmp_path, "evm", first.url, first.url.replace("127.0.0.1", "localhost"))
        assert not await is_duplicate(tmp_path, "evm", first.url, second.url)
