"""Calls that need several nodes: the client gets the complete response or an error, however nodes fail."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
from aiohttp import web

from nodegate.base.documents import parse
from nodegate.chains.iri.relay import handle_get_trytes
from nodegate.haproxy.contract import referrals
from nodegate.haproxy.contract.decision import Route
from nodegate.haproxy.contract.headers import (
    ANSWERED,
    CACHED_CALLS,
    CLIENT,
    CLIENT_NETWORK,
    HEIGHTS,
    ID,
    NODE,
    ROUTE,
    SERVER,
    SOURCE,
)
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.haproxy.contract.referrals import RECORD_PATH, RecordText
from nodegate.kinds.policies import load_policy
from nodegate.model.trust import Trust
from nodegate.policy.compiler.program import guard_entries
from nodegate.relay.http.client import Client
from nodegate.relay.http.server import HttpServer
from nodegate.relay.members import Members
from nodegate.relay.memory.budget import TOTAL_BYTES, MemoryBudget
from nodegate.relay.requests.dispatch import Dispatcher
from support import remove_folder, until

HEAD = 9000
Respond = Callable[[dict[str, Any]], Any]
Ask = Callable[[dict[str, Any]], Awaitable[Any]]


@asynccontextmanager
async def service(
    respond: Respond,
    toml: str = "",
    kind: str = "evm",
    divided: str = "",
    memory: int = TOTAL_BYTES,
    branch: Callable[[], str] = lambda: "a",
    trust: Trust | None = None,
    servers: str = "123",
) -> AsyncIterator[Ask]:
    """The relay in front of nodes that `respond` to a call with a result, or raise ValueError with the message of an error, or
    ConnectionError to break off. To a command of IRI they respond with the whole response. `divided` has a 1 for each call that HAProxy has cached.
    A block's hash repeats the digit that `branch` returns."""
    paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
    policy = load_policy(kind, parse(f'kind = "{kind}"\n{toml}', file="own.toml")).policy
    paths.map_file(GUARD).parent.mkdir(exist_ok=True)
    paths.map_file(GUARD).write_text(
        "".join(f"{key} {text}\n" for key, text in guard_entries(policy).items())
    )

    members = Members(trust=trust or Trust(), servers={name: name for name in servers})
    paths.members.write_bytes(msgspec.json.encode({"main": members}))

    async def node(request: web.BaseRequest) -> web.StreamResponse:
        if request.path == RECORD_PATH:
            return web.Response(body=referrals.encode(RecordText(listing="a b c d e f")))
        call = await request.json()
        if isinstance(call, list):
            results = [{"jsonrpc": "2.0", "id": each["id"], "result": respond(each)} for each in call]
            return web.json_response(results)
        answer = {"jsonrpc": "2.0", "id": call.get("id")}
        if call.get("method") == "eth_getBlockByNumber":
            height = hex(HEAD) if call["params"][0] == "latest" else call["params"][0]
            return web.json_response({**answer, "result": {"number": height, "hash": "0x" + branch() * 64}})
        number = request.headers.get(SERVER, "1")
        try:
            if "command" in call:
                assert request.headers["X-IOTA-API-Version"] == "1"
                response = respond(call)
                return web.json_response(response, headers={SOURCE: response.get("node", "")})
            result = respond({**call, "node": number})
            answer["result"] = await result if asyncio.iscoroutine(result) else result
        except ValueError as error:
            answer["error"] = {"code": -32000, "message": str(error)}
        except ConnectionError:
            assert request.transport is not None
            request.transport.abort()
        return web.json_response(answer, headers={NODE: number, ANSWERED: f"{number} {number}"})

    gateway = Client(paths.calls_socket)
    budget = MemoryBudget(memory)
    bodies = Dispatcher(paths, gateway, budget)
    bodies.handlers[Route.IRI_TRANSACTIONS] = partial(handle_get_trytes, bodies.lanes, bodies.guards.members)
    loop = asyncio.get_running_loop()
    headers = {
        CLIENT: "192.0.2.1",
        CLIENT_NETWORK: "192.0.2.1",
        ID: "1",
        ROUTE: f"main/0/{kind}",
        "X-IOTA-API-Version": "1",
        HEIGHTS: f"{HEAD}|0|0|0|0",
        CACHED_CALLS: divided,
    }
    try:
        async with (
            await loop.create_unix_server(web.Server(node), str(paths.calls_socket)),
            await loop.create_unix_server(web.Server(node), str(paths.reads_socket)),
            await loop.create_unix_server(HttpServer(bodies.handle), str(paths.subscriptions_socket)),
            aiohttp.ClientSession(
                connector=aiohttp.UnixConnector(str(paths.subscriptions_socket)), headers=headers
            ) as session,
        ):

            async def ask(call: dict[str, Any]) -> Any:
                async with session.post("http://service/", json=call) as response:
                    return await response.json(content_type=None)

            yield ask
            await until(lambda: not budget.used, what="all memory is released")
    finally:
        await bodies.close()
        gateway.close()
        await remove_folder(paths.directory)


