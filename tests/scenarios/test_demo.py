"""The demo tells its whole story without a lost request, and leaves nothing behind."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator

import psutil
import pytest

from support.gateway import run

pytestmark = [pytest.mark.scenario, pytest.mark.timeout(900)]

STORY = [
    "five nodes serve",
    "a node dies",
    "it is mended",
    "a node lags",
    "it is mended",
    "a node lies about its height",
    "it is mended",
    "a node is added",
    "a node is drained",
    "nodegate is killed (-9)",
    "nodegate is back",
    "the pool is given a size",
    "a node dies for good",
]


@pytest.fixture
def folder() -> Iterator[str]:
    """Where the demo keeps its files; pytest's own folders are too long for a Unix socket."""
    with tempfile.TemporaryDirectory(prefix="ngd-") as made:
        yield made


async def test_a_provider_stands_in_for_own_nodes_at_once_and_its_quota_is_kept(folder: str) -> None:
    """The story itself fails when the provider is asked 1 % more or less than its quota."""
    said = await run("demo", "--story", "providers", "--json", environ={"TMPDIR": folder}, within=240)
    assert said.code == 0, said
    assert (said.json["fault"], said.json["requests"]["failed"]) == (None, 0)
    took = {event["event"]: event["seconds"] for event in said.json["events"]}
    assert took["the last own node dies"] < 10
    (costs,) = said.json["costs"]
    # Counts of the month, since a day may end meanwhile.
    assert costs["this_month"] == sum(method["this_month"] for method in costs["methods"])
    assert costs["methods"][0]["this_month"] == said.json["requests"]["by_node"]["provider"]


async def test_the_demo_goes_well_and_ends_with_a_pool_that_heals_itself(folder: str) -> None:
    said = await run("demo", "--json", environ={"TMPDIR": folder}, within=240)
    assert said.code == 0, said
    assert said.json["ok"], said.json
    assert said.json["fault"] is None
    assert [event["event"] for event in said.json["events"]] == STORY
    assert said.json["requests"]["failed"] == 0
    healer, _, rest = said.json["events"][-1]["text"].partition(" ")
    assert healer.startswith("main-auto-")
    assert rest.startswith("was started instead of iri-5")
    assert said.json["requests"]["by_node"][healer] > 0
    assert os.listdir(folder) == []
    left = [process for process in psutil.process_iter(["cmdline"]) if _mentions(process, folder)]
    assert left == []


async def test_the_evm_demo_catches_a_fork_and_a_node_without_logs(folder: str) -> None:
    said = await run("demo", "--kind", "evm", "--json", environ={"TMPDIR": folder}, within=240)
    assert said.code == 0, said
    texts = {event["event"]: event["text"] for event in said.json["events"]}
    assert "evm-2 is out: on a minority fork: block " in texts["a node is on a fork"]
    assert "evm-3 is out: missing logs: block " in texts["a node has lost its logs"]
    assert texts["subscribers heard of every block"].endswith("none twice")


def _mentions(process: psutil.Process, text: str) -> bool:
    return any(text in word for word in process.info["cmdline"] or ())
