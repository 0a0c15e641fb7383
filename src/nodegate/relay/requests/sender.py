"""Sends a client's request, or parts of it, to HAProxy, which counts, limits and logs them for that client. HAProxy
retries requests that fit into its buffer; larger ones are retried here."""

from __future__ import annotations

import base64
import random
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from http import HTTPStatus

import aiohttp
from aiohttp import web

from nodegate.common.model import Heights, Retention
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import (
    CHARGED,
    CLIENT,
    CONNECTION,
    DECISION,
    HEIGHTS,
    ID,
    LOGGED,
    PEER,
    PICK,
    ROUTE,
    TRIED,
)
from nodegate.haproxy.contract.limits import MAX_BUFFERED_BODY_BYTES
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.responses import CHUNK_BYTES, HttpResponse, Responses, chunks_of, receive

RESPONSE_HEADERS = {"content-type": "application/json", "cache-control": "no-store", LOGGED: "1"}
"""For a response that the relay has assembled. Its parts are already in the access log."""

MAX_ATTEMPTS = 3
"""For idempotent requests."""

_HOP_HEADERS = frozenset({"connection", "keep-alive", "transfer-encoding", "content-length"})
_DROPPED_REQUEST_HEADERS = re.compile(
    r"accept-encoding|connection|content-length|expect|keep-alive|te|transfer-encoding|upgrade"
    r"|(?:sec-websocket|x-forwarded|x-nodegate)-.*",
    re.IGNORECASE,
)
"""Client headers that are not copied to its calls."""

_POOL_WIDE_RULES = frozenset({"queue", "no-node"})
"""HAProxy rules that apply to all nodes, so that a retry cannot help."""


def is_retryable(status: int, rule: str) -> bool:
    """True if HAProxy, too, would retry on another node after such a response."""
    return status in {HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE} and rule not in _POOL_WIDE_RULES


def avoiding(tried: str) -> dict[str, str]:
    """The headers that send a request to another node than those in `TRIED`, if a response had that header."""
    return {TRIED: tried, PICK: f"{random.randrange(1000)} 0"} if tried else {}


def heights_of(request: web.BaseRequest) -> Heights:
    """The pool's heights, from the header that `nodegate.haproxy.protocol.wire` formats; -1 stands for unknown."""
    # An HAProxy of an earlier release, which may still run during an upgrade, omits the last number.
    head, *past, final, cacheable = map(int, [*request.headers[HEIGHTS].split("|"), "-1"][:9])
    return Heights(
        head=None if head < 0 else head,
        state=Retention(*past[:2]),
        blocks=Retention(*past[2:4]),
        receipts=Retention(*past[4:]),
        final=None if final < 0 else final,
        cacheable=None if cacheable < 0 else cacheable,
    )


def identity_headers(headers: Mapping[str, str], decision: Decision | None) -> dict[str, str]:
    """The headers that identify a returning request's client to HAProxy, and carry the guard's decision, if any."""
    own = {name: headers.get(name, "") for name in (CLIENT, PEER, ID, ROUTE, CONNECTION, CHARGED)}
    return own | ({DECISION: base64.b64encode(decision.serialize().encode()).decode()} if decision else {})


def call_headers(headers: Mapping[str, str], decision: Decision | None = None) -> dict[str, str]:
    """The headers for calls made on behalf of a client's request with these `headers`."""
    kept = {name: text for name, text in headers.items() if _DROPPED_REQUEST_HEADERS.fullmatch(name) is None}
    return {**kept, **identity_headers(headers, decision), "content-type": "application/json"}


