"""The gateway understands how the current release of `iota-node` says that it lacks something."""

from __future__ import annotations

import pytest

from support.gateway import Gateway
from support.nodes.rebased_pool import (
    by_name,
    clients_of,
    directly,
    rpc,
    still_lab,
    unequal_pool,
    until_known,
)

pytestmark = pytest.mark.scenario


async def test_a_pruned_nodes_client_gets_what_the_archive_node_has() -> None:
    async with still_lab() as lab:
        nodes, calls = await unequal_pool(lab)
        archive, pruned = pool = nodes[:2]
        past = next(each for each in calls if each["method"] == "iota_tryGetPastObject")
        before = rpc("iota_tryGetObjectBeforeVersion", *past["params"])
        assert directly(pruned, before) != directly(archive, before)
        by_checkpoint = rpc("iotax_queryTransactionBlocks", {"filter": {"Checkpoint": "1"}})
        async with Gateway(pool, trusted=True) as gateway:
            await until_known(gateway, pool)
            async with clients_of(gateway, [pruned]) as (client,):
                for call in (*calls, before, by_name(before), by_checkpoint):
                    assert await client.send(call) == directly(archive, call), call
