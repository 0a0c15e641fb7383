"""A simulated RPC provider for demos and tests: fronts a node with API keys, rate limits and quotas.

    terms = Terms(key="0123abcd", requests_per_second=20, requests_per_day=1000, max_batch=10)
    async with LabProvider("http://127.0.0.1:8545", terms) as provider:
        provider.url                   # http://127.0.0.1:PORT/v3/0123abcd
        provider.calls["eth_call"]     # accepted calls, counting each call of a batch
        provider.refused["quota"]      # refused requests, by reason: see `Refusal`
        provider.terms = replace(provider.terms, page=503)    # serve an HTML error page from now on

Messages and codes are Infura's, unless a comment says otherwise. WebSockets are not supported.
"""

from __future__ import annotations

import json
import ssl
import time
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import aiohttp
from aiohttp import web

from nodegate.lab.loopback import LOOPBACK, LoopbackServer
from nodegate.lab.outcomes import rpc_response

_DAY: Final = 86_400
_PAGE: Final = "<!DOCTYPE html><html><title>Maintenance</title><h1>We will be back soon.</h1></html>"

Call = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Terms:
    """A provider's credentials and limits. None means unlimited."""

    key: str = "0123456789abcdef"
    header: str = ""
    """The header whose whole value is the key, such as `Authorization`; empty: the key is in the path."""
    host: str = ""
    """The required host name, also checked in TLS SNI; empty: any."""
    requests_per_second: int | None = None
    requests_per_day: int | None = None
    """The daily quota of calls, which resets at midnight UTC."""
    retry_after: int | None = 1
    """`Retry-After` seconds for rate limit and quota errors; None omits the header."""
    refusal_status: int = 429
    """The HTTP status of rate limit and quota errors. Some providers return 200, with the error only in the body."""
    max_batch: int | None = None
    max_block_range: int | None = None
    """Blocks that `eth_getLogs` may search."""
    unsupported: frozenset[str] = frozenset()
    """Methods that are not offered."""
    page: int | None = None
    """If set, every request gets an HTML page with this status."""

    @property
    def path(self) -> str:
        if self.header:
            return "/v3"
        return f"/v3/{self.key}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal:
    """A provider's error response. `reason` is host, path, key, unreadable, batch, rate, quota, method or range."""

    reason: str
    message: str
    code: int = -32600
    status: int = 200
    retry_after: int | None = None

    def document(self, call_id: object = None) -> Call:
        error: Call = {"code": self.code, "message": self.message}
        if self.retry_after is not None:
            error["data"] = {"rate": {"backoff_seconds": self.retry_after}}
        return rpc_response(call_id, error=error)


def authenticate(terms: Terms, host: str | None, path: str, headers: Mapping[str, str]) -> Refusal | None:
    """Check the host, path and API key; None if the request is authorised."""
    if terms.host and host != terms.host:
        return Refusal(reason="host", message="no such host", status=404)
    if terms.header:
        if path != terms.path:
            return Refusal(reason="path", message="not found", status=404)
        given = headers.get(terms.header, "")
    else:
        given = path.removeprefix("/v3").removeprefix("/")
    if given == terms.key:
        return None
    if not given:
        return Refusal(reason="key", message="project id required", status=401)
    return Refusal(reason="key", message="invalid project id", status=403)


