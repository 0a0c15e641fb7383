"""A pytest plug-in: makes collection cheaper, which each worker of a parallel run does in full."""

from __future__ import annotations

import fcntl
import gc

import pytest


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Nearly all that collection creates stays, so a search for garbage would be wasted."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """In a new checkout, one worker compiles a module and rewrites its assertions. The others wait, and load its bytecode."""
    if not isinstance(collector, pytest.Module) or _has_bytecode(collector):
        return (yield)
    with collector.path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        if _has_bytecode(collector):
            fcntl.flock(file, fcntl.LOCK_UN)
        return (yield)


def _has_bytecode(module: pytest.Module) -> bool:
    return any((module.path.parent / "__pycache__").glob(f"{module.path.stem}.*.pyc"))
