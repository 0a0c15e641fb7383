"""Sends the requests with which the cache and the audits verify results. Each goes through HAProxy to one chosen
node."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

from msgspec import Raw

from nodegate import __version__
from nodegate.haproxy.contract.headers import POOL, SERVER, SOURCE
from nodegate.haproxy.contract.limits import EVIDENCE_TIMEOUT
from nodegate.relay.cache.evidence import Query, is_empty_list, pack_document
from nodegate.relay.cache.state import PoolState
from nodegate.relay.http.client import Client
from nodegate.relay.jsonrpc import encode_call, result_of, unparsed_result

SPARE_BYTES = 2**20
"""Headroom in the size limit for a node's response, which is three times the expected size plus this many bytes. A
larger response counts as a failure."""

_USER_AGENT = f"nodegate/{__version__}"


class Nodes:
    """An HTTP client with which the cache and the audits repeat a call on one chosen node, through HAProxy."""

    def __init__(self, socket: Path) -> None:
        self._client = Client(socket)

    async def close(self) -> None:
        self._client.close()

    async def fetch(
        self,
        pool: str,
        state: PoolState,
        node: str,
        query: Query,
        expected: bytes = b"",
        *,
        spare_bytes: int = SPARE_BYTES,
    ) -> bytes | None:
        """Fetch a query's result from one node, in the form in which it is cached. Return None for an error, `null`
        or an empty REST list, which nodes also return for data that they have pruned.

        `expected` is the result that is being verified, if any. A response larger than three times its size plus
        `spare_bytes` counts as an error. A response with exactly that result is accepted without being parsed."""
        max_bytes = 3 * len(expected) + spare_bytes
        if query.target:
            headers = server_headers(pool, state.sources[node].server)
            if query.accept:
                headers["accept"] = query.accept
            document = await self.request(node, query.target, headers, b"", max_bytes)
            if document is None or is_empty_list(document[1]):
                return None
            return pack_document(*document)
        body = encode_call(query.method, query.params)
        response = await self.post(pool, state, node, body, max_bytes, query.path)
        if response is None:
            return None
        if expected and unparsed_result(response, "1") == Raw(expected):
            return expected
        if (result := result_of(response, "1")) is None:
            return None
        return bytes(result)

    async def post(
        self, pool: str, state: PoolState, node: str, body: bytes, max_bytes: int, path: str = ""
    ) -> bytes | None:
        """Send a JSON-RPC request to one node. Return the response's body, or None on failure or if it is too large."""
        headers = server_headers(pool, state.sources[node].server)
        response = await self.request(node, path or "/", headers, body, max_bytes)
        if response is None:
            return None
        return response[1]

    async def request(
        self, node: str, target: str, headers: Mapping[str, str], body: bytes, max_bytes: int
    ) -> tuple[Mapping[str, str], bytes] | None:
        """Send an HTTP request to one node, and return the response's headers and body, or None on any failure.

        `headers` must include the result of `server_headers`, by which HAProxy selects the node."""
        method = "GET"
        if body:
            method = "POST"
            headers = {"content-type": "application/json", **headers}
        with suppress(OSError):
            async with asyncio.timeout(EVIDENCE_TIMEOUT):
                with await self._client.request(method, target, headers.items(), body, reuse=True) as reply:
                    # Fail if a node other than the requested one has responded. HAProxy substitutes another node if the
                    # requested one has just left service.
                    if reply.status != HTTPStatus.OK or reply.headers.get(SOURCE) != node:
                        return None
                    chunks = []
                    while chunk := await reply.content.read(max_bytes + 1):
                        max_bytes -= len(chunk)
                        if max_bytes < 0:
                            return None
                        chunks.append(chunk)
                    return reply.headers, b"".join(chunks)
        return None


def server_headers(pool: str, server: str) -> dict[str, str]:
    return {"host": "evidence", "user-agent": _USER_AGENT, POOL: pool, SERVER: server}
