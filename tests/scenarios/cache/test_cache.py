"""The response cache in a real HAProxy: each entry serves only its own request, and only while it is valid."""

from __future__ import annotations

import asyncio
import gzip
import hashlib
import json
import socket
from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Any

import aiohttp
import pytest

from nodegate.haproxy.config.caching.generations import Cacheable, PoolSnapshot
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.lab.lab import Lab, LabOptions
from nodegate.model import PoolView, Seconds
from nodegate.model.lanes import backend_name
from support import until
from support.dataplane.dataplane_support import Client, Request, Response, call, http, server
from support.dataplane.policy_rig import BEHIND, PolicyRig
from support.gateway import Gateway, ids

pytestmark = pytest.mark.scenario

ME = "127.0.0.1"
ID = "0x" + "5" * 64


async def see(
    rig: PolicyRig, height: int, *, level: bool = True, chain: str = "1", trust: Cacheable | None = None
) -> None:
    """Report the pool to HAProxy, as a reconciliation does."""
    await rig.driver.running()
    view = PoolView(pool="main", height=height, chain=chain)
    await rig.driver.set_pools(
        {"main": PoolSnapshot(view=view, level=level, affine=True)}, {"main": trust} if trust else {}
    )


async def said(rig: PolicyRig, command: str) -> str:
    """What HAProxy says to a command."""
    (reply,) = await RuntimeSocket(rig.driver.paths.runtime_socket).send([command])
    return reply


def rpc(method: str, *params: object, id: object = 1) -> bytes:
    """A JSON-RPC call as viem writes it."""
    body = {"jsonrpc": "2.0", "id": id, "method": method, "params": params}
    return json.dumps(body, separators=(",", ":")).encode()


def result(found: Callable[[dict[str, Any]], object]) -> Callable[[Request], bytes]:
    """A node that answers a call with what `found` makes of it."""

    def answer(request: Request) -> bytes:
        asked = json.loads(request.body)
        several = isinstance(asked, list)
        one = asked[0] if several else asked
        said = {"jsonrpc": "2.0", "id": one["id"], "result": found(one)}
        return http(json.dumps([said] if several else said).encode())

    return answer


def source(response: Response) -> str | None:
    """Where a response came from."""
    assert response.status == 200, response.body
    return response.headers.get("x-cache")


def kept(*methods: str) -> str:
    """A policy by which answers to these methods outlast a slow test."""
    return "".join(f"[methods.{method}]\ncache = 60\n" for method in methods)


OPEN = """
[methods.read]
cache = 60
final = true
unknown_args = "allow"
"""


def written(random: Random) -> tuple[bytes, str]:
    """A call in one of many spellings, and its meaning. It has field names and values that could be taken for
    an id, for a mark or for another call."""
    id = random.choice([1, 7, 2**60, "7", "a-b", "!", '"id":7', "x,y", "", None, 1.5])
    value = random.choice(
        [1, 7, "7", "!", "latest", "0x5", ID, {"id": 7}, {"id": 1}, [1, 7], '"id":7', "a b", "ab", "\\", True]
    )
    params = random.choice([[], [value], [value, value], [[value]]])
    members = [("jsonrpc", "2.0"), ("id", id), ("method", "read"), ("params", params)]
    random.shuffle(members)
    comma, colon = random.choice([(",", ":"), (", ", ": "), (" ,", " : "), (",\n", ":")])
    text = json.dumps(dict(members), separators=(comma, colon))
    if random.random() < 0.2:
        text = f"[{text}]"
    return text.encode(), json.dumps([id, params])


async def test_every_client_gets_the_response_to_its_own_call_with_its_own_id(seed: int) -> None:
    random = Random(seed)
    async with PolicyRig(OPEN, kind="evm") as rig:
        node = await rig.serve(answer=result(lambda asked: asked["params"]))
        await see(rig, 5)
        cached = 0
        async with rig.client() as client:
            for _ in range(1500):
                body, asked = written(random)
                response = await client.send("POST", "/", body)
                cached += source(response) == "hit"
                said = response.json
                if body.startswith(b"["):
                    (said,) = said
                assert json.dumps([said["id"], said["result"]]) == asked, body
        assert cached > 100
        assert cached + len(node.requests) == 1500


