"""Batches of JSON-RPC in a real HAProxy: each call is validated, priced, limited, logged and answered separately."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Mapping
from typing import Any

import pytest

from nodegate.relay import server
from support import TEST_TIMEOUT, until
from support.dataplane.dataplane_support import Request, Response, http
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.sharing import ON_FILE_LOOP, per_case, per_file

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

WRITE = {"method": "eth_sendRawTransaction", "params": ["0xf86c"]}
CLOSED = {"method": "eth_sign", "params": [{}]}


def call(number: object, method: str = "eth_blockNumber", params: object = ()) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": number, "method": method, "params": params}


def node(request: Request) -> bytes:
    """Answers each call with its method."""
    asked = json.loads(request.body)
    calls = asked if isinstance(asked, list) else [asked]
    answers = [{"jsonrpc": "2.0", "id": one["id"], "result": one["method"]} for one in calls]
    return http(json.dumps(answers if isinstance(asked, list) else answers[0]).encode())


async def ask(rig: PolicyRig, *calls: Mapping[str, Any], **headers: str) -> Response:
    return await rig.ask(json.dumps(calls).encode(), **headers)


def by_id(response: Response) -> dict[object, Any]:
    """The results, and the codes of errors, by id."""
    assert response.status == 200, response.json
    return {one["id"]: one["result"] if "result" in one else one["error"]["code"] for one in response.json}


@per_file
async def shared() -> AsyncIterator[PolicyRig]:
    async with PolicyRig(kind="evm") as rig:
        yield rig


@per_case
async def rig(shared: PolicyRig) -> AsyncIterator[PolicyRig]:
    async with shared.case() as case:
        yield case


async def test_reads_stay_together_and_what_is_closed_or_writes_goes_its_own_way(rig: PolicyRig) -> None:
    served = await rig.serve(answer=node)
    response = await ask(
        rig,
        call(1),
        call(1729871162345678901, "eth_chainId"),
        call("three", **WRITE),
        call("four", "eth_gasPrice"),
        call("five", **CLOSED),
        call("six", "eth_chainId"),
        call(None, "eth_getBalance"),
    )
    # Some libraries, such as ethers 5, look at the order and not at the ids.
    assert list(by_id(response).items()) == [
        (1, "eth_blockNumber"),
        (1729871162345678901, "eth_chainId"),
        ("three", "eth_sendRawTransaction"),
        ("four", "eth_gasPrice"),
        ("five", -32601),
        ("six", "eth_chainId"),
        (None, -32602),
    ]
    bodies = [json.loads(request.body) for request in served.requests]
    asked = [len(body) if isinstance(body, list) else body["method"] for body in bodies]
    assert asked[:2] == [2, "eth_sendRawTransaction"]
    assert sorted(asked[2:]) == ["eth_chainId", "eth_gasPrice"]  # side by side
    assert {request.headers["x-forwarded-for"] for request in served.requests} == {rig.address}
    assert not any(name.startswith("x-nodegate-") for one in served.requests for name in one.headers)


async def test_each_call_has_its_line_in_the_log_under_the_batches_id(rig: PolicyRig) -> None:
    await rig.serve(answer=node)
    response = await ask(rig, call(1), call(2, **CLOSED), call(3, **WRITE))
    lines = await until(lambda: rig.lines() if len(rig.lines()) >= 3 else None, what="three lines")
    assert {line["id"] for line in lines} == {response.headers["x-request-id"]}
    assert {line["client"] for line in lines} == {rig.address}
    assert {(line["method"], line["verdict"], line["cost"]) for line in lines} == {
        ("eth_blockNumber", "served", 1),
        ("eth_sign", "refused", 0),
        ("eth_sendRawTransaction", "served", 20),
    }


async def test_a_write_is_counted_in_a_batch_as_alone_and_the_rest_is_served() -> None:
    toml = BEHIND + '[methods.eth_sendRawTransaction]\nrate = "2/10s"\n'
    async with PolicyRig(toml, kind="evm") as rig:
        served = await rig.serve(answer=node)
        answers = by_id(await ask(rig, call(0), *(call(number, **WRITE) for number in range(1, 6))))
        assert [answers[number] for number in range(6)] == [
            "eth_blockNumber",
            *["eth_sendRawTransaction"] * 2,
            *[-32005] * 3,
        ]
        assert len(served.requests) == 3
        alone = await rig.ask(json.dumps(call(7, **WRITE)).encode())
        assert (alone.status, alone.json["id"], alone.json["error"]["code"]) == (429, 7, -32005)
        # Nothing of it was done: libraries may wait and send it again.
        whole = await ask(rig, call(8, **WRITE), call(9, **WRITE))
        assert (whole.status, [one["id"] for one in whole.json]) == (429, [8, 9])
        assert int(whole.headers["retry-after"]) > 0


async def test_a_write_whose_node_disconnects_is_not_retried_and_its_call_gets_an_error() -> None:
    def breaks_off(request: Request) -> bytes | None:
        return None if b"eth_sendRawTransaction" in request.body else node(request)

    async with PolicyRig("[methods.eth_sendRawTransaction]\nresend = false\n", kind="evm") as rig:
        nodes = [await rig.serve(name, answer=breaks_off) for name in ("one", "two")]
        answers = by_id(await ask(rig, call(1), call(2, **WRITE)))
        assert answers == {1: "eth_blockNumber", 2: -32603}
        writes = [one for each in nodes for one in each.requests if b"eth_sendRaw" in one.body]
        assert len(writes) == 1


async def test_each_call_of_a_refused_batch_is_answered_however_many_there_are() -> None:
    async with PolicyRig("[body]\nmax_batch = 300\n", kind="evm") as rig:
        await rig.serve(answer=node)
        short = [{"jsonrpc": "2.0", "id": number, "method": "eth_chainId"} for number in range(301)]
        many = await rig.ask(json.dumps(short, separators=(",", ":")).encode())
        assert by_id(many) == dict.fromkeys(range(301), -32600)
        line = await rig.last_line()
        assert (line["verdict"], line["rule"]) == ("refused", "batch-size")


async def test_a_node_gets_no_more_of_a_batch_than_it_takes() -> None:
    async with PolicyRig(BEHIND + "[body]\nmax_cost = 1000\n", kind="evm") as rig:
        served = await rig.serve(answer=node)
        many = [call(number) for number in range(250)]
        dear = [call(number, "eth_estimateGas", [{}]) for number in range(250, 280)]
        assert list(by_id(await ask(rig, *many, *dear))) == list(range(280))
        sizes = [len(json.loads(request.body)) for request in served.requests]
        assert sorted(sizes) == [7, 73, 100, 100]


async def test_a_notification_reaches_a_node_and_gets_no_response(rig: PolicyRig) -> None:
    def silent(request: Request) -> bytes:
        return node(request) if b'"id"' in request.body else http(b"")

    served = await rig.serve(answer=silent)
    notification = {"jsonrpc": "2.0", **WRITE}
    alone = await rig.ask(json.dumps(notification).encode())
    closed = await rig.ask(json.dumps({"jsonrpc": "2.0", **CLOSED}).encode())
    assert [(one.status, one.body) for one in (alone, closed, await ask(rig, notification))] == [
        (200, b"")
    ] * 3
    assert by_id(await ask(rig, call(1), notification, call(2))) == {
        1: "eth_blockNumber",
        2: "eth_blockNumber",
    }
    assert len([one for one in served.requests if b"eth_sendRaw" in one.body]) == 3


async def test_calls_that_no_node_takes_are_answered_with_their_ids(rig: PolicyRig) -> None:
    alone = await rig.ask(json.dumps(call("abc")).encode())
    assert (alone.status, alone.json["id"], alone.json["error"]["code"]) == (503, "abc", -32603)
    together = await ask(rig, call(1), call(2))
    assert (together.status, [one["id"] for one in together.json]) == (503, [1, 2])
    assert together.headers["x-nodegate-rule"] == "no-node"


async def test_a_nodes_single_error_for_a_batch_is_returned_for_each_call(rig: PolicyRig) -> None:
    whole = b'{"jsonrpc":"2.0","id":null,"error":{"code":-32000,"message":"no batches here"}}'
    await rig.serve(answer=lambda request: http(whole) if request.body[:1] == b"[" else node(request))
    answers = by_id(await ask(rig, call(1), call(2), call(3, **WRITE)))
    assert answers == {1: -32000, 2: -32000, 3: "eth_sendRawTransaction"}


async def test_clients_cannot_say_whose_call_it_is(rig: PolicyRig) -> None:
    served = await rig.serve(answer=node)
    forged = {"X_Nodegate_Client": "198.51.100.9", "X_Nodegate_Route": "other/0/evm"}
    answers = by_id(await ask(rig, call(1), call(2, **WRITE), **forged))
    assert answers == {1: "eth_blockNumber", 2: "eth_sendRawTransaction"}
    assert {one.headers["x-forwarded-for"] for one in served.requests} == {rig.address}


async def test_nodes_that_take_no_batches_get_the_calls_one_by_one() -> None:
    async with PolicyRig(kind="rebased") as rig:
        served = await rig.serve(answer=node)
        number = "iota_getLatestCheckpointSequenceNumber"
        chain = "iota_getChainIdentifier"
        assert by_id(await ask(rig, call(1, number))) == {1: number}
        assert by_id(await ask(rig, call(1, number), call(2, chain))) == {1: number, 2: chain}
        asked = [json.loads(request.body) for request in served.requests]
        assert sorted(one["method"] for one in asked) == sorted([number, number, chain])


async def test_a_relay_that_is_stopped_finishes_the_batch_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "DRAIN_TIMEOUT", TEST_TIMEOUT)
    async with PolicyRig(kind="evm") as rig:
        served = await rig.serve(answer=node)
        served.gate.clear()
        batch = asyncio.create_task(ask(rig, call(1, **WRITE), call(2)))
        await until(lambda: served.requests, what="the first part is at the node")
        idle, writer = await asyncio.open_unix_connection(rig.driver.paths.subscriptions_socket)
        writer.write(b"GET / HTTP/1.1\r\nHost: relay\r\n\r\n")
        await idle.readline()
        stopping = asyncio.create_task(rig.stop_relay())
        await idle.read()  # a relay that stops closes its idle connections first
        writer.close()
        served.gate.set()
        assert by_id(await batch) == {1: WRITE["method"], 2: "eth_blockNumber"}
        await stopping
