"""Responses are found and matched to their calls wherever a body is cut into chunks."""

from __future__ import annotations

import json
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.relay.http.messages import Content
from nodegate.relay.jsonrpc import OVER_BUDGET
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.messages.bodies import HttpResponse
from nodegate.relay.requests.messages.responses import MISSING_RESPONSE, BrokenResponse, Responses, ids_in
from nodegate.relay.requests.messages.scanner import Scanner

STRINGS = st.just("id") | st.text('{}[]",:\\id é', max_size=6)
IDS = st.none() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | STRINGS
VALUES = st.recursive(IDS, lambda inner: st.lists(inner) | st.dictionaries(STRINGS, inner), max_leaves=6)
OBJECTS = (
    st.fixed_dictionaries({}, optional={"id": IDS, "result": VALUES, '"id': VALUES})
    .flatmap(lambda fields: st.permutations(list(fields.items())))
    .map(dict)
)


@given(objects=st.lists(OBJECTS, max_size=4), indent=st.sampled_from([None, 1]), size=st.integers(1, 80))
def test_the_scanner_agrees_with_a_json_parser(
    objects: list[dict[str, Any]], indent: int | None, size: int
) -> None:
    body = json.dumps(objects, indent=indent, ensure_ascii=False).encode()
    scanner = Scanner()
    found = []
    text = b""
    for chunk in (*(body[at : at + size] for at in range(0, len(body), size)), b""):
        for piece in scanner.feed(chunk):
            text += piece.data
            if piece.is_last:
                found.append((json.loads(text), json.loads(piece.id) if piece.id else ...))
                text = b""
    assert found == [(each, each.get("id", ...)) for each in objects]


@pytest.mark.parametrize("start", [b'{"id":1,"result":"', b'{"result":"', b'{"result":[{"a":"'])
def test_a_long_string_is_passed_on_as_it_is_scanned(start: bytes) -> None:
    scanner = Scanner()
    chunk = b'a\\"' * 20_000
    assert [piece.data for piece in scanner.feed(start + chunk)] == [start + chunk]
    assert [piece.data for piece in scanner.feed(chunk)] == [chunk]


@given(st.lists(st.text('{}[]",:\\id1 ').map(str.encode)))
def test_the_scanner_takes_any_bytes(chunks: list[bytes]) -> None:
    scanner = Scanner()
    pieces = [piece for chunk in (*chunks, b"") for piece in scanner.feed(chunk)]
    assert all(piece.data in b"".join(chunks) for piece in pieces)


async def test_a_truncated_body_has_no_ids() -> None:
    body = b'{"id":1,"result":[{"topics":["0x1"]}]}'
    assert await ids_in(body) == ["1"]
    assert [await ids_in(body[:cut]) for cut in range(len(body))] == [[]] * len(body)


async def matched(body: bytes, ids: list[str], memory: int = 10**6) -> list[Any]:
    rest = Content(Mock())
    if body:
        rest.feed(body)
    rest.finish()
    budget = MemoryBudget(memory)
    responses = Responses(
        HttpResponse(status=200, headers={}, body=b"", rest=rest), ids, budget.reserve("ann")
    )
    found = [json.loads(b"".join([chunk async for chunk in responses.for_call(each)])) for each in ids]
    await responses.finish()
    assert budget.used == 0
    return found


@pytest.mark.parametrize(
    ("body", "error"),
    [
        (b'{"id": null, "error": {"code": 1, "message": "why"}}', {"code": 1, "message": "why"}),
        (b'{"error": "no object"}', MISSING_RESPONSE),
        (b'{"id": null, "result": 1}', MISSING_RESPONSE),
        (b"[]", MISSING_RESPONSE),
        (b"<html><style>p{color:red}", MISSING_RESPONSE),
    ],
)
async def test_each_call_gets_the_error_that_its_node_had_for_all(body: bytes, error: object) -> None:
    assert [(each["id"], each["error"]) for each in await matched(body, ["7", '"a"'])] == [
        (7, error),
        ("a", error),
    ]


async def test_an_id_is_recognised_in_another_spelling() -> None:
    found = await matched(b'[{"id":"\\u003c","result":1},{"id":1000,"result":2}]', ["1e3", '"<"'])
    assert [each["result"] for each in found] == [2, 1]


async def test_a_response_that_cannot_be_held_is_streamed_in_its_turn_and_refused_out_of_turn() -> None:
    large = {"id": 1, "result": "x" * 500_000}
    small = {"id": 2, "result": 0}
    body = json.dumps([large, small]).encode()
    assert await matched(body, ["1", "2"]) == [large, small]
    first, second = await matched(body, ["2", "1"])
    assert (first, second["id"], second["error"]) == (small, 1, OVER_BUDGET)


async def test_a_streamed_response_never_ends_with_the_id_of_another_call() -> None:
    body = json.dumps({"result": "x" * 500_000, "id": 1}).encode()
    assert await matched(body, ["1"]) == [json.loads(body)]
    with pytest.raises(BrokenResponse):
        await matched(body, ["2"])