WRITTEN = [
    '{"jsonrpc":"2.0","id":1,"result":{"a":"0x1"}}\n',  # as geth and HORNET end what they say
    '{\r\n\t"jsonrpc": "2.0",\r\n\t"id": 1,\r\n\t"result": [\r\n1, 2]\r\n}\r\n',
    '{"jsonrpc":"2.0","id":1,"result":"Zürich 東京 🚀"}',
    '{"jsonrpc":"2.0","id":1,"result":"50% %0A %[rand] | \\n \\" # {x} $HOME"}',
    '{"jsonrpc":"2.0","id":1,"result":"\x7f"}',
]
"""Answers in forms that a proxy could damage."""


async def test_a_cached_response_is_equivalent_to_the_original() -> None:
    async with PolicyRig(OPEN, kind="evm") as rig:

        def answer(request: Request) -> bytes:
            return http(WRITTEN[json.loads(request.body)["params"][0]].encode())

        node = await rig.serve(answer=answer)
        await see(rig, 5)
        async with rig.client() as client:
            for _ in range(2):
                for number, text in enumerate(WRITTEN):
                    response = await client.send("POST", "/", rpc("read", number))
                    assert response.json == json.loads(text)
        assert len(node.requests) == len(WRITTEN) + 1  # the last one cannot be kept


BLOCK = rpc("eth_getBlockByHash", ID, False)
GOOD = b'{"jsonrpc":"2.0","id":1,"result":{"hash":"%s","size":"0x1"}}' % ID.encode()


@pytest.mark.parametrize(
    "answer",
    [
        http(b'{"jsonrpc":"2.0","id":1,"error":{"code":-32000,"message":"busy"}}'),
        http(b'{"jsonrpc":"2.0","id":1,"result":null}'),
        http(GOOD.replace(b'"id":1', b'"id":2')),
        http(GOOD.replace(b'"id":1', b'"id":"1"')),
        http(GOOD[:-1]),
        http(GOOD, headers="Content-Encoding: gzip\r\n"),
        http(GOOD.replace(b"0x5", b"0x6")),
        http(GOOD.replace(b"0x1", b"0x" + b"1" * 10_000_000)),
        http(GOOD, status=500),
        b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + GOOD[:-2],
    ],
    ids=["error", "nothing", "other id", "text for a number", "cut off", "packed", "other hash", "10 MB", "status", "lost"],
)  # fmt: skip
async def test_an_incomplete_or_failed_response_is_not_cached(answer: bytes) -> None:
    async with PolicyRig("", kind="evm") as rig:
        replies = [answer, answer, http(GOOD)]
        node = await rig.serve(answer=lambda _: replies.pop(0) if len(replies) > 1 else None)
        await see(rig, 5)
        for count in (1, 2):
            async with rig.client() as client:
                body = f"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: {len(BLOCK)}\r\n\r\n".encode()
                client.writer.write(body + BLOCK)
                head = await client.reader.readuntil(b"\r\n\r\n")
                assert b"x-cache: hit" not in head.lower()
            assert len(node.requests) == count


async def test_equal_calls_reach_a_node_once_also_when_the_first_client_leaves() -> None:
    async with PolicyRig("", kind="evm") as rig:
        node = await rig.serve(answer=result(lambda _: "0x5"))
        await see(rig, 5)
        node.gate.clear()
        async with rig.client() as first:
            body = rpc("eth_chainId", id="first")
            first.writer.write(
                f"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body
            )
            await until(lambda: len(node.requests) == 1, what="the first call is at the node")
            others = [asyncio.create_task(rig.ask(rpc("eth_chainId", id=id), ME)) for id in range(50)]

            async def all_wait() -> bool:
                (table,) = await RuntimeSocket(rig.driver.paths.runtime_socket).send(
                    ["show table st_clients"]
                )
                return "conn_cur=51" in table

            await until(all_wait, what="all others wait for the first one")
        await until(lambda: len(node.requests) == 2, what="another client has taken its turn")
        node.gate.set()
        found = await asyncio.gather(*others)
        assert [response.json for response in found] == [
            {"jsonrpc": "2.0", "id": id, "result": "0x5"} for id in range(50)
        ]
        assert sorted(map(str, map(source, found))) == ["hit"] * 49 + ["miss"]
        assert len(node.requests) == 2


