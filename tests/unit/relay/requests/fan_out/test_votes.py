from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.kinds.differences import differences_of
from nodegate.relay.jsonrpc import Call, parse_call
from nodegate.relay.requests.fan_out.votes import at_block, reads_latest, vote_of

EVM = differences_of("evm")


def vote(**fields: object) -> bytes | None:
    return vote_of(json.dumps({"jsonrpc": "2.0", "id": 1, **fields}).encode(), EVM)


def test_responses_of_different_node_software_agree() -> None:
    other = (
        b'{ "result": {"hash": "0x1", "yParity": "0x0", "to": null, "logs": []},\n"id": 1, "jsonrpc": "2.0" }'
    )
    assert vote(result={"logs": [], "hash": "0x1"}) == vote_of(other, EVM) is not None


def test_responses_with_another_meaning_do_not() -> None:
    results = [
        None,
        [],
        {},
        "0x",
        "0x1",
        True,
        1,
        ["a", "b"],
        ["b", "a"],
        {"status": "0x1"},
        {"status": "0x1", "to": "0x"},
    ]
    errors = [{"message": "reverted", "data": data} for data in ("0x1", "0x2", None)]
    votes = [*(vote(result=each) for each in results), *(vote(error=each) for each in errors)]
    assert len(set(votes) - {None}) == len(votes)


def test_a_response_in_json_rpc_1_is_the_same_vote_as_in_version_2() -> None:
    assert vote_of(b'{"result":60,"error":null,"id":1}', EVM) == vote(result=60) is not None
    failure = b'{"result":null,"error":{"code":-5,"message":"Block not found"},"id":1}'
    assert vote_of(failure, EVM) == vote(error={"code": -5, "message": "Block not found"}) is not None


@pytest.mark.parametrize(
    "body", [b"", b"[]", b"{}", b"<html>", b"[" * 100_000, b'{"jsonrpc":"2.0","result":"0x1","result":"0x2"}']
)
def test_an_ambiguous_response_is_not_a_vote(body: bytes) -> None:
    assert vote_of(body, EVM) is None


@given(st.binary())
def test_any_body_can_be_turned_into_a_vote(body: bytes) -> None:
    assert vote_of(b'{"jsonrpc":"2.0","result":' + body, EVM) != vote_of(b'{"jsonrpc":"2.0","error":{}}', EVM)


def test_only_the_tag_latest_is_pinned() -> None:
    call = {
        "jsonrpc": "2.0",
        "id": "latest",
        "method": "m",
        "params": [{"fromBlock": "0x1", "toBlock": "latest"}, "latest", "pending"],
    }
    pinned = [{"fromBlock": "0x1", "toBlock": "0x10"}, "0x10", "pending"]
    body = json.dumps(call).encode()
    assert json.loads(at_block(parse_call(body), 16).text) == call | {"params": pinned}


@pytest.mark.parametrize(
    ("params", "expected"),
    [
        (["0x" + "1" * 40, "0x0", "latest"], True),
        ([{"to": "0x" + "1" * 40, "value": "0x1"}], True),
        ([{"fromBlock": "0x1"}], True),
        ([{"fromBlock": "0x1", "toBlock": "0x2"}], False),
        (["0x" + "1" * 40, "finalized"], False),
        (["0x" + "1" * 64], False),
    ],
)
def test_a_call_reads_latest_by_the_tag_or_by_default(params: list[object], expected: bool) -> None:
    assert reads_latest(Call(b"", "1", "eth_call", params)) is expected