def logs(first: int, end: object = "latest") -> dict[str, Any]:
    criteria = {"fromBlock": hex(first), "toBlock": hex(end) if isinstance(end, int) else end}
    return {"jsonrpc": "2.0", "id": "mine", "method": "eth_getLogs", "params": [criteria]}


def blocks(call: dict[str, Any]) -> range:
    """Those that a call asks for."""
    criteria = call["params"][0]
    end = HEAD if criteria["toBlock"] == "latest" else int(criteria["toBlock"], 16)
    return range(int(criteria["fromBlock"], 16), end + 1)


@pytest.mark.parametrize("words", ["exceed maximum block range: 1000", "backend response too large"])
async def test_a_range_that_nodes_refuse_is_split_and_reassembled(words: str) -> None:
    asked = []

    def respond(call: dict[str, Any]) -> list[int]:
        asked.append(len(blocks(call)))
        if asked[-1] > 1000:
            raise ValueError(words)
        return list(blocks(call))

    async with service(respond) as ask:
        for _ in range(2):
            assert await ask(logs(0)) == {"jsonrpc": "2.0", "id": "mine", "result": list(range(HEAD + 1))}
    names_limit = "1000" in words
    assert sum(each > 1000 for each in asked) == (1 if names_limit else 30), (
        "a limit that a node has named is remembered"
    )


@pytest.mark.parametrize(
    "words",
    [
        "query exceeds max results 20000, retry with the range 0-39",  # depends on the filter
        "exceed maximum block range: 40",  # of one node, which may be gone
    ],
)
async def test_the_error_for_one_clients_range_does_not_refuse_anothers(words: str) -> None:
    asked = []

    def respond(call: dict[str, Any]) -> list[int]:
        asked.append(len(blocks(call)))
        if blocks(call).start == 0 and asked[-1] > 40:
            raise ValueError(words)
        return []

    async with service(respond) as ask:
        assert (await ask(logs(0, 999)))["result"] == []
        asked.clear()
        assert (await ask(logs(1)))["result"] == []
        assert asked == [HEAD]
        await ask(logs(1, 1000))
        assert max(asked[1:]) == (1000 if "results" in words else 40)


async def test_when_a_part_cannot_be_had_the_client_gets_an_error_and_nothing_else() -> None:
    def respond(call: dict[str, Any]) -> list[int]:
        if len(blocks(call)) > 1000:
            raise ValueError("exceed maximum block range: 1000")
        if blocks(call).start > 4000:
            raise ConnectionError
        return list(blocks(call))

    async with service(respond) as ask:
        answer = await ask(logs(0))
    assert (answer["id"], answer["error"]["code"]) == ("mine", -32603)
    assert "result" not in answer


async def test_the_parts_of_a_range_come_from_one_branch_or_the_client_gets_an_error() -> None:
    branches = ["a", "b"]

    def respond(call: dict[str, Any]) -> list[str]:
        if len(blocks(call)) > 200:
            raise ValueError("exceed maximum block range: 200")
        if blocks(call).stop > HEAD and len(branches) > 1:
            branches.pop(0)
        return [branches[0] for _ in blocks(call)]

    async with service(respond, branch=lambda: branches[0]) as ask:
        assert (await ask(logs(HEAD - 999)))["result"] == ["b"] * 1000
        branches += ["c", "d"]
        assert "reorganised" in (await ask(logs(HEAD - 999, HEAD)))["error"]["message"]


async def test_a_part_is_retried_when_its_node_dies() -> None:
    died = []

    def respond(call: dict[str, Any]) -> list[int]:
        if len(blocks(call)) > 1000:
            raise ValueError("exceed maximum block range: 1000")
        if blocks(call).start == 4000 and not died:
            died.append(1)
            raise ConnectionError
        return list(blocks(call))

    async with service(respond) as ask:
        assert (await ask(logs(0)))["result"] == list(range(HEAD + 1))
    assert died


async def test_a_range_far_beyond_the_nodes_limit_gets_the_nodes_error() -> None:
    def respond(call: dict[str, Any]) -> list[int]:
        if len(blocks(call)) > 10:
            raise ValueError("up to a 10 block range")
        return []

    async with service(respond) as ask:
        assert "10 block range" in (await ask(logs(0)))["error"]["message"]
        assert (await ask(logs(0, 1500)))["result"] == []


