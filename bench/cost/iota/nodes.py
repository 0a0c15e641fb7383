"""Three IOTA Rebased nodes that serve the wallet's calls, and leave the probes to simulated nodes."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from aiohttp import web

from bench.cost.iota import wallet
from bench.harness.environment import free_port
from nodegate.lab.http1 import Request
from nodegate.lab.lab import Lab, LabOptions
from nodegate.lab.outcomes import Reply
from nodegate.lab.rebased.ledger import Ledger
from nodegate.lab.server import NodeServer
from nodegate.model import Seconds

ADDRESSES = ("127.1.0.1", "127.1.0.2", "127.1.0.3")

CHECKPOINT_SECONDS = Seconds(0.2)
EPOCH_SECONDS = 86_400
"""As on the mainnet."""


@dataclass(slots=True)
class Nodes:
    """They share one port. `shared_bytes` counts the shared results that they have returned."""

    simulated: dict[str, NodeServer]
    port: int = field(default_factory=free_port)
    shared_bytes: int = 0

    @property
    def urls(self) -> list[str]:
        return [f"http://{address}:{self.port}" for address in ADDRESSES]

    async def respond(self, request: web.BaseRequest) -> web.Response:
        body = await request.read()
        call = json.loads(body)
        result = wallet.result_of((call["method"], *map(str, call.get("params", ()))))
        if result is None:
            assert request.transport is not None
            return _simulated(self.simulated[request.transport.get_extra_info("sockname")[0]], body)
        if call["method"] in wallet.SHARED:
            self.shared_bytes += len(result)
        content = b'{"jsonrpc":"2.0","id":%d,"result":%b}' % (call["id"], result)
        return web.Response(body=content, content_type="application/json")


def _simulated(node: NodeServer, body: bytes) -> web.Response:
    headers = {"content-type": "application/json"}
    request = Request(method="POST", target="/", headers=headers, body=body, keep_alive=True)
    _, reply = node.simulated.dispatch(request, node.now())
    assert isinstance(reply, Reply)
    return web.json_response(reply.document)


@asynccontextmanager
async def running_nodes() -> AsyncIterator[Nodes]:
    async with Lab(LabOptions(interval=CHECKPOINT_SECONDS)) as lab:
        simulated = await lab.start(len(ADDRESSES), "rebased")
        ledger = simulated[0].simulated.chain
        assert isinstance(ledger, Ledger)
        # The current epoch begins with the lab's first checkpoint.
        ledger.epoch_length = ledger.first
        ledger.epoch_seconds = EPOCH_SECONDS
        nodes = Nodes(dict(zip(ADDRESSES, simulated, strict=True)))
        runner = web.ServerRunner(web.Server(nodes.respond, access_log=None))
        await runner.setup()
        try:
            for address in ADDRESSES:
                await web.TCPSite(runner, address, nodes.port).start()
            yield nodes
        finally:
            await runner.cleanup()
