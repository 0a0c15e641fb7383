"""A pytest plug-in: a test fails if it leaves an open socket, file or process to the garbage collector.

Such objects are often in reference cycles. Their ResourceWarning would fail whichever later test triggers a collection.
"""

from __future__ import annotations

import asyncio
import gc
import sys
from asyncio.sslproto import SSLProtocol, SSLProtocolState

import pytest


def pytest_configure(config: pytest.Config) -> None:
    gc.set_threshold(100_000)  # each test ends with a collection anyway
    usual_close = asyncio.SelectorEventLoop.close

    def close(loop: asyncio.SelectorEventLoop) -> None:
        if not loop.is_closed() and not loop.is_running():
            _finish_tls_shutdowns(loop)
        usual_close(loop)

    patch = pytest.MonkeyPatch()
    patch.setattr(asyncio.SelectorEventLoop, "close", close)
    config.add_cleanup(patch.undo)


def _finish_tls_shutdowns(loop: asyncio.SelectorEventLoop) -> None:
    """A closed TLS connection keeps its socket until the peer has responded. That is no leak, however late the peer is."""
    closing = (SSLProtocolState.FLUSHING, SSLProtocolState.SHUTDOWN)
    for transport in list(loop._transports.values()):
        protocol = transport.get_protocol()
        if isinstance(protocol, SSLProtocol) and protocol._state in closing:
            transport.abort()
            loop.run_until_complete(asyncio.sleep(0))


def pytest_collection_finish() -> None:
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
