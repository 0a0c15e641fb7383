from __future__ import annotations

import os
import tempfile
from collections import Counter
from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from nodegate.cli.demo import _curl, _document, _Lines, _Screen
from nodegate.cli.demo.environment import DemoEvent, Subscribers, until
from nodegate.errors import NotFound, Unavailable
from nodegate.lab.load import LoadReport
from nodegate.model import Question
from support.daemon.daemon_double import Command

GOOD = {"ok": 10, "failed": 0}


def stage(requests: Mapping[str, int] = GOOD, question: Question | None = None) -> Any:
    load = SimpleNamespace(report=lambda: SimpleNamespace(document=lambda: requests))
    gateway = SimpleNamespace(url="http://127.0.0.1:14267")
    return SimpleNamespace(load=load, subscribers=None, request=question, gateway=gateway)


@pytest.mark.parametrize(
    ("requests", "fault", "good"),
    [(GOOD, "", True), (GOOD, "the demo stopped", False), ({"ok": 10, "failed": 1}, "", False), ({"ok": 0, "failed": 0}, "", False)],
)  # fmt: skip
def test_the_demo_is_good_when_all_was_shown_and_no_request_failed(
    requests: dict[str, int], fault: str, good: bool
) -> None:
    event = DemoEvent(at=1.23456, chapter="a node dies", text="it is out", took=0.98765)
    document = _document(stage(requests), [event], fault)
    assert (document["ok"], document["fault"]) == (good, fault or None)
    assert document["events"] == [
        {"at": 1.235, "event": "a node dies", "text": "it is out", "seconds": 0.988}
    ]


def test_the_clients_request_is_shown_as_a_curl_command() -> None:
    plain = Question(method="GET", path="/health")
    assert _curl(stage(question=plain)) == "curl -i http://127.0.0.1:14267/health"
    call = Question(method="POST", path="/", headers={"X-A": "b"}, body=b"{}")
    assert _curl(stage(question=call)) == "curl -i http://127.0.0.1:14267/ -H 'X-A: b' -d '{}'"


async def test_missed_and_duplicate_notifications_are_counted() -> None:
    subscribers = Subscribers("ws://127.0.0.1:1")
    with pytest.raises(Unavailable, match="received no block yet"):
        await subscribers.newest()
    subscribers._received = [[7, 8, 9], [7, 9], [8, 8, 9, 10]]
    assert await subscribers.newest() == 9
    assert subscribers.document() == {"sent": [3, 3, 3], "received": [3, 2, 4], "twice": [0, 0, 1]}


async def test_a_failed_poll_is_retried_until_the_timeout() -> None:
    looks = iter([NotFound("not yet"), 1, 2, 3])

    async def look() -> int:
        if isinstance(found := next(looks), Exception):
            raise found
        return found

    assert await until(look, lambda seen: seen == 2, "two") == 2
    with pytest.raises(Unavailable, match=r"^waited 0 s for four; last seen: 3$"):
        await until(look, lambda seen: seen == 4, "four", within=0.0)


def test_an_unusable_temporary_directory_is_reported(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    done = command("demo")
    assert (done.code, "cannot create a temporary directory: No such file" in done.err) == (4, True)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(
        os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_NOEXEC)
    )  # mounting needs root
    done = command("demo")
    assert (done.code, f"{tmp_path} is mounted with noexec" in done.err) == (4, True)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("arguments", "played"),
    [
        ((), ("nodes", "iri")),
        (("--kind", "evm"), ("nodes", "evm")),
        (("--story", "providers"), ("providers", "evm")),
        (("--story", "providers", "--kind", "evm"), ("providers", "evm")),
        (("--story", "providers", "--kind", "iri"), None),
    ],
)
def test_each_story_gets_a_matching_kind_and_runs_once_when_not_interactive(
    arguments: tuple[str, ...],
    played: tuple[str, str] | None,
    command: Command,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    plays: list[tuple[str, str]] = []

    async def play(story: str, kind: str, *, once: bool, as_json: bool) -> bool:
        plays.append((story, kind))
        return once and not as_json

    monkeypatch.setattr(import_module("nodegate.cli.demo"), "_play", play)
    assert command("demo", *arguments).code == (3 if played is None else 0)
    assert plays == ([] if played is None else [played])
    assert command("demo", *arguments, "--json").code == (3 if played is None else 1)


REQUESTS = {
    "ok": 9, "failed": 1, "latency_ms": {"p50": 1.0, "p99": 2.0}, "by_node": {"iri-1": 5, "iri-2": 4}, "samples": ["timeout"],
}  # fmt: skip


def test_a_log_file_gets_a_line_for_each_event_and_the_verdict(capsys: pytest.CaptureFixture[str]) -> None:
    lines = _Lines()
    lines.event(DemoEvent(at=1.23, chapter="a node dies", text="it is out", took=0.98))
    lines.event(DemoEvent(at=12.34, chapter="it is killed", text="and back"))
    lines.end({"ok": False, "fault": "the demo stopped", "requests": REQUESTS})
    assert capsys.readouterr().out.splitlines() == [
        "  1.2 s  a node dies: it is out  (1.0 s)",
        " 12.3 s  it is killed: and back",
        "",
        "9 client requests succeeded, 1 failed",
        "latency p50 1.0 ms, p99 2.0 ms; by node: iri-1 5, iri-2 4",
        "the demo stopped",
        "  timeout",
    ]
    _Lines(quiet=True).line("nothing")
    assert capsys.readouterr().out == ""


def test_a_terminal_shows_how_clients_fare_and_the_last_nodes_that_were_seen(
    capsys: pytest.CaptureFixture[str],
) -> None:
    screen = _Screen()
    fast = LoadReport(ok=1200, latencies=Counter({0.004: 1200}))
    for report, words in (
        (LoadReport(), "0 client requests succeeded, 0 failed\n"),
        (fast, "1,200 client requests succeeded, 0 failed, p99 4.0 ms\n"),
    ):
        screen.state((), report)
        screen.console.print(screen._live.get_renderable())
        assert words in capsys.readouterr().out
