"""Which nodes stay active as one source's lists change."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from contract.registry_contract import FixedClock
from nodegate.errors import BadDocument, Fault, Unavailable
from nodegate.host.support import state_files
from nodegate.model import Instant, Intent, Source, Status
from nodegate.nodes.sources import watch as module
from nodegate.nodes.sources.watch import LAST_NODE_GRACE_SECONDS, SourceList, SourceWatch, update_list
from nodegate.settings.registry import SourceSettings
from support import running, until

SETTINGS = SourceSettings(url="example://x", pool="p", kind="evm")
A = {"id": "a", "url": "http://192.0.2.1:1"}
B = {"id": "b", "url": "http://192.0.2.2:1"}

Found = Sequence[Mapping[str, object]]


class Example:
    """Yields the lists that the test supplies, and raises the errors."""

    options = ()

    def __init__(self, *answers: Found | Exception) -> None:
        self.answers = answers

    async def lists(self) -> AsyncGenerator[Found, None]:
        for answer in self.answers:
            if isinstance(answer, Exception):
                raise answer
            yield answer


def take(before: SourceList, *found: Mapping[str, object]) -> SourceList:
    return update_list(before, found, Instant(7.0), SETTINGS)


def watch(directory: Path, *answers: Found | Exception, at: float = 1000.0) -> SourceWatch:
    return SourceWatch(SETTINGS, Example(*answers), FixedClock(at), directory)


def ids(listed: SourceList) -> list[str]:
    return [node.id for node in listed.nodes]


def test_a_listed_node_has_the_settings_pool_and_kind_unless_the_source_says_others() -> None:
    first, second = take(SourceList(name="s"), A, {**B, "pool": "q", "kind": "iri", "weight": "7"}).nodes
    assert (first.pool, first.kind, first.source) == ("p", "evm", Source.DISCOVERED)
    assert (second.pool, second.kind, second.weight) == ("q", "iri", 7)


def test_a_node_that_cannot_be_used_any_more_stays_as_it_was_and_hides_no_other() -> None:
    before = take(SourceList(name="s"), A)
    after = take(before, {**A, "weight": "much"}, B, {"id": "c"}, {"id": "d", "fault": "is odd"})
    assert ids(after) == ["a", "b"]
    assert after.nodes[0] is before.nodes[0]
    assert [fault.partition(": ")[2] for fault in after.faults] == [
        'node a: weight: should be an integer, not "much"',
        "node c: url: is missing",
        "node d: is odd",
    ]


def test_only_the_first_few_unusable_nodes_are_explained() -> None:
    faults = take(SourceList(name="s"), A, *({"id": f"n{number}"} for number in range(9))).faults
    assert (len(faults), faults[-1]) == (4, "s: 6 more nodes cannot be used")


def test_a_source_that_lists_no_node_any_more_keeps_those_that_it_had() -> None:
    emptied = take(take(SourceList(name="s"), A))
    assert (ids(emptied), emptied.emptied) == (["a"], True)
    assert (ids(take(emptied, B)), take(emptied, B).emptied) == (["b"], False)
    assert not take(SourceList(name="s")).emptied


def test_draining_nodes_are_not_a_loss_and_the_last_of_a_pool_stays_until_another_comes() -> None:
    leaving = take(SourceList(name="s"), {**A, "intent": "drain"}, {**B, "pool": "q"})
    ended = take(leaving, {**B, "pool": "q"})
    assert (ids(ended), ended.emptied, ended.ended) == (["b", "a"], False, {"a": 7.0})
    assert ids(take(ended, {**B, "pool": "q"}, {**A, "id": "next"})) == ["b", "next"]
    late = update_list(ended, [], Instant(7.0 + LAST_NODE_GRACE_SECONDS), SETTINGS)
    assert (ids(late), late.emptied) == (["b", "a"], True)  # b was not about to go
    alone = take(take(SourceList(name="s"), {**A, "intent": "drain"}))
    assert (ids(alone), alone.emptied) == (["a"], False)
    assert ids(update_list(alone, [], Instant(7.0 + LAST_NODE_GRACE_SECONDS), SETTINGS)) == []


def test_an_unchanged_node_is_not_rebuilt() -> None:
    before = take(SourceList(name="s"), A, B)
    after = take(before, dict(A), {**B, "weight": 5})
    assert after.nodes[0] is before.nodes[0]
    assert after.nodes[1].weight == 5


async def test_an_unspecified_kind_is_detected_from_a_responding_node_of_the_pool(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[list[str]] = []

    async def kind_of(urls: list[str], *_: object) -> str | None:
        asked.append(urls)
        return "iri" if len(asked) > 1 else None

    monkeypatch.setattr(module, "kind_of", kind_of)
    monkeypatch.setattr(module, "DETECT_INTERVAL", 0.0)
    settings = SourceSettings(url="example://x")
    source = SourceWatch(settings, Example([A, B], [A, B]), FixedClock(7.0), tmp_path, {"q": "evm"})
    await source.start()
    assert ids(source.listed) == []
    assert source.listed.faults[0].startswith("example://x: node a: its kind has not been detected yet")
    running = asyncio.create_task(source.run())
    await until(lambda: ids(source.listed) == ["a", "b"], what="the kind is found")
    running.cancel()
    assert asked == [[A["url"], B["url"]]] * 2
    assert ({node.kind for node in source.listed.nodes}, source.listed.faults) == ({"iri"}, ())
    again = update_list(source.listed, [A, {**B, "pool": "q"}], Instant(8.0), settings, {"q": "evm"})
    assert [node.kind for node in again.nodes] == ["iri", "evm"]


async def test_a_failing_source_keeps_its_error_when_the_kind_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def kind_of(*_: object) -> str | None:
        return "iri" if source.listed.error else None

    monkeypatch.setattr(module, "kind_of", kind_of)
    monkeypatch.setattr(module, "DETECT_INTERVAL", 0.0)
    example = Example([A], Unavailable("away"))
    source = SourceWatch(SourceSettings(url="example://x"), example, FixedClock(7.0), tmp_path, {})
    await source.start()
    running = asyncio.create_task(source.run())
    await until(lambda: ids(source.listed) == ["a"], what="the kind is found")
    running.cancel()
    assert "away" in source.listed.error


@pytest.mark.parametrize(
    ("error", "words"),
    [
        (Unavailable("away"), "away"),
        (KeyError("hosts"), "KeyError: 'hosts'"),
        (OSError("no\nroute"), "no route"),
    ],
)
async def test_the_last_list_outlives_errors_and_restarts_with_its_age(
    tmp_path: Path, error: Exception, words: str
) -> None:
    first = watch(tmp_path / "sources", [A])
    await first.start()
    assert (ids(first.listed), first.listed.error) == (["a"], "")
    later = watch(tmp_path / "sources", error, at=2000.0)
    await later.start()
    assert later.listed.nodes == first.listed.nodes
    assert (later.listed.error, later.listed.read_at) == (words, 1000.0)


async def test_the_latest_list_is_persisted_when_the_gateway_stops(tmp_path: Path) -> None:
    first = watch(tmp_path, [A, B])
    await first.start()
    async with running(first.run()):
        first._set(replace(first.listed, nodes=first.listed.nodes[:1]))
        await until(lambda: first.listed.error, what="the source has ended")
    later = watch(tmp_path, Unavailable("away"))
    await later.start()
    assert ids(later.listed) == ["a"]


def test_a_persisted_list_is_private_and_excluded_from_support_bundles(tmp_path: Path) -> None:
    keyed = {**A, "url": "http://192.0.2.1/{key}", "key": "0123456789abcdef"}
    asyncio.run(watch(tmp_path, [keyed]).start())
    (file,) = tmp_path.iterdir()
    assert (file.stat().st_mode & 0o777, "0123456789abcdef" in file.read_text()) == (0o600, True)
    assert [item.text for item in state_files(tmp_path) if "0123456789abcdef" in item.text] == []


async def test_nodes_retained_from_an_emptied_source_go_when_an_operator_confirms(tmp_path: Path) -> None:
    await watch(tmp_path, [A]).start()
    emptied = watch(tmp_path, [])
    await emptied.start()
    assert ids(emptied.listed) == ["a"]
    assert emptied.confirm() == ("a",)
    assert (ids(emptied.listed), emptied.confirm()) == ([], ())


async def test_a_list_that_cannot_be_saved_or_reread_is_logged_and_stops_nothing(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    (tmp_path / "file").write_text("in the way")
    unkept = watch(tmp_path / "file", [A])
    await unkept.start()
    assert ids(unkept.listed) == ["a"]
    assert "cannot save its list for the next start" in caplog.text
    await watch(tmp_path / "sources", [A]).start()
    (kept,) = (tmp_path / "sources").iterdir()
    kept.write_text('{"nodes": 1}')
    later = watch(tmp_path / "sources", Unavailable("away"))
    await later.start()
    assert later.listed.nodes == ()
    assert "the list of an earlier run cannot be read" in caplog.text


async def test_the_first_of_many_faults_is_shown_and_the_others_are_counted(tmp_path: Path) -> None:
    faults = [Fault(file="f", line=None, key="k", message=str(number)) for number in range(3)]
    broken = watch(tmp_path, BadDocument(faults))
    await broken.start()
    assert broken.listed.error == "f: k: 0 (and 2 more)"


async def test_the_last_nodes_of_a_pool_go_after_a_while_though_the_source_says_nothing_new(
    tmp_path: Path,
) -> None:
    source = watch(tmp_path)
    clock = FixedClock(1000.0)
    source._clock = clock
    for found in ([{**A, "intent": "drain"}], [], []):
        source._apply(found)
    assert ids(source.listed) == ["a"]
    clock.at = Instant(1000.0 + LAST_NODE_GRACE_SECONDS)
    source._apply([])
    assert ids(source.listed) == []


@pytest.mark.parametrize("found", [[], [{"id": "a", "url": "http://192.0.2.9:1", "weight": "much"}]])
def test_the_last_node_gets_no_traffic_once_its_address_may_be_reused(found) -> None:
    after = update_list(take(SourceList(name="s"), A), found, Instant(8.0), SETTINGS, reuses_addresses=True)
    assert [(node.id, node.intent) for node in after.nodes] == [("a", Intent.DRAIN)]
    assert (after.emptied, after.gone) == (False, {"a": 8.0})
    back = update_list(after, [A], Instant(9.0), SETTINGS, reuses_addresses=True)
    assert ([node.intent for node in back.nodes], back.gone) == ([Intent.SERVE], {})


@pytest.mark.parametrize(
    ("old", "new", "reuses_addresses", "expected"),
    [
        (Status.UP, Status.UNKNOWN, False, ["b", "a"]),
        (Status.UP, Status.DOWN, False, ["b", "a"]),
        (Status.UP, Status.UP, False, ["b"]),
        (Status.DOWN, Status.DOWN, False, ["b"]),
        (Status.UP, Status.UNKNOWN, True, ["b"]),
    ],
)
def test_a_healthy_node_stays_until_its_replacement_is_healthy(old, new, reuses_addresses, expected) -> None:
    after = update_list(
        take(SourceList(name="s"), A),
        [B],
        Instant(8.0),
        SETTINGS,
        reuses_addresses=reuses_addresses,
        status_of=lambda node: old if node.id == "a" else new,
    )
    assert (ids(after), bool(after.faults)) == (expected, "a" in expected)


def relisted(
    before: SourceList, found: Found, at: float = 8.0, status: Status = Status.UP, **more: Any
) -> SourceList:
    return update_list(before, found, Instant(at), SETTINGS, status_of=lambda node: status, **more)


def test_a_pool_that_is_no_longer_listed_serves_for_a_while_if_its_nodes_are_healthy() -> None:
    other = [{**B, "pool": "q"}]
    before = take(SourceList(name="s"), A, *other)
    kept = relisted(before, other)
    assert (kept.nodes[1], kept.outgoing) == (before.nodes[0], {"a"})
    assert "no longer lists a" in kept.faults[0]
    assert ids(relisted(kept, other, 7.0 + LAST_NODE_GRACE_SECONDS)) == ["b", "a"]
    assert ids(relisted(kept, other, 8.0 + LAST_NODE_GRACE_SECONDS)) == ["b"]
    assert ids(relisted(kept, other, status=Status.DOWN)) == ["b"]
    back = relisted(kept, [A, *other])
    assert (back.faults, back.ended, back.outgoing) == ((), {}, frozenset())


def test_a_pod_serves_without_its_service_until_it_is_down() -> None:
    before = take(SourceList(name="s"), A)
    assert relisted(before, [], reuses_addresses=True).nodes[0].intent is Intent.DRAIN
    kept = relisted(relisted(before, [], reuses_addresses=True, orphans={"a"}), [], reuses_addresses=True)
    assert (kept.nodes, kept.gone) == (before.nodes, {})
    down = relisted(kept, [], 9.0, Status.DOWN, reuses_addresses=True)
    assert (down.nodes[0].intent, down.gone) == (Intent.DRAIN, {"a": 9.0})
    assert relisted(down, [], reuses_addresses=True).nodes[0].intent is Intent.DRAIN
