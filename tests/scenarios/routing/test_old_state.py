"""An archive node and a pruned one: calls for old state succeed as long as the first is there."""

from __future__ import annotations

import aiohttp
import pytest

from support import until
from support.clients.programs import output_of
from support.dataplane.rpc_nodes import rpc
from support.gateway import ROUND_ROBIN, Gateway, ids
from support.nodes.anvil import Peer, ask, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

HOLDER = "0x0000000000000000000000000000000000abc000"
OLD, NEW = 1, 2
"""What it has in old blocks and now, in wei."""


class Pruned(Peer):
    """An anvil that keeps the state of its newest blocks."""

    mining = (*Peer.mining, "--prune-history", "50")


async def grow(node: Peer) -> None:
    """300 blocks, in the last of which the holder gets more."""
    await ask(node, [("anvil_setBalance", HOLDER, hex(OLD)), ("anvil_mine", hex(299))])
    await ask(node, [("anvil_setBalance", HOLDER, hex(NEW)), ("anvil_mine", hex(1))])


async def test_old_state_comes_from_nodes_that_have_it_and_a_node_is_still_asked_when_none_has() -> None:
    async with Peer("archive") as archive, Pruned("pruned") as pruned:
        nodes = [archive, pruned]
        for node in nodes:
            await grow(node)
        async with Gateway([pruned], toml=ROUND_ROBIN) as gateway:
            await gateway.until_serving(pruned.id)
            added = await gateway.cli(
                "nodes", "add", archive.url, "--kind", "evm", "--id", archive.id, "--wait"
            )
            assert added.code == 0, added.err
            rows = await gateway.nodes()
            assert [rows[name]["pruned"] for name in ids(nodes)] == [0, 100]
            assert rows[archive.id]["features"] == ["archive", "debug", "trace"]

            async def asked(block: object) -> tuple[str, str]:
                """The request's id, and a node's response: block 5 is final, so the persistent cache may have it."""
                call = {"jsonrpc": "2.0", "id": 1, "method": "eth_getBalance", "params": [HOLDER, block]}
                async with (
                    aiohttp.ClientSession() as session,
                    session.post(gateway.url, json=call, headers={"Cache-Control": "no-cache"}) as response,
                ):
                    return response.headers["X-Request-Id"], await response.text()

            async def is_answered_for() -> bool:
                answers = [(await asked("0x5"))[1] for _ in range(4)]
                return all('"0x1"' in answer for answer in answers)

            await until(is_answered_for, what="old state comes from the archive node alone")
            fifth = {"jsonrpc": "2.0", "id": 1, "method": "eth_getBlockByNumber", "params": ["0x5", False]}
            async with aiohttp.ClientSession() as session, session.post(archive.url, json=fifth) as response:
                by_hash = {"blockHash": (await response.json())["result"]["hash"]}
            assert ['"0x1"' in (await asked(by_hash))[1] for _ in range(4)] == [True] * 4
            assert await output_of("old-state.mjs", gateway.url) == {
                "ethers": [OLD, NEW, OLD, NEW, OLD],
                "viem": [OLD, NEW, OLD, NEW, OLD],
            }
            request, _ = await asked("0x5")

            async def is_explained() -> bool:
                why = await gateway.cli("why", request)
                words = "served by archive, one of the nodes that have old state"
                return words in " ".join(why.out.split())

            await until(is_explained, what="the access log says who served it")

            async def are_shared() -> bool:
                assert '"0x2"' in (await asked("latest"))[1]
                rows = await gateway.nodes()
                return all(row["requests"] > 0 for row in rows.values())

            await until(are_shared, what="calls for the latest state go to all nodes")

            assert (await gateway.cli("nodes", "drain", archive.id)).code == 0

            async with aiohttp.ClientSession() as session:
                balance = {**fifth, "method": "eth_getBalance", "params": [HOLDER, "0x5"]}
                async with session.post(pruned.url, json=balance) as response:
                    message = (await response.json())["error"]["message"]

            async def is_asked() -> bool:
                return message in (await asked("0x5"))[1]

            await until(is_asked, what="the client gets the pruned node's own error")
            output = await output_of("old-state.mjs", gateway.url)
            for library, (old, new, *_) in output.items():
                assert old != OLD, library
                assert "no node here" not in old, library
                assert new == NEW, library


async def test_a_batchs_calls_for_the_latest_state_succeed_while_the_archive_node_is_down() -> None:
    batch = [
        {"jsonrpc": "2.0", "id": number, "method": "eth_getBalance", "params": [HOLDER, block]}
        for number, block in enumerate(["latest", "0x64", "latest"])
    ]
    async with Peer("archive") as archive, Pruned("pruned") as pruned:
        for node in (archive, pruned):
            await grow(node)
        async with Gateway([archive, pruned]) as gateway, aiohttp.ClientSession() as session:

            async def has_results(*expected: int | None) -> bool:
                headers = {"Cache-Control": "no-cache"}
                async with session.post(gateway.url, json=batch, headers=headers) as response:
                    results = [each.get("result") for each in await response.json()]
                return results == [value and hex(value) for value in expected]

            async def knows_history() -> bool:
                return (await gateway.nodes())[pruned.id]["pruned"] == 100

            await gateway.until_serving(archive.id, pruned.id)
            await until(knows_history, what="the pruned node is known as such")
            await until(lambda: has_results(NEW, OLD, NEW), what="each call has its result")
            await archive.kill()
            await gateway.until_out(archive.id)
            # The two anvils' blocks have different hashes, so the client's floor must expire first.
            await until(lambda: has_results(NEW, None, NEW), what="only the call for old state fails")


async def test_recent_state_and_traces_are_served_by_hash_while_the_archive_node_is_down() -> None:
    async with Peer("archive") as archive, Pruned("pruned") as pruned, aiohttp.ClientSession() as session:

        async def called(url: str, method: str, *params: object) -> dict:
            async with session.post(
                url, json=rpc(method, *params), headers={"Cache-Control": "no-cache"}
            ) as response:
                return await response.json()

        for node in (archive, pruned):
            await grow(node)
        sender = (await called(pruned.url, "eth_accounts"))["result"][0]
        sent = (await called(pruned.url, "eth_sendTransaction", {"from": sender, "to": sender}))["result"]
        for node in (archive, pruned):
            await ask(node, [("anvil_mine", hex(3))])
        blocks = [await called(pruned.url, "eth_getBlockByNumber", hex(number), False) for number in (5, 301)]
        old, recent = ({"blockHash": each["result"]["hash"]} for each in blocks)
        policy = 'kind = "evm"\nmethods.debug_traceTransaction.deny = false\n'
        async with Gateway([archive, pruned], policy=policy) as gateway:
            await gateway.until_serving(archive.id)
            await gateway.until_node(pruned.id, lambda row: row["pruned"], "is known to be pruned")
            await archive.kill()
            await gateway.until_out(archive.id)
            assert (await called(gateway.url, "eth_getBalance", HOLDER, recent)).get("result") == hex(NEW)
            assert "error" in await called(gateway.url, "eth_getBalance", HOLDER, old)
            assert "result" in await called(gateway.url, "debug_traceTransaction", sent)
