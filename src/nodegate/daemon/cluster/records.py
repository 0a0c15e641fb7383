"""Records in the shared keys: policies, bans, and per-gateway records such as quota usage."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from functools import lru_cache
from math import inf
from typing import Annotated, Any, TypeVar
from urllib.parse import quote, unquote

from pydantic import Field, TypeAdapter, ValidationError

from nodegate.errors import Malformed, NodegateError
from nodegate.model import Instant, SharedUsage, Usage
from nodegate.ports import KeyValues

POLICIES = "nodegate/policies/"
BANS = "nodegate/bans/"
ALERTS = "nodegate/alerts/"
CHAINS = "nodegate/chains/"
SECRET = "nodegate/cluster/secret"  # noqa: S105 -- the key's name
_NOUNS = {
    "nodes": "node",
    "policies": "the policy of",
    "bans": "the ban of",
    "api-keys": "the API key",
    "key-plans": "the plan",
}

Time = Annotated[Instant, Field(ge=0, lt=1e12, strict=True)]
_EPOCH = Instant(0.0)


@dataclass(frozen=True, slots=True, kw_only=True)
class PolicyRecord:
    """An operator's policy document for one kind, stored under `nodegate/policies/KIND`.

    `toml` is its text, or None for the unchanged shipped policy. `file` is its name in messages. `by` is the gateway
    that wrote the record, and `at` the time."""

    toml: str | None = None
    file: str = "document"
    by: str = ""
    at: Time


@dataclass(frozen=True, slots=True, kw_only=True)
class BanRecord:
    """A client's ban or unban, stored under `nodegate/bans/CLIENT`.

    - `until`: when the ban ends; 0 for an unban.
    - `by`, `at`: the gateway that wrote the record, and the time.
    - `node`: None for an operator's ban. Otherwise, the node that requested it through the removed remote firewall.
    - `replaced`: when a longer ban, which this record has lifted or shortened, would have ended."""

    until: Time
    by: str = ""
    at: Time = _EPOCH
    node: str | None = None
    reason: str | None = None
    replaced: Time = _EPOCH


R = TypeVar("R", PolicyRecord, BanRecord)
_ADAPTERS: Mapping[object, TypeAdapter[Any]] = {form: TypeAdapter(form) for form in (PolicyRecord, BanRecord)}


def subject_of(key: str) -> str:
    """Describe for operators what a shared key holds, such as "node eu-1". A key that only gateways use is returned as
    it is."""
    group, _, name = key.removeprefix("nodegate/").partition("/")
    return f"{_NOUNS[group]} {unquote(name)}" if group in _NOUNS else key


def record_json(record: PolicyRecord | BanRecord) -> bytes:
    return json.dumps(asdict(record), separators=(",", ":")).encode()


def read_record(record_type: type[R], key: str, value: bytes) -> R:
    """Parse a policy or ban record from the JSON `value` that is stored at `key`. Raises Malformed, naming the key."""
    try:
        record: R = _ADAPTERS[record_type].validate_json(value)
    except ValidationError as error:
        first = error.errors(include_url=False)[0]
        name = next(iter(first["loc"]), "")
        if name in {"at", "until", "replaced"}:
            problem = f"{key}: {name} is not a time in seconds"
        elif name:
            problem = f"{key}: {name} is not a string or null"
        elif first["type"] == "json_invalid":
            problem = f"{key} is not JSON"
        else:
            problem = f"{key} is not a JSON object"
        raise Malformed(f"shared key {problem}") from error
    return record


SYNC_INTERVAL = 2.0
"""Seconds between syncs of the per-gateway records."""
OVERDUE_AFTER = 2.5 * SYNC_INTERVAL


@dataclass(eq=False)
class GatewayRecords:
    """Publishes one record of this gateway under a prefix in the shared store, and reads the other gateways' records.

    Fields:

    - `own` returns the record to publish, or None. `written` is the one last published.
    - `others` has the other gateways' records as last read, by gateway name.
    - `what` names the records in error messages.
    - `tried` is True after the first sync, even a failed one."""

    keys: KeyValues
    prefix: str
    me: str
    own: Callable[[], bytes | None]
    what: str
    written: bytes | None = None
    others: Mapping[str, bytes] = field(default_factory=dict)
    fault: str | None = None
    tried: bool = False
    _synced_at: float = -inf

    @property
    def is_current(self) -> bool:
        """Whether a recent sync has succeeded. This notices a hung store sooner than the request's timeout does."""
        return self.fault is None and asyncio.get_running_loop().time() - self._synced_at < OVERDUE_AFTER

    async def follow(self) -> None:
        while True:
            try:
                await self._sync()
                self.fault = None
                self._synced_at = asyncio.get_running_loop().time()
            except NodegateError as error:
                self.fault = f"{self.what} cannot be read: {error}"
            self.tried = True
            await asyncio.sleep(SYNC_INTERVAL)

    async def _sync(self) -> None:
        entries = (await self.keys.below(self.prefix)).entries
        records = {unquote(key.removeprefix(self.prefix)): entry.value for key, entry in entries.items()}
        own = self.own()
        stored = records.pop(self.me, None)
        self.others = records
        # Publish this gateway's record unless the store has it. Comparing with the stored value, instead of the last
        # one written, also repairs a store that has lost it.
        if own not in {None, stored}:
            await self.keys.put(self.prefix + quote(self.me, safe=""), own)
        self.written = own


log = logging.getLogger("nodegate.cluster")

USAGE = "nodegate/usage/"


def shared_usage(records: GatewayRecords, gateways: int) -> SharedUsage:
    """The cluster's use of providers' quotas, from the gateways' published `records`. `gateways` is the number of live
    gateways.

    Between two syncs, each gateway uses at most its share of the remaining quota. A gateway that cannot reach the
    registry keeps its last share."""
    others = tuple(map(read_usage, records.others.values()))
    return SharedUsage(others=others, own=read_usage(records.written or b"{}"), gateways=gateways)


def usage_json(usage: Mapping[str, Usage]) -> bytes:
    return json.dumps({name: asdict(each) for name, each in usage.items()}).encode()


@lru_cache(maxsize=64)
def read_usage(record: bytes) -> Mapping[str, Usage]:
    """Parse a gateway's published JSON record of its use of providers' quotas. A malformed record is logged, and counts
    as empty."""
    try:
        return {str(name): Usage(**each) for name, each in json.loads(record).items()}
    except (ValueError, TypeError, AttributeError) as error:
        log.warning("another gateway's provider usage record cannot be read: %s", error)
        return {}
