"""Each call with an id gets exactly one response, on every path through the relay and however nodes fail."""

from __future__ import annotations

import asyncio
import itertools
import json
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
import uvloop
from aiohttp import web
from hypothesis import given, settings
from hypothesis import strategies as st

from nodegate.base.documents import parse
from nodegate.haproxy.contract.headers import (
    CLIENT,
    CLIENT_NETWORK,
    HEIGHTS,
    ID,
    NODE,
    POLICY_VERSION,
    POOL,
    ROUTE,
    WORKER,
)
from nodegate.haproxy.contract.paths import GUARD, Paths
from nodegate.kinds.policies import load_policy
from nodegate.policy.compiler.program import guard_entries
from nodegate.relay.server import Server
from support import TEST_TIMEOUT, remove_folder, until

POLICY = """kind = "evm"
[methods.eth_gasPrice]
batch = false
[methods.eth_sendRawTransaction]
nodes = 2
"""
HEADERS = {
    CLIENT: "192.0.2.1",
    CLIENT_NETWORK: "192.0.2.1",
    ID: "1",
    ROUTE: "main/0/evm",
    POOL: "main",
    WORKER: "1",
    POLICY_VERSION: "a",
}
ERROR = {"jsonrpc": "2.0", "id": None, "error": {"code": -32000, "message": "not now"}}

HARMLESS = ("none", "reversed", "duplicate", "id last")
FAULTS = st.lists(
    st.sampled_from(
        [
            *HARMLESS,
            "missing",
            "foreign",
            "200 empty",
            "500 empty",
            "502 html",
            "429 empty",
            "one error",
            "shed",
            "truncated",
            "reset",
            "reset in body",
        ]
    ),
    min_size=1,
    max_size=3,
)
PADDING = st.sampled_from([0, 0, 70_000])
"""Bytes of each result: less than the relay reads at once, and more."""
IDS = st.integers(0, 3) | st.text('a"}\\é', max_size=3) | st.none()

Call = dict[str, Any]


class Site:
    """The relay in front of nodes that have `faults`, one for each request in turn."""

    def __init__(self) -> None:
        self.paths = Paths(directory=Path(tempfile.mkdtemp(prefix="ng-")))
        self.server = Server(self.paths)
        self.client = aiohttp.ClientSession(
            connector=aiohttp.UnixConnector(str(self.paths.subscriptions_socket), force_close=True),
            headers=HEADERS,
        )
        self.faults = itertools.cycle(["none"])
        self.padding = 0

    def result(self, call: Call) -> Call:
        response = {"jsonrpc": "2.0", "id": call["id"]}
        if call["method"] != "eth_getLogs":
            return {**response, "result": [call["method"], call["id"], "x" * self.padding]}
        first, last = (int(call["params"][0][end], 16) for end in ("fromBlock", "toBlock"))
        if last - first >= 500:
            return {**response, "error": {"code": -32000, "message": "more than 9 results, try range 0-499"}}
        return {**response, "result": [{"data": "x" * self.padding, "topics": [first]}]}

    async def node(self, request: web.BaseRequest) -> web.StreamResponse:
        fault = next(self.faults)
        document = await request.json()
        is_batch = isinstance(document, list)
        good = [self.result(call) for call in (document if is_batch else [document]) if "id" in call]
        responses = {
            "reversed": sorted(good, key=lambda each: json.dumps(each["id"]), reverse=True),
            "duplicate": good + good[:1],
            "id last": [dict(reversed(each.items())) for each in good],
            "missing": good[1:],
            "foreign": [{**each, "id": "foreign"} for each in good[:1]] + good[1:],
        }.get(fault, good)
        text = json.dumps(responses if is_batch else responses[0]) if responses else ""
        status, text = {
            "200 empty": (200, ""),
            "500 empty": (500, ""),
            "429 empty": (429, ""),
            "502 html": (502, '<html><style>p{color:red}</style>"Bad gateway</html>'),
            "one error": (200, json.dumps(ERROR)),
            "shed": (503, json.dumps(ERROR)),
            "truncated": (200, text[: -2 - is_batch]),
        }.get(fault, (200, text))
        if fault.startswith("reset") and request.transport is not None:
            if fault == "reset in body":
                request.transport.write(
                    f"HTTP/1.1 200 OK\r\ncontent-length: {len(text) + 1}\r\n\r\n{text[:-3]}".encode()
                )
            request.transport.close()
        return web.Response(status=status, text=text, headers={NODE: request.headers[CLIENT]})

    async def by_http(self, document: object) -> Any:
        async with self.client.post(
            "http://relay/", json=document, headers={HEIGHTS: "9000|0|0|0|0|0|0|-1|-1|0"}
        ) as response:
            return json.loads(await response.read())

    async def by_websocket(self, document: object) -> Any:
        async with self.client.ws_connect("http://relay/") as socket:
            await socket.send_json(document)
            found = await socket.receive_json()
            await socket.send_json({"jsonrpc": "2.0", "id": "next", "method": "eth_chainId"})
            assert (await socket.receive_json())["id"] == "next"
            return found


