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
"""The number of recent calls that a `Memo` remembers for each function. It is two, because a reconciliation calls some
functions for two sets of nodes: the declared nodes, and those plus the copies made for routes that need a pool of their
own."""

MAX_FLEET_ENTRIES = 65_536
"""Hard limit on the entries of one `fleet_cache`."""
MIN_FLEET_ENTRIES = 1024
"""Entries that a `fleet_cache` may keep however small the fleet is."""
ENTRIES_PER_SERVER = 8
"""The entries that a `fleet_cache` may keep for each HAProxy server, in addition to `MIN_FLEET_ENTRIES`."""

_fleet_caches: list[Any] = []


def fleet_cache(function: Callable[Arguments, Value]) -> Callable[Arguments, Value]:
    """Decorator: an `lru_cache` for a function that is called for each node or HAProxy server. `trim_fleet_caches`
    keeps the cache's size in proportion to the number of servers."""
    cached = lru_cache(maxsize=MAX_FLEET_ENTRIES)(function)
    _fleet_caches.append(cached)
    return cast("Callable[Arguments, Value]", cached)


def trim_fleet_caches(servers: int) -> None:
    """Empty all `fleet_cache` caches if one of them has far more entries than this number of HAProxy `servers` needs.
    Otherwise entries for removed nodes and past states would pile up even on the smallest gateway.

    A cache with one entry per node reaches the limit far later than the others, but also holds removed nodes. That is
    why all are emptied together."""
    limit = MIN_FLEET_ENTRIES + ENTRIES_PER_SERVER * servers
    if any(cached.cache_info().currsize > limit for cached in _fleet_caches):
        for cached in _fleet_caches:
            cached.cache_clear()


class Memo(Generic[Key, Value]):
    """A cache for the results of pure functions. Callers must not modify the arguments or results afterwards.

    Unlike `lru_cache`, it compares arguments instead of hashing them, which is very fast for collections of the same
    objects. `call` caches single calls. `renew` caches one mapping of results, from `Key` to `Value`."""

    def __init__(self) -> None:
        self._calls: dict[object, list[tuple[object, Any]]] = {}
        self._results: dict[Key, tuple[tuple[Any, ...], Value]] = {}

    def call(
        self, function: Callable[Arguments, Result], *args: Arguments.args, **kwargs: Arguments.kwargs
    ) -> Result:
        """Call `function`, or return the cached result of a recent call with equal arguments. `function` must be
        defined at module level, because results are cached per function object."""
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
        """Map each key of `inputs` to `compute(*inputs[key])`. A result from the previous call is reused if its key's
        arguments are unchanged. Cached results for keys that are not in `inputs` are discarded."""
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
"""The type of a `Memo` that caches only single function calls. Its type parameters are None, because only `Memo.renew`
uses them."""
