"""Memoisation, so that only changed inputs are recomputed. Pure.

Choose by what the function takes:

- `fleet_cache`: small, hashable values of one node or server, such as a URL.
- `memoised`: a whole collection, such as all nodes, which would be slow or impossible to hash.
- `Memo`: one record of a collection that is read again and again, such as a registry's. The reader owns the memo.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache, wraps
from typing import Any, Generic, ParamSpec, TypeVar, cast

Key = TypeVar("Key")
Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")

REMEMBERED_CALLS = 2
"""Number of recent calls whose results a `memoised` function keeps. A reconciliation has two sets of nodes: with and
without the copies that shared routes need."""

MAX_FLEET_ENTRIES = 65_536
"""Hard limit on the entries of one `fleet_cache`."""
MIN_FLEET_ENTRIES = 1024
"""Entries that a `fleet_cache` may keep however small the fleet is."""
ENTRIES_PER_SERVER = 8
"""Further entries that a `fleet_cache` may keep for each HAProxy server."""

_fleet_caches: list[Any] = []


def fleet_cache(function: Callable[Arguments, Value]) -> Callable[Arguments, Value]:
    """An `lru_cache` for a function of a node or server, which `trim_fleet_caches` keeps in proportion to the fleet."""
    cached = lru_cache(maxsize=MAX_FLEET_ENTRIES)(function)
    _fleet_caches.append(cached)
    return cast("Callable[Arguments, Value]", cached)


def trim_fleet_caches(servers: int) -> None:
    """Empty all fleet caches once one has far more entries than this number of servers needs. Otherwise entries of
    former nodes and states would fill them even on the smallest gateway.

    All are emptied together: caches with one entry per node fill far more slowly, but with the same former nodes.
    """
    limit = MIN_FLEET_ENTRIES + ENTRIES_PER_SERVER * servers
    if any(cached.cache_info().currsize > limit for cached in _fleet_caches):
        for cached in _fleet_caches:
            cached.cache_clear()


def memoised(function: Callable[Arguments, Value]) -> Callable[Arguments, Value]:
    """Make a function reuse the result of a recent call with equal arguments. Neither the arguments nor the result
    may be changed later.

    Unlike `lru_cache`, it hashes nothing: comparing collections whose items are the same objects takes next to no
    time.
    """
    calls: tuple[tuple[object, Value], ...] = ()

    @wraps(function)
    def reusing(*args: Arguments.args, **kwargs: Arguments.kwargs) -> Value:
        nonlocal calls
        arguments = (args, kwargs)
        others = list(calls)
        for position, (known, _) in enumerate(others):
            if known == arguments:
                _, result = others.pop(position)
                break
        else:
            result = function(*args, **kwargs)
        # The new arguments are kept, since the next call is likely to have these very objects.
        calls = ((arguments, result), *others[: REMEMBERED_CALLS - 1])
        return result

    return reusing


class Memo(Generic[Key, Value]):
    """A cache of one result per key, for a collection that is recomputed as a whole. A result stays the same object
    while its arguments are unchanged."""

    def __init__(self) -> None:
        self._results: dict[Key, tuple[tuple[Any, ...], Value]] = {}

    def renew(self, inputs: Mapping[Key, tuple[Any, ...]], compute: Callable[..., Value]) -> dict[Key, Value]:
        """Return `compute(*arguments)` for each key of `inputs`, reusing unchanged results. Drops all other keys."""
        previous = self._results
        self._results = {}
        for key, arguments in inputs.items():
            if key in previous and previous[key][0] == arguments:
                result = previous[key][1]
            else:
                result = compute(*arguments)
            self._results[key] = (arguments, result)
        return {key: result for key, (_, result) in self._results.items()}
