"""Backfills that the guard serves without the relay. Clients, limits and logs must not show a difference."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import sqlite3
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from hashlib import sha256
from typing import Any

import aiohttp
import pytest

from nodegate.common.model import Provider
from nodegate.haproxy.contract.headers import BACKFILL, ID
from nodegate.relay.cache import rechecks
from nodegate.relay.cache.sqlite import FILE_NAME
from nodegate.relay.requests.dispatch import Dispatcher
from support import until
from support.dataplane.cache_rig import (
    TOKEN,
    CacheRig,
    ChainNode,
    billed,
    block,
    hash_of,
    rpc,
    without_deadlines,
)
from support.dataplane.dataplane_support import Request, Response, http
from support.dataplane.haproxies import VERSIONS, haproxy
from support.dataplane.policy_rig import BEHIND, rule

pytestmark = pytest.mark.scenario

BUDGET = "per_10s = 100000000\nper_1m = 100000000\n"
POLICY = f'{BEHIND}[budget]\n{BUDGET}[keys.acme]\nhash = "{sha256(b"acme").hexdigest()}"\n{BUDGET}'

BURST = 25
"""More than the requests in a second that make a backfill."""

BALANCE = rpc("eth_getBalance", TOKEN, "0x7")

_numbers = itertools.count()
_relayed: set[str] = set()
"""The ids of the requests that the relay has got."""


@pytest.fixture(autouse=True)
def _observed_relay(monkeypatch: pytest.MonkeyPatch) -> None:
    if not has_non_blocking_reads():
        pytest.skip("the file system of the temporary directory has no non-blocking reads")
    without_deadlines(monkeypatch)
    handle = Dispatcher.handle

    async def observed(dispatcher: Dispatcher, request: Any) -> None:
        _relayed.add(request.headers[ID])
        await handle(dispatcher, request)

    monkeypatch.setattr(Dispatcher, "handle", observed)


def has_non_blocking_reads() -> bool:
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(b"x")
        try:
            return os.preadv(file.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT) == 1
        except OSError:
            return is_on_tmpfs()


def is_on_tmpfs() -> bool:
    return subprocess.check_output(["stat", "-f", "-c", "%T", tempfile.gettempdir()]) == b"tmpfs\n"


def drop_page_cache(rig: CacheRig) -> None:
    """In another process, because closing a file here would release the relay's SQLite locks."""
    for name in (FILE_NAME, f"{FILE_NAME}-wal"):
        path = rig.state / "cache" / name
        options = ["count=0", "oflag=nocache", "conv=notrunc,nocreat,fdatasync", "status=none"]
        subprocess.run(["dd", f"of={path}", *options], check=True)


@asynccontextmanager
async def pool(policy: str = "", **gateway: str) -> AsyncIterator[tuple[CacheRig, list[ChainNode]]]:
    """Two nodes, and a cache that has `BALANCE`."""
    async with CacheRig(POLICY + policy, gateway=gateway) as rig:
        nodes = [await rig.chain_node(name, transactions=300) for name in ("one", "two")]
        await rig.until_stored(BALANCE)
        yield rig, nodes


def new_call() -> dict[str, Any]:
    return rpc("eth_call", {"to": TOKEN, "data": f"0x{next(_numbers):08x}"}, "0x9")


def expected(request: Any) -> Any:
    return ChainNode(300).respond(request)


def is_relayed(response: Response) -> bool:
    return response.headers["x-request-id"] in _relayed


async def burst(rig: CacheRig) -> list[Response]:
    return await asyncio.gather(*(rig.post(BALANCE, "192.0.2.99") for _ in range(BURST)))


async def start_backfill(rig: CacheRig) -> None:
    async def is_leased() -> bool:
        return not any(map(is_relayed, await burst(rig)))

    await until(is_leased, what="the guard serves hits")


async def without_relay(rig: CacheRig, request: Callable[[], Any], **headers: str) -> tuple[Any, Response]:
    """Send requests during a backfill, until one does not reach the relay. Returns that one, and its response."""

    async def attempt() -> tuple[Any, Response] | None:
        await start_backfill(rig)
        body = request()
        response = await rig.post(body, **headers)
        return None if is_relayed(response) else (body, response)

    return await until(attempt, what="a request bypasses the relay")


async def guard_hit(rig: CacheRig, request: Any, **headers: str) -> Response:
    await rig.until_stored(request)
    _, response = await without_relay(rig, lambda: request, **headers)
    assert (response.status, response.headers["x-cache"]) == (200, "hit")
    return response


