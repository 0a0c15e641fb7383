"""A search for a node's WebSocket endpoint is repeated only if it has timed out."""

from __future__ import annotations

import pytest

from nodegate.kinds.adapter import MAX_REPEATS, NO_RESPONSE, TIMED_OUT
from nodegate.kinds.jsonrpc import Call
from nodegate.kinds.websocket import ENDPOINT, WebSocketCheck, probe_websocket
from nodegate.model import Answer, Node, Ownership, Scalar, Seconds

CHECK = WebSocketCheck(
    call=Call(method="ping"), accepts=lambda reply: reply.result == 1, http_port=8545, websocket_port=8546
)
FOUND = Answer(status=200, body=b'{"id":1,"result":1}', duration=Seconds(0), peer="192.0.2.1:8546")


def search(options: dict[str, Scalar], at_usual_port: Answer) -> dict[str, Scalar]:
    node = Node(id="n", url="http://192.0.2.1:8545", kind="evm", options=options, ownership=Ownership.OWN)
    conversation = probe_websocket(node, CHECK)
    next(conversation)
    conversation.send((NO_RESPONSE,))
    with pytest.raises(StopIteration) as stop:
        conversation.send((at_usual_port,))
    return stop.value.value


@pytest.mark.parametrize(
    ("timeouts", "last", "endpoint"),
    [
        (0, NO_RESPONSE, ""),
        (1, FOUND, FOUND.peer),
        (MAX_REPEATS, FOUND, FOUND.peer),
        (MAX_REPEATS, TIMED_OUT, ""),
    ],
)
def test_a_timeout_leaves_the_search_open_for_some_probes(timeouts: int, last: Answer, endpoint: str) -> None:
    options: dict[str, Scalar] = {}
    for _ in range(timeouts):
        options = search(options, TIMED_OUT)
        assert ENDPOINT not in options
    assert search(options, last) == {ENDPOINT: endpoint}
