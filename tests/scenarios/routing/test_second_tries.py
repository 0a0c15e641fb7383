"""What is sent to a second node, and what is not."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass

import pytest

from nodegate.lab.evm.rpc_provider import LabProvider, Terms
from nodegate.lab.iri.transaction import TRANSACTION_TRYTES
from support import until
from support.dataplane.dataplane_support import Client, Node, Request, call, http, read_request
from support.dataplane.policy_rig import PolicyRig, rule
from support.gateway import ROUND_ROBIN, Gateway
from support.nodes.anvil import Anvil, needs_anvil

pytestmark = pytest.mark.scenario

LOGS = b'{"jsonrpc":"2.0","id":1,"method":"eth_getLogs","params":[{"fromBlock":"0x1","toBlock":"0x2"}]}'


async def test_a_call_that_never_ends_keeps_one_node_busy_for_as_long_as_the_policy_says() -> None:
    toml = '[client]\ntrusted_proxies = ["127.0.0.0/8"]\n[methods.eth_getLogs]\ntimeout = 1\n'
    async with PolicyRig(toml, kind="evm") as rig:
        nodes = [await rig.serve(name, lambda _: b"") for name in ("one", "two", "three", "four")]
        began = asyncio.get_running_loop().time()
        answer = await rig.ask(LOGS)
        took = asyncio.get_running_loop().time() - began
        assert (answer.status, rule(answer)) == (504, "timeout")
        assert 1 <= took < 15  # the shipped policy says 20
        await until(lambda: any(node.requests for node in nodes), what="a node has read the call")
        assert sum(len(node.requests) for node in nodes) == 1


NONCE = b'{"jsonrpc":"2.0","id":1,"method":"eth_getTransactionCount","params":["0x%040d","latest"]}' % 1
SHORT = '[client]\ntrusted_proxies = ["127.0.0.0/8"]\n[methods.eth_getTransactionCount]\ntimeout = 3\n'


async def clients_of(rig: PolicyRig, nodes: list[Node]) -> list[str]:
    """For each node the address of a client that it serves."""
    found: dict[str, str] = {}
    for number in range(100):
        if len(found) == len(nodes):
            break
        before = [len(node.requests) for node in nodes]
        assert (await rig.ask(NONCE, by=f"192.0.2.{number}")).status == 200
        (node,) = (node for node, had in zip(nodes, before, strict=True) if len(node.requests) > had)
        found.setdefault(node.name, f"192.0.2.{number}")
    for node in nodes:
        node.requests.clear()
    return [found[node.name] for node in nodes]


async def test_a_slow_read_is_hedged_on_a_second_node_but_not_a_third() -> None:
    async with PolicyRig(SHORT, kind="evm") as rig:
        nodes = [await rig.serve(name) for name in ("one", "two", "three")]
        client, *_ = await clients_of(rig, nodes)
        for _ in range(10):  # only a known latency can be exceeded
            await rig.ask(NONCE, by=client)
        nodes[0].requests.clear()
        nodes[0].gate.clear()
        assert (await rig.ask(NONCE, by=client)).status == 200
        nodes[0].gate.set()
        assert (await rig.ask(NONCE, by=client)).status == 200
        assert len(nodes[0].requests) == 2  # one slow read takes no node out
        for node in nodes:
            node.gate.clear()
            node.requests.clear()
        assert (await rig.ask(NONCE, by=client)).status == 504
        assert sorted(len(node.requests) for node in nodes) == [0, 1, 1]


async def test_a_slow_read_is_not_hedged_when_no_other_node_has_capacity() -> None:
    async with PolicyRig(SHORT + "[classes.read]\nconcurrency = 1\n", kind="evm") as rig:
        nodes = [await rig.serve(name) for name in ("one", "two")]
        clients = await clients_of(rig, nodes)
        for _ in range(10):
            await rig.ask(NONCE, by=clients[0])
        for node in nodes:
            node.gate.clear()
            node.requests.clear()
        answers = await asyncio.gather(*(rig.ask(NONCE, by=client) for client in clients))
        assert [answer.status for answer in answers] == [504, 504]
        assert [len(node.requests) for node in nodes] == [1, 1]


@pytest.mark.parametrize("command", ["broadcastTransactions", "storeTransactions"])
async def test_a_transaction_is_taken_although_a_node_dies_with_it(command: str) -> None:
    async with PolicyRig() as rig:
        dying = await rig.serve("dying", lambda _: None)
        well = await rig.serve("well", lambda _: http(b"{}"))
        body = call(command, trytes=["9" * TRANSACTION_TRYTES])
        for number in range(8):
            assert (await rig.ask(body, by=f"192.0.2.{number}")).status == 200
        assert dying.requests
        assert len(well.requests) == 8


@dataclass
class Hasty:
    """A node whose keep-alive always ends in the moment in which a second request comes."""

    id: str = "hasty"
    kind: str = "http"
    port: int = 0

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request: Request | None = await read_request(reader)
            if request is not None:
                writer.write(http())
                await writer.drain()
                await read_request(reader)
        except (ConnectionError, asyncio.IncompleteReadError):
            pass
        finally:
            writer.close()


async def test_a_post_is_answered_also_when_the_node_closes_its_old_connections_just_then() -> None:
    node = Hasty()
    listener = await asyncio.start_server(node.serve, "127.0.0.1", 0)
    node.port = listener.sockets[0].getsockname()[1]
    async with listener, Gateway([node], toml="[probe]\ninterval = 0.5\n") as gateway:
        await gateway.until_serving("hasty")
        seen: Counter[tuple[str, int]] = Counter()
        async with Client(int(gateway.listen.rpartition(":")[2])) as client:
            for number in range(20):
                method = "POST" if number % 4 else "GET"
                seen[method, (await client.send(method, "/", b"{}")).status] += 1
        assert seen == {("GET", 200): 5, ("POST", 200): 15}


OVER = b'{"jsonrpc":"2.0","error":{"code":-32017,"message":"sender is over rate limit"},"id":1}'


def busy_for_one(request: Request) -> bytes:
    """Requests for this path are rate limited."""
    headers = "Retry-After: 60\r\nContent-Type: application/json\r\n"
    return http(OVER, status=429, headers=headers) if request.path == "/often" else http()


async def test_a_node_that_has_enough_of_one_client_or_sender_serves_all_others() -> None:
    node = await Node(name="own", answer=busy_for_one).start()
    try:
        async with Gateway() as gateway:
            url = f"http://127.0.0.1:{node.port}"
            said = await gateway.cli(
                "nodes", "add", url, "--kind", "http", "--id", "own", "--header", "X-Chain: eth"
            )
            assert said.code == 0, said.err
            await gateway.until_serving("own")
            async with Client(int(gateway.listen.rpartition(":")[2])) as client:
                refused = await client.send(path="/often")
                assert (refused.status, refused.headers["retry-after"]) == (429, "60")
                assert (await client.send()).status == 200
            # Now it is a provider's node, which cannot distinguish clients, only senders of transactions.
            said = await gateway.cli("nodes", "set", "own", "--requests-per-second", "100")
            assert said.code == 0, said.err

            async def answer(path: str) -> tuple[int, bytes]:
                async with Client(int(gateway.listen.rpartition(":")[2])) as client:
                    answered = await client.send(path=path)
                    return answered.status, answered.body

            async def hides_the_client() -> bool:
                await answer("/client")
                request = next(each for each in reversed(node.requests) if each.path == "/client")
                return "x-forwarded-for" not in request.headers

            await until(hides_the_client, what="the node does not get the client's address")
            assert await answer("/often") == (429, OVER)
            assert (await answer("/"))[0] == 200
    finally:
        await node.stop()


SEND = b'{"jsonrpc":"2.0","id":1,"method":"eth_sendRawTransaction","params":["0x00"]}'


@needs_anvil
@pytest.mark.npm
async def test_a_request_that_a_provider_refuses_fails_over_even_without_a_policy() -> None:
    async with Anvil("own") as own, Anvil("hidden") as hidden, LabProvider(hidden.url, Terms()) as provider:
        toml = ROUND_ROBIN.replace(
            "[pools.main]\n", '[pools.main]\npolicy = "off"\nretries = 5\nchecks = "none"\n'
        )
        async with Gateway([own], toml=toml) as gateway:
            said = await gateway.cli(
                "nodes", "add", provider.url, "--kind", "evm", "--id", "paid", "--requests-per-second", "1"
            )
            assert said.code == 0, said.err
            await gateway.until_serving("own", "paid")
            seen: Counter[int] = Counter()
            async with Client(int(gateway.listen.rpartition(":")[2])) as client:
                for _ in range(20):
                    for body in (SEND, b"[" + SEND + b"]", SEND.replace(b"sendRawTransaction", b"chainId")):
                        seen[(await client.send("POST", "/", body)).status] += 1
            assert seen == {200: 60}
