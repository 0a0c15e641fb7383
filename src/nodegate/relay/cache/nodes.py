"""The cache's own requests to nodes, through HAProxy's frontend `evidence`."""

from __future__ import annotations

from contextlib import suppress
from http import HTTPStatus
from pathlib import Path

import aiohttp
from yarl import URL

from nodegate.haproxy.contract.headers import POOL, SERVER, SOURCE
from nodegate.haproxy.contract.limits import EVIDENCE_TIMEOUT
from nodegate.relay.cache.calls import result_of
from nodegate.relay.cache.evidence import Query, pack_document
from nodegate.relay.cache.state import PoolState
from nodegate.relay.jsonrpc import to_bytes

SPARE_BYTES = 2**20
"""A response may exceed three times the expected size by this much. A larger one counts as none."""


class Nodes:
    """`socket` is that frontend's."""

    def __init__(self, socket: Path) -> None:
        self._session = aiohttp.ClientSession(
            # After a reload, an open connection would lead to the old HAProxy worker, with its old nodes.
            connector=aiohttp.UnixConnector(str(socket), force_close=True),
            timeout=aiohttp.ClientTimeout(total=EVIDENCE_TIMEOUT),
            cookie_jar=aiohttp.DummyCookieJar(),
            skip_auto_headers=("accept", "accept-encoding"),
        )

    async def close(self) -> None:
        await self._session.close()

    async def fetch(
        self, pool: str, state: PoolState, node: str, query: Query, expected_bytes: int = 0
    ) -> bytes | None:
        """The result from one of the pool's sources, as it would be stored. None after any error, and for `null`."""
        headers = {POOL: pool, SERVER: state.sources[node].server}
        if query.target:
            headers |= {"accept": query.accept} if query.accept else {}
            url = URL(f"http://evidence{query.target}", encoded=True)
            request = self._session.get(url, headers=headers, allow_redirects=False)
        else:
            headers["content-type"] = "application/json"
            body = to_bytes({"jsonrpc": "2.0", "id": 1, "method": query.method, "params": query.params})
            request = self._session.post(
                "http://evidence/", headers=headers, data=body, allow_redirects=False
            )
        with suppress(aiohttp.ClientError, OSError):
            async with request as response:
                # HAProxy chooses another node if this one has just left the pool.
                if response.status != HTTPStatus.OK or response.headers.get(SOURCE) != node:
                    return None
                content = bytearray()
                async for chunk in response.content.iter_any():
                    content += chunk
                    if len(content) > 3 * expected_bytes + SPARE_BYTES:
                        return None
            if query.target:
                return pack_document(response.headers, content)
            result = result_of(content, b"1")
            return None if result is None else bytes(result)
        return None
