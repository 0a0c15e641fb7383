"""What becomes of a Docker Engine's answers, as a real one has given them."""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
import yaml

from nodegate.errors import Malformed, Unavailable
from nodegate.nodes.records.node import TextNodeDocument, new_node
from nodegate.nodes.sources import docker
from nodegate.nodes.sources.docker import DockerSource, OwnContainer, address_of
from nodegate.nodes.sources.workload import Port, node_at, own_labels
from nodegate.settings.registry import SourceSettings
from support.cluster.listings import DOCKER, DockerEngine, docker_engine

ROOT = Path(__file__).parents[4]
CONTAINERS = {container["Names"][0]: container for container in DOCKER["list"]}
GETH = CONTAINERS["/eth-geth-1"]


def gateway_in(networks: tuple[str, ...] | None) -> OwnContainer | None:
    """The gateway's own container; None: it runs outside."""
    return None if networks is None else OwnContainer("0123456789ab", networks)


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[DockerEngine]:
    async with docker_engine(tmp_path) as engine:
        yield engine


def source(engine: DockerEngine, **options: str) -> DockerSource:
    return DockerSource(SourceSettings(url=f"docker://{engine.socket}", **options))


async def test_a_container_drains_from_the_signal_on_and_goes_with_its_end(engine: DockerEngine) -> None:
    geth = {"id": "eth-geth-1-8545", "url": "http://172.17.0.2:8545", "kind": "evm", "weight": "50"}
    async with aclosing(source(engine).lists()) as lists:
        assert await anext(lists) == [geth]
        seen = []
        for event in DOCKER["events"]:
            engine.events.put_nowait(event)
            seen.append((event["Action"], await anext(lists)))
    leaving = [{**geth, "intent": "drain"}]
    assert seen == [
        ("kill", leaving),
        ("die", []),
        ("start", [geth]),
        ("kill", leaving),
        ("die", []),
        ("destroy", []),
    ]
    assert engine.filters["list"] == {"label": ["nodegate.kind"]}
    assert engine.filters["events"]["label"] == ["nodegate.kind"]


async def test_a_signal_that_does_not_end_a_container_drains_none(engine: DockerEngine) -> None:
    kill = DOCKER["events"][0]
    attributes = {**kill["Actor"]["Attributes"], "signal": "1"}
    async with aclosing(source(engine, select="a=b, c").lists()) as lists:
        await anext(lists)
        engine.events.put_nowait({**kill, "Actor": {**kill["Actor"], "Attributes": attributes}})
        assert "intent" not in (await anext(lists))[0]
    assert engine.filters["list"] == {"label": ["a=b", "c"]}


async def test_containers_are_listed_without_events_too(
    engine: DockerEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker, "RELIST_INTERVAL", 0.01)
    async with aclosing(source(engine).lists()) as lists:
        assert len(await anext(lists)) == 1
        engine.containers = []
        assert await anext(lists) == []


@pytest.mark.parametrize(
    ("name", "wanted", "reached", "address"),
    [
        ("/eth-geth-1", "", None, "172.17.0.2"),
        ("/eth-geth-1", "other", None, "172.18.0.2"),
        ("/eth-geth-1", "eth_other", ("eth_nodes",), "172.18.0.2"),
        ("/eth-geth-1", "", ("eth_other", "x"), "172.18.0.2"),
        ("/iota", "", None, "127.0.0.1"),
        ("/iota", "", ("host",), "127.0.0.1"),
    ],
)
def test_a_container_is_reached_over_a_network_in_common(
    name: str, wanted: str, reached: tuple[str, ...] | None, address: str
) -> None:
    assert address_of(CONTAINERS[name], wanted, gateway_in(reached)) == address


