"""Sends a client's request, or parts of it, to HAProxy, which counts, limits and logs them for that client. The module
`pipeline` adds the retries."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache, partial

from multidict import CIMultiDict

from nodegate.haproxy.contract.decision import Decision, TrustNeed
from nodegate.haproxy.contract.headers import (
    CHARGED,
    CLIENT,
    CONNECTION,
    FILL,
    HEIGHTS,
    HITS,
    ID,
    LOGGED,
    PEER,
    PICK,
    PROTO,
    ROUTE,
    WAITED,
)
from nodegate.haproxy.guard.library import Guard
from nodegate.model import Heights, Retention
from nodegate.relay.billing import Bill
from nodegate.relay.http.client import Client
from nodegate.relay.http.messages import Fields
from nodegate.relay.http.server import Request
from nodegate.relay.memory.budget import Reservation
from nodegate.relay.requests.messages.bodies import CHUNK_BYTES, HttpResponse, Read, chunks_of
from nodegate.relay.requests.messages.responses import as_response_to
from nodegate.relay.requests.results.pools import Pools, Results
from nodegate.relay.requests.sending.executor import Executor
from nodegate.relay.requests.sending.job import Job, decision_header, waited_in
from nodegate.relay.requests.sending.pipeline import run_job, run_preferred
from nodegate.relay.requests.sending.preference import TrustedNodes

RESPONSE_HEADERS = {"content-type": "application/json", "cache-control": "no-store", LOGGED: "1"}
"""The headers of a response that the relay has assembled. One of them keeps HAProxy from logging it, because HAProxy
has already logged the calls from which it was assembled."""

HOP_HEADERS = frozenset({"connection", "content-length", "expect", "keep-alive", "transfer-encoding"})
"""The hop-by-hop headers, which are not passed on: they describe one connection, or the framing of one message."""

_CLIENT_ONLY_HEADERS = re.compile(
    rf"x-nodegate-|x-forwarded-|sec-websocket-|(?:{'|'.join(sorted(HOP_HEADERS))}|accept-encoding|te|upgrade)$",
    re.IGNORECASE,
)
"""Matches the client's headers that are not copied to the calls that the relay makes on its behalf."""

_TRACE_HEADERS = frozenset({"traceparent", "tracestate"})
"""The headers of W3C Trace Context.

If a client sends one of them several times, the values are joined with commas. Keeping only one would lose entries of
`tracestate`, or make a duplicate `traceparent` look valid."""

_INTERNAL_HEADERS = re.compile(r"x-nodegate-|x-forwarded-for$", re.IGNORECASE)
"""Matches the request headers that HAProxy adds for the relay, such as the client's address."""

_IDENTITY_HEADERS = (CLIENT, PEER, ID, ROUTE, CONNECTION, CHARGED)


def policy_of(request: Request) -> str:
    """The name of the request's policy."""
    return request.headers[ROUTE].rpartition("/")[2]


def heights_of(request: Request) -> Heights:
    """Return the pool's block heights, such as its head and its finalized block, from the header that HAProxy adds to
    the request."""
    return parse_heights(request.headers[HEIGHTS])


@lru_cache(maxsize=256)
def parse_heights(text: str) -> Heights:
    head, *past, final, cacheable, contested = map(int, text.split("|"))
    return Heights(
        head=None if head < 0 else head,
        state=Retention(*past[:2]),
        blocks=Retention(*past[2:4]),
        receipts=Retention(*past[4:]),
        final=None if final < 0 else final,
        cacheable=None if cacheable < 0 else cacheable,
        is_contested=contested > 0,
    )


def client_headers(request: Request) -> Iterable[tuple[str, str]]:
    """The request's headers, without those that HAProxy has added for the relay."""
    return (field for field in request.headers.items() if _INTERNAL_HEADERS.match(field[0]) is None)


def identity_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Select the headers by which HAProxy attributes a request from the relay to the original client."""
    own = {name: headers.get(name, "") for name in _IDENTITY_HEADERS}
    own["host"] = headers.get("host", "calls")
    if PROTO in headers:
        own[PROTO] = headers[PROTO]
    return own


def trace_headers(request: Request) -> dict[str, str]:
    """Return the request's trace context headers, for a call that carries none of the client's other headers.

    Values that are not printable ASCII are invalid, and are left out."""
    present = (name for name in _TRACE_HEADERS if name in request.headers)
    found = {name: ",".join(request.headers.getall(name)).expandtabs(1) for name in present}
    return {name: text for name, text in found.items() if text.isascii() and text.isprintable()}


def call_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Build the headers for a call that the relay makes on a client's behalf: the client's end-to-end headers, and
    those by which HAProxy identifies the client. The names are in lower case."""
    kept = {name.lower(): text for name, text in headers.items() if _is_copied(name)}
    for name in _TRACE_HEADERS.intersection(kept):
        kept[name] = ",".join(text for each, text in headers.items() if each.lower() == name)
    return {**kept, **identity_headers(headers), "content-type": "application/json"}


