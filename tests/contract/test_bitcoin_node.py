"""What clients and the gateway rely on in a Bitcoin node. The simulated node, Litecoin Core and its recording must
all pass."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
from yarl import URL

from contract.recordings import Recording
from support.gateway import calm_lab
from support.nodes.bitcoin import Litecoind, call, needs_litecoind, post, result

UNKNOWN_HASH = "ab" * 32
NO_SUCH_TRANSACTION = "No such mempool or blockchain transaction. Use gettransaction for wallet transactions."

ERRORS: list[tuple[object, int, int, str]] = [
    (b"{", 500, -32700, "Parse error"),
    (7, 500, -32700, "Top-level object parse error"),
    ({"id": 1}, 400, -32600, "Missing method"),
    ({"id": 1, "method": 7}, 400, -32600, "Method must be a string"),
    ({**call("getblockcount"), "params": 7}, 400, -32600, "Params must be an array or object"),
    (call("eth_blockNumber"), 404, -32601, "Method not found"),
    (call("getblockcount", 1), 500, -1, "getblockcount"),
    (call("getblockhash"), 500, -1, "getblockhash height"),
    (call("getblockhash", "1"), 500, -1, "JSON value is not an integer as expected"),
    (call("getblockhash", -1), 500, -8, "Block height out of range"),
    (call("getblockhash", 99_000_000), 500, -8, "Block height out of range"),
    ({**call("getblockhash"), "params": {"number": 1}}, 500, -8, "Unknown named parameter number"),
    (call("getblock", 1), 500, -1, "JSON value is not a string as expected"),
    (call("getblock", "ab"), 500, -8, "blockhash must be of length 64 (not 2, for 'ab')"),
    (call("getblock", "x" * 64), 500, -8, f"blockhash must be hexadecimal string (not '{'x' * 64}')"),
    (call("getblock", UNKNOWN_HASH), 500, -5, "Block not found"),
    (call("getblockheader", UNKNOWN_HASH), 500, -5, "Block not found"),
    (call("getrawtransaction", UNKNOWN_HASH), 500, -5, NO_SUCH_TRANSACTION),
    (call("sendrawtransaction", "00"), 500, -22, "TX decode failed. Make sure the tx has at least one input."),
]  # fmt: skip
"""A request, and the status, error code and first line of the message in its response."""


@pytest.fixture(
    params=["simulated", "recorded", pytest.param("litecoind", marks=[pytest.mark.extended, needs_litecoind])]
)
async def url(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    recording = Recording("litecoin-0.21", request)
    if request.param == "simulated":
        async with calm_lab() as lab:
            yield (await lab.add("bitcoin")).url
    elif request.param == "recorded":
        async with recording.replayed() as urls:
            yield urls["node"]
    else:
        async with Litecoind("real", "-txindex") as node:
            await node.mine(3)
            await node.call("syncwithvalidationinterfacequeue")
            async with recording.made_from(node=node.url) as urls:
                yield urls["node"]


async def test_a_failed_call_has_an_error_status_unless_it_is_in_a_batch(url: str) -> None:
    for body, status, code, message in ERRORS:
        response = await post(url, body)
        error = response.document["error"]
        assert (response.status, error["code"], error["message"].splitlines()[0]) == (status, code, message)
        assert list(response.document) == ["result", "error", "id"]
        if isinstance(body, dict):
            batch = await post(url, [body])
            assert (batch.status, batch.document) == (200, [response.document])


async def test_every_request_needs_the_password(url: str) -> None:
    for wrong in (URL(url).with_user(None), URL(url).with_password("wrong")):
        response = await post(str(wrong), call("getblockcount"))
        assert (response.status, response.document) == (401, None)
        assert response.headers["www-authenticate"] == 'Basic realm="jsonrpc"'
    assert (await post(url, b"", method="GET")).status == 405
    assert (await post(f"{url}/health", call("getblockcount"))).status == 404


async def test_responses_are_in_json_rpc_1_whatever_the_request(url: str) -> None:
    genesis = await result(url, "getblockhash", 0)
    versions: list[dict[str, Any]] = [{}, {"jsonrpc": "1.0"}, {"version": "1.1"}, {"jsonrpc": "2.0"}]
    for version in versions:
        response = await post(url, {**version, "method": "getblockhash", "params": {"height": 0}, "id": "a"})
        assert response.document == {"result": genesis, "error": None, "id": "a"}
        assert response.headers["content-type"] == "application/json"
    without_id = await post(url, {"method": "getblockhash", "params": [0]})
    assert without_id.document == {"result": genesis, "error": None, "id": None}


async def test_blocks_form_a_chain_and_their_verbose_forms_depend_on_the_head(url: str) -> None:
    info = await result(url, "getblockchaininfo")
    assert info["headers"] == info["blocks"]
    assert info["initialblockdownload"] is False
    assert "pruneheight" not in info
    head = await result(url, "getblockheader", info["bestblockhash"])
    assert head["height"] == info["blocks"]
    parent = await result(url, "getblock", head["previousblockhash"])
    assert parent["hash"] == await result(url, "getblockhash", info["blocks"] - 1)
    assert parent["nextblockhash"] == head["hash"]
    assert parent["confirmations"] >= 2
    raw_header = await result(url, "getblockheader", parent["hash"], False)
    assert len(bytes.fromhex(raw_header)) == 80
    raw_block = await result(url, "getblock", parent["hash"], 0)
    assert raw_block.startswith(raw_header)
    transaction = await result(url, "getrawtransaction", parent["tx"][0], 1)
    assert transaction["blockhash"] == parent["hash"]
    assert transaction["hex"] in raw_block
