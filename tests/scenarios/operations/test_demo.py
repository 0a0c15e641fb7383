"""The demo runs all its chapters without a lost request, and leaves nothing behind."""

from __future__ import annotations

import os
import re
import socket
import tempfile
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from nodegate.cli.demo.environment import CONNECTIONS, DemoGateway
from nodegate.cli.up import free_address
from nodegate.errors import Unavailable
from support.gateway import run

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(900)]

STORY = [
    "five nodes serve",
    "a node crashes",
    "it recovers",
    "a node falls behind",
    "it recovers",
    "a node reports a false height",
    "it recovers",
    "a volunteer joins",
    "the volunteer lies",
    "the attack of 2018",
    "a node is added",
    "a node is drained",
    "nodegate is killed",
    "nodegate is back",
    "autoscaling is enabled",
    "a node is lost",
]


@pytest.fixture
def folder() -> Iterator[str]:
    """Where the demo keeps its files; pytest's own folders are too long for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="ngd-") as made:
        yield made


@pytest.mark.system
async def test_traffic_fails_over_to_a_provider_at_once_and_stays_within_its_quota(folder: str) -> None:
    """The story itself fails when the provider gets more calls than its quota."""
    said = await run("demo", "--story", "providers", "--json", environ={"TMPDIR": folder}, within=800)
    assert said.code == 0, said
    assert (said.json["fault"], said.json["requests"]["failed"]) == (None, 0)
    assert "the last node crashes" in [event["event"] for event in said.json["events"]]
    (costs,) = said.json["costs"]
    # Counts of the month, since a day may end meanwhile.
    assert costs["this_month"] == sum(method["this_month"] for method in costs["methods"])
    # If the machine stalls, the requests in flight are hedged: they are paid for, but another node serves them.
    hedged = costs["methods"][0]["this_month"] - said.json["requests"]["by_node"]["provider"]
    assert 0 <= hedged <= CONNECTIONS


async def test_the_demo_goes_well_and_ends_with_a_pool_that_heals_itself(folder: str) -> None:
    said = await run("demo", "--json", environ={"TMPDIR": folder}, within=800)
    assert said.code == 0, said
    assert said.json["ok"], said.json
    assert said.json["fault"] is None
    assert [event["event"] for event in said.json["events"]] == STORY
    assert said.json["requests"]["failed"] == 0
    texts = {event["event"]: event["text"] for event in said.json["events"]}
    assert re.search(
        r'after [1-9]\d* false balances: .* is "1000000" instead of "0"', texts["the volunteer lies"]
    )
    assert "gets 403 (body-pattern)" in texts["the attack of 2018"]
    healer, _, rest = said.json["events"][-1]["text"].partition(" ")
    assert healer.startswith("main-auto-")
    assert rest.startswith("was started to replace iri-5")
    assert said.json["requests"]["by_node"][healer] > 0
    assert os.listdir(folder) == []
    left = [process for process in psutil.process_iter(["cmdline"]) if _mentions(process, folder)]
    assert left == []


@pytest.mark.system
async def test_the_evm_demo_catches_a_fork_and_a_node_without_logs(folder: str) -> None:
    said = await run("demo", "--kind", "evm", "--json", environ={"TMPDIR": folder}, within=800)
    assert said.code == 0, said
    texts = {event["event"]: event["text"] for event in said.json["events"]}
    assert "evm-2 is out: on a minority fork: block " in texts["a node is on a fork"]
    assert "evm-3 is out: wrong logs: block " in texts["a node has lost its logs"]
    assert texts["subscribers received every block"].endswith("none twice")


async def test_a_gateway_that_cannot_start_is_reported_with_its_own_error(folder: str) -> None:
    directory = Path(folder)
    (directory / "state").write_text("a file where the state directory belongs")
    with pytest.raises(Unavailable, match=rf"exited with code \d+:\n  .*{folder}/state"):
        await DemoGateway(directory).start_on_free_ports(prefer_defaults=False)


async def test_a_port_that_is_taken_at_the_last_moment_is_replaced(
    folder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateway = DemoGateway(Path(folder))
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = [f"127.0.0.1:{other.getsockname()[1]}"]
        monkeypatch.setattr(
            "nodegate.cli.demo.environment.free_address",
            lambda *wanted: taken.pop() if taken else free_address(*wanted),
        )
        try:
            await gateway.start_on_free_ports(prefer_defaults=False)
            assert not gateway.url.endswith(f":{other.getsockname()[1]}")
        finally:
            await gateway.stop()


def _mentions(process: psutil.Process, text: str) -> bool:
    return any(text in word for word in process.info["cmdline"] or ())