async def test_responses_that_do_not_fit_into_memory_are_refused() -> None:
    def respond(call: dict[str, Any]) -> list[int]:
        if len(blocks(call)) > 1000:
            raise ValueError("exceed maximum block range: 1000")
        return list(blocks(call))

    async with service(respond, memory=130_000) as ask:
        assert "request fewer blocks" in (await ask(logs(0)))["error"]["message"]
        assert len((await ask(logs(8000)))["result"]) == 1001, "the memory was released"


async def test_other_errors_and_complete_responses_pass_through_unchanged() -> None:
    def respond(call: dict[str, Any]) -> list[int]:
        if blocks(call).start == 1:
            raise ValueError("invalid block range params")
        return list(blocks(call)) * 10

    async with service(respond) as ask:
        assert (await ask(logs(1)))["error"]["message"] == "invalid block range params"
        assert len((await ask(logs(0)))["result"]) == 10 * (HEAD + 1)


@pytest.mark.parametrize("fault", [ValueError("already known"), ConnectionError()])
async def test_a_transaction_goes_to_several_nodes_and_the_first_success_wins(fault: Exception) -> None:
    reached = set()

    def respond(call: dict[str, Any]) -> str:
        reached.add(call["node"])
        if call["node"] != "2":
            raise fault
        return "0xabc"

    send = {"jsonrpc": "2.0", "id": 7, "method": "eth_sendRawTransaction", "params": ["0xf86c"]}
    async with service(respond, "[methods.eth_sendRawTransaction]\nnodes = 3\n") as ask:
        assert await ask(send) == {"jsonrpc": "2.0", "id": 7, "result": "0xabc"}
    assert len(reached) >= 3


async def test_a_third_partys_success_does_not_replace_the_rejection_of_a_transaction() -> None:
    def respond(call: dict[str, Any]) -> str:
        if call["node"] != "2":
            raise ValueError("insufficient funds")
        return "0xabc"

    send = {"jsonrpc": "2.0", "id": 7, "method": "eth_sendRawTransaction", "params": ["0xf86c"]}
    trust = Trust(trusted=frozenset("13"), owners={"2": "eve"}, voters=frozenset("2"))
    async with service(respond, "[methods.eth_sendRawTransaction]\nnodes = 3\n", trust=trust) as ask:
        assert (await ask(send))["error"]["message"] == "insufficient funds"


async def test_copies_of_a_transaction_go_to_trusted_nodes_first() -> None:
    reached = set()

    def respond(call: dict[str, Any]) -> str:
        reached.add(call["node"])
        raise ValueError("insufficient funds")

    send = {"jsonrpc": "2.0", "id": 7, "method": "eth_sendRawTransaction", "params": ["0xf86c"]}
    trust = Trust(trusted=frozenset("189"), owners=dict.fromkeys("234567", "eve"))
    policy = "[methods.eth_sendRawTransaction]\nnodes = 3\n"
    async with service(respond, policy, trust=trust, servers="123456789") as ask:
        await ask(send)
    assert reached == set("189")


async def test_transactions_that_one_node_lacks_are_requested_from_others() -> None:
    hashes = [letter * 81 for letter in "ABCDEFGH"]
    have = iter([None, "ACD", "B", "", "EF", "G", ""])  # one node after the other; the first one fails
    asked = []

    def respond(call: dict[str, Any]) -> dict[str, Any]:
        asked.append("".join(name[0] for name in call["hashes"]))
        if (own := next(have)) is None:
            raise ConnectionError
        return {"trytes": [(name[0] if name[0] in own else "9") * 2673 for name in call["hashes"]]}

    async with service(respond, kind="iri") as ask:
        answer = await ask({"command": "getTrytes", "hashes": hashes})
    assert answer == {"trytes": [letter * 2673 for letter in "ABCDEFG9"]}
    assert asked == ["ABCDEFGH", "ABCDEFGH", "BEFGH", "EFGH", "EFGH", "GH", "H"]


async def test_a_third_partys_transaction_fills_a_gap_only_if_another_owner_has_the_same() -> None:
    owners = {"liar-1": "liar", "liar-2": "liar", "ann": "ann", "bob": "bob"}
    responses = iter([("own", "9"), ("liar-1", "X"), ("liar-2", "X"), ("ann", "A"), ("bob", "A")])

    def respond(call: dict[str, Any]) -> dict[str, Any]:
        node, letter = next(responses)
        return {"trytes": [letter * 2673] * len(call["hashes"]), "node": node}

    async with service(respond, kind="iri", trust=Trust(owners=owners, voters=frozenset(owners))) as ask:
        response = await ask({"command": "getTrytes", "hashes": [letter * 81 for letter in "ABCDEFG"]})
    assert response["trytes"] == ["A" * 2673] * 7