@pytest.mark.parametrize(
    ("name", "wanted", "reached", "sentence"),
    [
        ("/eth-geth-1", "", ("x",), "it is in eth_nodes, eth_other, and this gateway in x: they need one in common"),
        ("/eth-geth-1", "x", None, "it is not in the network 'x', but in eth_nodes, eth_other"),
        ("/iota", "", ("x",), "it is in host, and this gateway in x: they need one in common"),
        ("/none", "", None, "it has no address of its own (its network: none)"),
        ("/beside", "", None, "it has no address of its own (its network: none)"),
    ],
)  # fmt: skip
def test_a_container_that_cannot_be_reached_is_explained(
    name: str, wanted: str, reached: tuple[str, ...] | None, sentence: str
) -> None:
    with pytest.raises(ValueError, match=r"^it ") as raised:
        address_of(CONTAINERS[name], wanted, gateway_in(reached))
    assert str(raised.value) == sentence


def test_a_container_in_the_gateways_own_network_is_on_its_loopback() -> None:
    beside = CONTAINERS["/beside"]
    assert address_of(beside, "", OwnContainer(GETH["Id"][:12], ("eth_nodes",))) == "127.0.0.1"


async def test_a_gateway_in_a_container_takes_the_network_that_it_is_in(
    engine: DockerEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "0123456789ab")
    engine.own = {"eth_other": {}}
    engine.containers = [GETH, CONTAINERS["/published"]]
    async with aclosing(source(engine).lists()) as lists:
        geth, published = await anext(lists)
    assert geth["url"] == "http://172.18.0.2:8545"
    assert published["fault"] == "it is in bridge, and this gateway in eth_other: they need one in common"


@pytest.mark.parametrize(
    "file", ["compose.yaml", "examples/compose/ethereum.yaml", "examples/compose/iota.yaml"]
)
def test_the_labels_of_the_shipped_compose_files_describe_nodes(file: str) -> None:
    services = yaml.safe_load((ROOT / file).read_text())["services"]
    written = {name: one["labels"] for name, one in services.items() if "labels" in one}
    labels = {
        name: own_labels({key: str(text) for key, text in each.items()}) for name, each in written.items()
    }
    assert labels
    for name, own in labels.items():
        node = node_at(name, "10.0.0.1", [Port(8545), Port(8546)], own, port="", kind=None)
        assert new_node(node, model=TextNodeDocument).pool == own.get("pool", "main")


async def test_an_engine_that_is_away_or_talks_nonsense_is_an_error(
    engine: DockerEngine, tmp_path: Path
) -> None:
    with pytest.raises(Unavailable, match=r"missing\.sock: no such file"):
        await anext(DockerSource(SourceSettings(url=f"docker://{tmp_path}/missing.sock")).lists())
    engine.containers = {"message": "client version is too old"}
    with pytest.raises(Malformed, match="did not return a list of containers"):
        await anext(source(engine).lists())
    engine.status = 500
    with pytest.raises(Unavailable, match="Docker returned 500: client version is too old"):
        await anext(source(engine).lists())


async def test_an_event_stream_that_ends_is_reopened(
    engine: DockerEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(docker, "RECONNECT_DELAY", 0.0)
    async with aclosing(source(engine).lists()) as lists:
        before = await anext(lists)
        for event in DOCKER["events"][:2]:
            engine.events.put_nowait(event)
            await anext(lists)
        engine.events.put_nowait("")  # meanwhile the engine starts again, and with it the container
        assert await anext(lists) == before
        engine.events.put_nowait(DOCKER["events"][1])
        assert await anext(lists) == []


def test_a_permission_error_on_the_socket_is_reported_with_advice(tmp_path: Path) -> None:
    refused = PermissionError(13, "Permission denied")
    assert (
        source(DockerEngine(tmp_path))
        ._describe_error(refused)
        .startswith(f"this user may not open {tmp_path}/docker.sock: add it")
    )


@pytest.mark.parametrize(
    ("url", "options", "words"),
    [
        ("docker:///run/docker.sock", {"network": 1}, "`network` must be a string"),
        ("docker://host", {}, "write docker:///run/docker.sock or docker://HOST:PORT"),
        ("docker://host:2375/x", {}, "write docker:///run/docker.sock or docker://HOST:PORT"),
    ],
)
def test_settings_that_name_no_engine_are_explained(url: str, options: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        DockerSource(SourceSettings(url=url, **options))
    DockerSource(SourceSettings(url="docker://host:2375/"))
