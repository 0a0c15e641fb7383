"""What gateways tell each other by the keys that they have in common: policies, bans, and a record of each gateway's own, such as its usage."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from functools import lru_cache
from typing import Annotated, Any, TypeVar
from urllib.parse import quote, unquote

from pydantic import Field, TypeAdapter, ValidationError

from nodegate.common.errors import Malformed, NodegateError
from nodegate.common.model import Instant, SharedUsage, Usage
from nodegate.common.ports import KeyValues

POLICIES = "nodegate/policies/"
BANS = "nodegate/bans/"
ALERTS = "nodegate/alerts/"
CHAINS = "nodegate/chains/"
SECRET = "nodegate/cluster/secret"  # noqa: S105 -- the key's name

Time = Annotated[Instant, Field(ge=0, lt=1e12, strict=True)]
_EPOCH = Instant(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyRecord:
    """The operator's document for one kind, under `nodegate/policies/KIND`. `toml` None means the shipped policy
    as it is; `file` is the document's name for messages; `by` and `at` say which gateway wrote it and when."""

    toml: str | None = None
    file: str = "document"
    by: str = ""
    at: Time


@dataclass(frozen=True, slots=True, kw_only=True)
class BanRecord:
    """The ban of one client, under `nodegate/bans/CLIENT`: until when, 0 when it was lifted. `by` and `at` as in
    `PolicyRecord`; `node` is the node that asked for it, None when an operator did."""

    until: Time
    by: str = ""
    at: Time = _EPOCH
    node: str | None = None


R = TypeVar("R", PolicyRecord, BanRecord)
_FORMS: Mapping[object, TypeAdapter[Any]] = {form: TypeAdapter(form) for form in (PolicyRecord, BanRecord)}


def record_json(record: PolicyRecord | BanRecord) -> bytes:
    return json.dumps(asdict(record), separators=(",", ":")).encode()


def read_record(form: type[R], key: str, value: bytes) -> R:
    """The inverse of `record_json`. Raises Malformed, naming the key."""
    try:
        record: R = _FORMS[form].validate_json(value)
    except ValidationError as error:
        first = error.errors(include_url=False)[0]
        name = next(iter(first["loc"]), "")
        words = "no time in seconds" if name in {"at", "until"} else "neither text nor null"
        if not name:
            words = "no JSON" if first["type"] == "json_invalid" else "no JSON object"
        raise Malformed(f"shared key {key}{f': {name}' if name else ''} is {words}") from error
    return record


EVERY = 2.0
"""Seconds between two exchanges."""


@dataclass(eq=False)
class GatewayRecords:
    """The records below the key `prefix`. `own` is this gateway's, None while it has nothing to say; `what` names the
    records in the words of `fault`. The others can read `written` of it; theirs are by name, as last read. `tried`: the first
    exchange has ended, well or not."""

    keys: KeyValues
    prefix: str
    me: str
    own: Callable[[], bytes | None]
    what: str
    written: bytes | None = None
    others: Mapping[str, bytes] = field(default_factory=dict)
    fault: str | None = None
    tried: bool = False

    async def follow(self) -> None:
        """Exchange the records, for ever."""
        while True:
            try:
                await self._exchange()
                self.fault = None
            except NodegateError as error:
                self.fault = f"{self.what} cannot be read: {error}"
            self.tried = True
            await asyncio.sleep(EVERY)

    async def _exchange(self) -> None:
        entries = (await self.keys.below(self.prefix)).entries
        records = {unquote(key.removeprefix(self.prefix)): entry.value for key, entry in entries.items()}
        own, there = self.own(), records.pop(self.me, None)
        self.others = records
        # Compared with what is there, not with what was written: Consul may have lost it.
        if own not in {None, there}:
            await self.keys.put(self.prefix + quote(self.me, safe=""), own)
        self.written = own


log = logging.getLogger("nodegate.cluster")

USAGE = "nodegate/usage/"


def shared_usage(records: GatewayRecords, gateways: int) -> SharedUsage:
    """What so many gateways know of each other's usage. Between two exchanges each takes its part of what is left at
    most; one that cannot reach Consul goes on with that."""
    others = tuple(map(read_usage, records.others.values()))
    return SharedUsage(others=others, own=read_usage(records.written or b"{}"), gateways=gateways)


def usage_json(usage: Mapping[str, Usage]) -> bytes:
    return json.dumps({name: asdict(each) for name, each in usage.items()}).encode()


@lru_cache(maxsize=64)
def read_usage(record: bytes) -> Mapping[str, Usage]:
    """The inverse of `usage_json`; what cannot be understood counts for nothing, and is logged."""
    try:
        return {str(name): Usage(**each) for name, each in json.loads(record).items()}
    except (ValueError, TypeError, AttributeError) as error:
        log.warning("another gateway's record of what it asked of providers cannot be read: %s", error)
        return {}
