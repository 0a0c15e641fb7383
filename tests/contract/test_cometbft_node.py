"""What clients and the gateway rely on in a CometBFT node. The simulated node, the real one and its recording must
all pass."""

from __future__ import annotations

import json
import re
from base64 import b64encode
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest

from contract.recordings import Recording
from nodegate.haproxy.contract.url_calls import method_of, to_json_rpc
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import url_arguments
from support import TEST_TIMEOUT, until
from support.gateway import quick_lab
from support.nodes.cometbft import (
    NEW_BLOCKS,
    Comet,
    announced_height,
    call,
    height_of,
    needs_cometbft,
    request,
    response_to,
    result,
)

UNKNOWN_HASH = b"\xab" * 32

ERRORS: list[tuple[dict[str, object], int, str]] = [
    (call("eth_blockNumber"), -32601, ""),
    (call("subscribe", query=NEW_BLOCKS), -32601, ""),
    (call("block", height=1), -32602, "error converting json params.*"),
    (call("block", height="0x1"), -32602, "error converting json params.*"),
    ({**call("tx"), "params": [""]}, -32602, ".*expected 2 parameters.*"),
    (call("block", height="0"), -32603, "height must be greater than 0, but got 0"),
    (call("commit", height="99000000"), -32603, r"height 99000000 must be less than or equal to the current blockchain height \d+"),
    (call("tx", hash=b64encode(UNKNOWN_HASH).decode()), -32603, r"tx \((AB){32}\) not found"),
]  # fmt: skip
"""A call, the code of its error, and a pattern for the error's `data`."""


REAL = pytest.param("real", marks=[pytest.mark.system, needs_cometbft])


