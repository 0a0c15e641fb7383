"""Parses the copies that HAProxy sends (`haproxy/config/relay/audits.lua`) into calls with their results. Pure."""

from __future__ import annotations

import json
import re
import zlib
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import msgspec

from nodegate.haproxy.contract.limits import MAX_SAMPLE_BYTES
from nodegate.relay.cache.evidence import Query

_CALL_KEYS = frozenset({"jsonrpc", "id", "method", "params"})

_PLAIN_ID = re.compile(r"0|[1-9][0-9]{0,14}|(?![-+0-9.eE]+$)[\w:.-]{1,64}", re.ASCII)
"""Node software may round or rewrite another id, so that it becomes that of another call."""

_GZIP_OR_ZLIB = 32 + zlib.MAX_WBITS


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A request and its response. It was `weight` times as likely to be copied as a single call."""

    pool: str
    server: str
    weight: int
    http_method: str
    target: str
    request: bytes
    response: bytes


@dataclass(frozen=True, slots=True)
class Claim:
    """A node's `result` for one call."""

    query: Query
    result: Any

    @property
    def call(self) -> str:
        """The text that rules match."""
        query = self.query
        return query.target or f"{query.method} {compact(query.params)}"


def compact(value: Any) -> str:
    return json.dumps(value, sort_keys=True, separators=(",", ":"))


def parse_sample(message: bytes) -> Sample:
    """Raises ValueError."""
    line, _, bodies = message.partition(b"\n")
    pool, server, weight, length, http_method, target = line.decode("latin-1").split(" ", 5)
    return Sample(
        pool=pool,
        server=server,
        weight=int(weight),
        http_method=http_method,
        target=target,
        request=bodies[: int(length)],
        response=bodies[int(length) :],
    )


def inflated(body: bytes) -> bytes:
    """The body without its compression, if it has any; cut off at the size limit."""
    with suppress(zlib.error):
        return zlib.decompressobj(_GZIP_OR_ZLIB).decompress(body, MAX_SAMPLE_BYTES)
    return body


def decode(body: bytes) -> Any:
    """None unless it is JSON. As lenient as clients are, or a stray byte would hide a lie."""
    with suppress(ValueError, RecursionError):
        return msgspec.json.decode(body)
    with suppress(ValueError, RecursionError):
        return json.JSONDecoder(strict=False).raw_decode(body.decode("utf-8-sig", "replace").lstrip())[0]
    return None


def claims_of(sample: Sample, method_key: str | None) -> list[Claim]:
    """The claims of a sample whose response is inflated. None come from a request that nodes may read differently."""
    response = decode(sample.response)
    if method_key is None:
        return (
            [Claim(Query(method="", target=sample.target), response)] if sample.http_method == "GET" else []
        )
    try:
        request = json.loads(sample.request, object_pairs_hook=_without_duplicates)
    except (ValueError, RecursionError):
        return []
    if isinstance(request, list):
        return _batch_claims(request, response)
    if method_key == "method":
        return _call_claims(request, response)
    if not isinstance(request, dict):
        return []
    return [Claim(Query(method=str(request.pop(method_key, "")), params=request), response)]


def _batch_claims(calls: list[Any], responses: Any) -> list[Claim]:
    ids = [str(call.get("id")) if isinstance(call, dict) else "" for call in calls]
    if not isinstance(responses, list) or not all(map(_PLAIN_ID.fullmatch, ids)):
        return []
    # A node with 32-bit ids may return the same one for two calls.
    ids = [str(int(name) % 2**32) if name.isdecimal() else name for name in ids]
    counts = Counter(ids)
    by_id = {str(call.get("id")): call for name, call in zip(ids, calls, strict=True) if counts[name] == 1}
    objects = [each for each in responses if isinstance(each, dict)][: 2 * len(calls)]
    return [claim for each in objects for claim in _call_claims(by_id.get(str(each.get("id"))), each)]


def _call_claims(call: Any, response: Any) -> list[Claim]:
    if not isinstance(call, dict) or not isinstance(response, dict) or not call.keys() <= _CALL_KEYS:
        return []
    return [
        Claim(Query(method=str(call.get("method")), params=call.get("params", [])), response.get("result"))
    ]


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len({name.casefold() for name, _ in pairs}) < len(pairs):
        raise ValueError("a name occurs twice")
    return dict(pairs)
