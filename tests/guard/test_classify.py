"""How the guard classifies nodes' responses."""

from __future__ import annotations

import ctypes
import gzip
import json
import struct
import zlib
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from nodegate.haproxy.guard import library
from nodegate.lab.evm import rpc_errors
from nodegate.model.call_stats import CallOutcome
from support.dataplane.error_tables import evm_guard

WORDINGS = {
    CallOutcome.MISSING: [
        *rpc_errors.MISSING_DATA.values(),
        (-32000, "historical state 177d77af is not available"),
        (-32000, "required historical state unavailable (reexec=128)"),
        (-32000, "header for hash not found"),
        (-32001, "block not found: 0x10"),
        (-32001, "16 could not be found"),
        (-39001, "Unknown block"),
    ],
    CallOutcome.INTERNAL: [*rpc_errors.INTERNAL_ERRORS.values(), (-32000, "pebble: closed"), (-32603, "?")],
    CallOutcome.PRUNED: [
        (4444, "pruned history unavailable"),
        (-32000, "old data not available due to pruning"),
        (-32603, "state at block #123 is pruned"),
        (-32000, "transaction indexing is in progress"),
    ],
    CallOutcome.UNSUPPORTED: [
        (-32601, "the method trace_block does not exist/is not available"),
        (-32604, "Method not enabled"),
    ],
    CallOutcome.REFUSED: [rpc_errors.PLAN_EXHAUSTED, (429, "Monthly capacity limit exceeded.")],
    CallOutcome.CLIENT: [
        (3, "execution reverted: missing trie node"),
        (-32603, "Error: VM Exception while processing transaction: reverted"),
        (-32602, "invalid argument 0: json: cannot unmarshal header not found"),
        (-32000, "execution aborted (timeout = 5s)"),
        (-32603, "Timeout expired"),
        (-32000, "nonce too low"),
        (-32005, "query returned more than 10000 results"),
        (-32000, "filter not found"),
    ],
}
ERRORS = [(outcome, code, text) for outcome, each in WORDINGS.items() for code, text in each]

_JSON = st.recursive(
    st.booleans()
    | st.integers()
    | st.text()
    | st.sampled_from(['"error":{"code":-32603}', "error", "result", "header not found"]),
    lambda inner: (
        st.lists(inner) | st.dictionaries(st.sampled_from(["result", "error", "message", "a"]), inner)
    ),
    max_leaves=8,
)


def classify(method: str, status: int, body: bytes) -> CallOutcome:
    return evm_guard().classify(status, body, method).outcome


def encoded(document: object, indent: int | None = None) -> bytes:
    return json.dumps(document, indent=indent).encode()


@given(
    st.sampled_from(ERRORS),
    st.text(max_size=20) | st.sampled_from([1, None, "result", '"result":1']),
    st.permutations(["jsonrpc", "id", "error"]),
    st.sampled_from([None, 2]),
    st.sampled_from([bytes, gzip.compress, zlib.compress]),
    st.sampled_from([200, 400, 500]),
)
def test_an_error_is_classified_by_its_wording_whatever_its_form(
    error: tuple[CallOutcome, int, str],
    call_id: object,
    order: list[str],
    indent: int | None,
    encode: Callable[[bytes], bytes],
    status: int,
) -> None:
    outcome, code, text = error
    fields = {"jsonrpc": "2.0", "id": call_id, "error": {"code": code, "message": text}}
    assert (
        classify("eth_call", status, encode(encoded({name: fields[name] for name in order}, indent)))
        is outcome
    )


@pytest.mark.parametrize(("outcome", "code", "text"), ERRORS)
def test_a_batch_is_a_fault_if_one_of_its_calls_is(outcome: CallOutcome, code: int, text: str) -> None:
    reverted = {"id": 1, "error": {"code": 3, "message": "execution reverted"}}
    batch = [
        reverted,
        {"id": 2, "result": "0x1"},
        {"error": {"code": code, "message": text}, "id": 3},
        reverted,
    ]
    for body in (encoded(batch), gzip.compress(encoded(batch))):
        assert classify("batch", 200, body) is (outcome if outcome.is_fault else CallOutcome.OK)


