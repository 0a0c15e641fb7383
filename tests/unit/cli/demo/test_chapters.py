"""The demo's chapters, run against fake nodes that react at once; the scenario test_demo.py uses real ones."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.cli.demo.chapters import CHAPTERS, WITH_PROVIDER
from nodegate.cli.demo.environment import PROVIDER, DemoEvent, Stage
from nodegate.errors import Unavailable
from nodegate.model import Intent, Status


class World:
    """Lab, gateway, clients and provider. `late` are requests that a drained node still gets, `over` calls beyond a quota."""

    def __init__(self, *names: str) -> None:
        self.rows = {name: self.row(name) for name in names}
        self.pid = 7
        self.pid_after = 7
        self.late = 0
        self.over = 0
        self.calls = 300
        self.ok = 0
        self.by_node = dict.fromkeys((*names, PROVIDER, "added", "auto"), 500)
        self.nodes = [SimpleNamespace(id=name, kind="iri") for name in names]
        self.remote = self
        self.control = "http://lab"
        self.url = "http://gateway"

    def row(self, name: str) -> Any:
        return SimpleNamespace(
            id=name,
            status=Status.UP,
            serving=True,
            sessions=0,
            reasons=("broken",),
            intent="serve",
            standby=name == PROVIDER,
            usage=None,
        )

    async def fault(self, name: str, *_: object, **__: object) -> None:
        self.rows[name].status = Status.DOWN
        self.rows[name].serving = False

    async def heal(self, name: str) -> None:
        self.rows[name] = self.row(name)

    async def remove(self, name: str) -> None:
        del self.rows[name]
        self.rows["auto"] = self.row("auto")

    async def add(self, node: Any) -> Any:
        """To the lab by its kind, to the gateway as a node."""
        if isinstance(node, str):
            return SimpleNamespace(id="added")
        self.rows[node.id] = self.row(node.id)
        return None

    async def call_api(self, operation: Callable[[Any], Any]) -> None:
        operation(self)

    def revise(self, name: str, changes: Mapping[str, Any]) -> None:
        if "provider" in changes:
            self.calls = changes["provider"]["requests_per_month"] + self.over
            self.rows[name].serving = False
            self.rows[name].usage = SimpleNamespace(quotas=[SimpleNamespace(left=0)])
        else:
            self.rows[name].serving, self.rows[name].intent = False, Intent(changes["intent"])

    async def kill(self) -> None:
        self.pid = self.pid_after

    async def start(self, *_: object) -> None:
        """It is there at once."""

    restart_with = raise_if_exited = start

    async def status(self) -> Any:
        return SimpleNamespace(haproxy=SimpleNamespace(pid=self.pid), pools=[SimpleNamespace(height=9)])

    def report(self) -> Any:
        self.ok += 60
        self.by_node[next(iter(self.by_node))] += self.late
        return SimpleNamespace(ok=self.ok, by_node=dict(self.by_node))

    def total(self) -> int:
        return self.calls


async def run_chapters(
    world: Any, chapters: Any, *, heard: Mapping[str, list[int]] | None = None
) -> dict[str, str]:
    """The story: its chapters with what was seen."""
    events: list[DemoEvent] = []

    async def newest() -> int:
        return 9

    subscribers: Any = None if heard is None else SimpleNamespace(newest=newest, document=lambda: heard)
    world.gateway = SimpleNamespace(
        **{
            name: getattr(world, name)
            for name in (
                "url",
                "add",
                "call_api",
                "kill",
                "start",
                "restart_with",
                "status",
                "raise_if_exited",
            )
        },
        nodes=lambda: _now(world.rows),
    )
    stage = Stage(
        lab=world,
        gateway=world.gateway,
        load=world,
        request=None,
        began=time.monotonic(),
        on_event=events.append,  # type: ignore[arg-type]
        subscribers=subscribers,
        provider=SimpleNamespace(calls=world),  # type: ignore[arg-type]
    )
    for chapter in chapters:
        await chapter(stage)
    return {event.chapter: event.text for event in events}


async def _now(rows: dict[str, Any]) -> dict[str, Any]:
    return dict(rows)


HEARD = {"sent": [3, 3], "received": [3, 3], "twice": [0, 0]}


async def test_the_chapters_about_nodes_report_what_the_gateway_did() -> None:
    outcomes = await run_chapters(World("a", "b", "c", "d", "e"), CHAPTERS, heard=HEARD)
    assert outcomes["a node crashes"] == "b is out: broken"
    assert outcomes["nodegate is back"].endswith("a is still drained")
    assert outcomes["a node is lost"].startswith("auto was started to replace e")
    assert outcomes["subscribers received every block"] == "3 of 3, 3 of 3, none twice"


async def test_the_story_about_a_provider_ends_with_its_quota() -> None:
    outcomes = await run_chapters(World("a", "b", "c", PROVIDER), WITH_PROVIDER)
    assert outcomes["the last node crashes"] == "traffic fails over to the provider"
    assert outcomes["a quota of 500 calls runs out"].startswith("the provider got 500 calls")


@pytest.mark.parametrize(
    ("fault", "heard", "words"),
    [
        ({"late": 1}, HEARD, "after it was drained"),
        ({"pid_after": 8}, HEARD, "changed from 7 to 8"),
        ({}, HEARD | {"received": [3, 2]}, "missed blocks"),
        ({}, HEARD | {"twice": [0, 1]}, "missed blocks"),
    ],
)
async def test_a_violated_guarantee_ends_the_demo(
    fault: dict[str, int], heard: dict[str, list[int]], words: str
) -> None:
    world = World("a", "b", "c", "d", "e")
    vars(world).update(fault)
    with pytest.raises(Unavailable, match=words):
        await run_chapters(world, CHAPTERS, heard=heard)


async def test_a_provider_that_is_called_beyond_its_quota_ends_the_demo() -> None:
    world = World("a", "b", "c", PROVIDER)
    world.over = 1
    with pytest.raises(Unavailable, match="with a quota of 500"):
        await run_chapters(world, WITH_PROVIDER)