@lru_cache(maxsize=128)
def _is_copied(header: str) -> bool:
    return _CLIENT_ONLY_HEADERS.match(header) is None


class Sender:
    """Sends calls through HAProxy on behalf of one client's request, and relays responses to that client.

    - `gateway`: the HTTP client for HAProxy.
    - `reservation`: the share of the memory budget against which responses count.
    - `guards`: the pools' policies, for checking responses. Without them, incomplete results are not retried.
    - `bill`: collects the calls' charges to the API key, which the caller commits or cancels. Free calls need none.
    - `nodes`: the trusted nodes' state. Without it, a call with `prefer_trusted` stays with those nodes."""

    def __init__(
        self,
        gateway: Client,
        request: Request,
        reservation: Reservation,
        guards: Pools | None = None,
        bill: Bill | None = None,
        nodes: TrustedNodes | None = None,
    ) -> None:
        self.nodes = nodes
        self.guards = guards
        self.request = request
        self.reservation = reservation
        self.pool = request.headers[ROUTE].partition("/")[0]
        self.bill = bill or Bill(self.pool)
        self.target = request.raw_path
        """The path and query to which the calls go. A handler may change it."""
        self._gateway = gateway

    @property
    def guard(self) -> Guard:
        """The guard instance that has loaded this request's policy. Errors in loading the policy propagate."""
        assert self.guards is not None
        return self.guards.for_policy(policy_of(self.request))

    def send(
        self, body: bytes, decision: Decision | None = None, *, encoded: bool = False
    ) -> Awaitable[HttpResponse]:
        """POST a body, and return the response, of which the rest may still be arriving. Raises OverBudget and OSError.

        - `decision`: the guard's decision on the body. Without one, HAProxy validates it.
        - `encoded`: allow the response to be compressed in an encoding that the client accepts."""
        headers = call_headers(self.request.headers)
        if encoded and (accepted := self.request.headers.get("accept-encoding")):
            headers["accept-encoding"] = accepted
        return self._exchange("POST", headers.items(), body, decision, Read.FIRST_CHUNK)

    def get(self, decision: Decision) -> Awaitable[HttpResponse]:
        """Send the client's GET request, and return the response, of which the rest may still be arriving."""
        headers = call_headers(self.request.headers)
        del headers["content-type"]
        return self._exchange("GET", headers.items(), b"", decision, Read.FIRST_CHUNK)

    async def fetch(
        self, body: bytes, decision: Decision | None = None, node: Mapping[str, str] | None = None
    ) -> HttpResponse:
        """POST a body, and read the whole response. The caller need not close it: its memory stays reserved until the
        client's request ends.

        `node` has the headers that choose a node, if any."""
        return await self.fetch_at("POST", self.target, body, decision, node or {})

    async def fetch_at(
        self, method: str, target: str, body: bytes, decision: Decision | None, headers: Mapping[str, str]
    ) -> HttpResponse:
        """Send a request with any method and target, and read the whole response.

        The `headers`, in lower case, are added to the client's."""
        fields = {**call_headers(self.request.headers), **headers}
        response = await self._exchange(method, fields.items(), body, decision, Read.WHOLE, target)
        response.reserved = 0
        return response

    @contextmanager
    def unbilled(self) -> Iterator[None]:
        """Do not charge the client's API key for the calls that are sent within this context."""
        bill = self.bill
        try:
            with Bill(self.pool) as self.bill:
                yield
        finally:
            self.bill = bill

    async def report(self, decision: Decision, hits: Mapping[str, str]) -> bool:
        """Report cache hits to HAProxy, which admits, charges and logs them without calling a node. Raises OSError.

        Return False if HAProxy refuses the calls, for example for a rate limit. The hits must then not be served."""
        headers = {**call_headers(self.request.headers), **decision_header(decision), **hits}
        # Report the cache hits on a new connection. HAProxy may close an idle one at any moment, and a retry could
        # charge the client twice.
        reply = await self._gateway.request("POST", self.request.raw_path, headers.items(), b"", reuse=False)
        with reply:
            self.bill.add(reply.headers.pop(CHARGED, ""))
            return HITS in reply.headers

    async def forward(self, decision: Decision, body: bytes, *, cached: bool = False) -> None:
        """Send the client's request as it came, and stream the response back, with gRPC's trailers. Raises OSError.

        This works even if the memory budget is exhausted. The head cache is bypassed unless `cached` is set."""
        request = self.request
        identity = identity_headers(request.headers)
        dropped = HOP_HEADERS | identity.keys()
        fields = [field for field in client_headers(request) if field[0].lower() not in dropped]
        fields += identity.items()
        if FILL in request.headers:
            fields.append((FILL, request.headers[FILL]))
        if not cached:
            decision = decision.uncached()
        with await self._exchange(request.method, fields, body, decision, Read.HEAD) as response:
            length = response.headers.get("content-length")
            self.bill.check(response.status, response.headers)
            headers = _relayed_headers(response)
            # A complete response is sent in one write, which wakes HAProxy only once.
            if response.rest is None and request.method != "HEAD":
                await request.respond(response.status, headers, response.body)
                return
            await self._stream(response, headers, int(length) if length else None)

    async def relay(self, response: HttpResponse, call_id: str = "") -> None:
        """Stream a response to the client. If `call_id` is given, a fully buffered body that is not a JSON-RPC response
        with that id, such as an error page, is replaced by a JSON-RPC error."""
        if call_id:
            response = await as_response_to(call_id, response, self.reservation)
        self.bill.check(response.status, response.headers)
        headers = _relayed_headers(response)
        if response.rest is None:
            await self.request.respond(response.status, headers, response.body)
            return
        await self._stream(response, headers, None)

    async def _stream(self, response: HttpResponse, headers: Mapping[str, str], length: int | None) -> None:
        rest = response.rest
        with self.bill.postponed(rest):
            self.request.start(response.status, headers, length)
            async for chunk in chunks_of(response.body):
                await self.request.write(chunk)
            while rest and (chunk := await rest.read(CHUNK_BYTES)):
                await self.request.write(chunk)
        await self.request.end(rest.trailers if rest else None)

    async def _exchange(
        self,
        method: str,
        fields: Fields,
        body: bytes,
        decision: Decision | None,
        read: Read,
        target: str = "",
    ) -> HttpResponse:
        # An idle connection may just be closing, so only a request that is safe to repeat may use one.
        reuse = bool(decision and decision.allowed and decision.allowed.idempotent)
        job = Job(
            method=method,
            target=target or self.target,
            fields=fields,
            body=body,
            decision=decision,
            read=read,
            reuse=reuse,
            waited_ms=self._waited_ms,
        )
        executor = Executor(self._gateway, self.reservation, self.bill, self._optional_guard)
        try:
            results = self.results
            if results and self.nodes and _prefers_trusted(job, results):
                return await run_preferred(executor, job, results, self.nodes)
            return await run_job(executor, job, results)
        finally:
            self.request.headers[WAITED] = str(max(self._waited_ms, executor.waited_ms))

    @property
    def results(self) -> Results | None:
        return Results(self.guards, self.pool, partial(heights_of, self.request)) if self.guards else None

    @property
    def _waited_ms(self) -> int:
        """Milliseconds that the client's request has waited for lagging nodes to catch up.

        The value is stored in the request's headers, so that all parts of a split batch share it. If parts wait at the
        same time, the longest wait counts, not the sum."""
        return waited_in(self.request.headers.get(WAITED, ""))

    def _optional_guard(self) -> Guard | None:
        return self.guard if self.guards else None


def _prefers_trusted(job: Job, results: Results) -> bool:
    """Whether an allowed call has `prefer_trusted` in a pool with third parties, and its node is yet to be chosen."""
    if not (job.decision and job.decision.call.trust is TrustNeed.PREFERRED and job.decision.allowed):
        return False
    return bool(results.pools.members.of(results.pool).trust.owners) and PICK not in dict(job.fields)


def _relayed_headers(response: HttpResponse) -> CIMultiDict[str]:
    """Return a response's headers for the client, without the hop-by-hop ones.

    HAProxy has already logged the relay's call to the node, so an added header suppresses a second log line. It is left
    out for cache hits, which have not been logged yet."""
    headers = CIMultiDict(response.headers)
    for name in HOP_HEADERS:
        headers.popall(name, None)
    if HITS not in headers:
        headers[LOGGED] = "1"
    return headers
