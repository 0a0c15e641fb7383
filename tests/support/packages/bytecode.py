"""Checks that an installation has bytecode, without which every process that cannot write it compiles what it imports."""

from __future__ import annotations

_PROGRAM = """
import importlib.machinery, sys

compile_source = importlib.machinery.SourceFileLoader.source_to_code

def report(loader, data, path, *args, **kwargs):
    if str(path).startswith(sys.prefix):
        print(path)
    return compile_source(loader, data, path, *args, **kwargs)

importlib.machinery.SourceFileLoader.source_to_code = report
import nodegate.relay.worker, nodegate.relay.cache.valkey
"""

LIST_UNCOMPILED = ("-B", "-I", "-c", _PROGRAM)
"""Arguments for an installation's Python. It prints the relay's source files that lack current bytecode, and writes none."""