async def logged(rig: CacheRig, response: Response) -> dict[str, Any]:
    """The request's only line in the access log, without what differs between equal requests."""
    await rig.last_line()
    (line,) = (line for line in rig.lines() if line["id"] == response.headers["x-request-id"])
    varying = {"id", "time", "node", "server", "bytes_in", "bytes_out", "termination"}
    return {name: value for name, value in line.items() if name not in varying and "ms" not in name}


async def until_reported(rig: CacheRig) -> None:
    """For a test without batches and refusals."""

    async def has_counted_all() -> bool:
        figures = await rig.cache.figures()
        return figures is not None and sum(figures.counts.get("main", ())) == rig.asked

    await until(has_counted_all, what="each request is counted as a hit or a miss")


def query(rig: CacheRig, statement: str) -> list[Any]:
    with closing(sqlite3.connect(rig.state / "cache" / FILE_NAME, 30)) as db, db:
        return db.execute(statement).fetchall()


# ---- Hits


@pytest.mark.parametrize("version", ["default", *VERSIONS])
@pytest.mark.timeout(900)
async def test_the_guard_returns_what_the_nodes_do(version: str) -> None:
    requests = [
        block(101, id='"%[src]\x7f\u00e9'),
        block(110),
        rpc("eth_getTransactionReceipt", hash_of(103, 1), id=-1),
        rpc("eth_getBalance", TOKEN, {"blockHash": hash_of(104)}, id="%[src]|@"),
        rpc("eth_getLogs", {"fromBlock": "0xa", "toBlock": "0xa"}),
        [{**new_call(), "id": number} for number in range(50)],
        [block(102, id="a"), BALANCE],
    ]
    gateway = {} if version == "default" else {"haproxy": str(haproxy(version))}
    async with pool(**gateway) as (rig, _):
        for request in requests:
            response = await guard_hit(rig, request, Accept_Encoding="identity")
            assert response.json == expected(request)
        compressed = await guard_hit(rig, requests[0], Accept_Encoding="gzip")
        assert (compressed.headers["content-encoding"], compressed.json) == ("gzip", expected(requests[0]))
        call, response = await without_relay(rig, new_call)
        assert (response.headers["x-cache"], response.json) == ("miss", expected(call))
        data = call["params"][0]["data"]
        await until(lambda: data in str(query(rig, "SELECT request FROM entries")), what="the miss is stored")


async def test_a_result_with_line_breaks_and_other_scripts_stays_as_it_is() -> None:
    def pretty(request: Request) -> bytes:
        response = {**expected(json.loads(request.body)), "result": {"text": "\u00e9\u6f22"}}
        return http(json.dumps(response, indent=1, ensure_ascii=False).encode())

    async with CacheRig(POLICY, trust_single_node=True) as rig:
        await rig.serve("one", pretty)
        await rig.agree()
        assert (await guard_hit(rig, BALANCE)).json["result"] == {"text": "\u00e9\u6f22"}


@pytest.mark.parametrize("headers", [{}, {"X_Api_Key": "acme"}], ids=["anonymous", "key"])
async def test_requests_are_logged_counted_and_billed_like_the_relays(headers: dict[str, str]) -> None:
    headers = {**headers, "Origin": "https://app.example", "Accept_Encoding": "identity"}
    call = new_call()
    async with pool() as (rig, _):
        relayed = [await rig.post(each, **headers) for each in (call, call, block(1), block(1))]
        assert all(map(is_relayed, relayed))
        _, miss = await without_relay(rig, new_call, **headers)
        pairs = [
            (miss, relayed[0]),
            (await guard_hit(rig, call, **headers), relayed[1]),
            (await guard_hit(rig, block(1), **headers), relayed[3]),
        ]
        for response, reference in pairs:
            assert response.headers.keys() - {"vary"} == reference.headers.keys()
            assert await logged(rig, response) == await logged(rig, reference)
        await until_reported(rig)
        lines = rig.lines()
        assert len(lines) == rig.asked
        assert billed(rig) == sum((line["key"], line["method"]) == ("acme", "eth_call") for line in lines)
        methods = (await rig.driver.firewall.tables()).methods
        assert sum(method.requests for method in methods) == rig.asked
        assert sum(method.cached for method in methods) == sum("cache" in line for line in lines)
        assert not any("x-api-key" in request.headers for node in rig.nodes for request in node.requests)


