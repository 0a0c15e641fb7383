"""The shared backend: a Valkey or Redis server. Scripts keep the values and their bookkeeping consistent."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from typing import Any, Concatenate, ParamSpec, TypeVar

import msgspec
import redis
from redis.backoff import NoBackoff
from redis.exceptions import NoPermissionError, OutOfMemoryError
from redis.retry import Retry

from nodegate.errors import Unavailable
from nodegate.relay.cache.backend import Counts, Origin, Selection, Size, Stored, Usage

PREFIX = "nodegate:1:"
"""The prefix of all of the cache's keys on the server. The number is the format's version."""

TIMEOUT = 1.0
"""Seconds to wait for a connection to the cache server, and for each of its responses."""

SCAN_COUNT = 500

# The Lua functions that the writing scripts share. They maintain these keys: `value:KEY`; `origins`, a hash with each
# entry's size and metadata (`SIZE ORIGIN`); the sorted sets `used` (by time) and `keys` (by name); and the hash
# `sizes`. A value without its metadata is never served, because a purge of its node's entries could not find it.
_COMMON = """
local prefix = ARGV[1]
local origins, used, keys, sizes = prefix .. 'origins', prefix .. 'used', prefix .. 'keys', prefix .. 'sizes'
local function account(record, sign)
  local size, text = string.match(record, '^(%d+) (.*)$')
  local origin = cjson.decode(text)
  local name = origin.pool .. ' ' .. origin.method
  redis.call('HINCRBY', sizes, 'entries ' .. name, sign)
  redis.call('HINCRBY', sizes, 'bytes ' .. name, sign * size)
  redis.call('HINCRBY', sizes, 'total', sign * size)
end
local function remove(key)
  local record = redis.call('HGET', origins, key)
  if record and redis.call('EXISTS', sizes) == 1 then pcall(account, record, -1) end
  redis.call('ZREM', used, key)
  redis.call('ZREM', keys, key)
  redis.call('UNLINK', prefix .. 'value:' .. key)
  return redis.call('HDEL', origins, key)
end
local function evict(limit)
  for _ = 1, 1000 do
    -- If the server has evicted the totals, they are right again only once all entries are gone.
    local total = tonumber(redis.call('HGET', sizes, 'total')) or (redis.call('EXISTS', origins) == 1 and math.huge or 0)
    if total <= limit then return true end
    local oldest = redis.call('ZRANGE', used, 0, 0)[1] or redis.call('HRANDFIELD', origins)
    if oldest then remove(oldest) else redis.call('DEL', sizes) end
  end
end
"""

_PUT = """
local limit, key, size, origin, now, value = tonumber(ARGV[2]), ARGV[3], tonumber(ARGV[4]), ARGV[5], ARGV[6], ARGV[7]
remove(key)
if size > limit or not evict(limit - size) then return end
local record = size .. ' ' .. origin
redis.call('SET', prefix .. 'value:' .. key, value)
redis.call('HSET', origins, key, record)
redis.call('ZADD', used, now, key)
redis.call('ZADD', keys, 0, key)
account(record, 1)
"""

_REMOVE = """
local removed = 0
for index = 2, #ARGV do removed = removed + remove(ARGV[index]) end
return removed
"""

_SHRINK = "evict(tonumber(ARGV[2]))"

_MAKE_ROOM = "evict(0.9 * (tonumber(redis.call('HGET', sizes, 'total')) or 0))"

# The first line of the Lua scripts that delete entries. Without this flag, a Valkey server that has reached its
# `maxmemory` would refuse to run them.
_ALLOW_OOM = "#!lua flags=allow-oom"

_GET = """#!lua flags=no-writes
local prefix, room, found = ARGV[1], tonumber(ARGV[2]), {}
for index = 3, #ARGV do
  local record = redis.call('HGET', prefix .. 'origins', ARGV[index])
  local value = record and room > 0 and (redis.call('GET', prefix .. 'value:' .. ARGV[index]) or '')
  if value then room = room - #value end
  found[index - 2] = { record, value }
