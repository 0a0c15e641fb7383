"""The fork server for `python -c PROGRAM`, `python -m MODULE` and `python FILE`."""

from __future__ import annotations

import gc
import os
import runpy
import sys
from importlib import import_module

from support.daemon.forking import serve

MODULES = (
    "contract.registry_process",
    "hypothesis.strategies",
    "nodegate.relay.cache.sqlite",
    "nodegate.store.migrations",
    "pytest",
)
"""What the tests' own programs import."""


def run(first: str, *others: str) -> None:
    sys.path.insert(0, os.getcwd())
    if first == "-c":
        sys.argv = [first, *others[1:]]
        exec(others[0], {"__name__": "__main__"})
    elif first == "-m":
        sys.argv = list(others)
        runpy.run_module(others[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv = [first, *others]
        runpy.run_path(first, run_name="__main__")


if __name__ == "__main__":
    gc.disable()
    for module in MODULES:
        import_module(module)
    serve("python")
    run(*sys.argv[1:])
