"""Caches for pure functions that a real process calls once, and a test run calls for each gateway or command."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from contextlib import AbstractContextManager
from functools import cache, lru_cache
from types import SimpleNamespace
from unittest.mock import patch

from nodegate import cli
from nodegate.base.files import kept
from nodegate.policy.compiler import program
from nodegate.policy.values import Policy

MAX_PROGRAMS = 64

_compile = program.program_parts
_programs: dict[tuple[str, str], list[str]] = {}


def install_caches() -> None:
    """Build each command's parser once, and compress the guard's library and the Lua programs once."""
    cli.load = cache(cli.load)
    kept.zlib = SimpleNamespace(compress=lru_cache(maxsize=64)(zlib.compress), decompress=zlib.decompress)


def cached_programs() -> AbstractContextManager[object]:
    """Within this block, equal policies are compiled for the guard only once. Tests of the compiler must not use it."""
    return patch.object(program, "program_parts", _program_parts)


def _program_parts(policy: Policy, keyless_pools: Sequence[str] | None = None) -> list[str]:
    key = (policy.model_dump_json(), repr(keyless_pools))
    if key not in _programs:
        if len(_programs) == MAX_PROGRAMS:
            _programs.clear()
        _programs[key] = _compile(policy, keyless_pools)
    return list(_programs[key])