HEADS = "[methods.eth_blockNumber]\ncache = 60\n[methods.eth_getBlockByNumber]\ncache = 60\n"


def block(number: str) -> bytes:
    return rpc("eth_getBlockByNumber", number, False)


async def test_a_new_head_invalidates_head_entries_and_a_new_chain_invalidates_all() -> None:
    async with PolicyRig(HEADS, kind="evm") as rig:
        height = 5
        node = await rig.serve(
            answer=result(
                lambda asked: (
                    {"number": hex(height)} if asked["method"] == "eth_getBlockByNumber" else hex(height)
                )
            )
        )
        number = rpc("eth_blockNumber")
        latest = block("latest")
        chain = rpc("eth_chainId")

        async def asked() -> list[list[str | None]]:
            """Where the responses to two identical calls come from, for each of the three methods."""
            return [[source(await rig.ask(body, ME)) for _ in range(2)] for body in (number, latest, chain)]

        new = ["miss", "hit"]
        old = ["hit", "hit"]
        behind = ["miss", "miss"]
        assert await asked() == [[None, None]] * 3  # nothing is known of the pool yet
        await see(rig, 5)
        assert await asked() == [new, new, new]
        await see(rig, 6)
        # The node is behind what the pool has proven.
        assert await asked() == [behind, behind, old]
        height = 6
        assert await asked() == [new, new, old]
        assert source(await rig.ask(batch(latest, number), ME)) == "hit"
        await see(rig, 4)
        height = 4
        await rig.ask(number, ME)  # shows the rewind, and so is not cached
        assert await asked() == [new, new, new]
        await see(rig, 4, chain="2")
        assert await asked() == [new, new, new]
        # What names another block is not kept, and nobody waits for it.
        for body in (block("0x4"), block("finalized"), batch(block("0x4"), number)):
            assert [source(await rig.ask(body, ME)) for _ in range(2)] == [None, None]
        assert source(await rig.ask(number, ME, cache_control="no-cache")) is None
        assert node.requests[-1].body == number


async def test_a_transactions_sender_gets_a_head_as_new_as_its_receipt_and_then_all_clients_do() -> None:
    async with PolicyRig(BEHIND + kept("eth_blockNumber"), kind="evm") as rig:
        height = 5
        await rig.serve(answer=result(lambda _: hex(height)))
        await see(rig, 5)
        writer = "192.0.2.1"
        reader = "192.0.2.2"
        for number in (rpc("eth_blockNumber"), batch(rpc("eth_blockNumber"))):
            assert source(await rig.ask(number, reader)) in {"miss", "hit"}
            assert (await rig.ask(rpc("eth_sendRawTransaction", "0xf86c"), writer)).status == 200
            height += 1  # the gateway does not know yet
            found = [await rig.ask(number, client) for client in (reader, writer, reader, writer)]
            assert [source(each) for each in found] == ["hit", "miss", "hit", "miss"]
            assert [hex(height) in each.body.decode() for each in found] == [False, True, True, True]


async def test_clients_get_only_their_own_nodes_head() -> None:
    async with PolicyRig(BEHIND + kept("eth_blockNumber"), kind="evm") as rig:
        ahead = await rig.serve("ahead", result(lambda _: "0x7"))
        late = await rig.serve("late", result(lambda _: "0x6"))
        await see(rig, 6, level=False)
        number = rpc("eth_blockNumber")
        seen: dict[str, set[str]] = {}
        for _ in range(3):
            for client in (f"192.0.2.{host}" for host in range(20)):
                response = await rig.ask(number, client)
                seen.setdefault(client, set()).add(response.json["result"])
        assert {len(each) for each in seen.values()} == {1}
        # The newest head that any client has seen applies to all, so the lagging node is queried each time.
        assert len(ahead.requests) <= sum(each == {"0x7"} for each in seen.values()) + 1
        await see(rig, 7)
        asked = len(ahead.requests) + len(late.requests)
        for client in (f"198.51.100.{host}" for host in range(20)):
            assert (await rig.ask(number, client)).json["result"] in {"0x6", "0x7"}
        assert len(ahead.requests) + len(late.requests) == asked + 20, (
            "a client without a node shares no entry"
        )


