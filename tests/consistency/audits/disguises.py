"""How a liar hides a forged response from audits, in ways that some clients still read. Pure."""

from __future__ import annotations

import gzip
import json
import zlib
from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from functools import cache
from random import Random
from typing import Any

from consistency.audits.kind import rewritten

PADDING_BYTES = 17 * 2**20
"""More than audits keep of a response."""


class Disguise(StrEnum):
    NONE = "none"
    NO_ANCHOR = "no-anchor"
    NO_HEIGHT = "no-height"
    NO_PLACE = "no-place"
    FALSE_ANCHOR = "false-anchor"
    FUTURE = "future"
    CASE = "case"
    DUPLICATE = "duplicate"
    LIST = "list"
    UTF_16 = "utf-16"
    GZIP_MEMBERS = "gzip-members"
    RAW_DEFLATE = "raw-deflate"
    PADDING = "padding"
    STATUS = "status"


@dataclass(frozen=True, slots=True)
class Encoded:
    body: bytes
    encoding: str = ""
    status: int = 200


def misplaced(
    result: Any, disguise: Disguise, anchors: Collection[str], heights: Collection[str], random: Random
) -> Any:
    """The result with other fields to identify it."""
    omitted = {
        Disguise.NO_ANCHOR: anchors,
        Disguise.NO_HEIGHT: heights,
        Disguise.NO_PLACE: {*anchors, *heights},
    }
    false = {}
    if disguise in {Disguise.FALSE_ANCHOR, Disguise.FUTURE}:
        false = dict.fromkeys(anchors, "0x" + random.randbytes(32).hex())
    if disguise is Disguise.FUTURE:
        false |= dict.fromkeys(heights, "99999999999")

    def change(record: dict[str, Any]) -> dict[str, Any]:
        kept = {
            name: false.get(name, each)
            for name, each in record.items()
            if name not in omitted.get(disguise, ())
        }
        return {name.upper(): each for name, each in kept.items()} if disguise is Disguise.CASE else kept

    return rewritten(result, change)


def encoded(document: Any, disguise: Disguise) -> Encoded:
    text = json.dumps(document)
    body = text.encode()
    match disguise:
        case Disguise.DUPLICATE:
            return Encoded(body[:-1] + b', "result": null}')
        case Disguise.LIST:
            return Encoded(b"[" + body + b"]")
        case Disguise.UTF_16:
            return Encoded(text.encode("utf-16"))
        case Disguise.GZIP_MEMBERS:
            return Encoded(gzip.compress(body[:30]) + gzip.compress(body[30:]), "gzip")
        case Disguise.RAW_DEFLATE:
            return Encoded(zlib.compress(body, wbits=-zlib.MAX_WBITS), "deflate")
        case Disguise.PADDING:
            return Encoded(gzip.compress(body[:-1]) + _padding(), "gzip")
        case Disguise.STATUS:
            return Encoded(body, status=400)
    return Encoded(body)


@cache
def _padding() -> bytes:
    return gzip.compress(b" " * PADDING_BYTES + b"}")
