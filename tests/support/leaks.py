"""A pytest plug-in: a test fails if it leaves an open socket, file or process to the garbage collector.

Such objects are often in reference cycles. Their ResourceWarning would fail whichever later test triggers a collection.
"""

from __future__ import annotations

import gc
import sys

import pytest


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item):
    try:
        yield
    finally:
        item.funcargs = {}  # pytest drops the fixtures' values only after this hook
        errors = _collect_garbage()
    if errors:
        pytest.fail("\n".join(["the test leaked resources:", *errors]), pytrace=False)


def _collect_garbage() -> list[str]:
    """The errors that finalizers raised. Warnings are errors in this suite."""
    errors = []
    usual_hook = sys.unraisablehook
    sys.unraisablehook = lambda unraisable: errors.append(repr(unraisable.exc_value))
    try:
        gc.collect()
    finally:
        sys.unraisablehook = usual_hook
    # The next collection skips the survivors, and so takes microseconds instead of a third of a second.
    gc.freeze()
    return errors
