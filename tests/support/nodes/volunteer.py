"""A volunteer's node that can lie."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import aiohttp
from aiohttp import web

CLIENT = {"User-Agent": "wallet", "X-IOTA-API-Version": "1"}


@dataclass
class Volunteer:
    """A proxy for a lab node. It compresses, and lies only to clients."""

    id: str
    kind: str
    upstream: str
    session: aiohttp.ClientSession
    url: str = ""
    falsify: Callable[[str], str] = str

    async def handle(self, request: web.BaseRequest) -> web.Response:
        url = self.upstream + request.path_qs
        headers = {**CLIENT, "Content-Type": "application/json"}
        async with self.session.request(
            request.method, url, data=await request.read() or None, headers=headers
        ) as reply:
            text = await reply.text()
        if request.headers.get("User-Agent") == "wallet":
            text = self.falsify(text)
        response = web.json_response(text=text, status=reply.status)
        response.enable_compression()
        return response
