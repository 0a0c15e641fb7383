"""Memoisation, so that only changed inputs are recomputed. Pure.

A component that computes the same things again and again, such as the reconciler or a registry, owns a `Memo`. Small
functions of hashable values use the standard `lru_cache`, whose size `fleet_cache` adapts to the number of nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Generic, ParamSpec, TypeVar, cast

Key = TypeVar("Key")
Value = TypeVar("Value")
Result = TypeVar("Result")
Arguments = ParamSpec("Arguments")

REMEMBERED_CALLS = 2
"""Number of recent calls that a `Memo` keeps for each function. A reconciliation has two sets of nodes: with and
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


class Memo(Generic[Key, Value]):
    """Reuses the results of pure functions while their arguments are equal. Neither may be changed afterwards.

    Unlike `lru_cache`, it hashes no arguments: comparing collections whose items are the same objects takes next to no
    time. `Key` and `Value` are the types of the one collection that `renew` keeps up to date."""

    def __init__(self) -> None:
        self._calls: dict[object, list[tuple[object, Any]]] = {}
        self._results: dict[Key, tuple[tuple[Any, ...], Value]] = {}

    def call(
        self, function: Callable[Arguments, Result], *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Result:
        """Call a module-level function, or return the result of one of its last calls if the arguments are equal."""
        result: Result
        arguments = (args, kwargs)
        calls = self._calls.get(function, [])
        for position, (known, _) in enumerate(calls):
            if known == arguments:
                _, result = calls.pop(position)
                break
        else:
            result = function(*args, **kwargs)
        # Store the new arguments: the next call probably passes the same objects, which compare fastest.
        self._calls[function] = [(arguments, result), *calls][:REMEMBERED_CALLS]
        return result

    def renew(self, inputs: Mapping[Key, tuple[Any, ...]], compute: Callable[..., Value]) -> dict[Key, Value]:
        """Return `compute(*arguments)` for each key of `inputs`, reusing unchanged results. Drops all other keys."""
        previous = self._results
        self._results = {}
        for key, arguments in inputs.items():
            if (known := previous.get(key)) and known[0] == arguments:
                result = known[1]
            else:
                result = compute(*arguments)
            self._results[key] = (arguments, result)
        return {key: result for key, (_, result) in self._results.items()}


CallMemo = Memo[None, None]
"""The type of a `Memo` that is only used for `call`, and so has no collection."""