async def test_hits_count_against_a_budget() -> None:
    small = f'[keys.small]\nhash = "{sha256(b"small").hexdigest()}"\nper_10s = 100\nper_1m = 100\n'
    call = new_call()  # 20 units, or 2 as a hit
    async with pool(small) as (rig, _):
        await guard_hit(rig, call)
        rules = [rule(await rig.post(call, X_Api_Key="small")) for _ in range(60)]
        assert not any(rules[:40])
        assert rules[-1] in {"budget-10s", "budget-1m"}


@pytest.mark.parametrize(
    "event",
    [
        lambda rig: rig.agree(wrong=["one"]),
        lambda rig: rig.agree(identity="b" * 16),
        lambda rig: rig.agree(finalized=5),
        lambda rig: rig.cache.purge("eth_getBalance", None),
        lambda rig: asyncio.to_thread((rig.state / "cache" / FILE_NAME).unlink),
    ],
    ids=["ejection", "another chain", "rewind", "purge", "deleted file"],
)
async def test_an_invalidation_applies_to_the_next_request(event: Callable[[CacheRig], Any]) -> None:
    async with pool() as (rig, nodes):
        await start_backfill(rig)
        for node in nodes:
            node.faults["eth_getBalance"] = lambda _: "0x1"
        await event(rig)
        assert {response.json["result"] for response in await burst(rig)} == {"0x1"}


@pytest.mark.parametrize(
    "change",
    [
        "UPDATE entries SET identity = identity || 'f'",
        "UPDATE entries SET node = 'alone'",
        "UPDATE blobs SET value = (SELECT value FROM blobs WHERE id = 1)",
        "UPDATE blobs SET value = (SELECT value FROM blobs WHERE id = 2)",
        "UPDATE blobs SET value = substr(value, 1, length(value) - 1)",
    ],
    ids=["another fork", "no evidence", "another short value", "another long value", "truncated"],
)
async def test_a_lease_covers_no_entry_that_the_relay_would_refuse(change: str) -> None:
    requests = [new_call(), block(2)]
    async with pool() as (rig, _):
        for request in (block(1), *requests):
            await rig.until_stored(request)
        for request in requests:
            await guard_hit(rig, request)
        query(rig, change + " WHERE id > 2")
        for request in requests:
            await start_backfill(rig)
            response = await rig.post(request)
            assert (response.headers["x-cache"], response.json) == ("miss", expected(request))


async def test_requests_that_the_guard_cannot_serve_go_to_the_relay() -> None:
    async with pool() as (rig, _):
        await start_backfill(rig)
        for headers in ({"Cache_Control": "no-cache"}, {"Authorization": "Basic YTpi"}):
            assert "x-cache" not in (await rig.post(BALANCE, **headers)).headers
        for other in (block(3, id=2), rpc("eth_getBalance", TOKEN, "latest", id=2)):
            response = await rig.post([BALANCE, other])
            assert (response.headers["x-cache"], response.json) == ("partial", expected([BALANCE, other]))
        over_2_mib = [block(number, id=number) for number in range(21, 36)]
        await rig.until_stored(over_2_mib)
        await start_backfill(rig)
        response = await rig.post(over_2_mib)
        assert (is_relayed(response), response.json) == (True, expected(over_2_mib))


async def test_a_hit_that_needs_the_disk_goes_to_the_relay() -> None:
    if is_on_tmpfs():
        pytest.skip("the temporary directory is not on a disk")
    blocks = [block(number, id=number) for number in range(21, 26)]
    async with pool() as (rig, _):
        await guard_hit(rig, blocks)

        async def relayed_hit() -> Response | None:
            await start_backfill(rig)
            query(rig, "UPDATE entries SET used_at = used_at + 1")  # empties SQLite's own cache
            drop_page_cache(rig)
            response = await rig.post(blocks)
            return response if is_relayed(response) else None

        response = await until(relayed_hit, what="the guard passes the request on")
        assert (response.headers["x-cache"], response.json) == ("hit", expected(blocks))
        assert (await guard_hit(rig, blocks)).json == expected(blocks)


async def test_the_guards_hits_delay_eviction_and_are_rechecked(monkeypatch: pytest.MonkeyPatch) -> None:
    async with pool() as (rig, nodes):
        await start_backfill(rig)
        await until_reported(rig)
        query(rig, "UPDATE entries SET used_at = 0")
        await start_backfill(rig)
        await until(lambda: query(rig, "SELECT 1 FROM entries WHERE used_at > 0"), what="the use is recorded")
        for node in nodes:
            node.faults["eth_getBalance"] = lambda _: "0x1"
        monkeypatch.setattr(rechecks, "HITS_PER_RECHECK", 1)
        await burst(rig)

        async def is_reported() -> bool:
            await rig.cache.maintain()
            return any(event.kind.value == "cache-mismatch" for event in rig.events)

        await until(is_reported, what="the mismatch is reported")


