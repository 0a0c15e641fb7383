"""How the scaler runs a provider's commands, and the events that it emits."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from contract.memory_registry import MemoryRegistry
from contract.registry_contract import FixedClock
from nodegate.daemon.scaling.command import Started
from nodegate.daemon.scaling.scaler import Scaler, blocked_reason
from nodegate.errors import BadDocument, Conflict
from nodegate.model import FleetHealth, Instant, Intent, Inventory, Node, NodeHealth, Snapshot, Status
from nodegate.monitoring.telemetry.events import Kind, Severity
from nodegate.planner.scaling.values import ManagedNode
from nodegate.settings.sections import Settings
from support.daemon.daemon_double import DaemonDouble, a_verdict, running
from support.daemon.planning import a_server

NOW = Instant(1000.0)
URL = "http://192.0.2.9:14265"


@dataclass
class Scene:
    """A pool of one healthy node that wants two; `script` is the provider's start command."""

    directory: Path
    script: str
    more: Mapping[str, object] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.clock = FixedClock(NOW)
        self.registry = MemoryRegistry(self.clock)
        command = ["/bin/sh", "-c", self.script]
        scaling: Mapping[str, object] = {"size": 2, "start": command, "stop": ["/bin/true"], "cooldown": 5}
        scaling = {**scaling, **self.more}
        settings = Settings.model_validate({"pools": {"main": {"kind": "iri", "scaling": scaling}}})
        daemon = DaemonDouble(settings, self.clock, directory=self.directory)
        self.events, context = daemon.alerting.emitted, daemon.context()
        context.registry = self.registry
        context.snapshot = self.snapshot
        self.scaler = Scaler(context)

    def snapshot(self) -> Snapshot:
        node = Node(id="n1", url="http://192.0.2.1:14265", kind="iri")
        verdict = NodeHealth(node_id="n1", status=Status.UP, since=Instant(0.0))
        return Snapshot(
            at=NOW,
            started_at=Instant(0.0),
            ready=True,
            health=FleetHealth(nodes={"n1": verdict}),
            inventory=Inventory(nodes=(node,), index=1, read_at=NOW),
        )


async def test_a_damaged_ledger_is_reported_until_it_is_moved_away(tmp_path: Path) -> None:
    file = tmp_path / "scaling.json"
    file.write_text("damaged")
    scaler = Scene(tmp_path, "exit 1", {"dry_run": True}).scaler
    with pytest.raises(BadDocument):
        await scaler.tick()
    (fault,) = scaler.faults
    assert str(file) in fault
    assert fault in scaler.document().pools[0].why
    file.unlink()
    await scaler.tick()
    assert scaler.faults == ()


async def test_a_started_node_is_registered_and_emits_an_event(tmp_path: Path) -> None:
    scene = Scene(tmp_path, f"echo '{json.dumps({'url': URL})}'")
    await scene.scaler.tick()
    (name,) = scene.registry.memory.nodes
    assert scene.registry.memory.nodes[name].url == URL
    (events,) = scene.events
    assert (events.kind, events.subject, events.severity) == (Kind.SCALED, "pool/main", Severity.INFO)
    assert events.text == f"pool main: {name} was started: 1 healthy node, 2 wanted"
    assert events.data == {
        "pool": "main",
        "node": name,
        "action": "start",
        "why": "1 healthy node, 2 wanted",
        "healthy": 1,
        "wanted": 2,
    }
    await scene.scaler.tick()
    assert len(scene.events) == 1  # it is on its way; nothing new


async def test_a_provider_failure_emits_an_event_with_the_providers_message(tmp_path: Path) -> None:
    scene = Scene(tmp_path, "echo 'no quota left' >&2; exit 4")
    await scene.scaler.tick()
    assert scene.registry.memory.nodes == {}
    (events,) = scene.events
    assert (events.kind, events.subject, events.severity) == (
        Kind.SCALING_FAILED,
        "pool/main",
        Severity.WARNING,
    )
    assert events.text.endswith("start failed: /bin/sh ended with exit code 4: no quota left")
    await scene.scaler.tick()
    assert len(scene.events) == 1  # it waits before it tries again


