"""The probe process: it finds what the daemon would, and its failures are not held against nodes."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import psutil
import pytest

from nodegate.daemon.clock import SteadyClock
from nodegate.errors import Unavailable
from nodegate.model import Answer, Failure, FailureKind, Inventory, Node, Question, Reading, Seconds
from nodegate.nodes.probe import delegation, worker
from nodegate.nodes.probe.delegation import DelegatingExchanger
from nodegate.nodes.probe.exchange import Deadline, Exchanger, ExchangeResult
from nodegate.nodes.probe.target import Target, tls_context
from nodegate.settings.sections import ProbeSettings
from support import TEST_TIMEOUT, free_port, running, until

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nhi"
SETTINGS = ProbeSettings(max_bytes=1024)


def a_target(url: str) -> Target:
    return Target.of(Node(id="n", url=url, kind="http"))


NOWHERE = a_target("http://127.0.0.1:1")
"""Never connected to."""


def processes() -> list[psutil.Process]:
    children = [each for each in psutil.Process().children() if each.status() != psutil.STATUS_ZOMBIE]
    return [each for each in children if delegation.MODULE in each.cmdline()]


async def ask(exchanger: Exchanger, url: str, within: float = TEST_TIMEOUT) -> ExchangeResult:
    result = await exchanger.send(a_target(url), Question(), Deadline.within(within))
    if isinstance(result.outcome, Answer):
        return replace(result, outcome=replace(result.outcome, duration=Seconds(0.0), round_trip=None))
    return result


@pytest.fixture
async def exchanger() -> AsyncIterator[DelegatingExchanger]:
    async with DelegatingExchanger(SETTINGS, is_wanted=lambda: True) as one:
        await ask(one, f"http://127.0.0.1:{free_port()}")
        await until(lambda: one.delegates(NOWHERE))
        yield one
    assert not processes()


async def never_responds(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await reader.read()


async def test_the_process_finds_what_the_daemon_finds(
    exchanger: DelegatingExchanger, serve: Any, sending: Any
) -> None:
    responses = (
        OK,
        b"HTTP/1.1 302 X\r\nLocation: /\xff\r\nContent-Length: 0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 5000\r\n\r\n",
        b"no HTTP\r\n\r\n",
    )
    urls = [(await serve(sending(each))).url for each in responses]
    urls += [f"http://127.0.0.1:{free_port()}", urls[0].replace("127.0.0.1", "localhost")]
    async with Exchanger(max_bytes=SETTINGS.max_bytes) as local:
        expected = [await ask(local, url) for url in urls]
    assert await asyncio.gather(*(ask(exchanger, url) for url in urls)) == expected
    silent = await ask(exchanger, (await serve(never_responds)).url, within=1.0)
    assert silent.outcome == Failure(kind=FailureKind.TIMEOUT, text="connected, but no response within 1 s")
    assert not exchanger.delegates(replace(NOWHERE, tls=tls_context(None)))


async def test_time_in_which_the_daemon_is_blocked_is_left_to_the_probe(
    exchanger: DelegatingExchanger, serve: Any, sending: Any
) -> None:
    target = a_target((await serve(sending(OK))).url)
    deadline = Deadline.within(1.0)
    first = asyncio.create_task(exchanger.send(target, Question(), deadline))
    await asyncio.sleep(0)
    time.sleep(1.5)  # noqa: ASYNC251 -- as a long reconciliation
    assert isinstance((await first).outcome, Answer)
    assert isinstance((await exchanger.send(target, Question(), deadline)).outcome, Answer)


@pytest.mark.parametrize("failure", ["kill", "suspend"])
async def test_a_failed_process_blames_no_node_and_is_replaced(
    exchanger: DelegatingExchanger, serve: Any, sending: Any, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    url = (await serve(sending(OK))).url
    monkeypatch.setattr(delegation, "RESTART_DELAY", 0.0)
    with monkeypatch.context() as impatient:
        impatient.setattr(delegation, "MAX_SILENCE", 1.0 - SETTINGS.timeout)
        await ask(exchanger, url)
        (process,) = processes()
        getattr(process, failure)()
        with pytest.raises(Unavailable, match="the probe process has ended"):
            await ask(exchanger, url)

    async def is_replaced() -> bool:
        assert isinstance((await ask(exchanger, url)).outcome, Answer)
        return exchanger.delegates(NOWHERE)

    await until(is_replaced)
    assert not process.is_running()


async def test_a_process_of_another_version_gets_no_orders(
    serve: Any, sending: Any, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(delegation, "__version__", "0.0.1")
    caplog.set_level(logging.WARNING, "nodegate.probe")
    url = (await serve(sending(OK))).url
    async with DelegatingExchanger(SETTINGS, is_wanted=lambda: True) as exchanger:
        await ask(exchanger, url)
        await until(lambda: "another version" in caplog.text)
        assert isinstance((await ask(exchanger, url)).outcome, Answer)
        assert not processes()


async def test_only_a_large_fleet_is_probed_by_a_process(
    serve: Any, sending: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker, "MAX_NODES_IN_PROCESS", 1)
    url = (await serve(sending(OK))).url
    nodes = tuple(Node(id=name, url=url, kind="http") for name in "ab")
    clock = SteadyClock()
    prober = worker.Prober(ProbeSettings(interval=0.1, timeout=30.0), clock)
    prober.update(Inventory(nodes=nodes[:1], index=1, read_at=clock.now()))
    async with running(prober.run()):
        await until(lambda: prober.stats().probes.get(("http", "reading"), 0) > 1)
        assert not processes()
        prober.update(Inventory(nodes=nodes, index=2, read_at=clock.now()))
        exchanger = prober._exchanger
        assert isinstance(exchanger, DelegatingExchanger)
        await until(lambda: exchanger.delegates(NOWHERE))
        since = clock.now()
        await until(lambda: all(each.at - each.duration > since for each in prober.observations.values()))
        assert [type(each.outcome) for each in prober.observations.values()] == [Reading, Reading]
    assert not processes()
