"""The addresses of a secret API key are one client for sticky sessions, monotonic reads and read-your-writes."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from hashlib import sha256

import pytest

from nodegate.haproxy.contract.headers import CLIENT, CLIENT_NETWORK
from nodegate.model import Instant
from nodegate.model.clients import MAX_SESSION_ADDRESSES
from nodegate.model.node_heights import NodeHeight, PoolHeights, ProbedHead
from nodegate.relay.announcements import announce_block, sessions_of
from support.dataplane.dataplane_support import Request, Response, http, server
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.dataplane.rpc_nodes import NONCE, encoded, rpc

pytestmark = pytest.mark.scenario

NAMES = [f"backend-{number}" for number in range(6)]
"""Each key has its own place on the ring, so a test with all of them meets both nodes."""

SECRETS = {name: f"the-long-secret-of-{name}" for name in NAMES}

POLICY = BEHIND + "".join(
    f'[keys.{name}]\nhash = "{sha256(secret.encode()).hexdigest()}"\n' for name, secret in SECRETS.items()
)

SEND = rpc("eth_sendRawTransaction", "0x02" + "ab" * 100)
PENDING_NONCE = rpc("eth_getTransactionCount", "0x" + "11" * 20, "pending")


def address(number: int) -> str:
    return f"192.0.2.{number + 1}"


def respond(heights: dict[str, int], name: str, request: Request) -> bytes:
    """The result of a state read is the node's height."""
    call = json.loads(request.body)
    result: object = hex(heights[name])
    if call["method"] == "eth_getBlockByNumber":
        number = heights[name] if call["params"][0] == "latest" else int(call["params"][0], 16)
        result = {"hash": block_hash(number), "number": hex(number)} if number <= heights[name] else None
    return http(encoded({"jsonrpc": "2.0", "id": call["id"], "result": result}))


def block_hash(height: int) -> str:
    return f"0x{height:x}a".ljust(66, "0")


@dataclass
class Pool:
    rig: PolicyRig
    heights: dict[str, int]

    async def send(self, call: object, number: int, key: str = "") -> Response:
        return await self.rig.ask(encoded(call), address(number), X_Api_Key=SECRETS.get(key, ""))

    async def node_of(self, call: object, number: int, key: str = "") -> str:
        return (await self.send(call, number, key)).headers["x-nodegate-node"]


@asynccontextmanager
async def two_nodes() -> AsyncIterator[Pool]:
    async with PolicyRig(POLICY, kind="evm") as rig:
        heights = {"one": 5, "two": 5}
        nodes = [await rig.serve(name, partial(respond, heights, name)) for name in heights]
        head = ProbedHead(height=5, hash=block_hash(5), started=Instant(time.time()))
        listed = tuple(NodeHeight(server=server(node), height=5, preferred=True, head=head) for node in nodes)
        await rig.driver.running()
        await rig.driver.set_node_heights({"main": PoolHeights(height=5, block_time=None, nodes=listed)})
        yield Pool(rig, heights)


async def test_other_addresses_read_the_nonce_at_the_node_that_took_the_transaction() -> None:
    async with two_nodes() as pool:
        for number, key in enumerate(NAMES):
            for sender in (number, 20 + number):  # the key's first request, and a later one
                node = await pool.node_of(SEND, sender, key)
                assert {await pool.node_of(PENDING_NONCE, 50 + each, key) for each in range(5)} == {node}


async def test_a_second_address_gets_no_older_state_than_the_first_has_seen() -> None:
    async with two_nodes() as pool:
        for number, key in enumerate(NAMES):
            newest = 6 + number
            pool.heights[await pool.node_of(NONCE, number, key)] = newest
            for reader in (number, 50 + number, 60 + number):
                assert (await pool.send(NONCE, reader, key)).json["result"] == hex(newest)
            pool.heights.update(one=newest, two=newest)


async def test_a_notification_at_one_address_counts_for_the_others() -> None:
    async with two_nodes() as pool:
        key = NAMES[0]
        await pool.send(NONCE, 0, key)
        own = await pool.node_of(NONCE, 1, key)
        pool.heights["two" if own == "one" else "one"] = 6
        subscriber = sessions_of({CLIENT: address(0), CLIENT_NETWORK: f"key:{key}/{address(0)}"})
        socket = pool.rig.driver.paths.reads_socket
        await announce_block(socket, "main", height=6, hashes=block_hash(6)[2:14], clients=[subscriber])
        assert (await pool.send(NONCE, 1, key)).json["result"] == "0x6"


async def test_the_keys_of_one_address_share_its_node() -> None:
    async with two_nodes() as pool:
        assert len({await pool.node_of(PENDING_NONCE, 0, key) for key in ("", *NAMES)}) == 1


async def test_a_key_with_many_users_is_spread_over_the_nodes() -> None:
    async with two_nodes() as pool:
        users = range(2 * MAX_SESSION_ADDRESSES)
        nodes = [await pool.node_of(PENDING_NONCE, user, NAMES[0]) for user in users]
        assert len(set(nodes[1:MAX_SESSION_ADDRESSES])) == 1
        assert set(nodes[-50:]) == {"one", "two"}
