"""What every source of nodes must do, wherever its nodes are listed."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing, asynccontextmanager
from copy import deepcopy
from pathlib import Path
from typing import Any, Protocol

import pytest
from aiohttp import web

from nodegate.errors import NodegateError
from nodegate.model import Instant
from nodegate.nodes.sources import dns, file
from nodegate.nodes.sources.make import make_sources
from nodegate.nodes.sources.watch import SourceList, update_list
from nodegate.settings.registry import SourceSettings
from nodegate.settings.sections import Settings
from support.cluster.listings import DOCKER, KUBERNETES, docker_engine, kubernetes_api, name_server


class Place(Protocol):
    """Where nodes are listed: so many, at 10.0.0.1 and after, port 8545."""

    settings: SourceSettings

    def show(self, addresses: Sequence[str]) -> None: ...

    def break_(self) -> None: ...


class InFile:
    def __init__(self, folder: Path) -> None:
        self.path = folder / "nodes"
        self.settings = SourceSettings(url=f"file://{self.path}", kind="evm")

    def show(self, addresses: Sequence[str]) -> None:
        self.path.write_text("".join(f"http://{address}:8545\n" for address in addresses))

    def break_(self) -> None:
        self.path.unlink()


class InDns:
    def __init__(self, names: Any) -> None:
        self.names = names
        self.settings = SourceSettings(
            url="dns+srv://rpc.example", kind="evm", server=f"127.0.0.1:{names.port}"
        )

    def show(self, addresses: Sequence[str]) -> None:
        records = {(f"n{number}.example.", "A"): [address] for number, address in enumerate(addresses)}
        self.names.records = {("rpc.example.", "SRV"): [f"0 1 8545 {name}" for name, _ in records], **records}

    def break_(self) -> None:
        self.names.records = {}


class InKubernetes:
    def __init__(self, api: Any, folder: Path) -> None:
        self.api = api
        self.changed = asyncio.Event()
        self.settings = SourceSettings(
            url="kubernetes://default", kind="evm", kubeconfig=f"{folder}/kubeconfig"
        )
        api.watch = self.watch

    async def watch(self, stream: web.StreamResponse) -> None:
        await self.changed.wait()
        self.changed.clear()
        for one in self.api.listed["items"]:
            await stream.write(json.dumps({"type": "MODIFIED", "object": one}).encode() + b"\n")

    def show(self, addresses: Sequence[str]) -> None:
        self.api.listed = deepcopy(KUBERNETES["list"])
        for one in self.api.listed["items"]:
            first = one["endpoints"][0]
            target = first["targetRef"]
            one["endpoints"] = [
                {**first, "addresses": [address], "targetRef": {**target, "name": address, "uid": address}}
                for address in addresses
            ]
        self.changed.set()

    def break_(self) -> None:
        self.api.refusal = 403, KUBERNETES["forbidden"]
        self.changed.set()


class InDocker:
    def __init__(self, engine: Any) -> None:
        self.engine = engine
        self.settings = SourceSettings(url=f"docker://{engine.socket}")
        (self.geth,) = engine.containers

    def show(self, addresses: Sequence[str]) -> None:
        self.engine.containers = [
            {
                **self.geth,
                "Id": one,
                "Names": [f"/{one}"],
                "NetworkSettings": {"Networks": {"n": {"IPAddress": one}}},
            }
            for one in addresses
        ]
        self.engine.events.put_nowait(DOCKER["events"][-1])

    def break_(self) -> None:
        self.engine.status = 500
        self.engine.events.put_nowait(DOCKER["events"][-1])


@asynccontextmanager
async def place_of(kind: str, folder: Path) -> AsyncIterator[Place]:
    if kind == "file":
        yield InFile(folder)
    elif kind == "dns":
        async with name_server() as names:
            yield InDns(names)
    elif kind == "kubernetes":
        async with kubernetes_api(folder) as api:
            yield InKubernetes(api, folder)
    else:
        async with docker_engine(folder) as engine:
            yield InDocker(engine)


@pytest.fixture(params=["file", "dns", "kubernetes", "docker"])
async def place(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Place]:
    monkeypatch.setattr(file, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(dns, "LOOKUP_INTERVAL", 0.01)
    monkeypatch.setattr(dns, "LINGER_SECONDS", 0.0)
    async with place_of(request.param, tmp_path) as place:
        yield place


def addresses(place: Place, found: Any) -> list[str]:
    """Those of the nodes that the registry would get."""
    listed = update_list(SourceList(name="s"), found, Instant(1.0), place.settings)
    assert listed.faults == ()
    return sorted(node.url.removeprefix("http://").removesuffix(":8545") for node in listed.nodes)


async def all_are(place: Place, lists: AsyncIterator[Any], wanted: list[str]) -> None:
    """Read to the end; each list has these nodes."""
    async for found in lists:
        assert addresses(place, found) == wanted


async def test_all_nodes_are_listed_and_again_after_each_change(place: Place) -> None:
    (source,) = make_sources(Settings(sources=(place.settings,)))
    place.show(["10.0.0.1", "10.0.0.2"])
    async with aclosing(source.lists()) as lists:
        assert addresses(place, await anext(lists)) == ["10.0.0.1", "10.0.0.2"]
        for wanted in (["10.0.0.1", "10.0.0.2", "10.0.0.3"], ["10.0.0.3"]):
            place.show(wanted)
            while addresses(place, await anext(lists)) != wanted:
                pass


async def test_an_unreadable_source_is_an_error_and_not_an_empty_list(place: Place) -> None:
    (source,) = make_sources(Settings(sources=(place.settings,)))
    place.show(["10.0.0.1"])
    async with aclosing(source.lists()) as lists:
        await anext(lists)
        place.break_()
        with pytest.raises(NodegateError):
            await all_are(place, lists, ["10.0.0.1"])


async def test_a_source_that_is_left_leaves_nothing_behind(place: Place) -> None:
    (source,) = make_sources(Settings(sources=(place.settings,)))
    place.show(["10.0.0.1"])
    async with aclosing(source.lists()) as lists:
        await anext(lists)
        waiting = asyncio.ensure_future(anext(lists))
        await asyncio.sleep(0)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
    assert [task for task in asyncio.all_tasks() if "nodegate" in repr(task.get_coro())] == []