end
return found
"""

_ENTRY_BYTES = 500
"""The estimated memory for one cache entry on the server, besides its value and metadata."""

_P = ParamSpec("_P")
_T = TypeVar("_T")


def _operation(
    method: Callable[Concatenate[ValkeyBackend, _P], _T],
) -> Callable[Concatenate[ValkeyBackend, _P], _T]:
    """Retry the method once if the server refuses a command, and raise its errors as Unavailable."""

    @wraps(method)
    def run(backend: ValkeyBackend, /, *args: _P.args, **kwargs: _P.kwargs) -> _T:
        try:
            try:
                return method(backend, *args, **kwargs)
            except redis.ResponseError as error:
                backend._recover(error)
            return method(backend, *args, **kwargs)
        except (redis.RedisError, OSError, ValueError) as error:
            raise Unavailable(f"the cache server: {error}") from error

    return run


class ValkeyBackend:
    """The cache `Backend` that stores entries on a Valkey or Redis server.

    It uses at most `max_bytes`, and at most half of the server's `maxmemory` if the server reveals that setting."""

    def __init__(self, url: str, max_bytes: int, gateway: str) -> None:
        if url.startswith("valkey"):
            url = url.replace("valkey", "redis", 1)
        self._client: Any = redis.Redis.from_url(
            url,
            socket_timeout=TIMEOUT,
            socket_connect_timeout=TIMEOUT,
            retry=Retry(NoBackoff(), 0),
        )
        self._max_bytes = max_bytes
        self._known_limit: int | None = None
        self._is_info_denied = False
        self._counts = f"{PREFIX}counts:{gateway}"
        self._get = self._client.register_script(_GET)
        self._put = self._client.register_script("#!lua" + _COMMON + _PUT)
        self._remove = self._client.register_script(_ALLOW_OOM + _COMMON + _REMOVE)
        self._shrink = self._client.register_script(_ALLOW_OOM + _COMMON + _SHRINK)
        self._make_room = self._client.register_script(_ALLOW_OOM + _COMMON + _MAKE_ROOM)

    @_operation
    def get(self, keys: Sequence[str], max_bytes: int) -> list[Stored | None]:
        rows = self._get(args=(PREFIX, max_bytes, *keys))
        entries: list[Stored | None] = []
        for record, value in rows:
            if not record or not (origin := _origin(record)):
                entries.append(None)
            elif isinstance(value, bytes):
                entries.append(Stored(origin.node, origin.anchor, value))
            else:
                entries.append(Stored(origin.node, origin.anchor, None))
        return entries

    def get_nowait(self, keys: Sequence[str], max_bytes: int) -> None:
        """Return None, so that the caller reads in a thread: every read has to wait for the server."""

    @_operation
    def keys_between(self, low: str, high: str, limit: int) -> list[str]:
        return [
            key.decode() for key in self._client.zrangebylex(f"{PREFIX}keys", f"[{low}", f"({high}", 0, limit)
        ]

    @_operation
    def put(self, entries: Sequence[tuple[str, Origin, bytes]]) -> None:
        limit = self._limit() if self._known_limit is None else self._known_limit
        with self._client.pipeline(transaction=False) as pipeline:
            for key, origin, value in entries:
                text = msgspec.json.encode(origin)
                size = len(value) + len(text) + _ENTRY_BYTES
                self._put(args=(PREFIX, limit, key, size, text, origin.stored_at, value), client=pipeline)
            pipeline.execute()

    @_operation
    def record(self, counts: Mapping[str, Counts], used: Sequence[str], now: float) -> None:
        self._limit()
        with self._client.pipeline(transaction=False) as pipeline:
            if used:
                pipeline.zadd(f"{PREFIX}used", dict.fromkeys(used, now), xx=True)
            for pool, each in counts.items():
                pipeline.hincrby(self._counts, f"hits {pool}", each.hits)
                pipeline.hincrby(self._counts, f"misses {pool}", each.misses)
            pipeline.execute()

    @_operation
    def remove(self, keys: Sequence[str]) -> None:
        self._remove(args=(PREFIX, *keys))

    @_operation
    def delete(self, selection: Selection) -> int:
        deleted = cursor = 0
        while True:
            cursor, records = self._client.hscan(f"{PREFIX}origins", cursor, count=SCAN_COUNT)
            origins = {key: _origin(record) for key, record in records.items()}
            if keys := [key for key, origin in origins.items() if not origin or selection.matches(origin)]:
                deleted += self._remove(args=(PREFIX, *keys))
            if not cursor:
                return deleted

    @_operation
    def usage(self) -> Usage:
        sizes = self._numbers(f"{PREFIX}sizes")
        counts = self._numbers(self._counts)
        return Usage(
            sizes={
                (name.partition(" ")[0], name.partition(" ")[2]): Size(number, sizes.get(("bytes", name), 0))
                for (field, name), number in sizes.items()
                if field == "entries" and number > 0
            },
            counts={
                pool: Counts(counts.get(("hits", pool), 0), counts.get(("misses", pool), 0))
                for _, pool in counts
            },
            limit=self._limit(),
        )

    @_operation
    def shrink(self) -> None:
        self._shrink(args=(PREFIX, self._limit()))

    def close(self) -> None:
        self._client.close()

    def _recover(self, error: redis.ResponseError) -> None:
        if isinstance(error, OutOfMemoryError):
            self._make_room(args=(PREFIX,))
        else:
            # After a failover, open connections lead to a replica, and new ones to the primary.
            self._client.connection_pool.disconnect(inuse_connections=False)

    def _maxmemory(self) -> int:
        """The server's memory limit in bytes; 0 if it has none, or does not reveal it."""
        if self._is_info_denied:
            return 0
        try:
            return int(self._client.info("memory").get("maxmemory", 0))
        except redis.ResponseError as error:
            # The server may refuse INFO, which is in the ACL category @dangerous and can be renamed.
            # A denied INFO is not tried again, because each attempt enters the server's ACL log.
            self._is_info_denied = isinstance(error, NoPermissionError)
            return 0

    def _limit(self) -> int:
        server = self._maxmemory()
        self._known_limit = self._max_bytes
        if server:
            self._known_limit = min(self._max_bytes, server // 2)
        return self._known_limit

    def _numbers(self, key: str) -> dict[tuple[str, str], int]:
        """Read a Redis hash of integers. Each field's name is split at its first space, as in `("hits", pool)`."""
        fields = {
            name.decode().partition(" "): int(value) for name, value in self._client.hgetall(key).items()
        }
        return {(first, rest): value for (first, _, rest), value in fields.items()}


def _origin(record: bytes) -> Origin | None:
    """Decode an entry's metadata from its `SIZE ORIGIN` record. Return None if the record is damaged."""
    try:
        return msgspec.json.decode(record.partition(b" ")[2], type=Origin)
    except ValueError:
        return None
