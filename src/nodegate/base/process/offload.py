"""Runs work in a thread only if it would block the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")

MAX_INLINE_BYTES = 65_536
"""The largest input that is processed in the event loop. Parsing this much takes a millisecond or two. For less,
switching to a thread and back would be much of the cost."""


async def offload(size: int, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call `function`, in a thread if its input of `size` bytes is large."""
    if size <= MAX_INLINE_BYTES:
        return function(*args, **kwargs)
    return await asyncio.to_thread(function, *args, **kwargs)
