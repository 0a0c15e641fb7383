"""Detecting from a node's responses which commands it exposes to the public."""

from __future__ import annotations

import json

import pytest

from nodegate.errors import Malformed
from nodegate.host.doctor.exposure import exposed, listed_calls, next_requests
from nodegate.model import Answer, Seconds

INFO = {"appName": "IRI", "appVersion": "1.8.6", "latestMilestoneIndex": 5, "latestSolidSubtangleMilestoneIndex": 5, "neighbors": 3,
        "coordinatorAddress": "A" * 81, "features": []}  # fmt: skip


def answer(status: int, document: object) -> Answer:
    return Answer(status=status, body=json.dumps(document).encode(), duration=Seconds(0.01))


def asked_iri(open_commands: set[str]) -> tuple[str, ...]:
    answers: tuple[Answer, ...] = ()
    while found := next_requests("iri", answers):
        for question in found:
            command = json.loads(question.body)["command"]
            if command == "getNodeInfo":
                answers += (answer(200, INFO),)
            elif command in open_commands:
                answers += (answer(400, {"error": "Invalid params"}),)
            else:
                answers += (answer(401, {"error": f"COMMAND {command} is not available on this node"}),)
    return exposed("iri", answers)


@pytest.mark.parametrize("commands", [set(), {"getNeighbors"}, {"addNeighbors", "removeNeighbors"}])
def test_commands_that_an_iri_takes_are_named(commands: set[str]) -> None:
    assert set(asked_iri(commands)) == commands


def test_namespaces_that_an_evm_node_exposes_are_listed() -> None:
    closed = {"jsonrpc": "2.0", "id": 1, "error": {"code": -32601, "message": "the method does not exist"}}
    opened = {"jsonrpc": "2.0", "id": 1, "result": {}}
    wrong = {"jsonrpc": "2.0", "id": 1, "error": {"code": -32602, "message": "too many arguments"}}
    forbidden = answer(403, {"error": "forbidden"})
    assert len(next_requests("evm", ())) == len(listed_calls("evm"))
    answers = [
        answer(200, opened),
        answer(200, closed),
        answer(200, closed),
        answer(200, wrong),
        forbidden,
        answer(200, closed),
    ]
    assert exposed("evm", answers) == ("admin_nodeInfo", "miner_stop")
    assert next_requests("evm", answers) == ()


@pytest.mark.parametrize("kind", ["iri", "evm"])
def test_another_service_on_the_port_is_an_error_and_does_not_count_as_closed(kind: str) -> None:
    page = Answer(status=200, body=b"<html>", duration=Seconds(0.01))
    with pytest.raises(Malformed):
        exposed(kind, (page,) * (1 if kind == "iri" else len(listed_calls("evm"))))


@pytest.mark.parametrize("status", [301, 429, 502])
def test_an_inconclusive_response_is_an_error_and_does_not_count_as_closed(status: int) -> None:
    with pytest.raises(Malformed, match=f"cannot determine whether all commands are closed: status {status}"):
        exposed("iri", (answer(200, INFO), *[answer(status, {})] * 4))


def test_a_hornet_is_probed_for_its_peers_route() -> None:
    info = {
        "status": {"isHealthy": True, "latestMilestone": {"index": 5}, "confirmedMilestone": {"index": 5}},
        "protocol": {"networkName": "private"},
    }
    asked = next_requests("hornet", ())
    assert [(question.method, question.path) for question in asked] == [("GET", "/api/core/v2/info")]
    answers = (answer(200, info), answer(200, {"routes": ["core/v2"]}))
    assert [question.path for question in next_requests("hornet", answers[:1])][-1] == "/api/core/v2/peers"
    assert exposed("hornet", (*answers, answer(200, []))) == ("peers",)
    assert exposed("hornet", (*answers, answer(401, {}))) == ()
