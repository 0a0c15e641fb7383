"""The prober against real servers: what it sees, keeps, forgets, and survives."""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from contract.nodes import installed
from nodegate.chains.evm.transaction_index import SEARCH
from nodegate.chains.http import Http
from nodegate.errors import Unavailable
from nodegate.kinds import adapters
from nodegate.kinds.adapter import Conversation, KindAdapter, ProbeResult
from nodegate.kinds.sampling import Finding
from nodegate.model import (
    Answer,
    Criteria,
    Failure,
    FailureKind,
    Instant,
    Inventory,
    Node,
    Observation,
    Provider,
    Question,
    Reading,
    Seconds,
    Secret,
    Traffic,
)
from nodegate.nodes.probe import worker
from nodegate.nodes.probe.exchange import Exchanger, ExchangeResult
from nodegate.nodes.probe.once import MAX_REQUESTS
from nodegate.nodes.probe.schedule import MIN_SUCCESSES
from nodegate.nodes.probe.worker import Prober, probe_once
from nodegate.settings.sections import ProbeSettings
from support import TEST_TIMEOUT, free_port, running, until

INFO = {
    "appName": "IRI",
    "appVersion": "1.8.6-RELEASE",
    "latestMilestoneIndex": 100,
    "latestSolidSubtangleMilestoneIndex": 99,
    "neighbors": 3,
}
QUICK = ProbeSettings(interval=0.1, timeout=30.0)


class SteadyClock:
    def now(self) -> Instant:
        return Instant(time.monotonic())


CLOCK = SteadyClock()


def response(body: Any, status: int = 200, *headers: str) -> bytes:
    raw = body if isinstance(body, bytes) else json.dumps(body).encode()
    head = [f"HTTP/1.1 {status} X", f"Content-Length: {len(raw)}", *headers, "", ""]
    return "\r\n".join(head).encode() + raw


def a_node(url: str, node_id: str = "n", kind: str = "iri", **options: Any) -> Node:
    return Node(id=node_id, url=url, kind=kind, options=options)


def an_inventory(*nodes: Node) -> Inventory:
    return Inventory(nodes=nodes, index=1, read_at=CLOCK.now())


async def once(node: Node, settings: ProbeSettings = QUICK) -> Observation:
    return await probe_once(adapters()[node.kind], node, settings, CLOCK)


def seen(prober: Prober, node_id: str = "n") -> Callable[[], Observation | None]:
    return lambda: prober.observations.get(node_id)


async def test_one_probe_of_a_healthy_node(serve: Any, sending: Any) -> None:
    server = await serve(sending(response(INFO)))
    observation = await once(a_node(server.url))
    assert isinstance(observation.outcome, Reading)
    assert observation.outcome.height == 99
    assert observation.address == "127.0.0.1"
    assert observation.latency is not None
    assert 0 < observation.latency <= observation.duration
    assert abs(observation.at - CLOCK.now()) < TEST_TIMEOUT


@pytest.mark.parametrize(
    ("answer", "kind", "words"),
    [
        (response({"error": "Invalid API Version"}, 400), FailureKind.STATUS, 'error "Invalid API Version"'),
        (response({**INFO, "neighbors": None}), FailureKind.MALFORMED, "neighbors is null"),
        (
            response(b"", 302, "Location: https://x.example/"),
            FailureKind.REDIRECT,
            'redirect to "https://x.example/"',
        ),
        (response(b"<html>", 503), FailureKind.STATUS, "status 503"),
    ],
)
async def test_a_failed_probe_has_its_reason(
    serve: Any, sending: Any, answer: bytes, kind: FailureKind, words: str
) -> None:
    server = await serve(sending(answer))
    observation = await once(a_node(server.url))
    assert isinstance(observation.outcome, Failure)
    assert observation.outcome.kind is kind
    assert words in observation.outcome.text
    assert observation.latency is not None


async def test_a_node_that_cannot_be_reached_has_no_latency() -> None:
    observation = await once(a_node(f"http://127.0.0.1:{free_port()}"))
    assert isinstance(observation.outcome, Failure)
    assert observation.outcome.kind is FailureKind.REFUSED
    assert (observation.latency, observation.address) == (None, "127.0.0.1")


