"""Subscriptions through the gateway outlive the nodes that they come from, and libraries come back to a service that was
replaced."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
from collections import defaultdict
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

import psutil
import pytest
from aiohttp import ClientSession, WSCloseCode
from web3 import AsyncWeb3, WebSocketProvider
from websockets import ConnectionClosed

from nodegate.daemon.relay_control import process
from nodegate.daemon.relay_control.process import RelayProcess
from nodegate.haproxy.contract.paths import Paths
from support import until
from support.clients.programs import JS, NODE
from support.gateway import QUICK, Gateway, ids
from support.nodes.anvil import Anvil, SharedChain, needs_anvil

pytestmark = [pytest.mark.scenario, pytest.mark.npm, needs_anvil]

PATIENT = QUICK + "drain_timeout = 300\n"
"""WebSockets may stay at a node that is removed for longer than the test waits."""

Heard = defaultdict[tuple[str, str], list[int]]
"""Numbers of blocks by library and what it heard of, `head`, `log`, or the `block` that it has asked for. That of a log
which was removed is negative."""


async def _javascript(url: str, heard: Heard) -> None:
    node = await asyncio.create_subprocess_exec(
        NODE, JS / "subscribers.mjs", url, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert node.stdout is not None
    try:
        async for line in node.stdout:
            library, what, number = json.loads(line)
            heard[library, what].append(number)
        raise AssertionError("subscribers.mjs has ended")
    finally:
        with suppress(ProcessLookupError):
            node.kill()
        await node.wait()


async def _python(url: str, heard: Heard) -> None:
    async for web3 in AsyncWeb3(WebSocketProvider(url)):
        with suppress(ConnectionClosed):
            heads = await web3.eth.subscribe("newHeads")
            await web3.eth.subscribe("logs", {})
            async for message in web3.socket.process_subscriptions():
                found = message["result"]
                if message["subscription"] == heads:
                    heard["web3.py", "head"].append(found["number"])
                else:
                    heard["web3.py", "log"].append(found["blockNumber"] * (-1 if found["removed"] else 1))


async def all_hear(chain: SharedChain, heard: Heard) -> None:
    """Wait until each library hears of blocks and logs."""
    heard.clear()

    async def they_do() -> bool:
        await chain.mine()
        return len(heard) == 7

    await until(they_do, every=0.1, what="all libraries hear of blocks and logs")


@asynccontextmanager
async def subscribers(gateway: Gateway, chain: SharedChain, heard: Heard) -> AsyncIterator[None]:
    """ethers, viem and web3.py; all of them hear of blocks and logs when this begins. The test ends with the first that
    gives up."""
    url = gateway.url.replace("http", "ws")
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run(url, heard)) for run in (_javascript, _python)]
        await all_hear(chain, heard)
        yield
        for task in tasks:
            task.cancel()


class Story:
    """What happens to the nodes while three libraries listen."""

    def __init__(self, chain: SharedChain, gateway: Gateway, heard: Heard) -> None:
        self.chain = chain
        self.gateway = gateway
        self.heard = heard
        self.service = RelayProcess(Paths(directory=gateway.state / "haproxy"), lambda: True)

    async def state(self) -> Mapping[str, Any]:
        """What the service says of itself."""
        state = await self.service.state()
        assert state is not None
        return state

    async def source(self) -> Anvil:
        """The node that blocks come from now."""
        state = await self.state()
        return next(peer for peer in self.chain.peers if peer.id == state["pools"]["main"]["node"])

    async def add(self, *peers: Anvil) -> None:
        for peer in peers:
            said = await self.gateway.cli(
                "nodes", "add", peer.url, "--kind", "evm", "--id", peer.id, "--pool", "main"
            )
            assert said.code == 0, said.err
        await self.gateway.until_serving(*ids(peers))

    async def remove(self, *peers: Anvil) -> None:
        """Within less time than WebSockets may stay at a node: the service leaves by itself."""
        said = await self.gateway.cli("nodes", "remove", *ids(peers), "--wait", "--timeout", "150")
        assert said.code == 0, said.err

    async def goes_on(self, without: Anvil | None = None) -> None:
        """All hear of two further blocks, and have missed none and heard none twice."""
        await self.chain.mine(without=without)
        newest = await self.chain.mine(without=without)

        def all_know() -> bool:
            return all({*range(min(numbers), newest + 1)} <= {*numbers} for numbers in self.heard.values())

        await until(all_know, what=f"all hear of all blocks up to {newest}")
        for who, numbers in self.heard.items():
            in_order = sorted(numbers) if who == ("ethers", "block") else numbers  # it waits for answers
            assert in_order == list(range(in_order[0], newest + 1)), who

    async def changes_its_mind(self) -> None:
        """Three blocks come in place of the newest two. All hear of them, and the old logs are taken back."""
        known = {who: len(numbers) for who, numbers in self.heard.items()}
        first = self.chain.height - 1
        await self.chain.forget(2)
        blocks = [await self.chain.mine() for _ in range(3)]

        def all_know() -> bool:
            return all({*blocks} <= {*numbers[known[who] :]} for who, numbers in self.heard.items())

        await until(all_know, what="all hear of the new chain")
        for who, numbers in self.heard.items():
            # ethers has another event for logs that are taken back.
            back = [-first - 1, -first] if who in {("viem", "log"), ("web3.py", "log")} else []
            found = numbers[known[who] :]
            in_order = sorted(found) if who == ("ethers", "block") else found
            assert in_order == [*back, *blocks], who
            numbers[:] = blocks[-1:]

    async def come_back(self, old: int) -> None:
        """The service `old` (a process) ends, and all libraries connect to the next one."""
        await until(lambda: not psutil.pid_exists(old), what="the old service has ended")
        await all_hear(self.chain, self.heard)
        await self.goes_on()


async def test_three_libraries_receive_each_block_and_log_once_despite_failures(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    heard: Heard = defaultdict(list)
    async with SharedChain("one", "two", "three") as chain, Gateway(toml=PATIENT) as gateway:
        story = Story(chain, gateway, heard)
        await story.add(*chain.peers)
        async with subscribers(gateway, chain, heard):
            await story.goes_on()

            killed = await story.source()
            await killed.kill()
            await story.goes_on(without=killed)
            await killed.start()
            await chain.catch_up(killed)

            frozen = await story.source()
            known = chain.height
            frozen.freeze()
            await story.goes_on(without=frozen)
            frozen.thaw()
            await chain.catch_up(frozen, known)

            behind = await story.source()
            known = chain.height
            await story.goes_on(without=behind)
            await chain.catch_up(behind, known)

            await gateway.until_serving(*ids(chain.peers))
            removed = await story.source()
            removing = asyncio.create_task(story.remove(removed))
            await story.goes_on()
            await removing

            workers = gateway.haproxy_pids
            last = [peer for peer in chain.peers if peer is not removed]
            await story.remove(*last)
            await chain.mine()
            await story.add(*last)
            await story.goes_on()
            assert set(gateway.haproxy_pids) - set(workers), "HAProxy was not reloaded"

            await story.changes_its_mind()

            await gateway.kill()
            await story.goes_on()

            old = (await story.state())["pid"]
            monkeypatch.setattr(process, "__version__", "the next one")
            upgrade = asyncio.create_task(story.service.run())
            await story.come_back(old)
            upgrade.cancel()
            await gateway.start()
            await story.goes_on()

            killed_service = (await story.state())["pid"]
            os.kill(killed_service, signal.SIGKILL)
            await asyncio.to_thread(os.waitpid, killed_service, 0)
            await story.come_back(killed_service)

            async with ClientSession() as session, session.ws_connect(gateway.url) as socket:
                await gateway.down()
                assert (await socket.receive()).data == WSCloseCode.SERVICE_RESTART
