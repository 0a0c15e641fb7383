"""The checks of results, and the envelopes of hits, on chains with decimal heights."""

from __future__ import annotations

import json
from typing import Any

import pytest

from nodegate.model import BlockRef
from nodegate.relay.cache import anchors
from nodegate.relay.cache.calls import Finding, MethodRules, height_in_fields
from nodegate.relay.cache.envelopes import Envelopes
from nodegate.relay.cache.evidence import Query
from nodegate.relay.cache.logs import Span
from nodegate.relay.cache.state import BlockRequest, PoolState, Source
from nodegate.relay.jsonrpc import parse_call

HASH = "0" * 63 + "1"


@pytest.mark.parametrize(
    ("result", "block", "fields", "expected"),
    [
        ({"last": {"height": "4"}, "header": {"height": "5"}}, 5, "header.height", 5),
        ({"header": {"height": "6"}}, 5, "header.height", Finding.UNUSABLE),
        ({"block": None}, HASH, "header.height", Finding.UNUSABLE),
        ({"text": '"height":4,', "height": 7}, HASH, "height", 7),
        ({"height": 7}, HASH, "number,height", 7),
        ({"height": "0x7"}, HASH, "height", 7),
        ("00ff", HASH, "height", Finding.NO_HEIGHT),
        ({"height": 7}, HASH, None, Finding.NO_HEIGHT),
        ("00ff", 5, None, 5),
    ],
)
def test_a_result_must_be_about_the_requested_height(
    result: object, block: int | str, fields: str | None, expected: int | Finding
) -> None:
    assert height_in_fields(json.dumps(result, indent=1).encode(), block, fields) == expected


def test_a_node_is_not_a_source_for_a_result_that_depends_on_a_block_which_it_lacks() -> None:
    state = PoolState(
        kind="ledger",
        identity="chain",
        finalized=None,
        methods={},
        sources={"one": Source(label="one", server="one", last_block=10)},
        rules={"seal": MethodRules(depth=1)},
    )
    assert state.has_data("one", "block", Span(10, 10))
    assert state.has_data("one", "seal", Span(9, 9))
    assert not state.has_data("one", "seal", Span(10, 10))


async def test_an_anchor_is_checked_with_the_policys_request_for_a_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Node:
        async def fetch(self, pool: str, state: PoolState, node: str, query: Query) -> bytes:
            assert query == Query(method="block", params={"height": "7"})
            return b'{"block_id":{"hash":"AB34567890"}}'

    monkeypatch.setattr(anchors, "LOOKUP_WAIT", None)
    node: Any = Node()
    state = PoolState(
        kind="ledger",
        identity="chain",
        finalized=BlockRef(height=10, hash=HASH),
        methods={},
        sources={"one": Source(label="one", server="one", last_block=10)},
        block_request=BlockRequest(
            method="block", params={"height": "{height:decimal}"}, hash="block_id.hash"
        ),
    )
    found = await anchors.Anchors(node).on_chain("main", state, ["7:ab34567890", "7:cd34567890"])
    assert found == {"7:ab34567890"}


def test_an_envelope_is_known_only_from_a_successful_response_to_the_same_version_in_the_same_pool() -> None:
    envelopes = Envelopes()
    old = parse_call(b'{"id":1,"method":"block"}')
    new = parse_call(b'{"jsonrpc":"2.0","id":1,"method":"block"}')
    envelopes.learn("main", new, b'{"jsonrpc":"2.0","error":{"code":1},"id":1}')
    envelopes.learn("main", new, b"<html>")
    envelopes.learn("main", old, b'{"result":1,"error":null,"id":1}')
    assert envelopes.result_start("main", old) == b'{"error":null,"id":1,"result":'
    assert envelopes.result_start("main", new) is None
    assert envelopes.result_start("other", old) is None
