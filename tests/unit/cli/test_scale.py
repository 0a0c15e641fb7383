from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.cli.shared.options import DaemonOptions
from nodegate.views.scaling import NextRequest, OwnNode, ScalingDocument, ScalingRow
from support.daemon.daemon_double import Command

NODES = tuple(
    OwnNode(id=name, url=None, phase=phase, since="2026-01-02T03:04:05Z", joined=joined)
    for name, phase, joined in (
        ("new", "running", False),
        ("old", "running", True),
        ("next", "starting", False),
    )
)
IDLE = ScalingRow(
    pool="idle",
    size=2,
    wanted=2,
    healthy=2,
    starting=0,
    broken=0,
    max_started=5,
    own=(),
    rate=None,
    action="nothing",
    node=None,
    why="all is as wanted",
    busy=None,
    last=None,
    last_at=None,
    failures=0,
    failure=None,
    dry_run=False,
    next=None,
)
BUSY = IDLE.model_copy(
    update={
        "pool": "busy",
        "starting": 1,
        "broken": 3,
        "own": NODES,
        "rate": 12.5,
        "action": "start",
        "why": "one is missing",
        "last": "start x",
        "last_at": "2026-01-02T03:04:05Z",
        "failures": 2,
        "failure": "no money",
        "dry_run": True,
        "next": NextRequest(
            after="its node is drained", command=("sh", "-c", "a b"), environment={"X": "a b"}, stdin={"n": 1}
        ),
    }
)


@pytest.fixture
def pools(monkeypatch: pytest.MonkeyPatch) -> list[ScalingRow]:
    """The pools that the gateway scales."""
    rows: list[ScalingRow] = []

    def call(options: DaemonOptions, model: Any, *request: str) -> ScalingDocument:
        assert request == ("GET", "scaling")
        return ScalingDocument(pools=tuple(rows))

    monkeypatch.setattr(DaemonOptions, "call", call)
    return rows


def test_status_shows_pool_sizes_and_the_next_step(pools: list[ScalingRow], command: Command):
    assert "no pool is scaled" in command("scale", "status").err
    pools.append(IDLE)
    idle = command("scale", "status")
    assert idle.code == 0
    assert [" ".join(line.split()) for line in idle.out.splitlines()] == [
        "pool idle",
        "nodes 2 healthy, 2 wanted",
        "own nodes 0 of 5",
        "now nothing: all is as wanted",
    ]


def test_a_provider_that_fails_makes_the_exit_code_1(pools: list[ScalingRow], command: Command):
    pools.extend((IDLE, BUSY))
    done = command("scale", "status")
    assert done.code == command("scale", "status", "--json").code == 1
    for words in (
        "2 healthy, 2 wanted, 1 starting, 3 broken",
        "12.5 requests/s",
        "3 of 5: new (running, not healthy yet), old (running), next (starting)",
        "no money (2 in a row)",
        "dry run: start a new node: one is missing",
    ):
        assert words in done.out


def test_the_next_command_is_shown_as_a_shell_takes_it(pools: list[ScalingRow], command: Command):
    pools.extend((IDLE, BUSY))
    assert command("scale", "status", "--dry-run").out.splitlines() == [
        "idle: nothing to call: all is as wanted",
        "busy: after its node is drained, would call: sh -c 'a b'",
        "  X='a b'",
        f"  standard input: {json.dumps({'n': 1})}",
    ]