async def test_the_cached_head_is_never_older_than_one_that_any_client_has_seen() -> None:
    async with PolicyRig(BEHIND + kept("eth_blockNumber"), kind="evm") as rig:
        height = 6
        node = await rig.serve(answer=result(lambda _: hex(height)))
        await see(rig, 6)
        number = rpc("eth_blockNumber")

        async def head(client: str, **headers: str) -> int:
            return int((await rig.ask(number, client, **headers)).json["result"], 16)

        assert [await head(client) for client in ("192.0.2.1", "192.0.2.2") * 2] == [6] * 4
        assert len(node.requests) == 2
        height = 7
        assert await head("192.0.2.1") == 6  # nobody has heard of the new one
        assert await head("192.0.2.3", cache_control="no-cache") == 7
        assert [await head("192.0.2.1"), await head("192.0.2.2")] == [7, 7]
        await see(rig, 6, level=False)  # a reconciliation may have seen an older height
        assert [await head("192.0.2.1"), await head("192.0.2.4")] == [7, 7]


async def test_a_stale_entry_is_served_during_revalidation_and_hits_cost_less() -> None:
    toml = "[methods.getNodeInfo]\ncache = 1\nstale = 60\ncost = 100\n"
    async with PolicyRig(toml) as rig:
        node = await rig.serve(
            answer=lambda _: http(b'{"appName":"IRI","latestSolidSubtangleMilestoneIndex":5}')
        )
        await see(rig, 5)
        info = call("getNodeInfo")
        assert source(await rig.ask(info, ME)) == "miss"

        async def outdated() -> bool:
            return source(await rig.ask(info, ME)) == "miss"

        node.gate.clear()
        first = asyncio.create_task(until(outdated, what="the entry is stale"))
        await until(lambda: len(node.requests) == 2, what="the entry is revalidated")
        other = await rig.ask(info, ME)
        assert (source(other), other.json["appName"]) == ("stale", "IRI")
        await rig.put(toml.replace("cache = 1", "cache = 60"))  # the new answer outlasts a slow test
        node.gate.set()
        await first
        assert source(await rig.ask(info, ME)) == "hit"
        line = await rig.last_line()
        assert (line["verdict"], line["cache"], line["cost"]) == ("served", "hit", 0)
        (count,) = (await rig.driver.firewall.tables()).clients
        assert 200 <= count.cost_1m <= 200 + rig.asked // 10 + 1


def batch(*calls: bytes) -> bytes:
    return b"[" + b",".join(calls) + b"]"


def each_result(request: Request) -> bytes:
    """A node that answers the calls of a batch in reverse, each with its method."""
    asked = json.loads(request.body)
    answers = [{"jsonrpc": "2.0", "id": one["id"], "result": one["method"]} for one in asked]
    return http(json.dumps(answers[::-1]).encode())


