"""What a release has stored about its pools' nodes decides where this version sends calls."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from nodegate.lab.outcomes import rpc_response
from released import pools
from released.records import lost, of_each_release_with, read_json, unpack
from support.clients.keys import outcome
from support.gateway import Gateway
from support.nodes.rebased_pool import intercept, rpc
from support.nodes.volunteer import CLIENT

# Whole gateways are too slow for the quick suite.
pytestmark = [pytest.mark.scenario, pytest.mark.extended, of_each_release_with("pools.json")]

CALLS = 10


@asynccontextmanager
async def gateway_of(release: Path) -> AsyncIterator[Gateway]:
    """A running gateway with the release's settings and state."""
    async with Gateway(toml=read_json(release / "pools.json")["settings"], start=False) as gateway:
        unpack(release / "pools.tar.xz", gateway.state)
        await gateway.start()
        yield gateway


def pass_the_probe_of_indexes(call: Any) -> Any:
    """Pretend to have the old object that a probe asks for."""
    if call["method"] != "iotax_getDynamicFieldObject":
        return None
    return rpc_response(call["id"], result={"data": {"objectId": "0x" + "01" * 32}})


async def test_a_restored_nodes_gaps_are_known_while_the_archive_node_is_down(release: Path) -> None:
    async with pools.nodes_on_fixed_ports() as nodes, aiohttp.ClientSession() as session:
        await nodes.lab.fault(nodes.archive.id, "refuse")
        intercept(nodes.restored, pass_the_probe_of_indexes)  # so only the stored test reveals their gap
        async with gateway_of(release) as gateway:
            await gateway.until_serving("restored")
            # A node without a stored history counts as an archive until its first probe has failed.
            await gateway.until_out("archive")
            row = await gateway.until_node("restored", lambda row: row["first_block"], "has a known history")
            assert row["has_state_index"] is False
            assert await outcome(session, gateway.url, rpc("iota_getCheckpoint", "1")) == "block-unavailable"


async def test_credentials_reach_only_the_own_node_at_its_path_with_a_final_slash(release: Path) -> None:
    async with (
        pools.nodes_on_fixed_ports() as nodes,
        gateway_of(release) as gateway,
        aiohttp.ClientSession(headers=CLIENT | {"X-Tenant": "letmein"}) as session,
    ):
        await gateway.until_serving("own", "volunteer")
        assert [await outcome(session, f"{gateway.url}/mixed") for _ in range(CALLS)] == [""] * CALLS
        assert nodes.own.seen == [True] * CALLS
        assert nodes.volunteer.seen == []


async def test_the_events_about_neighbours_and_connections_are_listed(release: Path) -> None:
    # The lock keeps this gateway's probes away from the nodes of another test.
    async with pools.nodes_on_fixed_ports(), gateway_of(release) as gateway:
        assert lost(read_json(release / "pools.json")["events"], await pools.events(gateway)) == []