class Sender:
    """Sends calls on behalf of a client's `request`; responses count against `reservation`. `gateway` opens a new
    connection for each call, because after a reload an existing one leads to the old worker."""

    def __init__(
        self, gateway: aiohttp.ClientSession, request: web.BaseRequest, reservation: Reservation
    ) -> None:
        self.request = request
        self.reservation = reservation
        self.pool = request.headers[ROUTE].partition("/")[0]
        self._gateway = gateway

    @asynccontextmanager
    async def send(
        self,
        body: bytes,
        decision: Decision | None = None,
        *,
        whole: bool = False,
        encoded: bool = False,
        node: Mapping[str, str] | None = None,
    ) -> AsyncIterator[HttpResponse]:
        """Send a part, with the guard's `decision` if known. Yields the response once it has begun, or is `whole`;
        if `encoded`, in an encoding that the client accepts. An idempotent part is retried if a node fails before
        that. `node` are headers that choose the node. Raises OverBudget and aiohttp's errors."""
        for retries_left in reversed(range(attempts_for(decision))):
            async with AsyncExitStack() as stack:
                try:
                    raw = await stack.enter_async_context(self._post(body, decision, node, encoded=encoded))
                    response = await stack.enter_async_context(receive(raw, self.reservation, whole=whole))
                except (aiohttp.ClientError, OSError):
                    if not retries_left:
                        raise
                else:
                    failed = is_retryable(response.status, response.headers.get("x-nodegate-rule", ""))
                    node = avoiding(response.headers.get(TRIED, ""))
                    if not retries_left or not (node or (failed and len(body) > MAX_BUFFERED_BODY_BYTES)):
                        yield response
                        return
            decision = decision and decision.without_cost()

    async def fetch(self, body: bytes, decision: Decision | None = None) -> HttpResponse:
        """Send a part and read the whole response, which stays reserved. Raises OverBudget and aiohttp's errors."""
        async with self.send(body, decision, whole=True) as response:
            return response

    async def response_to(self, call_id: str, response: HttpResponse) -> bytes:
        """Extract one call's response from a small HTTP response, or else an error."""
        return b"".join(
            [chunk async for chunk in Responses(response, [call_id], self.reservation).for_call(call_id)]
        )

    async def relay(self, response: HttpResponse, call_id: str = "") -> web.StreamResponse:
        """Stream a response to the client. A small one that lacks the response to `call_id` becomes an error."""
        outgoing = web.StreamResponse(status=response.status)
        for name, text in response.headers.items():
            if name.lower() not in _HOP_HEADERS:
                outgoing.headers.add(name, text)
        outgoing.headers[LOGGED] = "1"
        body = response.body
        if call_id and response.rest is None and "content-encoding" not in response.headers:
            body, outgoing.content_type = await self.response_to(call_id, response), "application/json"
        if response.rest is None and len(body) <= CHUNK_BYTES:
            # One write for head and body, so that HAProxy wakes up once.
            whole = web.Response(status=outgoing.status, headers=outgoing.headers, body=bytes(body))
            await whole.prepare(self.request)
            await whole.write_eof()
            return whole
        if response.rest is None:
            outgoing.content_length = len(body)
        await outgoing.prepare(self.request)
        try:
            async for chunk in chunks_of(body):
                await outgoing.write(chunk)
            while response.rest is not None and (chunk := await response.rest.read(CHUNK_BYTES)):
                await outgoing.write(chunk)
        except (aiohttp.ClientError, OSError):
            if self.request.transport is not None:
                self.request.transport.abort()  # a partial response must not look complete
            raise
        await outgoing.write_eof()
        return outgoing

    def _post(
        self, body: bytes, decision: Decision | None, node: Mapping[str, str] | None, *, encoded: bool
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        headers = {**call_headers(self.request.headers, decision), **(node or {})}
        if encoded and (accepted := self.request.headers.get("accept-encoding")):
            headers["accept-encoding"] = accepted
        url = f"http://calls{self.request.path_qs}"
        return self._gateway.post(url, data=body, headers=headers, auto_decompress=False)


def attempts_for(decision: Decision | None) -> int:
    return MAX_ATTEMPTS if decision and decision.allowed and decision.allowed.idempotent else 1
