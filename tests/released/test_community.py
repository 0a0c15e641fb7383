"""The ownership of nodes, the suspensions and the memberships that a release stored are all there in this version."""

from __future__ import annotations

from pathlib import Path

import pytest

from released.community import DOUBTFUL, community
from released.records import lost, of_each_release_with, read_json, unpack

pytestmark = [pytest.mark.scenario, of_each_release_with("community.json")]


async def test_a_pool_and_its_member_open_whole(release: Path) -> None:
    async with community() as both:
        for name, gateway in both.gateways.items():
            unpack(release / f"community-{name}.tar.xz", gateway.state)
        await both.start()
        assert lost(read_json(release / "community.json"), await both.remembered()) == []
        assert any("not trusted: pinned;" in note for note in (await both.pool.status())["notes"])

        await both.pool.intend("liar", "serve")
        await both.pool.until_node("liar", lambda row: not row["suspended"], "is no longer suspended")

        if DOUBTFUL in await both.pool.nodes():  # the label `ownership` came with 0.8.0
            assert any(DOUBTFUL in note for note in (await both.pool.status())["notes"])
            await both.pool.api("PATCH", f"/api/v1/nodes/{DOUBTFUL}", {"ownership": "own"})
            await both.pool.until_node(
                DOUBTFUL, lambda row: row["effective_ownership"] == "own", "is trusted"
            )
