"""Completes the result of a submitted transaction, as the key `fill` of its method's policy describes.

An IOTA node that already knew the transaction omits some fields, such as the balance changes. A node that cannot derive
those fields yet returns an error instead, although the transaction has been executed."""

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
    """Send an executed transaction again until a node returns its result. Return that response, or None.

    The same transaction takes effect only once. The last attempt asks for none of the derived fields, so that even a
    node that stays behind can serve it."""
    params = copy.deepcopy(call.params)
    if isinstance(options := argument(params, rule.options), dict):
        options |= dict.fromkeys(rule.fields, False)
    for delay, body in (*((each, call.text) for each in RESEND_DELAYS), (0.0, call.with_params(params).text)):
        await asyncio.sleep(delay)
        if "result" in fields_of((response := await fetch(body)) or b""):
            return response
    return None


async def with_missing_fields(rule: FillRule, params: Any, response: bytes, fetch: Fetch) -> bytes | None:
    """Look up the fields that the call's options ask for but its result lacks, and return the response with them.

    Return None if no field is missing, or none can be added."""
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
    """Repeat the lookup of a transaction until it has a result, and return the result's fields; none after a timeout.

    The network has accepted the transaction, but no node may have executed it yet."""
    with suppress(TimeoutError):
        async with asyncio.timeout(FILL_TIMEOUT):
            while (response := await fetch(call)) is not None:
                if result := fields_of(fields_of(response).get("result", b"")):
                    return result
                await asyncio.sleep(POLL_INTERVAL)
    return {}
