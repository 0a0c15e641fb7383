"""A kind that is only a file gets both caches and routing by history, in a whole gateway."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest

from support import until
from support.gateway import Gateway
from support.nodes.ledger import POLICY, PROBE, Ledger, LedgerNode, call

pytestmark = pytest.mark.scenario

HEAD = 5000
FIRST_UNPRUNED = 4000


@dataclass
class Client:
    url: str
    chain: Ledger
    address: str = "127.0.0.1"

    async def post(self, request: Any) -> tuple[Any, str]:
        """The response, and its X-Cache header. The request is repeated while the gateway waits for a probe."""

        async def attempt() -> tuple[Any, str] | None:
            async with (
                aiohttp.ClientSession(
                    connector=aiohttp.TCPConnector(local_addr=(self.address, 0))
                ) as session,
                session.post(self.url, json=request) as response,
            ):
                if response.headers.get("x-nodegate-rule") == "block-unavailable":
                    return None
                return await response.json(), response.headers.get("x-cache", "")

        found: tuple[Any, str] = await until(attempt, what=f"{request} gets a response")
        return found

    def expected(self, request: Any) -> Any:
        return LedgerNode("reference", self.chain).respond(request)

    async def is_hit(self, request: Any) -> bool:
        """The response must be that of a node with all blocks."""
        response, cache = await self.post(request)
        assert response == self.expected(request)
        return cache == "hit"

    async def until_hit(self, request: Any) -> None:
        await until(lambda: self.is_hit(request), what=f"{request} is a hit", every=0.05)

    async def until_head(self) -> None:
        async def has_head() -> bool:
            response, _ = await self.post(call("info"))
            return bool((response.get("result") or {}).get("best") == self.chain.hash_at(self.chain.height))

        await until(has_head, what="the client sees the chain's head")


@asynccontextmanager
async def ledger_gateway(chain: Ledger, nodes: list[LedgerNode]) -> AsyncIterator[tuple[Gateway, Client]]:
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(node.running())
        gateway = await stack.enter_async_context(Gateway(nodes, start=False))
        (gateway.home / "kinds").mkdir()
        (gateway.home / "kinds/ledger.toml").write_text(POLICY + PROBE)
        await gateway.start()
        await gateway.until_serving(*(node.id for node in nodes))
        yield gateway, Client(gateway.url, chain)


async def test_a_kind_file_gets_routing_by_history_and_both_caches_without_stale_results() -> None:
    chain = Ledger(HEAD)
    pruned = LedgerNode("pruned", chain, first=FIRST_UNPRUNED)
    nodes = [LedgerNode("one", chain), LedgerNode("two", chain), pruned]
    async with ledger_gateway(chain, nodes) as (gateway, client):
        # Persistent hits, in the envelope of each version. These methods are not in the head cache.
        await gateway.until_history("one", "two", lane="blocks")
        raw = call("block", [chain.hash_at(HEAD - 100), 0])
        await client.until_hit(raw)
        await client.until_hit(raw | {"jsonrpc": "2.0"})
        seal = call("seal", {"height": str(HEAD - 100)}, 7)
        await client.until_hit([seal, call("block", [HEAD - 100, 0])])

        # A lookup by hash leaves its batch in this pool, so the header cannot show that it is still a hit.
        async def reads_no_block() -> bool:
            for node in nodes:
                node.blocks_read.clear()
            response, _ = await client.post([seal, raw])
            assert response == client.expected([seal, raw])
            return not any(node.blocks_read for node in nodes)

        await until(reads_no_block, what="the split batch is served from the cache")

        # Old blocks avoid the pruned node, even for a client that sticks to it.
        addresses = (Client(gateway.url, chain, f"127.0.0.{number}") for number in range(2, 255))
        for other in addresses:
            await other.is_hit(call("block", [HEAD - 2]))
            if HEAD - 2 in pruned.blocks_read:
                break
        assert HEAD - 2 in pruned.blocks_read
        for params in ([10], ["11"], {"id": 12}):
            assert not await other.is_hit(call("block", params))
        assert min(pruned.blocks_read) >= FIRST_UNPRUNED

        # A hash does not show its age, so the client's node is asked first. The result is that of a full node.
        assert not await other.is_hit(call("block", [chain.hash_at(13)]))
        assert 13 in pruned.blocks_read

        # A reorg that keeps the height ends the head cache's entries, long before their TTL.
        recent = call("blockhash", [HEAD - 1])
        await client.until_hit(recent)
        chain.forked_at = HEAD - 1
        await client.until_head()
        await client.until_hit(recent)

        # Confirmations follow the head, although the block is final.
        verbose = call("block", [chain.hash_at(HEAD - 100)])
        for _ in range(3):
            assert not await client.is_hit(verbose)
            chain.height += 1
            await client.until_head()
        await client.until_hit(raw)