async def test_a_batch_is_served_from_the_cache_if_all_its_calls_are_cached() -> None:
    async with PolicyRig(kept("eth_gasPrice", "eth_blobBaseFee"), kind="evm") as rig:
        node = await rig.serve(answer=each_result)
        await see(rig, 0)
        chain, price, tip = (
            rpc(method, id=method) for method in ("eth_chainId", "eth_gasPrice", "eth_blobBaseFee")
        )
        assert source(await rig.ask(batch(chain, price), ME)) == "miss"
        found = await rig.ask(batch(rpc("eth_gasPrice", id=1), rpc("eth_chainId", id="x")), ME)
        assert source(found) == "hit"
        assert found.json == [
            {"jsonrpc": "2.0", "id": 1, "result": "eth_gasPrice"},
            {"jsonrpc": "2.0", "id": "x", "result": "eth_chainId"},
        ]
        alone = await rig.ask(rpc("eth_chainId", id=5), ME)
        assert (source(alone), alone.json["result"]) == ("hit", "eth_chainId")
        assert source(await rig.ask(batch(chain, tip), ME)) == "miss"
        # The client has just got a tip that may be from a newer block than the cached price.
        assert [source(await rig.ask(batch(tip, chain, price), ME)) for _ in range(2)] == ["miss", "hit"]
        assert (
            source(await rig.ask(batch(chain, rpc("eth_getTransactionCount", "0x" + "a" * 40)), ME)) is None
        )
        assert source(await rig.ask(batch(chain, price), ME, cache_control="no-cache")) is None
        assert len(node.requests) == 5


REST = "[methods.treasury]\ncache = 60\n"


async def test_a_rest_response_is_shared_by_requests_for_the_same_resource_and_representation() -> None:
    async with PolicyRig(REST, kind="hornet") as rig:
        more = ["Content-Type: application/json; charset=UTF-8\r\n"]
        node = await rig.serve(answer=lambda request: http(b'[{"amount":"1"}]', headers="".join(more)))
        await see(rig, 5)

        async def asked(**headers: str) -> str | None:
            response = await rig.ask(b"", ME, path="/api/core/v2/treasury", method="GET", **headers)
            assert response.json == [{"amount": "1"}]
            return source(response)

        assert [await asked(), await asked()] == ["miss", "hit"]
        assert [await asked(accept="text/html"), await asked(accept="text/html")] == ["miss", "hit"]
        assert [await asked(authorization="Bearer x"), await asked(cookie="a=b")] == [None, None]
        more.append("Set-Cookie: a=b\r\n")
        assert [await asked(accept="a/b"), await asked(accept="a/b")] == ["miss", "miss"]
        assert len(node.requests) == 6
        assert {each.method for each in await rig.driver.cache.stored()} == {"treasury"}
        assert await rig.driver.cache.purge("treasury") > 0
        assert await rig.driver.cache.stored() == ()


async def test_operators_see_what_is_stored_and_delete_it() -> None:
    async with PolicyRig("", kind="evm") as rig:
        node = await rig.serve(answer=result(lambda _: {"hash": ID, "text": "a\n|0x1 b:c 1|2|d"}))
        await see(rig, 5)
        chain = rpc("eth_chainId")
        block = rpc("eth_getBlockByHash", ID, False)

        async def asked() -> list[str | None]:
            return [source(await rig.ask(body, ME)) for body in (chain, block)]

        await rig.ask(rpc("eth_syncing"), ME)  # a client without a node would get a second entry
        assert await asked() == ["miss", "miss"]
        assert {each.method for each in await rig.driver.cache.stored()} == {
            "eth_chainId",
            "eth_getBlockByHash",
        }
        assert await rig.driver.cache.purge("eth_getBlockByHash", "0x4") == 0
        assert await rig.driver.cache.purge(text=ID[:20]) == 1
        assert await asked() == ["hit", "miss"]
        assert await rig.driver.cache.purge("eth_chainId") == 1
        assert await asked() == ["miss", "hit"]
        assert await rig.driver.cache.purge() == 2
        assert await asked() == ["miss", "miss"]
        counts = {
            each.method: (each.requests, each.cached) for each in (await rig.driver.firewall.tables()).methods
        }
        assert counts == {"eth_chainId": (4, 1), "eth_getBlockByHash": (4, 1), "eth_syncing": (1, 0)}
        assert len(node.requests) == 7


async def until_in_flight(rig: PolicyRig, client: str, count: int) -> None:
    async def arrived() -> bool:
        rows = (await said(rig, "show table st_clients")).splitlines()
        return any(f"|{client} " in row and f" conn_cur={count} " in row for row in rows)

    await until(arrived, what=f"{client} has {count} requests in flight")