async def test_optional_requests_that_time_out_do_not_take_a_node_down(serve: Any) -> None:
    async def serves_only_its_info(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"getNodeInfo" not in server.requests[-1]:
            await reader.read()
        writer.write(response(INFO))

    server = await serve(serves_only_its_info)
    settings = ProbeSettings(timeout=1.5)
    plain = await once(a_node(server.url), settings)
    observation = await once(a_node(server.url, check_exposed=True), settings)
    assert isinstance(observation.outcome, Reading)
    assert observation.outcome == replace(plain.outcome, exposed=())


async def test_the_limits_check_sends_its_requests_sequentially(serve: Any) -> None:
    async def limits(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        info = b"getNodeInfo" in server.requests[-1]
        writer.write(response(INFO) if info else response({"error": "COMMAND x is not available"}, 401))

    server = await serve(limits)
    observation = await once(a_node(server.url, check_exposed=True))
    assert isinstance(observation.outcome, Reading)
    assert observation.outcome.exposed == ()
    assert len(server.requests) == 6


CALLS = {
    "eth_chainId": "0x1",
    "eth_blockNumber": "0x10",
    "eth_getBlockByNumber": {"number": "0x10", "timestamp": "0x65f0c3a0"},
}


async def test_single_calls_do_not_wait_for_each_other(serve: Any) -> None:
    open_now = 0
    most = 0

    async def far(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal open_now, most
        call = json.loads(server.requests[-1].partition(b"\r\n\r\n")[2])
        open_now += 1
        most = max(most, open_now)
        await asyncio.sleep(0.2)
        open_now -= 1
        refused = isinstance(call, list)
        body = {"id": 1, "result": None if refused else CALLS.get(call["method"])}
        writer.write(response(b"no batches" if refused else body, 403 if refused else 200))

    server = await serve(far)
    observation = await once(a_node(server.url, kind="evm"), ProbeSettings(timeout=10.0))
    assert isinstance(observation.outcome, Reading), observation
    assert len(server.requests) == 7
    assert most > 1


async def test_a_node_that_refuses_batches_is_not_sent_one_each_time(serve: Any) -> None:
    async def refusing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        call = json.loads(server.requests[-1].partition(b"\r\n\r\n")[2])
        if isinstance(call, list):
            writer.write(response({"error": "batches are not in your plan"}, 429))
        else:
            writer.write(response({"id": 1, "result": CALLS.get(call["method"])}))

    server = await serve(refusing)
    prober = Prober(QUICK, CLOCK)
    prober.update(an_inventory(a_node(server.url, kind="evm")))
    async with running(prober.run()):
        await until(lambda: len(server.requests) > 25)
    assert sum(request.partition(b"\r\n\r\n")[2].startswith(b"[") for request in server.requests) == 1
    observation = seen(prober)()
    assert observation is not None
    assert isinstance(observation.outcome, Reading)


async def test_a_refused_probe_is_repeated_soon_and_leaves_the_node_as_it_was(
    monkeypatch: pytest.MonkeyPatch, serve: Any
) -> None:
    monkeypatch.setattr(worker, "RATE_LIMIT_BACKOFF", Seconds(0.01))

    async def busy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(response(INFO) if server.connections == 1 else response({}, 429, "Retry-After: 60"))

    server = await serve(busy)
    reported: list[Observation] = []
    prober = Prober(ProbeSettings(interval=600.0), CLOCK, reported.append)
    prober.update(an_inventory(replace(a_node(server.url), provider=Provider(requests_per_second=1))))
    async with running(prober.run()):
        await until(seen(prober))
        prober.probe_soon("n")
        await until(lambda: len(reported) > 4)
    assert prober.observations["n"] is reported[0]
    assert [each.calls for each in reported[:4]] == [1, 0, 0, 0], "providers do not count what they refuse"


@pytest.mark.parametrize("kind", ["iri", "evm", "http"])
@pytest.mark.parametrize("before", range(90, 125, 5))
async def test_a_key_that_a_provider_repeats_is_in_no_reason_not_even_in_part(
    serve: Any, sending: Any, kind: str, before: int
) -> None:
    key = "0123456789abcdef0123456789abcdef"
    said = f"{'x' * before} {key} is no key"
    server = await serve(sending(response({"error": said}, 302, f"Location: https://h.example/{said}")))
    server_of_errors = await serve(sending(response({"error": {"code": -32000, "message": said}}, 401)))
    for url in (server.url, server_of_errors.url):
        node = replace(a_node(f"{url}/{{key}}", kind=kind), key="env:KEY", secret=Secret(value=key))
        assert key[:4] not in repr((await once(node)).outcome)


async def test_a_password_is_hidden_in_the_form_of_basic_authentication_too(serve: Any, sending: Any) -> None:
    sent = "bWU6aHVudGVyMg=="
    server = await serve(sending(response({"error": f"Basic {sent} is wrong"}, 401)))
    node = replace(
        a_node(server.url),
        headers={"Authorization": "Basic {key}"},
        key="env:KEY",
        secret=Secret(value="me:hunter2"),
    )
    assert "Basic {key} is wrong" in repr((await once(node)).outcome)
    assert f"Authorization: Basic {sent}".encode() in server.requests[0]


async def test_calls_that_reach_no_node_are_not_counted() -> None:
    assert (await once(a_node(f"http://127.0.0.1:{free_port()}"))).calls == 0


async def test_a_proven_node_with_a_quota_is_probed_rarely_and_the_others_as_usual(
    serve: Any, sending: Any
) -> None:
    own = await serve(sending(response(INFO)))
    sold = await serve(sending(response(INFO)))
    prober = Prober(QUICK, CLOCK)
    provided = replace(a_node(sold.url, "sold"), provider=Provider(requests_per_day=1000))
    prober.update(an_inventory(a_node(own.url), provided))
    async with running(prober.run()):
        await until(lambda: len(sold.requests) >= MIN_SUCCESSES and len(own.requests) > 2 * MIN_SUCCESSES)
    assert len(sold.requests) == MIN_SUCCESSES


async def test_observes_all_nodes_again_and_again(serve: Any, sending: Any) -> None:
    well = await serve(sending(response(INFO)))
    reported: list[Observation] = []
    prober = Prober(QUICK, CLOCK, reported.append)
    dead = a_node(f"http://127.0.0.1:{free_port()}", "dead")
    prober.update(an_inventory(a_node(well.url, "well"), dead))
    async with running(prober.run()):
        await until(lambda: sum(one.node_id == "well" for one in reported) >= 3)
        await until(lambda: sum(one.node_id == "dead" for one in reported) >= 3)
    assert isinstance(prober.observations["well"].outcome, Reading)
    assert isinstance(prober.observations["dead"].outcome, Failure)
    stats = prober.stats()
    assert (stats.nodes, stats.in_flight) == (2, 0)
    assert stats.probes["iri", "reading"] >= 3
    assert stats.probes["iri", "refused"] >= 3
    lateness = prober.take_lateness()
    assert len(lateness) >= 6
    assert all(0 <= late < TEST_TIMEOUT for late in lateness)
    assert prober.take_lateness() == ()


async def test_a_removed_node_is_forgotten_even_during_its_probe(serve: Any) -> None:
    async def hangs(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()

    server = await serve(hangs)
    prober = Prober(ProbeSettings(interval=0.1, timeout=30.0), CLOCK)
    prober.update(an_inventory(a_node(server.url)))
    async with running(prober.run()):
        await until(lambda: server.connections == 1)
        prober.update(an_inventory())
        await until(lambda: prober.stats().in_flight == 0)
        assert prober.observations == {}


async def test_a_changed_url_is_probed_at_once_and_the_old_observation_is_dropped(
    serve: Any, sending: Any
) -> None:
    old = await serve(sending(response(INFO)))
    new = await serve(sending(response({**INFO, "latestSolidSubtangleMilestoneIndex": 77})))
    prober = Prober(ProbeSettings(interval=600.0), CLOCK)
    prober.update(an_inventory(a_node(old.url)))
    async with running(prober.run()):
        await until(seen(prober))
        prober.update(an_inventory(a_node(new.url)))
        assert prober.observations == {}
        observation = await until(seen(prober))
    assert observation.outcome.height == 77


async def test_a_changed_weight_triggers_no_probe_and_keeps_the_observation(serve: Any, sending: Any) -> None:
    server = await serve(sending(response(INFO)))
    prober = Prober(ProbeSettings(interval=600.0), CLOCK)
    prober.update(an_inventory(a_node(server.url)))
    async with running(prober.run()):
        first = await until(seen(prober))
        weighed = Node(id="n", url=server.url, kind="iri", weight=7)
        prober.update(an_inventory(weighed))
        assert prober.observations == {"n": first}
    assert server.connections == 1


async def test_a_response_to_the_old_probe_is_dropped(serve: Any, sending: Any) -> None:
    release = asyncio.Event()

    async def late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(response(INFO))

    old = await serve(late)
    new = await serve(sending(response({**INFO, "neighbors": 42})))
    reported: list[Observation] = []
    prober = Prober(ProbeSettings(interval=600.0, timeout=30.0), CLOCK, reported.append)
    prober.update(an_inventory(a_node(old.url)))
    async with running(prober.run()):
        await until(lambda: old.connections == 1)
        prober.update(an_inventory(a_node(new.url)))
        release.set()
        observation = await until(seen(prober))
    assert observation.outcome.peers == 42
    assert len(reported) == 1


async def test_probe_soon_does_not_wait_for_the_interval(serve: Any, sending: Any) -> None:
    server = await serve(sending(response(INFO)))
    prober = Prober(ProbeSettings(interval=600.0), CLOCK)
    prober.update(an_inventory(a_node(server.url)))
    async with running(prober.run()):
        for count in range(1, 4):
            await until(lambda count=count: server.connections == count)
            await until(lambda: prober.stats().in_flight == 0)
            prober.probe_soon("n")


async def test_never_more_in_flight_than_allowed_and_never_two_of_one_node(serve: Any) -> None:
    open_now = 0
    most = 0

    async def slow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal open_now, most
        open_now += 1
        most = max(most, open_now)
        await asyncio.sleep(0.03)
        open_now -= 1
        writer.write(response(INFO))

    server = await serve(slow)
    prober = Prober(ProbeSettings(interval=0.1, concurrency=4), CLOCK)
    prober.update(an_inventory(*(a_node(server.url, f"n{number}") for number in range(20))))
    async with running(prober.run()):
        await until(lambda: server.connections >= 60)
        assert prober.stats().in_flight <= 4
    assert most <= 4


class Flawed:
    """An adapter with a bug for one node, and one that never stops asking for another."""

    kind = "flawed"
    traffic = Traffic()
    criteria = Criteria()

    def faults(self, node: Node) -> tuple[str, ...]:
        return ()

    def ask(self, node: Node, answers: tuple[Answer, ...]) -> tuple[Question, ...]:
        return (Question(),) if not answers or node.id == "curious" else ()

    def read(self, node: Node, answers: tuple[Answer, ...]) -> Reading:
        if node.id == "buggy":
            raise KeyError("height")
        return Reading(height=len(answers))


async def test_a_bug_in_an_adapter_stops_nothing_and_is_logged_once(
    serve: Any, sending: Any, caplog: pytest.LogCaptureFixture
) -> None:
    server = await serve(sending(response(b"")))
    prober = Prober(QUICK, CLOCK)
    with installed(Flawed()):
        prober.update(
            an_inventory(a_node(server.url, "buggy", "flawed"), a_node(server.url, "well", "flawed"))
        )
    with caplog.at_level(logging.ERROR, logger="nodegate.probe"):
        async with running(prober.run()):
            await until(lambda: prober.stats().probes.get(("flawed", "fault"), 0) >= 3)
            await until(lambda: prober.stats().probes.get(("flawed", "reading"), 0) >= 3)
    assert set(prober.observations) == {"well"}
    (record,) = caplog.records
    assert "node buggy" in record.getMessage()
    assert "KeyError" in record.getMessage()
    assert record.exc_info is not None


async def test_a_node_whose_kind_comes_from_a_package_with_a_bug_is_down_and_names_it(
    monkeypatch: pytest.MonkeyPatch, serve: Any, sending: Any
) -> None:
    monkeypatch.setattr(worker, "package_of", lambda kind: "nodegate-flawed")
    server = await serve(sending(response(b"")))
    prober = Prober(QUICK, CLOCK)
    with installed(Flawed()):
        prober.update(an_inventory(a_node(server.url, "buggy", "flawed")))
    async with running(prober.run()):
        await until(lambda: "buggy" in prober.observations)
    outcome = prober.observations["buggy"].outcome
    assert isinstance(outcome, Failure)
    assert outcome.text == "the package nodegate-flawed failed: KeyError: 'height'"


async def test_an_adapter_that_never_stops_asking_is_stopped(serve: Any, sending: Any) -> None:
    server = await serve(sending(response(b"")))
    node = a_node(server.url, "curious", "flawed")
    observation = await probe_once(Flawed(), node, ProbeSettings(timeout=20), CLOCK)
    assert isinstance(observation.outcome, Reading)
    assert observation.outcome.height == MAX_REQUESTS


async def test_a_callback_that_fails_does_not_stop_the_prober(
    serve: Any, sending: Any, caplog: pytest.LogCaptureFixture
) -> None:
    def broken(observation: Observation) -> None:
        raise RuntimeError("disk full")

    server = await serve(sending(response(INFO)))
    prober = Prober(QUICK, CLOCK, broken)
    prober.update(an_inventory(a_node(server.url)))
    async with running(prober.run()):
        await until(lambda: server.connections >= 3)
    assert "n" in prober.observations
    assert "disk full" in caplog.text


async def test_a_local_resource_shortage_yields_no_observation_of_the_node(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    async def lacks(*_: Any) -> ExchangeResult:
        raise Unavailable("this machine cannot probe: Too many open files")

    monkeypatch.setattr(Exchanger, "send", lacks)
    prober = Prober(QUICK, CLOCK)
    prober.update(an_inventory(a_node("http://127.0.0.1:1")))
    async with running(prober.run()):
        await until(lambda: prober.stats().probes.get(("iri", "fault"), 0) >= 3)
    assert prober.observations == {}
    assert len(caplog.records) == 1
    assert "Too many open files" in caplog.text


@pytest.mark.parametrize(
    ("node", "words"),
    [
        (a_node("http://127.0.0.1:1", kind="btc"), "'btc' is not a kind of node"),
        (a_node("http://127.0.0.1:1", colour="red"), "option colour: kind iri has no such option"),
        (a_node("http://127.0.0.1:1", kind="careless"), "fails on the node's options: ZeroDivisionError"),
    ],
)
async def test_a_node_that_cannot_be_probed_has_the_reason_in_its_observation(node: Node, words: str) -> None:
    careless = type("Careless", (Http,), {"kind": "careless", "faults": lambda *_: 1 / 0})()
    prober = Prober(QUICK, CLOCK)
    with installed(*adapters().values(), careless):
        prober.update(an_inventory(node))
    async with running(prober.run()):
        observation = await until(seen(prober))
    assert observation.outcome.kind is FailureKind.MALFORMED
    assert words in observation.outcome.text
    assert observation.address is None


async def test_can_be_run_again_after_it_was_cancelled(serve: Any) -> None:
    async def hangs_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if server.connections == 1:
            await reader.read()
        writer.write(response(INFO))

    server = await serve(hangs_once)
    prober = Prober(ProbeSettings(interval=0.2, timeout=30.0), CLOCK)
    prober.update(an_inventory(a_node(server.url)))
    async with running(prober.run()):
        await until(lambda: server.connections == 1)
    assert prober.stats().in_flight == 0
    async with running(prober.run()):
        await until(seen(prober))


async def test_nodes_may_come_before_and_after_the_start(serve: Any, sending: Any) -> None:
    server = await serve(sending(response(INFO)))
    prober = Prober(QUICK, CLOCK)
    async with running(prober.run()):
        await asyncio.sleep(0)
        prober.update(an_inventory(a_node(server.url)))
        await until(seen(prober))


async def test_nodes_in_cooldown_or_owned_by_other_gateways_are_not_probed(serve: Any, sending: Any) -> None:
    servers = {name: await serve(sending(response(INFO))) for name in ("own", "resting", "left")}
    prober = Prober(QUICK, CLOCK)
    recorded: list[str] = []
    prober.may_skip = lambda node, now: node.id == "left"
    prober.record_own = lambda node, observation: recorded.append(node.id)
    prober.update(an_inventory(*(a_node(server.url, name) for name, server in servers.items())))
    prober.set_throttled(["resting"])
    async with running(prober.run()):
        await until(lambda: servers["own"].connections >= 3)
        assert (servers["resting"].connections, servers["left"].connections) == (0, 0)
        assert prober.throttled == {"resting"}
        prober.probe_soon("left")  # somebody waits for it
        prober.set_throttled([])
        await until(lambda: {"left", "resting"} <= prober.observations.keys())
    assert set(recorded) == set(servers)


def test_a_nodes_last_reading_outlasts_any_number_of_failed_probes() -> None:
    prober = Prober(QUICK, CLOCK)
    prober.update(an_inventory(a_node("http://127.0.0.1:1")))
    lost = Failure(kind=FailureKind.TIMEOUT, text="no response")
    first_blocks = []
    for at, outcome in enumerate((lost, Reading(first_block=7), lost, lost, Reading(first_block=9))):
        prober.add_observation(
            Observation(node_id="n", at=Instant(at), duration=Seconds(0.1), outcome=outcome)
        )
        reading = prober.observations["n"].last_reading
        first_blocks.append(reading and reading.first_block)
    assert first_blocks == [None, 7, 7, 7, 9]


def test_where_a_nodes_history_begins_stays_known_while_the_calls_for_it_fail() -> None:
    prober = Prober(QUICK, CLOCK)
    prober.update(an_inventory(a_node("http://127.0.0.1:1")))
    outcomes = (
        Reading(first_block=7, first_receipt=8, first_indexed=9),
        Reading(history_failed=True),
        Failure(kind=FailureKind.TIMEOUT, text="no response"),
        Reading(first_block=0, history_failed=True),
        Reading(first_block=0),
    )
    starts = []
    for at, outcome in enumerate(outcomes):
        prober.add_observation(
            Observation(node_id="n", at=Instant(at), duration=Seconds(0.1), outcome=outcome)
        )
        reading = prober.observations["n"].last_reading
        starts.append((reading.first_block, reading.first_receipt, reading.first_indexed))
    assert starts == [(7, 8, 9), (7, 8, 9), (7, 8, 9), (0, 8, 9), (0, None, None)]


def test_only_the_newest_shared_observation_of_a_known_node_counts() -> None:
    reported: list[Observation] = []
    prober = Prober(QUICK, CLOCK, reported.append)
    prober.update(an_inventory(a_node("http://127.0.0.1:1")))

    def at(time: float, node_id: str = "n") -> Observation:
        return Observation(node_id=node_id, at=Instant(time), duration=Seconds(0.1), outcome=Reading())

    for observation in (at(5.0), at(4.0), at(5.0), at(9.0, "unlisted"), at(6.0)):
        prober.add_observation(observation)
    assert reported == [at(5.0), at(6.0)]
    assert prober.observations == {"n": at(6.0)}


class Sampled(KindAdapter):
    """A kind whose nodes have all transactions, which one sample at `/sample` shows."""

    kind = "sampled"
    traffic = Traffic()
    criteria = Criteria()

    def conversation(self, node: Node) -> Conversation[ProbeResult]:
        def sample(height: int) -> Conversation[Finding]:
            yield (Question(path="/sample"),)
            return Finding.HAS

        yield (Question(),)
        options = {**node.options, **(yield from SEARCH.advance(node, 1000, sample))}
        return ProbeResult(Reading(height=1000, transactions=SEARCH.reach(options, 1000)), options)


async def test_few_nodes_are_sampled_at_a_time_while_the_others_are_probed_and_all_get_their_turn(
    serve: Any,
) -> None:
    may_respond = asyncio.Event()

    async def holding_samples(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"/sample" in server.requests[-1]:
            await may_respond.wait()
        writer.write(response(b"", 200, "Connection: close"))

    def sampled() -> list[Observation]:
        return [each for each in prober.observations.values() if each.reading and each.reading.transactions]

    server = await serve(holding_samples)
    prober = Prober(QUICK, CLOCK)
    count = 3 * worker.MAX_SAMPLING_PROBES
    with installed(Sampled()):
        prober.update(an_inventory(*(a_node(server.url, f"n{n}", "sampled") for n in range(count))))
        async with running(prober.run()):
            await until(lambda: len(server.requests) > 3 * count)
            assert sum(b"/sample" in each for each in server.requests) == worker.MAX_SAMPLING_PROBES
            assert len(prober.observations) == count - worker.MAX_SAMPLING_PROBES
            may_respond.set()
            await until(lambda: len(sampled()) == count)


async def test_hung_nodes_do_not_keep_the_others_from_being_sampled(serve: Any, sending: Any) -> None:
    async def hanging(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if has_failed:
            await asyncio.Event().wait()

    has_failed = False
    broken, healthy = await serve(hanging), await serve(sending(response(b"", 200, "Connection: close")))
    hung = [a_node(broken.url, f"hung{n}", "sampled") for n in range(worker.MAX_SAMPLING_PROBES)]
    prober = Prober(QUICK, CLOCK)
    with installed(Sampled()):
        prober.update(an_inventory(*hung))
        async with running(prober.run()):
            await until(lambda: len(prober.observations) == len(hung))
            has_failed = True
            await until(lambda: prober.stats().in_flight == len(hung))
            prober.update(an_inventory(*hung, a_node(healthy.url, kind="sampled")))
            first = await until(seen(prober))
    assert first.reading is not None
    assert first.reading.transactions is not None
