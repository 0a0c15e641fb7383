"""Records a contract test's HTTP exchanges with real nodes, and replays them where those nodes are not installed.

A recording is a file in `recorded`, with each test's exchanges in their order. To record again, run the file's real
variant with `NODEGATE_TEST_RECORD=1` and `-n0`."""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from yarl import URL

Exchange = dict[str, Any]

_REQUEST_HEADERS = ("Authorization", "Content-Type")
_RESPONSE_HEADERS = ("Content-Type", "WWW-Authenticate")


class Recording:
    """The part of the recording `name` that belongs to the running test."""

    def __init__(self, name: str, request: pytest.FixtureRequest) -> None:
        self._file = Path(__file__).parent / "recorded" / f"{name}.json"
        self._test: str = request.node.originalname

    @asynccontextmanager
    async def made_from(self, **urls: str) -> AsyncIterator[Mapping[str, str]]:
        """Yield the URLs at which the test reaches these nodes. They lead through a recorder, if one is asked for."""
        if not os.environ.get("NODEGATE_TEST_RECORD"):
            yield urls
            return
        exchanges: list[Exchange] = []

        async def forward(sent: Exchange) -> Exchange:
            target = URL(str(URL(urls[sent["node"]]).origin()) + sent["target"], encoded=True)
            async with session.request(
                sent["method"], target, headers=sent["headers"], data=sent["body"].encode()
            ) as response:
                headers = _pick(response.headers, _RESPONSE_HEADERS)
                received = {"status": response.status, "headers": headers, "text": await response.text()}
            exchanges.append({"request": sent, "response": received})
            return received

        logins = {name: [URL(url).user, URL(url).password] for name, url in urls.items()}
        async with (
            aiohttp.ClientSession(skip_auto_headers=["Content-Type"]) as session,
            _served(logins, forward) as recorders,
        ):
            yield recorders
        tests = json.loads(self._file.read_text()) if self._file.exists() else {}
        self._write(tests | {self._test: [logins, *exchanges]})

    @asynccontextmanager
    async def replayed(self) -> AsyncIterator[Mapping[str, str]]:
        """Yield the URLs of stand-ins for the recorded nodes. The test must send the recorded requests, in their order."""
        logins, *exchanges = json.loads(self._file.read_text())[self._test]
        unknown: list[Exchange] = []

        async def replay(sent: Exchange) -> Exchange:
            if exchanges and exchanges[0]["request"] == sent:
                return dict(exchanges.pop(0)["response"])
            unknown.append(sent)
            return {"status": 501, "headers": {}, "text": "not recorded"}

        async with _served(logins, replay) as urls:
            yield urls
        assert not unknown, f"record {self._file.name} again: it lacks {unknown[0]}"

    def _write(self, tests: Mapping[str, list[Any]]) -> None:
        """Each exchange gets one line, so that a new recording's differences can be read."""
        parts = (
            f"{json.dumps(test)}: [\n" + ",\n".join(map(json.dumps, tests[test])) + "\n]"
            for test in sorted(tests)
        )
        self._file.write_text("{\n" + ",\n".join(parts) + "\n}\n")


@asynccontextmanager
async def _served(
    logins: Mapping[str, list[str | None]], respond: Callable[[Exchange], Awaitable[Exchange]]
) -> AsyncIterator[Mapping[str, str]]:
    """Run a server for each node in `logins`, and yield their URLs, with the node's user name and password."""

    async def handle(node: str, request: web.BaseRequest) -> web.Response:
        sent = {"node": node, "method": request.method, "target": request.raw_path}
        sent_with = {"headers": _pick(request.headers, _REQUEST_HEADERS), "body": await request.text()}
        received = await respond(sent | sent_with)
        return web.Response(
            status=received["status"], headers=received["headers"], body=received["text"].encode()
        )

    urls = {}
    async with AsyncExitStack() as stack:
        for node, (user, password) in logins.items():
            runner = web.ServerRunner(web.Server(partial(handle, node), access_log=None))
            await runner.setup()
            stack.push_async_callback(runner.cleanup)
            await web.TCPSite(runner, "127.0.0.1", 0).start()
            port = runner.addresses[0][1]
            urls[node] = str(
                URL.build(scheme="http", user=user, password=password, host="127.0.0.1", port=port)
            )
        yield urls


def _pick(headers: Mapping[str, str], names: tuple[str, ...]) -> dict[str, str]:
    return {name: headers[name] for name in names if name in headers}
