"""Completes a node's result for a submitted transaction, as the policy's key `fill` configures.

An IOTA node that already knew the transaction omits some fields, such as the balance changes, so the relay looks them
up. A node that cannot compute them yet returns an error, although the transaction was executed. The relay then submits
it again."""

from __future__ import annotations

import asyncio
import copy
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import Raw

from nodegate.haproxy.contract.result_rules import FillRule
from nodegate.relay.jsonrpc import Call, encode_call
from nodegate.relay.requests.results.gaps import argument
from nodegate.relay.requests.results.items import fields_of

FILL_TIMEOUT = 10.0
"""Seconds to wait for a node to execute a submitted transaction, so that the fields that its result lacks can be looked
up. No node in service lags longer. After the timeout, the client gets the result without them."""

POLL_INTERVAL = 0.25

Fetch = Callable[[bytes], Awaitable[bytes | None]]
"""Sends the body of a JSON-RPC call, and returns that of its response; None if the call is refused or fails."""

RESEND_DELAYS = (0.1, 0.2, 0.4, 0.8, 1.0, 1.0, 1.5)
"""Seconds to wait before each resend of a transaction that was executed, but whose result the node
could not return yet."""


async def resend_executed(rule: FillRule, call: Call, fetch: Fetch) -> bytes | None:
    """Submit a transaction again after it was executed but the node returned an error instead of its result. Return the
    first response with a result, or None.

    That is safe, because a transaction takes effect only once. The last attempt turns off optional fields such as
    balance changes, which a lagging node cannot compute."""
    params = copy.deepcopy(call.params)
    if isinstance(options := argument(params, rule.options), dict):
        options |= dict.fromkeys(rule.fields, False)
    for delay, body in (*((each, call.text) for each in RESEND_DELAYS), (0.0, call.with_params(params).text)):
        await asyncio.sleep(delay)
        if "result" in fields_of((response := await fetch(body)) or b""):
            return response
    return None


async def with_missing_fields(rule: FillRule, params: Any, response: bytes, fetch: Fetch) -> bytes | None:
    """Add the fields that a submitted transaction's result lacks although the client has requested them, such as
    balance changes, by looking the transaction up.

    Return the completed response, or None if nothing was added."""
    options = argument(params, rule.options)
    envelope = fields_of(response)
    result = fields_of(envelope.get("result", b""))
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
    """Poll for a just submitted transaction until a node has executed it, and return the fields of the result. Return
    an empty dict after a timeout or a failed call."""
    with suppress(TimeoutError):
        async with asyncio.timeout(FILL_TIMEOUT):
            while (response := await fetch(call)) is not None:
                if result := fields_of(fields_of(response).get("result", b"")):
                    return result
                await asyncio.sleep(POLL_INTERVAL)
    return {}