async def post(
    rig: PolicyRig, body: bytes, client: str = "192.0.2.1", encoding: str = "identity"
) -> Response:
    """Like `rig.ask`, for responses that may be chunked. The body stays compressed."""
    headers = {"Content-Type": "application/json", "X-Forwarded-For": client, "Accept-Encoding": encoding}
    rig.asked += 1
    async with (
        aiohttp.ClientSession(auto_decompress=False) as session,
        session.post(f"http://127.0.0.1:{rig.port}/", data=body, headers=headers) as response,
    ):
        lowered = {name.lower(): value for name, value in response.headers.items()}
        return Response(status=response.status, headers=lowered, body=await response.read())


def decoded(response: Response) -> Any:
    is_compressed = response.headers.get("content-encoding") == "gzip"
    return json.loads(gzip.decompress(response.body) if is_compressed else response.body)


def large_block(size: int) -> dict[str, object]:
    random = Random(size)
    return {
        "hash": ID,
        "number": "0x5",
        "transactions": [random.randbytes(32).hex() for _ in range(size // 68)],
    }


def like_geth(value: object) -> Callable[[Request], bytes]:
    """A node that gives every call this result, in chunks, and compressed if the request accepts gzip."""

    def answer(request: Request) -> bytes:
        asked = json.loads(request.body)
        items = [
            {"jsonrpc": "2.0", "id": each["id"], "result": value}
            for each in (asked if isinstance(asked, list) else [asked])
        ]
        body = json.dumps(items if isinstance(asked, list) else items[0]).encode()
        headers = b""
        if "gzip" in request.headers.get("accept-encoding", ""):
            body = gzip.compress(body, 1)
            headers = b"Content-Encoding: gzip\r\n"
        chunks = (body[start : start + 50_000] for start in range(0, len(body), 50_000))
        head = (
            b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked\r\n%s\r\n"
            % headers
        )
        return head + b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in (*chunks, b""))

    return answer


@pytest.mark.parametrize(
    ("size", "whole_transactions", "encoding", "node_calls"),
    [
        (18_000, False, "gzip", 1),
        (100_000, False, "identity", 2),  # the first response shows that such calls are large
        (2_000_000, True, "br, gzip", 1),
    ],
)
async def test_identical_calls_for_a_mainnet_block_are_coalesced_cached_and_compressed(
    size: int, whole_transactions: bool, encoding: str, node_calls: int
) -> None:
    value = large_block(size)
    async with PolicyRig(BEHIND + HEADS, kind="evm") as rig:
        node = await rig.serve(answer=like_geth(value))
        await see(rig, 5)
        node.gate.clear()
        calls = [rpc("eth_getBlockByNumber", "latest", whole_transactions, id=id) for id in range(20)]
        tasks = [asyncio.create_task(post(rig, body, encoding=encoding)) for body in calls]
        await until_in_flight(rig, "192.0.2.1", 20 + whole_transactions)  # a second trip counts too
        node.gate.set()
        for id, response in enumerate(await asyncio.gather(*tasks)):
            assert decoded(response) == {"jsonrpc": "2.0", "id": id, "result": value}
            assert ("content-encoding" in response.headers) == (encoding != "identity")
            assert not any(name.endswith("-answered") for name in response.headers)
        plain = await post(rig, calls[0])
        compressed = await post(rig, calls[0], encoding="gzip")
        assert (source(plain), source(compressed), decoded(compressed)) == ("hit", "hit", plain.json)
        assert len(compressed.body) < 0.7 * len(plain.body)
        assert len(node.requests) == node_calls
        assert not any(name.startswith("x-nodegate") for name in node.requests[-1].headers)
        # Each request is logged and counted once, whichever route it took.
        await rig.last_line()
        assert Counter((line["node"] == "one", line["verdict"]) for line in rig.lines()) == {
            (True, "served"): node_calls,
            (False, "served"): 22 - node_calls,
        }
        (method,) = (await rig.driver.firewall.tables()).methods
        assert (method.requests, method.cached) == (22, 22 - node_calls)
        stats = (await rig.driver.cache.stats())["main"]
        assert (stats.hits, stats.misses, stats.coalesced) == (2, node_calls, 20 - node_calls)
        assert stats.bytes == sum(entry.size for entry in await rig.driver.cache.stored()) > size


async def test_a_split_batch_and_a_large_block_are_compressed_even_if_the_node_does_not_compress() -> None:
    async with PolicyRig(kind="evm") as rig:
        compressing = like_geth(large_block(300))
        await rig.serve(answer=lambda request: compressing(Request("POST", "/", {}, request.body)))
        await see(rig, 5)
        receipts = batch(*(rpc("eth_getTransactionReceipt", ID, id=id) for id in range(1000)))
        for body in (receipts, rpc("eth_getBlockByHash", ID, True)):
            compressed = await post(rig, body, encoding="gzip")
            plain = await post(rig, body)
            assert compressed.headers["content-encoding"] == "gzip"
            assert decoded(compressed) == plain.json


async def test_a_client_that_does_not_read_its_large_response_blocks_no_other_client() -> None:
    value = large_block(7_500_000)
    body = rpc("eth_getBlockByHash", ID, True)
    async with PolicyRig(kind="evm") as rig:
        node = await rig.serve(answer=like_geth(value))
        await see(rig, 5)
        with socket.socket() as stalled:
            stalled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            stalled.connect(("127.0.0.1", rig.port))
            stalled.sendall(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))
            await until(lambda: node.requests, what="the first call is at the node")
            assert (await asyncio.wait_for(post(rig, body), 20)).json["result"] == value


