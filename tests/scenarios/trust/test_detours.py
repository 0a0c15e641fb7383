"""What a third party returns stays with its own clients, through a real HAProxy and relay."""

from __future__ import annotations

import msgspec
import pytest

from nodegate.common.model.trust import Trust
from nodegate.relay.members import Members
from support.dataplane.rpc_nodes import ADDRESS, MISSING, RpcPool, encoded, responding, rpc, rpc_pool

pytestmark = pytest.mark.scenario

BALANCE = rpc("eth_getBalance", ADDRESS, "latest")
RIGHT = responding({"result": "0x1"})
FALSE = responding({"result": "0xbad"})


async def set_owners(pool: RpcPool, **owners: str) -> None:
    """The other nodes are trusted."""
    servers = {node.name: node.name for node in pool.nodes}
    trust = Trust(trusted=frozenset(servers.keys() - owners.keys()), owners=owners, voters=frozenset(owners))
    pool.rig.driver.paths.members.write_bytes(
        msgspec.json.encode({"main": Members(trust=trust, servers=servers)})
    )
    await pool.rig.driver.set_trust({"main": trust})


async def test_a_failed_call_is_retried_only_on_a_trusted_node() -> None:
    async with rpc_pool() as pool:
        await set_owners(pool, node0="alice", node2="eve")
        retried = 0
        for number in range(1, 31):
            pool.reset(responding(MISSING), RIGHT, FALSE)
            response = await pool.rig.ask(encoded(BALANCE), by=f"192.0.2.{number}")
            if pool.reached[0]:
                retried += 1
                assert (response.json["result"], pool.reached[2]) == ("0x1", 0)
        assert retried


async def test_an_owners_nodes_make_no_quorum_but_add_to_that_of_a_trusted_node() -> None:
    async with rpc_pool("[methods.eth_getBalance]\nquorum = 2\n") as pool:
        await set_owners(pool, node1="eve", node2="eve")
        pool.reset(RIGHT, FALSE, FALSE)
        assert (await pool.call(BALANCE))["error"]["message"].startswith("no quorum")
        pool.reset(RIGHT, FALSE, RIGHT)
        assert (await pool.call(BALANCE))["result"] == "0x1"
