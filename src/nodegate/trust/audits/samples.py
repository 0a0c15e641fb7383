"""Parses sampled requests and responses into calls with their results. Pure.

HAProxy sends the samples from `haproxy/config/relay/audits.lua`."""

from __future__ import annotations

import json
import re
import zlib
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial
from http import HTTPStatus
from typing import Any, Final

from nodegate.haproxy.contract.limits import MAX_SAMPLE_BYTES
from nodegate.kinds.audits import audits_of, names_of
from nodegate.kinds.differences import compact
from nodegate.relay.cache.evidence import Query

UNREADABLE: Final = object()
"""A sentinel for the result of a malformed or ambiguous response, from which a client might still read a result."""

_CALL_KEYS = frozenset({"jsonrpc", "id", "method", "params"})

_PLAIN_ID = re.compile(r"0|[1-9][0-9]{0,14}|(?![-+0-9.eE]+$)[\w:.-]{1,64}", re.ASCII)
"""Matches the JSON-RPC ids that nodes echo reliably. A node may round or rewrite other ids, so that two calls
collide."""

_INTEGER_ID = re.compile(r"(-?[0-9]{1,20})(?:\.0)?")

_JSON_TYPES = frozenset({"", "*/*", "application/json", "text/plain"})
_GZIP_OR_ZLIB = 32 + zlib.MAX_WBITS
_GZIP_MAGIC = b"\x1f\x8b"
_MAX_GZIP_MEMBERS = 16


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """A request and a third party's response to it, which HAProxy has copied for an audit."""

    pool: str
    server: str
    weight: int
    """The factor by which a batch's size has raised its chance of being sampled by HAProxy; 1 for a single call. To
    compensate, the relay audits each of the batch's calls with a probability of 1 / weight."""
    http_method: str
    target: str
    request: bytes
    response: bytes
    expects_json: bool = True
    """Whether an honest node's response to this request, with this HTTP status, is JSON."""
    is_truncated: bool = False
    """Whether the response was too large to keep whole."""
    deferrals: int = 0
    """How often this sample's audit has been deferred to wait for a trusted node."""


@dataclass(frozen=True, slots=True)
class Claim:
    """One call, and the result that the audited node has returned for it."""

    query: Query
    result: Any
    is_submission: bool = False
    """Whether the client's call has executed a transaction. If so, the query is a lookup of that transaction."""

    @property
    def call(self) -> str:
        """The call as the string that the patterns of audit rules are matched against: its REST path, or its method
        and JSON arguments."""
        query = self.query
        return query.target or f"{query.method} {compact(query.params)}"


def parse_sample(message: bytes, headers: Mapping[str, str]) -> Sample:
    """Parse the message in which HAProxy sends a request and its response for an audit: a line of metadata, then the
    two bodies. Raises ValueError.

    The message's HTTP `headers` add details such as the response's status."""
    line, _, bodies = message.partition(b"\n")
    pool, server, weight, length, http_method, target = line.decode("latin-1").split(" ", 5)
    status = int(headers.get("x-status", 0))
    has_document = status // 100 == 2 and status not in {HTTPStatus.NO_CONTENT, HTTPStatus.PARTIAL_CONTENT}
    accepted = {each.partition(";")[0].strip().lower() for each in headers.get("x-accept", "").split(",")}
    return Sample(
        pool=pool,
        server=server,
        weight=int(weight),
        http_method=http_method,
        target=target,
        request=bodies[: int(length)],
        response=bodies[int(length) :],
        expects_json=has_document and (http_method == "POST" or accepted <= _JSON_TYPES),
        is_truncated="x-truncated" in headers,
    )


def inflated(sample: Sample) -> Sample:
    """Return the sample with its response decompressed, or unchanged if the response is not valid gzip or zlib."""
    rest = sample.response
    body = b""
    try:
        for _ in range(_MAX_GZIP_MEMBERS):
            inflater = zlib.decompressobj(_GZIP_OR_ZLIB)
            body += inflater.decompress(rest, MAX_SAMPLE_BYTES - len(body))
            if len(body) == MAX_SAMPLE_BYTES:
                return replace(sample, response=b"", is_truncated=True)
            rest = inflater.unused_data
            if not rest.startswith(_GZIP_MAGIC):
                break
    except zlib.error:
        return sample
    return replace(sample, response=body)