async def test_a_wallet_does_not_wait_for_an_identical_call_at_the_end_of_the_queue() -> None:
    greedy = "192.0.2.1"
    wallet = "192.0.2.2"
    async with PolicyRig(kind="evm") as rig:
        node = await rig.node("one", result(lambda _: "0x5"))
        await rig.add(server(node, backend=backend_name("main", "read"), maxconn=1))
        await see(rig, 5)
        node.gate.clear()
        tasks = [asyncio.create_task(rig.ask(rpc("eth_syncing"), greedy)) for _ in range(20)]
        await until_in_flight(rig, greedy, 20)
        tasks.append(asyncio.create_task(rig.ask(rpc("eth_chainId", id="greedy"), greedy)))
        await until_in_flight(rig, greedy, 21)
        tasks.append(asyncio.create_task(rig.ask(rpc("eth_chainId", id="wallet"), wallet)))

        async def both_are_queued() -> bool:
            return (await rig.driver.cache.stats())["main"].misses == 2

        await until(both_are_queued, what="the wallet has taken the lead")
        node.gate.set()
        assert {each.status for each in await asyncio.gather(*tasks)} == {200}
        order = [json.loads(request.body)["id"] for request in node.requests]
        assert order.index("wallet") < 5 < order.index("greedy")


PRICE = rpc("eth_call", {"to": "0x" + "a" * 40, "data": "0x50d25bcd"}, "latest")


async def test_a_repeated_state_read_is_cached_for_its_head_and_a_client_sees_its_own_transaction() -> None:
    async with PolicyRig(BEHIND + kept("eth_call"), kind="evm") as rig:
        price = "0x1"
        await rig.serve(answer=result(lambda _: price))
        await see(rig, 5)
        assert [source(await rig.ask(PRICE)) for _ in range(3)] == [None, "miss", "hit"]
        for tag in (b"pending", b"safe", b"0x5"):
            other_block = PRICE.replace(b"latest", tag)
            assert [source(await rig.ask(other_block, "192.0.2.8")) for _ in range(3)] == [None] * 3
        await rig.ask(rpc("eth_sendRawTransaction", "0xf86c"), "192.0.2.9")
        price = "0x2"
        assert (await rig.ask(PRICE)).json["result"] == "0x1"
        assert (await rig.ask(PRICE, "192.0.2.9")).json["result"] == "0x2"
        price = "0x3"
        await see(rig, 6)
        assert (await rig.ask(PRICE)).json["result"] == "0x3"


