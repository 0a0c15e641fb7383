"""Builds the envelope (the fields around the result) of cache hits in pools that speak JSON-RPC 1.0. Pure.

An entry has only the result. Whether a response also has `"jsonrpc"` and `"error":null` depends on the node's software
and on the request's version, and clients rely on it. So a hit copies these fields from a node's latest response to a
call with the same JSON-RPC version."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import Raw

from nodegate.relay.jsonrpc import NULL, Buffer, Call

_ABSENT = Raw(b"")


class _Members(msgspec.Struct, gc=False):
    jsonrpc: Any = None
    error: Raw = _ABSENT


_MEMBERS = msgspec.json.Decoder(_Members)


class Envelopes:
    def __init__(self) -> None:
        self._members: dict[tuple[str, bool], bytes] = {}
        """The `jsonrpc` and `error` fields of a node's last successful response, which cache hits copy. The key is the
        pool, and whether the call used JSON-RPC 2.0."""

    def learn(self, pool: str, call: Call, response: Buffer) -> None:
        """Remember the JSON-RPC envelope of a node's response for later cache hits. Error responses are ignored."""
        try:
            members = _MEMBERS.decode(response)
        except (ValueError, RecursionError):
            return
        text = b""
        if members.jsonrpc in ("1.0", "2.0"):
            text = b'"jsonrpc":"%b",' % members.jsonrpc.encode()
        if members.error == NULL:
            text += b'"error":null,'
        if text and members.error in (NULL, _ABSENT):
            self._members[pool, _is_version_2(call)] = text

    def result_start(self, pool: str, call: Call) -> bytes | None:
        """Return the bytes that precede the result in a response, with the fields that the pool's nodes send. Return
        None until a node has responded to a call with the same JSON-RPC version."""
        members = self._members.get((pool, _is_version_2(call)))
        if members is None:
            return None
        return b'{%b"id":%b,"result":' % (members, call.id.encode())


def _is_version_2(call: Call) -> bool:
    return bool(_MEMBERS.decode(call.text).jsonrpc == "2.0")