class Life(Scene):
    """The same pool, whose nodes are all up and serve as long as they are not to be removed."""

    def snapshot(self) -> Snapshot:
        memory = self.registry.memory.nodes
        nodes = (Node(id="n1", url="http://192.0.2.1:14265", kind="iri"), *memory.values())
        up = {node.id for node in nodes if node.intent is not Intent.REMOVE}
        now = self.clock.now()
        return Snapshot(
            at=now,
            started_at=Instant(0.0),
            ready=True,
            running=running(*map(a_server, sorted(up))),
            health=FleetHealth(nodes={name: a_verdict(name, since=Instant(0.0)) for name in up}),
            inventory=Inventory(nodes=nodes, index=1, read_at=now),
        )


async def test_a_node_that_is_too_many_is_drained_and_then_stopped(tmp_path: Path) -> None:
    life = Life(tmp_path, f"echo '{json.dumps({'url': URL})}'")
    await life.scaler.tick()
    (name,) = life.registry.memory.nodes
    (shown,) = life.scaler.document().pools
    assert (shown.busy, shown.next, [own.id for own in shown.own]) == (None, None, [name])

    await life.registry.put(Node(id="mine", url="http://192.0.2.3:14265", kind="iri"))
    done: list[str] = []
    for _ in range(400):
        life.clock.at = Instant(life.clock.at + 30)
        await life.scaler.tick()
        done = [str(event.data["action"]) for event in life.events]
        (shown,) = life.scaler.document().pools
        if len(done) == 1 and shown.next is not None:
            assert (shown.next.after, shown.next.stdin["node"]) == ("its drain", name)
        if done[-1] == "stop":
            break
    assert done == ["start", "drain", "stop"]
    assert [event.kind for event in life.events] == [Kind.SCALED] * 3
    assert life.registry.memory.nodes[name].intent is Intent.REMOVE
    assert life.scaler.document().pools[0].own == ()


async def test_a_dry_run_says_once_what_it_would_do(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    life = Life(tmp_path, "false", more={"dry_run": True})
    with caplog.at_level("INFO"):
        for _ in range(3):
            await life.scaler.tick()
    assert caplog.text.count("dry run: would start a node") == 1
    assert life.events == []


async def test_an_existing_node_is_not_registered_again_and_its_url_may_not_change(tmp_path: Path) -> None:
    itself = Scene(tmp_path, f"echo '{json.dumps({'registers_itself': True})}'")
    await itself.scaler.tick()
    assert itself.registry.memory.nodes == {}
    assert [event.kind for event in itself.events] == [Kind.SCALED]
    scene = Scene(tmp_path / "other", f"echo '{json.dumps({'url': URL})}'", more={"cooldown": 0})
    (tmp_path / "other").mkdir()
    own = ManagedNode(id="ours", kind="iri", started_at=NOW, at=NOW)
    for _ in range(2):
        await scene.scaler._declare("main", own, Started(url=URL))
    with pytest.raises(Conflict, match=f"ours is registered as {URL}"):
        await scene.scaler._declare("main", own, Started(url="http://192.0.2.8:14265"))
    with pytest.raises(BadDocument, match="holds iri nodes, this one is hornet"):
        await scene.scaler._declare("main", replace(own, id="second"), Started(url=URL, kind="hornet"))


@pytest.mark.parametrize(
    ("changes", "why"),
    [
        ({}, ""),
        ({"ready": False}, "the first round of probes is not over"),
        ({"inventory": None}, "the registry was not read yet"),
        ({"registry_error": "no route"}, "the registry cannot be read (no route)"),
        ({"haproxy_error": "no socket"}, "HAProxy is unreachable (no socket)"),
    ],
)
def test_scaling_waits_while_it_does_not_see(tmp_path: Path, changes: dict[str, object], why: str) -> None:
    snapshot = Scene(tmp_path, "true").snapshot()
    assert blocked_reason(replace(snapshot, **changes)) == why  # type: ignore[arg-type]