@asynccontextmanager
async def running() -> AsyncIterator[Site]:
    site = Site()
    entries = guard_entries(load_policy("evm", parse(POLICY, file="own.toml")).policy)
    site.paths.map_file(GUARD).parent.mkdir(exist_ok=True)
    site.paths.map_file(GUARD).write_text("".join(f"{key} {text}\n" for key, text in entries.items()))
    handlers = {
        site.paths.calls_socket: site.node,
        site.paths.reads_socket: site.node,
    }
    async with AsyncExitStack() as stack:
        stack.push_async_callback(remove_folder, site.paths.directory)
        for path, handler in handlers.items():
            runner = web.ServerRunner(web.Server(handler))
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.UnixSite(runner, str(path)).start()
        loop = asyncio.get_running_loop()
        listener = await loop.create_unix_server(site.server.http, str(site.paths.subscriptions_socket))
        stack.callback(listener.close)
        stack.push_async_callback(site.server.close)
        await stack.enter_async_context(site.client)
        yield site


class Relay:
    """One site for all examples, on the event loop that the relay has in production."""

    def __init__(self, runner: asyncio.Runner, site: Site) -> None:
        self._runner = runner
        self.site = site

    def ask(self, document: object, faults: list[str], padding: int, *, websocket: bool = False) -> Any:
        async def ask() -> Any:
            self.site.faults = itertools.cycle(faults)
            self.site.padding = padding
            async with asyncio.timeout(TEST_TIMEOUT):
                found = await (self.site.by_websocket if websocket else self.site.by_http)(document)
            await until(lambda: not self.site.server._budget.used, what="all memory is released")
            return found

        return self._runner.run(ask())


@pytest.fixture(scope="module")
def relay() -> Iterator[Relay]:
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        stack = AsyncExitStack()
        yield Relay(runner, runner.run(stack.enter_async_context(running())))
        runner.run(stack.aclose())


def calls(*methods: str, params: list[Any] | None = None) -> st.SearchStrategy[Call]:
    fields = {"jsonrpc": st.just("2.0"), "method": st.sampled_from(methods), "params": st.just(params or [])}
    return st.fixed_dictionaries({**fields, "id": IDS})


READS = calls("eth_chainId", "eth_gasPrice")
NOTIFICATIONS = st.just({"jsonrpc": "2.0", "method": "eth_chainId"})
LARGE = calls("eth_call", params=[{"to": "0x" + "ab" * 20, "data": "0x" + "ab" * 10_000}, "latest"])
BATCHES = st.tuples(
    st.lists(READS | NOTIFICATIONS | LARGE, min_size=1, max_size=5), calls("eth_gasPrice")
).flatmap(
    lambda drawn: st.permutations([*drawn[0], drawn[1]])  # with a call that goes alone
)


def check(sent: list[Call], responses: list[Call], faults: list[str]) -> None:
    expected = [call for call in sent if "id" in call]
    assert [each["id"] for each in responses] == [call["id"] for call in expected]
    for call, response in zip(expected, responses, strict=True):
        if "result" in response:
            assert response["result"][1] == call["id"]
        else:
            assert isinstance(response["error"]["code"], int)
            assert not set(faults) <= set(HARMLESS)


@settings(max_examples=60)
@given(batch=BATCHES, faults=FAULTS, padding=PADDING, websocket=st.booleans())
def test_a_split_batch_or_a_websocket_batch_gets_one_response_for_each_call(
    relay: Relay, batch: list[Call], faults: list[str], padding: int, websocket: bool
) -> None:
    check(batch, relay.ask(batch, faults, padding, websocket=websocket), faults)


@settings(max_examples=40)
@given(call=READS | LARGE, faults=FAULTS, padding=PADDING)
def test_a_websocket_call_gets_one_response(
    relay: Relay, call: Call, faults: list[str], padding: int
) -> None:
    check([call], [relay.ask(call, faults, padding, websocket=True)], faults)


@settings(max_examples=40)
@given(call=calls("eth_sendRawTransaction", params=["0xf86c"]), faults=FAULTS, padding=PADDING)
def test_a_broadcast_gets_one_response(relay: Relay, call: Call, faults: list[str], padding: int) -> None:
    check([call], [relay.ask(call, faults, padding)], faults)


@settings(max_examples=60)
@given(
    call=calls("eth_getLogs", params=[{"fromBlock": "0x0", "toBlock": hex(1499)}]),
    faults=FAULTS,
    padding=PADDING,
)
def test_a_range_gets_all_its_logs_or_one_error(
    relay: Relay, call: Call, faults: list[str], padding: int
) -> None:
    response = relay.ask(call, faults, padding)
    assert response["id"] == call["id"]
    if "result" in response:
        assert [each["topics"] for each in response["result"]] == [[0], [500], [1000]]
    else:
        assert isinstance(response["error"]["code"], int)
        assert not set(faults) <= set(HARMLESS)
