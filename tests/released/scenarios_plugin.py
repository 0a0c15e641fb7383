"""The `conftest.py` that `scenarios.py` adds to a release. It imports that release's modules, not this checkout's."""

from __future__ import annotations

import os
from importlib.metadata import version
from typing import NoReturn

import pytest

import nodegate
from nodegate.haproxy.runtime.driver import HaproxyDriver
from support import free_port
from support.daemon import preloaded

REASON = "it configures HAProxy with the release's own code"


def _skip(*_arguments: object, **_options: object) -> NoReturn:
    pytest.skip(REASON)


def pytest_configure() -> None:
    from support.plugins import skips  # pytest must be the first to import a plug-in

    nodegate.__version__ = version("nodegate")  # scenarios look for it in the output of commands
    HaproxyDriver.__init__ = _skip
    skips.EXPECTED += (REASON,)
    # Claim a block of ports now. If a scenario did so in a private network namespace, two workers would share the block.
    free_port()
    # The release's own fork server names internal modules, which may have moved.
    preloaded.__file__ = os.environ["FORK_SERVER"]
