"""Clients with API keys."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import aiohttp

from support.dataplane.rpc_nodes import NONCE
from support.gateway import Gateway


async def add_key(gateway: Gateway, name: str, **settings: Any) -> str:
    """Add a key, and return the gateway's URL with it."""
    issued = await gateway.api("POST", "/api/v1/keys", {"name": name, **settings})
    return f"{gateway.url}/{issued['secret']}"


async def post(
    session: aiohttp.ClientSession, url: str, body: object, headers: Mapping[str, str] | None = None
) -> aiohttp.ClientResponse:
    async with session.post(url, json=body, headers=headers) as response:
        await response.read()
        return response


async def outcome(
    session: aiohttp.ClientSession, url: str, body: object = NONCE, headers: Mapping[str, str] | None = None
) -> str:
    """The rule that refuses the request, or else its status; empty if it is served."""
    response = await post(session, url, body, headers)
    return response.headers.get("x-nodegate-rule", "" if response.ok else str(response.status))


async def calls_by_method(gateway: Gateway) -> dict[str, int]:
    """The calls of all keys. The period does not end at midnight."""
    usage = await gateway.api("GET", "/api/v1/usage?by=method&since=2020-01-01")
    return {row["method"]: row["calls"] for row in usage["rows"]}