class Budget:
    """Call counts for the last second and the current day."""

    def __init__(self) -> None:
        self.today = 0
        self._day = 0
        self._recent: deque[tuple[float, int]] = deque()

    def spend(self, terms: Terms, calls: int, now: float) -> Refusal | None:
        """Count these calls, or refuse them without counting. `now` is Unix time."""
        if self._day != (day := int(now // _DAY)):
            self._day = day
            self.today = 0
        while self._recent and self._recent[0][0] <= now - 1:
            self._recent.popleft()
        second = sum(count for _, count in self._recent)
        if terms.requests_per_day is not None and self.today + calls > terms.requests_per_day:
            over = ("quota", "daily request count exceeded, request rate limited")
        elif terms.requests_per_second is not None and second + calls > terms.requests_per_second:
            over = ("rate", "project ID request rate exceeded")
        else:
            self._recent.append((now, calls))
            self.today += calls
            return None
        status = terms.refusal_status
        wait = terms.retry_after
        return Refusal(reason=over[0], message=over[1], code=-32005, status=status, retry_after=wait)


class LabProvider(LoopbackServer):
    """Proxies the node at URL `node` on the loopback. `terms` may be replaced at runtime; `clock` returns Unix time."""

    def __init__(
        self,
        node: str,
        terms: Terms | None = None,
        *,
        tls: ssl.SSLContext | None = None,
        clock: Callable[[], float] = time.time,
    ) -> None:
        super().__init__(tls)
        self.terms = terms or Terms()
        self.calls: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        self.budget = Budget()
        self._node = node
        self._clock = clock
        if tls is not None:
            tls.sni_callback = self._check_sni

    @property
    def url(self) -> str:
        """The endpoint URL, including the key if it goes in the path."""
        scheme = "https" if self._tls else "http"
        return f"{scheme}://{self.terms.host or LOOPBACK}:{self.port}{self.terms.path}"

    def _runner(self) -> web.ServerRunner:
        return web.ServerRunner(web.Server(self._handle, access_log=None))

    def _check_sni(self, socket: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> int | None:
        """Abort a TLS handshake for another host name."""
        del socket, context
        if self.terms.host in {"", name}:
            return None
        return ssl.ALERT_DESCRIPTION_UNRECOGNIZED_NAME

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        body = await request.read()
        terms = self.terms
        if terms.page is not None:
            return _page(terms.page)
        if refusal := authenticate(terms, request.url.host, request.path, request.headers):
            return self._refuse(refusal)
        data = _parse_calls(body)
        if data is None:
            return self._refuse(Refusal(reason="unreadable", message="parse error", code=-32700, status=400))
        calls = data if isinstance(data, list) else [data]
        if terms.max_batch is not None and len(calls) > terms.max_batch:
            message = f"batch of {len(calls)} calls exceeds limit of {terms.max_batch}"
            return self._refuse(Refusal(reason="batch", message=message, status=400))
        if refusal := self.budget.spend(terms, len(calls), self._clock()):
            request_id = None
            if data is calls[0]:
                request_id = calls[0].get("id")
            return self._refuse(refusal, request_id)
        self.calls.update(call["method"] for call in calls)
        return await self._serve(data, calls)

    async def _serve(self, data: Call | list[Call], calls: Sequence[Call]) -> web.Response:
        """Refuse unsupported calls and forward the others to the node."""
        refusals = [(call, await self._check_call(call)) for call in calls]
        self.refused.update(refusal.reason for _, refusal in refusals if refusal)
        errors = [refusal.document(call.get("id")) for call, refusal in refusals if refusal]
        allowed = [call for call, refusal in refusals if not refusal]
        if not allowed:
            if isinstance(data, list):
                return web.json_response(errors)
            return web.json_response(errors[0])
        try:
            async with aiohttp.request("POST", self._node, json=allowed if errors else data) as response:
                if errors:
                    return web.json_response(errors + await response.json())
                return web.Response(
                    status=response.status, body=await response.read(), content_type=response.content_type
                )
        except aiohttp.ClientError:
            return _page(502)

    async def _check_call(self, call: Call) -> Refusal | None:
        """The reason not to forward this call, or None."""
        method = call["method"]
        max_range = self.terms.max_block_range
        if method in self.terms.unsupported:
            message = f"The method {method} does not exist/is not available"
            return Refusal(reason="method", message=message, code=-32601)
        if method != "eth_getLogs" or max_range is None:
            return None
        params = call.get("params") or [{}]
        if not isinstance(params, list) or not isinstance(params[0], dict) or "blockHash" in params[0]:
            return None
        try:
            first, last = [await self._height(params[0].get(end)) for end in ("fromBlock", "toBlock")]
        except (ValueError, aiohttp.ClientError):
            return None  # the block range is unknown, so forward the call and let the node report any error
        if (blocks := last - first + 1) <= max_range:
            return None
        message = f"range {blocks} exceeds limit of {max_range}"
        return Refusal(reason="range", message=message, code=-32602)

    async def _height(self, block: object) -> int:
        if isinstance(block, str) and block.startswith("0x"):
            return int(block, 16)
        if block == "earliest":
            return 0
        request = {"jsonrpc": "2.0", "id": 1, "method": "eth_blockNumber", "params": []}
        async with aiohttp.request("POST", self._node, json=request) as response:
            return int((await response.json())["result"], 16)

    def _refuse(self, refusal: Refusal, call_id: object = None) -> web.Response:
        self.refused[refusal.reason] += 1
        wait = {}
        if refusal.retry_after is not None:
            wait = {"Retry-After": str(refusal.retry_after)}
        return web.json_response(refusal.document(call_id), status=refusal.status, headers=wait)


def _page(status: int) -> web.Response:
    return web.Response(status=status, text=_PAGE, content_type="text/html")


def _parse_calls(body: bytes) -> Call | list[Call] | None:
    """Parse a call or a batch; None if invalid."""
    try:
        data = json.loads(body)
    except ValueError:
        return None
    calls = data if isinstance(data, list) else [data]
    valid = all(isinstance(call, dict) and isinstance(call.get("method"), str) for call in calls)
    return data if calls and valid else None
