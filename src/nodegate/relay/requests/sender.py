"""Sends a client's request, or parts of it, to HAProxy, which counts, limits and logs them as requests of that client. HAProxy itself
sends again what it has in a buffer as a whole; the rest is sent again from here."""

from __future__ import annotations

import base64
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from http import HTTPStatus

import aiohttp
from aiohttp import web

from nodegate.common.model import Heights, Past
from nodegate.haproxy.config.relay.headers import CLIENT, CONNECTION, HEIGHTS, ID, LOGGED, ROUTE, VERDICT
from nodegate.haproxy.guard.verdict import Place, without_cost
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.responses import CHUNK_BYTES, Answer, Responses, chunks_of, receive

ANSWER_HEADERS = {"content-type": "application/json", "cache-control": "no-store", LOGGED: "1"}
"""Those of an answer that the service has put together. Its parts have their lines in the log."""

TRIES = 3
"""How often is sent what may be sent twice."""

BUFFERED = 8192
"""Bytes of a body that HAProxy's buffers take for sure."""

_OF_CONNECTION = frozenset({"connection", "keep-alive", "transfer-encoding", "content-length"})
_OF_REQUEST = re.compile(
    r"accept-encoding|connection|content-length|expect|keep-alive|te|transfer-encoding|upgrade"
    r"|(?:sec-websocket|x-forwarded|x-nodegate)-.*",
    re.IGNORECASE,
)
"""Headers of a client that its calls do not have."""

_OF_ALL = frozenset({"queue", "no-node"})
"""Rules of HAProxy's that hold for all nodes."""


def is_failure(status: int, rule: str) -> bool:
    """Whether HAProxy, too, would try another node after such an answer."""
    return status in {HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE} and rule not in _OF_ALL


def heights_of(request: web.BaseRequest) -> Heights:
    """How far its pool is, as `nodegate.haproxy.protocol.wire.heights_text` writes it; the guard has -1 for what is not known."""
    head, *past, final = map(int, request.headers[HEIGHTS].split("|"))
    return Heights(
        head=None if head < 0 else head,
        state=Past(*past[:2]),
        blocks=Past(*past[2:4]),
        receipts=Past(*past[4:]),
        final=None if final < 0 else final,
    )


def identity(headers: Mapping[str, str], verdict: str) -> dict[str, str]:
    """The headers that tell HAProxy whose request with these `headers` comes back, and what the guard has said of it, if anything."""
    own = {name: headers.get(name, "") for name in (CLIENT, ID, ROUTE, CONNECTION)}
    return own | ({VERDICT: base64.b64encode(verdict.encode()).decode()} if verdict else {})


def for_calls(headers: Mapping[str, str], verdict: str = "") -> dict[str, str]:
    """The headers of a client's request as the calls have them that came with it."""
    kept = {name: text for name, text in headers.items() if _OF_REQUEST.fullmatch(name) is None}
    return {**kept, **identity(headers, verdict), "content-type": "application/json"}


class Sender:
    """Sends what a client's `request` needs, as a context manager. `gateway` connects to HAProxy's listener for it anew for each part:
    after a reload, an open connection leads to the worker that was replaced. Responses count against the request's
    `reservation`."""

    def __init__(
        self, gateway: aiohttp.ClientSession, request: web.BaseRequest, reservation: Reservation
    ) -> None:
        self.request = request
        self.reservation = reservation
        self.pool = request.headers[ROUTE].partition("/")[0]
        self._gateway = gateway

    @asynccontextmanager
    async def send(
        self, body: bytes, verdict: str = "", *, whole: bool = False, encoded: bool = False
    ) -> AsyncIterator[Answer]:
        """Send a part, with the guard's `verdict` where that is known. The answer has begun, or is there as a `whole`;
        `encoded`: it comes as the client takes it. When a node fails before that, the part is sent again, if the verdict says
        that this does no harm. Raises OverBudget, and what aiohttp does."""
        for left in reversed(range(tries_for(verdict))):
            async with AsyncExitStack() as stack:
                try:
                    response = await stack.enter_async_context(self._post(body, verdict, encoded=encoded))
                    answer = await stack.enter_async_context(receive(response, self.reservation, whole=whole))
                except (aiohttp.ClientError, OSError):
                    if not left:
                        raise
                else:
                    failed = is_failure(answer.status, answer.headers.get("x-nodegate-rule", ""))
                    if not left or not failed or len(body) <= BUFFERED:
                        yield answer
                        return
            verdict = without_cost(verdict)

    async def ask(self, body: bytes, verdict: str = "") -> Answer:
        """All of the answer. It stays reserved. Raises OverBudget, and what aiohttp does."""
        async with self.send(body, verdict, whole=True) as answer:
            return answer

    async def response_to(self, call_id: str, answer: Answer) -> bytes:
        """The response to a single call in a short answer, or an error in its place."""
        return b"".join([chunk async for chunk in Responses(answer, [call_id], self.reservation).to(call_id)])

    async def relay(self, answer: Answer, call_id: str = "") -> web.StreamResponse:
        """Pass an answer on as it comes. A short one that lacks the response to the call with `call_id` becomes an error."""
        response = web.StreamResponse(status=answer.status)
        for name, text in answer.headers.items():
            if name.lower() not in _OF_CONNECTION:
                response.headers.add(name, text)
        response.headers[LOGGED] = "1"
        body = answer.text
        if call_id and answer.rest is None and "content-encoding" not in answer.headers:
            body, response.content_type = await self.response_to(call_id, answer), "application/json"
        await response.prepare(self.request)
        try:
            async for chunk in chunks_of(body):
                await response.write(chunk)
            while answer.rest is not None and (chunk := await answer.rest.read(CHUNK_BYTES)):
                await response.write(chunk)
        except (aiohttp.ClientError, OSError):
            if self.request.transport is not None:
                self.request.transport.abort()  # half an answer must not look like a whole one
            raise
        await response.write_eof()
        return response

    def _post(
        self, body: bytes, verdict: str, *, encoded: bool
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        headers = for_calls(self.request.headers, verdict)
        if encoded and (accepted := self.request.headers.get("accept-encoding")):
            headers["accept-encoding"] = accepted
        url = f"http://calls{self.request.path_qs}"
        return self._gateway.post(url, data=body, headers=headers, auto_decompress=False)


def tries_for(verdict: str) -> int:
    """How often a request with this verdict may be sent."""
    return TRIES if verdict.startswith("o") and Place.IDEMPOTENT.of(verdict) == "1" else 1
