"""A proxy before a simulated node. It changes the node's responses, and counts its calls."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import aiohttp
from aiohttp import web

from consistency.audits.disguises import Encoded
from consistency.audits.kind import Edit
from consistency.volunteers.workload import Caller, caller_of

_FORWARDED = ("content-type", "x-iota-api-version")


@dataclass
class Front:
    """`lie` may replace the response to a client's call."""

    upstream: str
    session: aiohttp.ClientSession
    habits: Edit
    lie: Callable[[Any, Any], Encoded | None] = lambda call, response: None
    calls: Counter[str] = field(default_factory=Counter)
    """Of clients, and of audits."""

    async def handle(self, request: web.BaseRequest) -> web.Response:
        body = await request.read()
        headers = {name: request.headers[name] for name in _FORWARDED if name in request.headers}
        url = self.upstream + request.path_qs
        async with self.session.request(request.method, url, data=body or None, headers=headers) as reply:
            content = await reply.read()
        try:
            call = json.loads(body or b"null")
            response = json.loads(content)
        except ValueError:
            return web.Response(body=content, status=reply.status, content_type=reply.content_type)
        caller = caller_of(request.headers)
        # The cache sends batches, and calls with their keys in the usual order. Audits sort the keys.
        is_audit = caller is Caller.CONFIRMATION and not body.startswith((b"[", b'{"jsonrpc"'))
        if is_audit or caller is Caller.CLIENT:
            self.calls["audit" if is_audit else "client"] += len(call) if isinstance(call, list) else 1
        response = edited(call, response, self.habits)
        if caller is Caller.CLIENT and (forged := self.lie(call, response)):
            encoding = {"Content-Encoding": forged.encoding} if forged.encoding else {}
            return web.Response(
                body=forged.body, status=forged.status, content_type="application/json", headers=encoding
            )
        return web.json_response(response, status=reply.status)


def edited(call: Any, response: Any, edit: Edit) -> Any:
    if isinstance(call, list) and isinstance(response, list):
        return [edited(one, each, edit) for one, each in zip(call, response, strict=True)]
    if not isinstance(call, dict) or "method" not in call:
        return edit(call, response)
    result = edit(call, response.get("result"))
    return response if result is None else {"jsonrpc": "2.0", "id": response.get("id"), "result": result}
