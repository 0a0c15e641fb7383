"""Suspecting a hung node from HAProxy's counters, and confirming the suspicion."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Mapping, Sequence, Set
from contextlib import asynccontextmanager
from decimal import Decimal
from pathlib import Path

import pytest

from nodegate.daemon import hanging
from nodegate.daemon.clock import SteadyClock
from nodegate.daemon.hanging import HangingNodes, QuickProbe
from nodegate.haproxy.protocol.silence import NodeActivity, responses_between
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.model import (
    FleetHealth,
    Instant,
    Inventory,
    Node,
    NodeHealth,
    Observation,
    Provider,
    Seconds,
    Snapshot,
    Status,
)
from nodegate.settings.sections import Settings
from support import running, until


class Counters(RuntimeSocket):
    """HAProxy's counters for `nodes`: the `silent` ones have requests and no responses."""

    def __init__(self, nodes: Sequence[str] = "abc", silent: Container[str] = "a") -> None:
        super().__init__(Path("nowhere"))
        self._rows = [f"{name},{2 if name in silent else 0},9" for name in nodes]

    async def send(self, commands: Sequence[str]) -> tuple[str, ...]:
        head = (
            "# pxname,svname,scur,stot,type,cookie,hrsp_1xx,hrsp_2xx,hrsp_3xx,hrsp_4xx,hrsp_5xx,hrsp_other,"
        )
        return ("\n".join([head, *(f"pool_main,{row},2,plain,0,7,0,0,0,0,-" for row in self._rows)]),)


def snapshot_of(*nodes: Node) -> Snapshot:
    now = Instant(0.0)
    verdicts = {node.id: NodeHealth(node_id=node.id, status=Status.UP, since=now) for node in nodes}
    return Snapshot(
        at=now,
        started_at=now,
        health=FleetHealth(nodes=verdicts),
        inventory=Inventory(nodes=nodes, index=1, read_at=now),
    )


def a_node(name: str, provider: Provider | None = None) -> Node:
    return Node(id=name, url=f"http://{name}.example", kind="iri", provider=provider)


@asynccontextmanager
async def watching(
    monkeypatch: pytest.MonkeyPatch, answers: Callable[[Node, str | None, Seconds], Awaitable[bool]]
) -> AsyncIterator[list[Observation]]:
    """Three nodes are looked at again and again, the first of which is silent; gives what is observed."""
    monkeypatch.setattr(hanging, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(hanging, "PROBE_COOLDOWN", 0.01)
    seen: list[Observation] = []
    snapshot = snapshot_of(*map(a_node, "abc"))
    watch = HangingNodes(Counters(), answers, SteadyClock(), snapshot=lambda: snapshot, observed=seen.append)
    async with running(watch.run()):
        yield seen


@pytest.mark.parametrize(("well", "hang"), [("bc", {"a"}), ("abc", set()), ("", set())])
async def test_a_silent_node_is_hung_if_it_also_fails_a_probe_that_others_pass(
    monkeypatch: pytest.MonkeyPatch, well: str, hang: set[str]
) -> None:
    asked: Counter[str] = Counter()

    async def answers(node: Node, address: str | None, within: Seconds) -> bool:
        asked[node.id] += 1
        return node.id in well

    async with watching(monkeypatch, answers) as seen:
        # One that answered is not asked again for the same requests, one that is silent is.
        await until(lambda: asked["a"] if "a" in well else min(asked["b"], asked["c"]) >= 3, every=0.01)
        await asyncio.sleep(0)
    assert {each.node_id for each in seen if each.hangs} == hang
    assert set(asked) == ({"a"} if "a" in well else {"a", "b", "c"})


async def test_a_node_is_suspected_for_as_long_as_its_probe_has_no_response(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(hanging, "POLL_INTERVAL", 0.01)
    responds = asyncio.Event()
    snapshot = snapshot_of(*map(a_node, "abc"))
    changes: list[Set[str]] = []

    async def suspected(nodes: Set[str]) -> None:
        changes.append(nodes)

    watch = HangingNodes(
        Counters(), lambda *_: responds.wait(), SteadyClock(), lambda: snapshot, lambda _: None, suspected
    )
    async with running(watch.run()):
        await until(lambda: changes == [{"a"}], every=0.01)
        responds.set()
        await until(lambda: changes == [{"a"}, set()], every=0.01)


async def test_a_node_that_responds_as_soon_as_the_others_is_not_hung(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The machine that all of them run on may have been paused."""
    asked: Counter[str] = Counter()

    async def answers(node: Node, address: str | None, within: Seconds) -> bool:
        asked[node.id] += 1
        return node.id != "a" or asked["a"] > 1

    async with watching(monkeypatch, answers) as seen:
        await until(lambda: seen or asked["a"] > 2, every=0.01)
    assert seen == []


@pytest.mark.parametrize(("own", "witness"), [("ab", "b"), ("a", "standby")])
async def test_metered_providers_are_probed_as_witnesses_only_if_there_is_no_other_node(
    monkeypatch: pytest.MonkeyPatch, own: str, witness: str
) -> None:
    monkeypatch.setattr(hanging, "POLL_INTERVAL", 0.01)
    asked: Counter[str] = Counter()
    seen: list[Observation] = []

    async def answers(node: Node, address: str | None, within: Seconds) -> bool:
        asked[node.id] += 1
        return node.id != "a"

    provider = Provider(price=Decimal(50))
    snapshot = snapshot_of(*map(a_node, own), a_node("paid", provider), a_node("standby", provider))
    counters = Counters([*own, "paid", "standby"], silent=["a", "paid"])
    watch = HangingNodes(counters, answers, SteadyClock(), snapshot=lambda: snapshot, observed=seen.append)
    async with running(watch.run()):
        await until(lambda: seen, every=0.01)
    assert seen[0].node_id == "a"
    assert set(asked) == {"a", witness}


async def test_a_check_of_many_silent_nodes_compares_each_of_the_others_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    compared = Counter[str]()
    asked = set[str]()

    def counted(before: Mapping[str, NodeActivity], now: Mapping[str, NodeActivity], node_id: str) -> int:
        compared[node_id] += 1
        return responses_between(before, now, node_id)

    async def answers(node: Node, address: str | None, within: Seconds) -> bool:
        asked.add(node.id)
        return True

    monkeypatch.setattr(hanging, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(hanging, "responses_between", counted)
    names = [f"n{number}" for number in range(60)]
    snapshot = snapshot_of(*map(a_node, names))
    counters = Counters(names, silent=names[:30])
    watch = HangingNodes(counters, answers, SteadyClock(), snapshot=lambda: snapshot, observed=lambda _: None)
    async with running(watch.run()):
        await until(lambda: asked.issuperset(names[:30]), every=0.01)
    assert compared == dict.fromkeys(names[30:], 1)


@pytest.mark.parametrize(("behaviour", "is_there"), [("answers", True), ("refuses", True), ("hangs", False)])
async def test_only_silence_fails_the_quick_probe(behaviour: str, is_there: bool) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        if behaviour == "answers":
            writer.write(b"HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n")
        else:
            await reader.read()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    async with server:
        if behaviour == "refuses":
            server.close()
        node = Node(id="a", url=f"http://127.0.0.1:{port}", kind="http")
        probe = QuickProbe(Settings())
        assert await probe.responds(node, None, Seconds(0.3)) is is_there
