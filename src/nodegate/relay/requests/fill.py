"""Completes the result of a transaction that its node has known already, by its method's `fill` in the policy."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.haproxy.contract.result_rules import FillRule
from nodegate.relay.jsonrpc import encode_call
from nodegate.relay.requests.gaps import argument

FILL_TIMEOUT = 10.0
"""Seconds. A node in service is no further behind. After that, the client gets the result as it is."""

POLL_INTERVAL = 0.25

Fetch = Callable[[bytes], Awaitable[bytes | None]]
"""Sends a call. None if it is refused."""

_FIELDS = msgspec.json.Decoder(dict[str, Raw])


async def filled(rule: FillRule, params: Any, response: bytes, fetch: Fetch) -> bytes | None:
    """The response with the fields that the call's options ask for. None if it has them, or none can be added."""
    options = argument(params, rule.options)
    envelope = _fields(response)
    result = _fields(envelope.get("result", b""))
    if rule.id not in result or not isinstance(options, dict):
        return None
    missing = {
        name: field
        for name, field in rule.fields.items()
        if options.get(name) is True and field not in result
    }
    if not missing:
        return None
    found = await _look_up(
        encode_call(rule.method, [msgspec.json.decode(result[rule.id]), dict.fromkeys(missing, True)]), fetch
    )
    added = {field: found[field] for field in missing.values() if field in found}
    return msgspec.json.encode({**envelope, "result": result | added}) if added else None


async def _look_up(call: bytes, fetch: Fetch) -> dict[str, Raw]:
    """The network has accepted the transaction, but no node may have executed it yet."""
    with suppress(TimeoutError):
        async with asyncio.timeout(FILL_TIMEOUT):
            while (response := await fetch(call)) is not None:
                if result := _fields(_fields(response).get("result", b"")):
                    return result
                await asyncio.sleep(POLL_INTERVAL)
    return {}


def _fields(text: bytes | Raw) -> dict[str, Raw]:
    """The fields of a JSON object, unparsed; empty for anything else."""
    try:
        return _FIELDS.decode(text)
    except (ValueError, RecursionError):
        return {}