async def test_a_key_gets_no_cached_response_of_a_method_that_it_may_not_call() -> None:
    secret = "k" * 32
    key = f'[keys.reader]\nhash = "{hashlib.sha256(secret.encode()).hexdigest()}"\nmethods = ["eth_getBlockByHash"]\n'
    async with PolicyRig(BEHIND + key + kept("eth_call"), kind="evm") as rig:
        node = await rig.serve(answer=result(lambda _: large_block(50_000)))
        await see(rig, 5)
        whole = rpc("eth_getBlockByHash", ID, True)
        assert [source(await rig.ask(whole, x_api_key=secret)) for _ in range(2)] == ["miss", "hit"]
        assert "x-api-key" not in node.requests[0].headers
        assert [source(await rig.ask(PRICE)) for _ in range(4)][-1] == "hit"
        assert (await rig.ask(PRICE, x_api_key=secret)).headers["x-nodegate-rule"] == "key-method"


async def test_a_wrong_chain_id_is_never_cached_and_a_nodes_entries_go_with_it() -> None:
    async with PolicyRig(kind="evm") as rig:
        value: object = "0xaa36a7"
        await rig.serve("one", result(lambda _: value))
        trusted = Cacheable(chain=1, nodes=frozenset({"one"}))
        await see(rig, 5, trust=trusted)
        assert [source(await rig.ask(rpc("eth_chainId"))) for _ in range(2)] == ["miss", "miss"]
        value = large_block(50_000)

        async def sources() -> list[str | None]:
            calls = (rpc("web3_clientVersion"), rpc("eth_getBlockByHash", ID, True))
            return [[source(await rig.ask(body)) for _ in range(3)][-1] for body in calls]

        assert await sources() == ["hit", "hit"]
        await see(rig, 5, trust=Cacheable(chain=1, nodes=frozenset()))
        assert await rig.driver.cache.stored() == ()
        assert await sources() == ["miss", "miss"]
        await see(rig, 5, trust=trusted)
        assert await sources() == ["hit", "hit"]


MANY = """
kind = "evm"
[client]
max_connections = 1000
max_concurrent = 1000
"""


async def test_hundreds_of_clients_get_no_wrong_or_stale_response_while_the_head_moves() -> None:
    async with Lab(LabOptions(interval=Seconds(2.0), spread=Seconds(0.0))) as lab:
        await lab.start(2, "evm")
        async with Gateway(lab.nodes, policy=MANY) as gateway:
            await gateway.until_serving(*ids(lab.nodes))
            proven = [0]
            heights = set[int]()
            chains = set[str]()
            sources = Counter[tuple[str, str]]()

            async def watch() -> None:
                while True:
                    (pool,) = (await gateway.status())["pools"]
                    proven[0] = pool["height"] or 0
                    await asyncio.sleep(0.05)

            async def ask(number: int) -> None:
                async with Client(int(gateway.listen.rpartition(":")[2])) as client:
                    for turn in range(20):
                        id: object = number if turn % 2 else f"{number}-{turn}"
                        method = ("eth_blockNumber", "eth_chainId", "eth_gasPrice")[turn % 3]
                        least = proven[0]
                        response = await client.send("POST", "/", rpc(method, id=id))
                        said = response.json
                        assert said["id"] == id
                        sources[method, str(source(response))] += 1
                        if method == "eth_blockNumber":
                            assert int(said["result"], 16) >= least
                            heights.add(int(said["result"], 16))
                        elif method == "eth_chainId":
                            chains.add(said["result"])
                        await asyncio.sleep(0.2)

            watching = asyncio.create_task(watch())
            await asyncio.gather(*map(ask, range(400)))
            watching.cancel()
            print(sources, sorted(heights))
            assert (len(heights) > 1, len(chains)) == (True, 1)
            assert sum(sources.values()) == 8000
            # Of 2,800 calls for what never changes. Prices are kept for a second, in which a slow machine answers few calls.
            assert sources["eth_chainId", "hit"] > 2000
            assert sources["eth_gasPrice", "hit"] > 0
