"""A CometBFT search finds what another client has seen, although its own node lags and would silently omit it."""

from __future__ import annotations

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Collection, Sequence
from typing import Any

import pytest

from nodegate.lab.cometbft.node import transaction_hash, transaction_of
from nodegate.lab.outcomes import Reply
from support.gateway import ids
from support.nodes.cometbft import call
from support.nodes.rebased_pool import extend, intercept, still_lab
from support.sharing import ON_FILE_LOOP, per_case, per_file
from support.site import Client, Site, site

pytestmark = [pytest.mark.scenario, ON_FILE_LOOP]

RARELY_PROBED = "[probe]\ninterval = 600\ntimeout = 60\n[health]\nmax_age = 3600\n[pools.main]\n"
"""Only the clients' own calls can show the gateway a new block."""


@per_file
async def shared() -> AsyncIterator[Site]:
    async with site(still_lab(), toml=RARELY_PROBED + 'kind = "cometbft"\n') as started:
        yield started


@per_case
async def case(shared: Site) -> AsyncIterator[Site]:
    async with shared.case() as started:
        yield started


async def lag(case: Site, *, pruned: Collection[int] = ()) -> tuple[int, Client, Client]:
    """Add three nodes. The first has the newest block, and the others are one behind, unless they are pruned.

    Return that block's height, a client of the first node, and one of the second."""
    ahead, *behind = nodes = await case.lab.start(3, "cometbft")
    for index in pruned:
        await case.lab.fault(nodes[index].id, "pruned", milestones=300)
    archives = [node for index, node in enumerate(nodes) if index not in pruned]
    await case.register(nodes)
    await case.gateway.until_serving(*ids(nodes))
    if pruned:
        await case.gateway.until_history(*ids(archives), lane="receipts")
    leader, follower = await case.clients_of(nodes[:2], call("health"))
    for node in set(behind) & set(archives):
        await case.lab.fault(node.id, "frozen")
    await asyncio.sleep(0.01)  # the next block must be later
    extend(ahead)
    return ahead.simulated.height(case.lab.now()), leader, follower


def search(first: int, last: int) -> dict[str, object]:
    query = f"tx.height={last}" if first == last else f"tx.height>={first} AND tx.height<={last}"
    return call("tx_search", query=query)


def reply_to_search(sent: Any, heights: Sequence[int]) -> Any:
    """A node's response with matches at these heights, or None if `sent` is no search."""
    result = {"txs": [{"height": str(height)} for height in heights], "total_count": str(len(heights))}
    is_search = isinstance(sent, dict) and sent["method"] == "tx_search"
    return {"jsonrpc": "2.0", "id": sent["id"], "result": result} if is_search else None


def heights_in(response: Any) -> list[int]:
    (single,) = [each for each in response if each["id"] == 1] if isinstance(response, list) else [response]
    return [int(each["height"]) for each in single["result"]["txs"]]


@pytest.mark.parametrize("form", ["single", "batch"])
@pytest.mark.parametrize(
    ("seen_by", "blocks"), [("tx", 1), ("tx_search", 1), ("tx", 3), ("status", 1), ("status", 3)]
)
async def test_a_search_finds_the_transaction_that_another_client_has_seen(
    case: Site, seen_by: str, blocks: int, form: str
) -> None:
    head, leader, follower = await lag(case)
    digest = b64encode(bytes.fromhex(transaction_hash(transaction_of(head)))).decode()
    params = {"tx": {"hash": digest}, "tx_search": {"query": f"tx.height = {head}"}, "status": {}}
    assert str(head) in str(await leader.send(call(seen_by, **params[seen_by])))

    first = head - blocks + 1
    body = search(first, head)
    response = await follower.send(body if form == "single" else [call("health", 2), body])
    assert heights_in(response) == list(range(first, head + 1))


async def test_a_search_that_ends_beyond_every_node_fails_unless_it_has_no_end(case: Site) -> None:
    head, leader, _ = await lag(case)
    response = await leader.send(search(head, head + 5))
    assert f"block {head + 5} is not available yet" in response["error"]["message"]
    assert heights_in(await leader.send(search(head, 10**12))) == [head]


async def test_an_empty_search_is_not_repeated_if_its_node_has_all_its_blocks(case: Site) -> None:
    head, leader, follower = await lag(case)
    await leader.send(call("status"))
    for node in case.nodes:
        intercept(node, lambda sent: reply_to_search(sent, []))
        node.requests.clear()  # a probe has searched too
    body = search(head - 5, head - 1)
    assert heights_in(await follower.send(body)) == []
    assert [node.requests["tx_search"] for node in case.nodes] == [0, 1, 0]


async def test_a_match_beyond_the_last_block_does_not_hold_up_the_clients_next_call(case: Site) -> None:
    head, _, follower = await lag(case)
    false_heights: list[int] = []
    intercept(case.nodes[1], lambda sent: reply_to_search(sent, false_heights))
    for height in (head, head + 1_000_000):
        false_heights[:] = [height]
        await follower.send(search(head - 5, head - 1))
        assert "result" in await follower.send(call("status"))
        assert follower.node == case.nodes[1].id


@pytest.mark.parametrize("has_written", [False, True])
async def test_a_search_of_all_blocks_does_not_go_back_at_a_lagging_archive_node(
    case: Site, has_written: bool
) -> None:
    head, leader, _ = await lag(case, pruned=[0, 2])
    await leader.send(call("status"))
    if has_written:
        broadcast = call("broadcast_tx_sync", tx=b64encode(b"a=b").decode())
        assert "result" in await leader.send(broadcast)
    response = await leader.send(search(1, 10**12))
    assert f"block {head}, which you have seen" in response["error"]["message"]


async def test_a_search_of_all_blocks_does_not_go_back_after_a_failover(case: Site) -> None:
    head, leader, _ = await lag(case, pruned=[2])
    await leader.send(call("status"))
    dispatch = case.nodes[0].simulated.dispatch
    failures = [("tx_search", Reply(status=503, document=b"busy"))]
    case.nodes[0].simulated.dispatch = lambda request, now: (
        failures.pop() if failures and b"tx_search" in request.body else dispatch(request, now)
    )
    response = await leader.send(search(1, 10**12))
    assert (response["result"]["total_count"], failures) == (str(head), [])
