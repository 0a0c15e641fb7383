"""Audit entries in the event log: migration, retention, and secrets."""

from contextlib import closing
from dataclasses import replace
from pathlib import Path

from nodegate.base.files.sqlite import open_database
from nodegate.model import Instant, Node, Seconds
from nodegate.model.actor import AUTOMATIC, Actor, ActorType
from nodegate.monitoring.alerting.changes import node_events
from nodegate.monitoring.alerting.store import _FORM, EventStore, Query
from nodegate.monitoring.telemetry.events import Kind, event

ALICE = Actor(ActorType.OPERATOR, "alice", "cli", "192.0.2.1")
BAN = event(Instant(1.0), Kind.BANNED, "client/a", "banned")


async def test_a_log_without_actors_is_migrated_and_an_older_version_can_still_write_it(
    tmp_path: Path,
) -> None:
    path = tmp_path / "events.db"
    for _ in range(2):
        with closing(open_database(str(path), _FORM)) as old:
            old.execute(
                "INSERT INTO events (at, kind, severity, subject, text, data) VALUES (1, 'started', 'info', '', '', '{}')"
            )
        store = EventStore(path, keep_events=100, keep=Seconds(1e9))
        await store.append([replace(BAN, actor=ALICE)])
        found = await store.events(Query())
        await store.close()
    assert [each.actor for each in found] == [None, ALICE, None, ALICE]


async def test_a_flood_does_not_evict_an_operators_change(tmp_path: Path) -> None:
    store = EventStore(tmp_path / "events.db", keep_events=100, keep=Seconds(1e9))
    await store.append([replace(BAN, actor=ALICE), *[BAN, replace(BAN, actor=AUTOMATIC)] * 1000])
    counts = [
        len(await store.events(Query(actor=who, limit=9999))) for who in ("alice", "operator", "any", None)
    ]
    await store.close()
    assert counts == [1, 1, 101, 201]


def test_a_nodes_entry_has_no_key_from_its_url_or_headers() -> None:
    key = "9aa3d95b3bc440fa88ea12eaa4456161"
    old = Node(id="a", url=f"https://rpc.example/v3/{key}", kind="evm", headers={"X-Key": "hunter2"})
    new = replace(old, url="https://rpc.example/?key=hunter2", headers={"X-Key": "hunter22"})
    shown = repr([list(node_events(*pair, Instant(1.0))) for pair in ((None, old), (old, new), (new, None))])
    assert "headers replaced" in shown
    assert key not in shown
    assert "hunter2" not in shown
