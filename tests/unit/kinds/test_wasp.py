"""IOTA's wasp, a node of kind `evm` with a path and a `/health` of its own."""

from __future__ import annotations

import json

import pytest

from nodegate.chains.evm import Evm
from nodegate.model import Answer, Node, Reading, Seconds

evm = Evm()
NODE = Node(
    id="w",
    url="https://node.example/wasp/api/v1/chain/evm",
    kind="evm",
    options={"archive": True, "debug": False, "trace": False, "first_block": 1},
)
RESULTS = {
    "eth_chainId": "0x2276",
    "eth_syncing": False,
    "eth_blockNumber": "0x1b4",
    "web3_clientVersion": "wasp/evmproxy",
    "net_peerCount": "0x0",
    "eth_getBlockByNumber": {"number": "0x1b4", "timestamp": "0x65f0c3a0"},
}
REFUSED = Answer(status=404, body=b"no such page", duration=Seconds(0.01))


def answer(body: bytes) -> Answer:
    """As the node answers one call or a batch."""
    calls = json.loads(body)

    def reply(call: dict[str, object]) -> dict[str, object]:
        return {"jsonrpc": "2.0", "id": call["id"], "result": RESULTS[str(call["method"])]}

    document = [reply(call) for call in calls] if isinstance(calls, list) else reply(calls)
    return Answer(status=200, body=json.dumps(document).encode(), duration=Seconds(0.01))


def probed(health: Answer, *, node: Node = NODE, batches: bool = True) -> tuple[Reading, list[str]]:
    """The reading, and the paths that were asked with GET."""
    answers: tuple[Answer, ...] = ()
    asked = []
    while questions := evm.ask(node, answers):
        for question in questions:
            if question.method == "GET":
                assert question.absolute
                asked.append(question.path)
                answers += (health,)
            elif question.body.startswith(b"[") and not batches:
                answers += (REFUSED,)
            else:
                answers += (answer(question.body),)
    return evm.read(node, answers), asked


@pytest.mark.parametrize("batches", [True, False])
def test_its_own_health_counts_and_its_peers_do_not(batches: bool) -> None:
    well, asked = probed(Answer(status=200, body=b"", duration=Seconds(0.01)), batches=batches)
    assert asked == ["/wasp/api/health"]
    assert (well.expected, well.height, well.peers, well.app) == (True, 436, None, "wasp")
    assert well.rested == 300

    behind = Answer(status=500, body=b"chain unsync with 5 diff", duration=Seconds(0.01))
    ill, _ = probed(behind, batches=batches)
    assert (ill.expected, ill.note) == (False, "/health reports: chain unsync with 5 diff")


@pytest.mark.parametrize("status", [0, 301, 401, 403, 404, 405, 429, 502, 503])
def test_a_proxy_that_blocks_the_health_route_does_not_make_the_node_unhealthy(status: int) -> None:
    reading, _ = probed(Answer(status=status, body=b"<html>", duration=Seconds(0.01)))
    assert reading.expected


def test_behind_another_path_the_health_route_is_not_probed() -> None:
    public = Node(id="p", url="https://json-rpc.example", kind="evm", options=NODE.options)
    reading, asked = probed(REFUSED, node=public)
    assert asked == []
    assert (reading.peers, reading.rested) == (None, 300)


def test_the_health_route_of_an_unresponsive_node_is_not_probed() -> None:
    assert evm.ask(NODE, (REFUSED, REFUSED)) == ()
