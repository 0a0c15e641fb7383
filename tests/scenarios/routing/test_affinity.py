"""Nodes differ by what they know at one moment; a client that stays with one of them does not notice."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
import pytest

from nodegate.lab.iri.transaction import TRANSACTION_TRYTES, fake_trytes, with_fields
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import Seconds
from support import until
from support.gateway import Declared, Gateway, ids, quick_lab, unharmed

pytestmark = pytest.mark.scenario

UNEVEN = LabOptions(interval=Seconds(1.0), spread=Seconds(0.9))
"""Blocks reach one node up to 0.9 s later than another: at most moments their heights differ."""

LEVEL = LabOptions(interval=Seconds(1.0), spread=Seconds(0.0))
"""All nodes have a block in the same moment, unless one has a fault."""

PATIENT = """
[probe]
interval = 0.25
timeout = 5.0

[pools.main]
max_lag = 1000
"""
"""Probes that a busy machine does not fail, and nodes that stay in service however late they are."""

READ_INTERVAL = 0.2
"""Seconds between a client's reads: five for each block."""

IRI = {"X-IOTA-API-Version": "1"}


class Client:
    """One client with an address of its own, and what it noticed."""

    def __init__(self, gateway: Gateway, number: int) -> None:
        self.seen: Counter[str] = Counter()
        self.nodes: Counter[str] = Counter()
        self.top = 0
        self.last = ""
        self._url = gateway.url
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(local_addr=(f"127.0.1.{number}", 0))
        )

    async def close(self) -> None:
        await self._session.close()

    async def ask(self, body: dict[str, Any]) -> Any:
        """The document that answers `body`."""
        async with self._session.post(self._url, json=body, headers=IRI) as response:
            assert response.status == 200, await response.text()
            # A call for a new block goes to a node that is known to have it, which need not be the client's own.
            if response.headers.get("X-Cache") != "hit" and body.get("method") != "eth_getBlockByNumber":
                self.last = response.headers["X-Nodegate-Node"]
                self.nodes[self.last] += 1
            return await response.json()

    async def call(self, method: str, *params: object) -> Any:
        """The result of a JSON-RPC call."""
        answer = await self.ask({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        return answer["result"]

    async def read_for_ever(self) -> None:
        """Ask for the newest block's number and then for that block, as programs do."""
        while True:
            number = int(await self.call("eth_blockNumber"), 16)
            block = await self.call("eth_getBlockByNumber", hex(number), False)
            self.seen["asked"] += 1
            self.seen["back"] += number < self.top
            self.seen["null"] += block is None
            self.top = max(self.top, number)
            await asyncio.sleep(READ_INTERVAL)


@asynccontextmanager
async def readers(gateway: Gateway, count: int) -> AsyncIterator[list[Client]]:
    """So many clients that read all the time; none may have failed at the end. The gateway must trust them, because the head
    cache would hide which node each one has."""
    clients = [Client(gateway, number + 1) for number in range(count)]
    tasks = [asyncio.create_task(client.read_for_ever()) for client in clients]
    try:
        yield clients
        await until(lambda: any(task.done() for task in tasks) or _all_asked(clients, 20), what="clients ask")
        for task in tasks:
            assert not task.done(), task.exception()
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for client in clients:
            await client.close()


def _all_asked(clients: Iterable[Client], times: int) -> bool:
    return all(client.seen["asked"] >= times for client in clients)


async def test_no_client_sees_the_chain_go_back_while_nodes_stand_at_different_heights() -> None:
    async with Lab(UNEVEN) as lab:
        await lab.start(4, "evm")
        async with Gateway(lab.nodes, trusted=True) as gateway:
            await until_all_serve(gateway, lab.nodes)
            async with readers(gateway, 12) as clients:
                await until(lambda: _all_asked(clients, 20), what="clients ask")
            nobody_noticed(clients)
            assert all(len(client.nodes) == 1 for client in clients)
            assert len({node for client in clients for node in client.nodes}) > 1


def nobody_noticed(clients: Iterable[Client]) -> None:
    for client in clients:
        assert (client.seen["back"], client.seen["null"]) == (0, 0), (client.seen, client.nodes)


async def test_a_client_that_has_to_move_does_not_land_on_a_lagging_node() -> None:
    async with Lab(LEVEL) as lab:
        await lab.start(4, "evm")
        async with Gateway(lab.nodes, toml=PATIENT, trusted=True) as gateway:
            await until_all_serve(gateway, lab.nodes)
            async with readers(gateway, 12) as clients:
                await lab.fault("evm-2", "frozen")
                row = await gateway.until_node("evm-2", is_deprioritised, "is deprioritised")
                assert (row["status"], row["deprioritised"]) == ("up", "behind")
                await lab.fault("evm-1", "refuse")
                await gateway.until_out("evm-1")
                await asks_on(clients)
                await lab.heal("evm-1")
                await gateway.until_node("evm-1", serves_as_usual, "has caught up")
                await lab.heal("evm-2")
                await gateway.until_node("evm-2", serves_as_usual, "has caught up")
                await asks_on(clients)
            nobody_noticed(clients)
            assert all(
                client.nodes["evm-3"] + client.nodes["evm-4"] for client in clients if len(client.nodes) > 1
            )


async def test_drains_new_nodes_a_reload_and_a_killed_daemon_show_no_client_an_older_block() -> None:
    async with Lab(LEVEL) as lab:
        await lab.start(5, "evm")
        new = lab.nodes[4]
        async with Gateway(lab.nodes[:4], toml=PATIENT, trusted=True) as gateway:
            await until_all_serve(gateway, lab.nodes[:4])
            async with readers(gateway, 12) as clients:
                await gateway.intend("evm-3", "drain")
                await gateway.until_node("evm-3", lambda row: row["serving"] is False, "is drained")
                await gateway.api("POST", "/api/v1/nodes", {"id": new.id, "url": new.url, "kind": "evm"})
                await until_all_serve(gateway, [new])
                await asks_on(clients)
                before = [client.last for client in clients]
                other = {
                    "id": "other",
                    "url": new.url,
                    "kind": "evm",
                    "pool": "other",
                }  # a new pool: HAProxy reloads
                await gateway.api("POST", "/api/v1/nodes", other)
                await gateway.until_serving("other")
                await gateway.kill()
                await asks_on(clients)
                assert [client.last for client in clients] == before
                await gateway.start()
                await gateway.intend("evm-3", "serve")
                await gateway.until_serving("evm-3")
                await asks_on(clients)
            nobody_noticed(clients)


def is_deprioritised(row: dict[str, Any]) -> bool:
    return row["deprioritised"] is not None


def serves_as_usual(row: dict[str, Any]) -> bool:
    return row["status"] == "up" and row["serving"] and not row["reasons"]


async def until_all_serve(gateway: Gateway, nodes: Sequence[Declared]) -> None:
    """No node is deprioritised, as a new one may be: when it is let in, clients move to it."""
    for node in ids(nodes):
        await gateway.until_node(node, serves_as_usual, "serves as usual")


async def asks_on(clients: Iterable[Client]) -> None:
    """Wait until each client has read some more blocks."""
    goals = {client: client.seen["asked"] + 5 for client in clients}
    await until(
        lambda: all(client.seen["asked"] >= goal for client, goal in goals.items()),
        what="clients ask",
    )


async def test_a_client_finds_what_it_has_just_stored() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes) as gateway:
            await until_all_serve(gateway, lab.nodes)
            client = Client(gateway, 1)
            for number in range(10):
                address = fake_trytes(f"address {number}")
                trytes = with_fields("9" * TRANSACTION_TRYTES, address=address, trunk=fake_trytes("trunk"))
                await client.ask({"command": "storeTransactions", "trytes": [trytes]})
                found = await client.ask({"command": "findTransactions", "addresses": [address]})
                assert len(found["hashes"]) == 1
                read = await client.ask({"command": "getTrytes", "hashes": found["hashes"]})
                assert read["trytes"] == [trytes]
            await client.close()


async def test_many_clients_are_spread_evenly_and_one_busy_client_reaches_all_nodes() -> None:
    async with quick_lab() as lab:
        await lab.start(3)
        async with Gateway(lab.nodes) as gateway:
            await until_all_serve(gateway, lab.nodes)
            async with gateway.load(connections=200, rate=100.0, requests=600) as stream:
                report = await stream.wait()
            unharmed(report)
            assert max(report.by_node.values()) < 1.3 * report.ok / 3, report.by_node
            async with gateway.load(connections=50, clients=1, rate=None) as stream:
                await until(
                    lambda: all(stream.report().by_node.get(node, 0) > 50 for node in ids(lab.nodes)),
                    what="the busy client reaches all nodes",
                )
            unharmed(stream.report())