async def test_a_backfill_survives_a_reload_and_a_restart_of_the_relay() -> None:
    async with pool() as (rig, _):
        await start_backfill(rig)
        await rig.stop_relay()

        async def reaches_nodes() -> bool:
            responses = await burst(rig)
            assert all(response.json == expected(BALANCE) for response in responses)
            return not any("x-cache" in response.headers for response in responses)

        await until(reaches_nodes, what="the lease has ended")
        await rig.start_relay()
        await rig.reload(rig.shape)
        await rig.agree()
        assert (await guard_hit(rig, BALANCE)).json == expected(BALANCE)


async def test_calls_over_a_websocket_take_part_in_a_backfill() -> None:
    async with pool() as (rig, _), aiohttp.ClientSession() as session:
        await guard_hit(rig, block(1))
        async with session.ws_connect(f"ws://127.0.0.1:{rig.port}", headers={"X-Api-Key": "acme"}) as socket:
            call = new_call()
            for request in (call, block(1), call):
                await start_backfill(rig)
                await socket.send_json(request)
                assert await socket.receive_json() == expected(request)
        await until(lambda: billed(rig) >= 2)
        assert billed(rig) == 2


async def test_without_native_converters_the_relay_serves_a_backfill() -> None:
    async with pool(guard_binding="lua") as (rig, _):
        responses = [response for _ in range(4) for response in await burst(rig)]
        assert all(is_relayed(response) and response.json == expected(BALANCE) for response in responses)


# ---- Misses


async def test_a_miss_is_stored_only_if_a_second_node_confirms_it() -> None:
    async with pool() as (rig, nodes):
        confirmed, _ = await without_relay(rig, new_call)
        await until_reported(rig)
        assert (await guard_hit(rig, confirmed)).json == expected(confirmed)
        for node in nodes:
            assert sum(call["params"] == confirmed["params"] for call in node.calls) == 1
        nodes[0].faults["eth_call"] = lambda _: "0x1"
        disputed, _ = await without_relay(rig, new_call)
        await until_reported(rig)
        assert (await rig.post(disputed)).headers["x-cache"] == "miss"


async def test_identical_misses_after_the_first_are_coalesced() -> None:
    call = {**new_call(), "id": "client"}
    async with pool() as (rig, nodes):
        await without_relay(rig, new_call)
        await asyncio.gather(*(rig.post(call) for _ in range(BURST)))
        assert sum(node.calls.count(call) for node in nodes) <= 2


async def test_a_large_result_reaches_its_client_and_sends_further_misses_to_the_relay() -> None:
    result = "0x" + "12" * 50_000
    async with pool() as (rig, nodes):
        for node in nodes:
            node.faults["eth_call"] = lambda _: result
        _, response = await without_relay(rig, new_call)
        assert response.json["result"] == result
        await start_backfill(rig)
        call = new_call()
        assert is_relayed(await rig.post(call))
        assert (await rig.post(call)).headers["x-cache"] == "hit"


async def test_misses_stay_with_the_relay_in_a_pool_with_a_provider() -> None:
    async with pool() as (rig, _):
        rig.declared["three"] = {"provider": Provider()}
        await rig.chain_node("three")
        await start_backfill(rig)
        assert is_relayed(await rig.post(new_call()))


async def test_a_miss_counts_once_against_its_methods_rate_limit() -> None:
    async with pool('[methods.eth_call]\nrate = "6/1m"\n') as (rig, _):
        await start_backfill(rig)
        rules = [rule(await rig.post(new_call())) for _ in range(9)]
        assert (rules[:6], rules[-1]) == ([""] * 6, "rate")


async def test_a_miss_fails_over_and_is_not_billed_if_all_nodes_fail() -> None:
    async with pool() as (rig, _):
        await rig.nodes[0].stop()
        for client in range(8):
            call, response = await without_relay(rig, new_call, by=f"192.0.2.{client}")
            assert response.json == expected(call)
        await rig.nodes[1].stop()
        _, response = await without_relay(rig, new_call, X_Api_Key="acme")
        assert (response.status, response.json["id"], billed(rig)) == (503, 1, 0)


async def test_a_client_cannot_send_a_report() -> None:
    async with pool() as (rig, _):
        response = await rig.post(rpc("eth_uninstallFilter", "0x1"), **{BACKFILL: "main"})
        assert response.json["result"] is False
