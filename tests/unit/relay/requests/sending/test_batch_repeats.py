"""Replacing some responses of a batch leaves all other bytes as they are, wherever its chunks end."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from nodegate.model.call_stats import RetryReason
from nodegate.relay.memory.budget import MemoryBudget
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, HttpResponse, plain_chunks
from nodegate.relay.requests.sending.batch_repeats import BatchCalls
from support.dataplane.error_tables import evm_guard
from support.dataplane.rpc_nodes import MISSING, encoded, rpc

LOOK_ALIKES = [{"id": 0, "note": '[{"id":0,"result":null},'}, {"result": None}, {"error": MISSING["error"]}]
LACKING = st.sampled_from([MISSING, {"result": None}])
SIZES = st.integers(0, 300) | st.integers(CHUNK_BYTES - 300, CHUNK_BYTES) | st.integers(0, 3 * CHUNK_BYTES)
RESULTS = SIZES.map(lambda size: {"result": "1" * size}) | st.just({"result": LOOK_ALIKES})


@given(st.lists(LACKING | RESULTS, min_size=2, max_size=8), st.sampled_from([None, 2]), st.booleans())
async def test_exactly_the_lacking_responses_are_replaced(
    fields: list[dict[str, Any]], indent: int | None, has_id_last: bool
) -> None:
    async def send(calls: Sequence[bytes], _: RetryReason | None) -> HttpResponse:
        body = encoded([{"id": json.loads(each)["id"], "result": "new"} for each in calls])
        return HttpResponse(status=200, headers={}, body=body)

    responses = [
        each | {"id": number} if has_id_last else {"id": number} | each for number, each in enumerate(fields)
    ]
    request = encoded([rpc("eth_getBlockReceipts", "0x1", call_id=each["id"]) for each in responses])
    original = HttpResponse(
        status=200, headers={}, body=json.dumps(responses, indent=indent).encode() + b"\n"
    )
    with MemoryBudget().reserve("client") as reservation:
        calls = BatchCalls(request, evm_guard(), send, reservation, checked_bytes=0, one_by_one=has_id_last)
        with await calls.completed(original) as response:
            text = b"".join([chunk async for chunk in plain_chunks(response)])
        assert reservation.size == 0
    expected = [
        each if each.get("result") is not None else {"id": each["id"], "result": "new"} for each in responses
    ]
    assert json.loads(text) == expected
    assert text.endswith(b"]\n")
