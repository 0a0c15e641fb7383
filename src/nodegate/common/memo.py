"""Memoisation, so that only changed inputs are recomputed. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from typing import Any, Generic, ParamSpec, TypeVar

Key = TypeVar("Key")
Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")

REMEMBERED_CALLS = 2
"""A reconciliation has two sets of nodes: with and without the copies that shared routes need."""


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
