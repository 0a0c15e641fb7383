"""Memoisation, so that only changed inputs are recomputed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache, wraps
from typing import Any, Generic, ParamSpec, TypeVar, cast

Key = TypeVar("Key")
Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")

REMEMBERED_CALLS = 2
"""A reconciliation has two sets of nodes: with and without the copies that shared routes need."""

MAX_FLEET_ENTRIES = 65_536
MIN_FLEET_ENTRIES = 1024
ENTRIES_PER_SERVER = 8

_fleet_caches: list[Any] = []


def fleet_cache(function: Callable[Arguments, Value]) -> Callable[Arguments, Value]:
    """An `lru_cache` for a function of a node or server, which `trim_fleet_caches` keeps in proportion to the fleet."""
    cached = lru_cache(maxsize=MAX_FLEET_ENTRIES)(function)
    _fleet_caches.append(cached)
    return cast("Callable[Arguments, Value]", cached)


def trim_fleet_caches(servers: int) -> None:
    """Empty the caches once one has mostly entries of former nodes and states. They would fill up on the smallest gateway.

    All are emptied together: those with one entry per node fill far more slowly, but with the same former nodes."""
    limit = MIN_FLEET_ENTRIES + ENTRIES_PER_SERVER * servers
    if any(cached.cache_info().currsize > limit for cached in _fleet_caches):
        for cached in _fleet_caches:
            cached.cache_clear()


def memoised(function: Callable[Arguments, Value]) -> Callable[Arguments, Value]:
    """Reuse a result of the last calls if the arguments are equal. Neither they nor the result may be changed later.

    Unlike `lru_cache`, it hashes nothing: comparing collections whose items are the same objects takes next to no time."""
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
    """The previous results by key. A result stays the same object while its arguments are unchanged."""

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