async def test_a_list_of_which_a_node_has_all_is_passed_on_as_it_is() -> None:
    whole = {"trytes": [letter * 2673 for letter in "ABCDEFG"], "duration": 3}
    async with service(lambda call: whole, kind="iri") as ask:
        assert await ask({"command": "getTrytes", "hashes": [letter * 81 for letter in "ABCDEFG"]}) == whole


async def test_a_list_that_does_not_fit_into_memory_is_passed_on_as_one_node_has_it() -> None:
    partly = {"trytes": [letter * 2673 for letter in "A9CDEFG"]}
    async with service(lambda call: partly, kind="iri", memory=160_000) as ask:
        for _ in range(2):
            assert await ask({"command": "getTrytes", "hashes": [each * 81 for each in "ABCDEFG"]}) == partly


def batch(*methods: str) -> list[dict[str, Any]]:
    params = {"eth_sendRawTransaction": ["0xf86c"], "eth_getBalance": ["0x" + "ab" * 20, "latest"]}
    return [
        {"jsonrpc": "2.0", "id": place, "method": each, "params": params.get(each, [])}
        for place, each in enumerate(methods)
    ]


ALONE = "[methods.eth_gasPrice]\nbatch = false\n"


async def test_batch_calls_that_are_sent_alone_keep_their_position_in_the_response() -> None:
    alone = []

    def respond(call: dict[str, Any]) -> str:
        if "node" in call:
            alone.append(call["method"])
        return call["method"]

    methods = ("eth_blockNumber", "eth_blockNumber", "eth_gasPrice", "eth_blockNumber", "eth_chainId")
    async with service(respond, ALONE) as ask:
        answers = await ask(batch(*methods))
    assert [(each["id"], each["result"]) for each in answers] == list(enumerate(methods))
    assert set(alone) == {"eth_gasPrice"}


async def test_reads_of_a_batch_run_concurrently_and_writes_wait_for_all_earlier_calls() -> None:
    in_flight: list[str] = []
    together: list[tuple[str, ...]] = []

    async def respond(call: dict[str, Any]) -> str:
        in_flight.append(call["method"])
        await asyncio.sleep(0.05)
        together.append(tuple(in_flight))
        in_flight.remove(call["method"])
        return "0x"

    reads = ["eth_gasPrice"] * 5
    async with service(respond, f"{ALONE}\n[methods.eth_sendRawTransaction]\nnodes = 1\n") as ask:
        answers = await ask(batch(*reads, "eth_sendRawTransaction", *reads))
    assert [each["result"] for each in answers] == ["0x"] * 11
    assert max(map(len, together)) == 3
    assert [each for each in together if "eth_sendRawTransaction" in each] == [("eth_sendRawTransaction",)]


async def test_calls_whose_node_fails_get_an_error_and_the_others_their_results() -> None:
    def respond(call: dict[str, Any]) -> str:
        if call["method"] == "eth_gasPrice":
            raise web.HTTPBadGateway
        return "0x"

    async with service(respond, ALONE) as ask:
        first, failed, last = await ask(batch("eth_chainId", "eth_gasPrice", "eth_chainId"))
    assert (first["result"], last["result"]) == ("0x", "0x")
    assert (failed["id"], failed["error"]["message"]) == (1, "no response to this call")


async def test_a_long_part_of_a_batch_goes_to_another_node_when_one_fails() -> None:
    fails = [web.HTTPBadGateway]

    def respond(call: dict[str, Any]) -> str:
        if call["method"] == "eth_getBalance" and fails:
            raise fails.pop()
        return "0x"

    async with service(respond, ALONE) as ask:
        answers = await ask(batch("eth_gasPrice", *["eth_getBalance"] * 90))
    assert [each.get("result") for each in answers] == ["0x"] * 91
    assert not fails


async def test_cached_calls_are_sent_separately_so_that_nodes_need_not_see_them() -> None:
    alone = []

    def respond(call: dict[str, Any]) -> str:
        if "node" in call:
            alone.append(call["id"])
        return "0x"

    async with service(respond, divided="0100") as ask:
        answers = await ask(batch(*["eth_blockNumber"] * 4))
    assert [each["id"] for each in answers] == [0, 1, 2, 3]
    assert alone == [1]
