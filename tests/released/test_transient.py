"""The bans, validator registrations, filters and cache entries that a release stored are all there in this version."""

from __future__ import annotations

import json
import time
from pathlib import Path

import aiohttp
import pytest

from released import filters, transient
from released.records import of_each_release_with, read_json, unpack
from support.dataplane.cache_rig import CacheRig, ChainNode, without_deadlines
from support.gateway import QUICK, Gateway, quick_lab

pytestmark = pytest.mark.scenario


@of_each_release_with("transient.json")
async def test_bans_and_validator_registrations_open_whole(release: Path) -> None:
    recorded = read_json(release / "transient.json")
    async with Gateway(toml=QUICK + 'kind = "beacon"\n', start=False) as gateway:
        unpack(release / "transient.tar.xz", gateway.state)
        assert await transient.registrations(gateway.state, recorded["at"]) == recorded["registrations"]
        file = gateway.state / "bans.json"
        stored = read_json(file)
        for ban in stored["bans"]:  # they have ended long ago
            ban["until"] += time.time() - recorded["at"]
        file.write_text(json.dumps(stored))
        await gateway.start()
        assert await transient.bans(gateway) == recorded["bans"]
        secret = (await gateway.api("POST", "/api/v1/keys/acme/rotate", {}))["secret"]
        async with aiohttp.request("GET", f"{gateway.url}/{secret}/eth/v1/node/version") as response:
            assert response.headers["X-Nodegate-Rule"] == "banned"
            assert int(response.headers["Retry-After"]) > 3600


@of_each_release_with("cache.tar.xz")
async def test_cache_entries_are_served(release: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    without_deadlines(monkeypatch)
    async with CacheRig() as rig:
        unpack(release / "cache.tar.xz", rig.state / "cache")
        await rig.restart()
        await transient.add_nodes(rig)
        for call in transient.CACHED:
            response = await rig.post(call)
            assert (response.headers["x-cache"], response.json) == ("hit", ChainNode().respond(call))


@of_each_release_with("filters.json")
async def test_filters_continue_after_their_last_poll(release: Path) -> None:
    recorded = read_json(release / "filters.json")
    async with quick_lab() as lab, Gateway(await lab.start(1, "evm"), start=False) as gateway:
        filters.restore(gateway, recorded["records"])
        await gateway.start()
        newest = max(recorded["heights"].values())
        await gateway.until_node(lab.nodes[0].id, lambda row: row["height"] > newest + 2, "is past the polls")
        for name, height in recorded["heights"].items():
            assert min(await filters.poll(gateway, name)) == height + 1
        assert await filters.result_of(gateway, "eth_getFilterChanges", recorded["removed"]) is None