@pytest.fixture(params=["simulated", "recorded", REAL])
async def url(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    recording = Recording("cometbft-0.38", request)
    if request.param == "simulated":
        async with quick_lab() as lab:
            yield (await lab.add("cometbft")).url
    elif request.param == "recorded":
        async with recording.replayed() as urls:
            yield urls["node"]
    else:
        async with Comet("real", block_time="200ms") as node, recording.made_from(node=node.url) as urls:
            yield urls["node"]


@pytest.fixture(params=["simulated", REAL])
async def socket_url(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    """Recordings have no WebSockets."""
    if request.param == "simulated":
        async with quick_lab() as lab:
            yield f"{(await lab.add('cometbft')).url}/websocket"
    else:
        async with Comet("real", block_time="200ms") as node:
            yield f"{node.url}/websocket"


async def test_an_error_has_status_200_and_its_cause_in_data(url: str) -> None:
    for body, code, data in ERRORS:
        response = await request("POST", url, json=body)
        error = response.document["error"]
        assert (response.status, error["code"]) == (200, code), body
        assert re.fullmatch(data, error.get("data", "")), error
    transaction = b64encode(b"name=value").decode()
    assert (await result(url, "broadcast_tx_sync", tx=transaction))["code"] == 0
    again = await request("POST", url, json=call("broadcast_tx_sync", tx=transaction))
    assert again.document["error"]["data"] == "tx already exists in cache"


async def test_a_batch_has_at_most_ten_calls_and_a_single_response_is_not_an_array(url: str) -> None:
    calls = [call("health", number) for number in range(11)]
    assert len((await request("POST", url, json=calls[:10])).document) == 10
    assert (await request("POST", url, json=calls)).document["error"]["code"] == -32600
    assert (await request("POST", url, json=calls[:1])).document == {"jsonrpc": "2.0", "id": 0, "result": {}}


async def test_blocks_form_a_chain_and_an_unknown_hash_is_not_an_error(url: str) -> None:
    height = await height_of(url) - 1
    block = await result(url, "block", height=str(height))
    assert re.fullmatch("[0-9A-F]{64}", block["block_id"]["hash"])
    child = await result(url, "header", height=str(height + 1))
    assert child["header"]["last_block_id"]["hash"] == block["block_id"]["hash"]
    commit = await result(url, "commit", height=str(height))
    assert commit["signed_header"]["commit"]["block_id"]["hash"] == block["block_id"]["hash"]
    assert commit["canonical"] is True
    (meta,) = (await result(url, "blockchain", minHeight=str(height), maxHeight=str(height)))["block_metas"]
    assert meta["block_id"]["hash"] == block["block_id"]["hash"]
    unlimited = await result(url, "blockchain", minHeight="0", maxHeight="0")
    assert int(unlimited["block_metas"][0]["header"]["height"]) > height
    assert (await result(url, "block_by_hash", hash=b64encode(UNKNOWN_HASH).decode()))["block"] is None
    assert await result(url, "header_by_hash", hash=UNKNOWN_HASH.hex()) == {"header": None}


async def test_the_index_has_each_transaction_under_its_height(url: str) -> None:
    """The probes sample the index in this way."""
    await result(url, "broadcast_tx_sync", tx=b64encode(b"indexed=1").decode())

    async def indexed() -> list[Any]:
        head = await height_of(url)
        query = f"tx.height>={head - 2} AND tx.height<={head}"
        return list((await result(url, "tx_search", query=query))["txs"])

    found, *_ = await until(indexed, what="a transaction is in the index", every=0.1)
    block = await result(url, "block", height=found["height"])
    assert block["block"]["data"]["txs"] == [found["tx"]]
    page = await result(url, "tx_search", query=f"tx.height={found['height']}", per_page="1")
    assert (page["total_count"], page["txs"]) == ("1", [found])
    assert await result(url, "tx_search", query="tx.height=99000000") == {"txs": [], "total_count": "0"}


async def test_a_url_call_has_the_response_of_its_translation(url: str) -> None:
    policy = load_policy("cometbft").policy
    height = await height_of(url) - 1
    block_hash = (await result(url, "block", height=str(height)))["block_id"]["hash"]
    statuses = {
        "/health": 200,
        f"/block?height={height}": 200,
        f"/%62lock?%68eight=%22{height}%22&unknown=1": 200,
        f"/block_by_hash?hash=0x{block_hash}": 200,
        f"/header_by_hash?hash=0X{block_hash.lower()}": 200,
        "/block?height=0": 500,
        "/tx?hash=%22a+b%2B%22&prove=true": 500,
    }
    for target, status in statuses.items():
        direct = await request("GET", url + target)
        body = to_json_rpc(target, url_arguments(policy.methods[method_of(target)]))
        assert (direct.status, direct.document) == (status, (await request("POST", url, data=body)).document)


async def test_a_method_is_also_reached_by_a_form_with_any_http_method(url: str) -> None:
    """The reason why no client's path may reach a node."""
    posted = await request("POST", f"{url}/header", data={"height": "2"})
    assert posted.document["result"]["header"]["height"] == "2"
    assert "peers" in (await request("DELETE", f"{url}/net_info")).document["result"]
    assert (
        "peers"
        in (await request("POST", f"{url}/net_info", data=json.dumps(call("health")))).document["result"]
    )
    assert (await request("GET", f"{url}/Status")).status == 404


async def test_events_repeat_the_id_of_their_subscription(socket_url: str) -> None:
    async with aiohttp.ClientSession() as session, session.ws_connect(socket_url) as socket:

        async def cause(method: str, **params: object) -> str:
            response = await response_to(socket, call(method, 2, **params))
            return str(response["error"]["data"]) if "error" in response else ""

        assert await cause("unsubscribe_all") == "subscription not found"
        assert (await cause("subscribe", query="no query")).startswith("failed to parse query: ")
        assert (await response_to(socket, call("subscribe", "a", query=NEW_BLOCKS)))["result"] == {}
        events = [await socket.receive_json(timeout=TEST_TIMEOUT) for _ in range(2)]
        assert {(event["id"], event["result"]["query"]) for event in events} == {("a", NEW_BLOCKS)}
        assert announced_height(events[1]) == announced_height(events[0]) + 1
        assert await cause("subscribe", query=NEW_BLOCKS) == "already subscribed"
        causes = [await cause("subscribe", query=f"tx.height={number}") for number in range(5)]
        assert causes == ["", "", "", "", "max_subscriptions_per_client 5 reached"]
        assert await cause("unsubscribe", query=NEW_BLOCKS) == ""
        assert await cause("unsubscribe", query=NEW_BLOCKS) == "subscription not found"
        assert await cause("unsubscribe_all") == ""