@given(st.lists(_JSON | st.sampled_from([[], {}, "", 0, None]), max_size=3), st.sampled_from([None, 2]))
def test_no_result_hides_a_later_fault_in_its_batch(results: list[object], indent: int | None) -> None:
    batch = [{"jsonrpc": "2.0", "id": 1, "result": result} for result in results]
    batch.append({"jsonrpc": "2.0", "id": 2, "error": {"code": -32603, "message": "internal error"}})
    assert classify("batch", 200, encoded(batch, indent)) is CallOutcome.INTERNAL


@given(_JSON)
def test_no_result_is_mistaken_for_an_error(result: object) -> None:
    response = {"jsonrpc": "2.0", "id": 1, "result": result}
    assert classify("eth_call", 200, encoded(response)) is CallOutcome.OK
    assert classify("batch", 200, encoded([response, response])) is CallOutcome.OK


def test_null_is_a_fault_only_where_it_cannot_be_right() -> None:
    null = b'{"jsonrpc":"2.0","id":1,"result":null}'
    assert (
        classify("eth_call", 200, null) is classify("eth_getBlockByNumber", 200, null) is CallOutcome.MISSING
    )
    assert classify("eth_getTransactionReceipt", 200, null) is CallOutcome.OK
    assert classify("eth_getLogs", 200, b'{"jsonrpc":"2.0","id":1,"result":[]}') is CallOutcome.OK


def test_without_a_json_rpc_error_the_status_decides() -> None:
    found = [classify("eth_call", status, b"<html>") for status in (401, 402, 403, 413, 429, 500, 503, 504)]
    assert found == [*["refused"] * 3, "client", "client", "internal", "internal", "client"]


_BODY = encoded(
    [{"id": number, "error": {"code": -32000, "message": f"x{number}" * 30}} for number in range(40)]
)


@given(st.sampled_from([_BODY, _BODY[1:], gzip.compress(_BODY), zlib.compress(_BODY)]), st.data())
def test_a_truncated_or_damaged_body_causes_no_panic(body: bytes, data: st.DataObject) -> None:
    panics = ctypes.CDLL(str(library.FILE)).guard_panics
    before = panics()
    cut = data.draw(st.integers(0, len(body)))
    classify("batch", 200, body[:cut] + data.draw(st.binary(max_size=20)))
    assert panics() == before


def test_no_truncation_of_a_compressed_body_causes_a_panic() -> None:
    panics = ctypes.CDLL(str(library.FILE)).guard_panics
    before = panics()
    body = gzip.compress(_BODY)
    assert {classify("batch", 200, body[:cut]).is_fault for cut in range(len(body))} == {False}
    assert panics() == before


@pytest.mark.parametrize("opening", [b"", b"["])
def test_an_uncompressed_deflate_block_after_a_compressed_one_causes_no_panic(opening: bytes) -> None:
    start = opening + b'{"id":1,"error":{"code":-32000,"message":"header not found"}},'
    compressor = zlib.compressobj()
    compressed = compressor.compress(start) + compressor.flush(zlib.Z_SYNC_FLUSH)
    length = 20_000
    # A flush ends with the two length fields of an empty uncompressed block. This fills that block.
    body = compressed[:-4] + struct.pack("<HH", length, length ^ 0xFFFF) + b" " * length
    panics = ctypes.CDLL(str(library.FILE)).guard_panics
    before = panics()
    assert classify("batch" if opening else "eth_call", 200, body) == "missing"
    assert panics() == before


def test_only_a_server_error_of_a_rest_node_is_a_defect() -> None:
    statuses = (200, 202, 304, 400, 401, 403, 404, 415, 429, 500, 501, 502, 503, 504)
    assert [status for status in statuses if library.classify_status(status).is_defect] == [500, 502, 503]
