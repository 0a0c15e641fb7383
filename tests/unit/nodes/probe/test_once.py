"""One probe of one node."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace
from typing import Any

import pytest

from contract.registry_contract import FixedClock
from nodegate.chains.iri import Iri
from nodegate.chains.rebased_grpc import RebasedGrpc
from nodegate.model import Answer, Failure, Node, Reading, Seconds, Secret
from nodegate.nodes.probe.once import _without_key, probe_once
from nodegate.nodes.probe.target import probe_config_changed, subject_of
from nodegate.settings.sections import ProbeSettings

INFO = {
    "appName": "IRI", "appVersion": "1.8.6", "latestMilestoneIndex": 100, "latestSolidSubtangleMilestoneIndex": 99,
    "neighbors": 3,
}  # fmt: skip


async def test_optional_requests_may_fail_without_failing_the_probe(serve: Any) -> None:
    async def closes_all_but_info(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if b"getNodeInfo" in server.requests[-1]:
            body = json.dumps(INFO).encode()
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
        else:
            writer.transport.abort()

    server = await serve(closes_all_but_info)
    node = Node(id="n", url=server.url, kind="iri", options={"check_exposed": True})
    observation = await probe_once(Iri(), node, ProbeSettings(timeout=30.0), FixedClock())
    assert isinstance(observation.outcome, Reading)
    assert (observation.outcome.height, observation.outcome.exposed) == (99, ())


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "the response is HTTP/1, not HTTP/2"),
        (b"\x00" * 40, "the response is not HTTP/2"),
        (b"", "connection closed without a response"),
    ],
)
async def test_a_node_without_the_required_http2_fails_with_a_clear_reason(
    serve: Any, answer: bytes, words: str
) -> None:
    async def answers(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(answer)

    node = Node(id="n", url=(await serve(answers)).url, kind="rebased-grpc")
    outcome = (await probe_once(RebasedGrpc(), node, ProbeSettings(timeout=30.0), FixedClock())).outcome
    assert isinstance(outcome, Failure)
    assert outcome.text.startswith(words)


def test_a_node_without_its_key_is_not_probed_and_has_a_fault() -> None:
    node = Node(id="n", url="http://h:1/{key}", kind="iri", key="env:A", secret=Secret(fault="A is not set"))
    subject = subject_of(node, {})
    assert subject.fault == "its key is missing: A is not set"
    assert subject_of(replace(node, secret=Secret(value="s")), {}).fault is None


@pytest.mark.parametrize(
    "change",
    [{"url": "http://h:2"}, {"kind": "evm"}, {"pool": "p"}, {"tls_verify": False}, {"options": {"pow": True}},
     {"address": "192.0.2.1"}, {"headers": {"A": "b"}}],
)  # fmt: skip
def test_a_changed_destination_or_request_changes_the_probe_config(change: dict[str, Any]) -> None:
    node = Node(id="n", url="http://h:1", kind="iri")
    assert probe_config_changed(node, replace(node, **change))
    assert not probe_config_changed(node, replace(node, weight=1, tier=2, version=3))


@pytest.mark.parametrize(("key", "shown"), [("12345678", "{key}"), ("1234567", "1234567"), ("", "")])
def test_a_key_that_a_node_repeats_is_taken_out_unless_it_may_stand_in_any_number(
    key: str, shown: str
) -> None:
    node = Node(id="n", url="http://h:1/{key}", kind="iri", key="env:A", secret=Secret(value=key))
    said = f"x{key}y"
    answer = Answer(status=302, body=said.encode(), duration=Seconds(0.1), location=said, headers={"a": said})
    found = _without_key(answer, node)
    assert {found.body.decode(), found.location, found.headers["a"]} == {f"x{shown}y"}
