"""What the daemon publishes for the relay about each pool."""

from __future__ import annotations

from dataclasses import replace

import pytest

from nodegate.daemon.relay_control.members import indexing_blocks, members_of
from nodegate.model import Node, Routing, ServerState
from nodegate.relay.members import Members
from support.daemon.planning import a_server, facts_of


def test_a_pool_without_third_parties_lists_the_servers_that_get_requests() -> None:
    servers = [
        replace(a_server("named"), host="node.example"),
        replace(a_server("standby"), backup=True),
        replace(a_server("drained"), state=ServerState.DRAIN),
        replace(a_server("weightless"), weight=0),
    ]
    routing = Routing(config_hash="s", servers={(each.backend, each.name): each for each in servers})
    nodes = [Node(id=each.name, url="http://192.0.2.1", kind="evm") for each in servers]
    assert members_of(facts_of(nodes, routing), routing, {"main": {}}) == {
        "main": Members(
            servers={"named": "node.example", "standby": "standby"}, backups=frozenset({"standby"})
        )
    }


@pytest.mark.parametrize(("block_time", "blocks"), [(12, 16), (1, 16), (0.5, 32), (0.25, 64), (0.01, 128)])
def test_the_blocks_of_a_fast_chain_are_checked_for_as_long_as_indexing_may_take(
    block_time: float, blocks: int
) -> None:
    assert indexing_blocks(block_time) == blocks
