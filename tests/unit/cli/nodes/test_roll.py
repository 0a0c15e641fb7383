from __future__ import annotations

import json
import subprocess
import threading
import time
from collections.abc import Iterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from nodegate.cli.shared import waiting
from nodegate.model import Intent, Observation, Reading, Seconds, ServerState, Status
from support import until_sync
from support.daemon.daemon_double import Command, DaemonDouble, a_verdict, an_iri
from support.daemon.planning import a_server


@pytest.fixture(autouse=True)
def _fleet(daemon: DaemonDouble, state: Path) -> Iterator[None]:
    """Nodes a, b and c, which are probed continuously and follow their intents."""
    for node_id in "abc":
        daemon.add(an_iri(node_id), a_verdict(node_id), a_server(node_id))
    ended = threading.Event()

    def passes() -> None:
        while not ended.wait(0.02):
            daemon.clock.forward(1)
            for node in list(daemon.registry.nodes.values()):
                wanted = ServerState.READY if node.intent is Intent.SERVE else ServerState.DRAIN
                daemon.servers[node.id] = replace(daemon.servers[node.id], state=wanted)
            daemon.facts["observations"] = {
                node_id: Observation(
                    node_id=node_id, at=daemon.clock.now(), duration=Seconds(0.1), outcome=Reading()
                )
                for node_id in "abc"
            }
            daemon.refresh()

    thread = threading.Thread(target=passes, daemon=True)
    thread.start()
    yield
    ended.set()
    thread.join(10)


def drained(daemon: DaemonDouble) -> list[str]:
    return [node.id for node in daemon.registry.nodes.values() if node.intent is Intent.DRAIN]


def test_a_command_that_fails_stops_the_roll_and_its_node_stays_drained(
    daemon: DaemonDouble, command: Command
) -> None:
    run = 'echo "$NODEGATE_NODE $NODEGATE_HOST $NODEGATE_URL $NODEGATE_POOL $NODEGATE_KIND"; test $NODEGATE_NODE = a'
    done = command("nodes", "roll", "--pool", "main", "--run", run)
    assert (done.code, done.out, drained(daemon)) == (4, "", ["b"])
    assert "a 192.0.2.1 http://192.0.2.1:14265 main iri\n" in done.err
    assert done.err.endswith(
        "nodegate: the command for b ended with exit code 1\n"
        "done: a\n"
        "b stays drained; when it is healthy: nodegate nodes serve b\n"
        "not done: b, c\n"
        "to continue, repeat the command with these nodes: b c\n"
    )
    again = command("nodes", "roll", "b", "c", "--run", "true", "--json")
    assert json.loads(again.out) == {
        "done": ["c"],
        "left": [],
        "drained": None,
        "skipped": ["b"],
        "error": None,
    }
    assert drained(daemon) == ["b"]


def test_ctrl_c_during_the_command_reports_the_state_that_it_leaves(
    daemon: DaemonDouble, command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    waited_for = tmp_path / "waited-for"
    wait = subprocess.Popen.wait

    def signal_and_wait(process: subprocess.Popen[bytes], timeout: float | None = None) -> int:
        waited_for.touch()
        return wait(process, timeout)

    monkeypatch.setattr(subprocess.Popen, "wait", signal_and_wait)
    run = f"until test -e {waited_for}; do sleep 0.02; done; kill -INT $PPID"
    done = command("nodes", "roll", "a", "b", "--run", run, "--json")
    assert (done.code, drained(daemon)) == (130, ["a"])
    assert json.loads(done.out) == {
        "done": [],
        "left": ["a", "b"],
        "drained": "a",
        "skipped": [],
        "error": "stopped",
    }


def test_a_node_that_is_not_drained_in_time_serves_again(daemon: DaemonDouble, command: Command) -> None:
    daemon.servers["a"] = a_server("a", sessions=1)
    done = command("nodes", "roll", "a", "--run", "echo called", "--timeout", "0.3")
    assert (done.code, drained(daemon)) == (4, [])
    assert "a is not drained after 0.3 s; it has 1 request in flight" in done.err
    assert "called" not in done.err


@pytest.mark.parametrize(
    ("falls", "code", "left_drained", "words"),
    [
        ("a", 4, ["a"], "a is not healthy again after 600 s; it is down\ndone: a\na stays drained"),
        ("c", 9, [], "c went down meanwhile\ndone: a\nnot done: b\n"),
    ],
)
def test_the_roll_stops_when_the_node_does_not_come_back_or_another_one_goes_down(
    daemon: DaemonDouble,
    command: Command,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    falls: str,
    code: int,
    left_drained: list[str],
    words: str,
) -> None:
    running = tmp_path / "running"
    leaps = count(step=0)

    def fall() -> None:
        nonlocal leaps
        until_sync(running.exists)
        daemon.verdicts[falls] = a_verdict(falls, Status.DOWN)
        daemon.refresh()
        if falls == "a":
            leaps = count(step=300)  # so that the node is awaited for three looks
        running.unlink()

    thread = threading.Thread(target=fall, daemon=True)
    thread.start()
    wait = f"touch {running}; while test -e {running}; do sleep 0.02; done"
    clock = SimpleNamespace(sleep=time.sleep, monotonic=lambda: time.monotonic() + next(leaps))
    monkeypatch.setattr(waiting, "time", clock)
    done = command("nodes", "roll", "a", "b", "--run", wait, "--timeout", "600")
    thread.join(10)
    assert (done.code, drained(daemon)) == (code, left_drained)
    assert words in done.err


def test_a_pool_that_cannot_spare_a_node_loses_none(daemon: DaemonDouble, command: Command) -> None:
    daemon.verdicts["c"] = a_verdict("c", Status.DOWN)
    daemon.refresh()
    for dry in ((), ("--dry-run",)):
        done = command("nodes", "roll", "a", "b", "--run", "echo called", *dry)
        assert (done.code, drained(daemon)) == (9, [])
        assert "1 of 3 nodes would be healthy and serve, at least 2 must" in done.err
        assert "called" not in done.err


def test_nodes_or_a_pool_must_be_named(command: Command) -> None:
    for names in ((), ("a", "--pool", "main")):
        done = command("nodes", "roll", *names, "--run", "true")
        assert (done.code, "give either node IDs or --pool" in done.err) == (3, True)