def decode(body: bytes, kind: str) -> Any:
    """Parse a node's JSON response, or return the sentinel `UNREADABLE` if it is malformed.

    Like some clients' parsers, this one tolerates flaws such as trailing bytes. Otherwise a node could add a stray byte
    to a false result, which clients would read but audits could not."""
    fold = str if audits_of(kind).is_case_sensitive else str.casefold
    decoder = json.JSONDecoder(
        strict=False, object_pairs_hook=partial(_normalise_names, _spellings(kind, fold), fold)
    )
    try:
        return decoder.raw_decode(body.decode(json.detect_encoding(body), "replace").lstrip())[0]
    except (ValueError, RecursionError):
        return UNREADABLE


@cache
def _spellings(kind: str, fold: Callable[[str], str]) -> dict[str, str]:
    return {fold(name): name for name in (*names_of(kind), "id", "result")}


def _normalise_names(
    spellings: Mapping[str, str], fold: Callable[[str], str], pairs: list[tuple[str, Any]]
) -> dict[str, Any]:
    """Build a dict from a JSON object's fields, and normalise the case of the names that audits compare: for example,
    `BLOCKHASH` becomes `blockHash`.

    Raises ValueError if such a field occurs twice with different values, because a client might then read another value
    than the audit."""
    record: dict[str, Any] = {}
    for name, value in pairs:
        audited = spellings.get(fold(name))
        if audited and record.get(audited, value) != value:
            raise ValueError("a name has two values")
        record[audited or name] = value
    return record


def claims_of(sample: Sample, kind: str, method_key: str | None) -> list[Claim]:
    """Pair each call of a sampled request with its result. The response must already be decompressed. Return an empty
    list for a request that nodes may interpret differently, such as one with duplicate fields."""
    response = decode(sample.response, kind)
    if response is UNREADABLE and not sample.expects_json:
        return []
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
        return [claim for _, result in _results(response, 1) for claim in _call_claims(request, result)]
    if not isinstance(request, dict):
        return []
    return [Claim(Query(method=str(request.pop(method_key, "")), params=request), response)]


def _results(response: Any, calls: int) -> list[tuple[str | None, Any]]:
    """Return the id and result of each JSON-RPC response in a parsed body. If the body is malformed, or has more than
    twice as many results as there were calls, return `[(None, UNREADABLE)]`.

    A single call may get a list, and a batch a single object. Both are audited, because clients accept them too."""
    objects = response if isinstance(response, list) else [response]
    results = [each for each in objects if isinstance(each, dict) and "result" in each]
    if response is UNREADABLE or len(results) > 2 * calls:
        return [(None, UNREADABLE)]
    return [(_id_of(each), each["result"]) for each in results]


def _id_of(message: Mapping[str, Any]) -> str:
    """Return a message's JSON-RPC id as a string. Integers are taken modulo 2**32, because some nodes keep only 32
    bits."""
    name = str(message.get("id"))
    number = _INTEGER_ID.fullmatch(name)
    return str(int(number[1]) % 2**32) if number else name


def _batch_claims(calls: list[Any], response: Any) -> list[Claim]:
    if not all(isinstance(call, dict) and _PLAIN_ID.fullmatch(str(call.get("id"))) for call in calls):
        return []
    counts = Counter(map(_id_of, calls))
    by_id: dict[str | None, Any] = {_id_of(call): call for call in calls if counts[_id_of(call)] == 1}
    results = _results(response, len(calls))
    # Treat the whole response as malformed if one of its results has an id that matches no call. Such a result would
    # evade the audit, but still reach a client that matches results by position. This rule applies only if all calls
    # have numeric ids, which honest nodes echo reliably.
    has_strays = all(map(str.isdecimal, counts)) and any(name not in counts for name, _ in results)
    if has_strays or response is UNREADABLE:
        return [claim for call in calls for claim in _call_claims(call, UNREADABLE)]
    return [claim for name, result in results for claim in _call_claims(by_id.get(name), result)]


def _call_claims(call: Any, result: Any) -> list[Claim]:
    """Pair one JSON-RPC call with its result for an audit, as a list of one.

    Return an empty list, so that nothing is audited, if the call has non-standard fields. Do the same for a call
    without an id whose response is not JSON, because honest nodes respond to notifications with an empty body."""
    if not isinstance(call, dict) or not call.keys() <= _CALL_KEYS:
        return []
    if result is UNREADABLE and call.get("id") is None:
        return []
    return [Claim(Query(method=str(call.get("method")), params=call.get("params", [])), result)]


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len({name.casefold() for name, _ in pairs}) < len(pairs):
        raise ValueError("a name occurs twice")
    return dict(pairs)
