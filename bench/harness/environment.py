"""Environment, ports and working directories for child processes."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

TESTS = Path(__file__).parents[2] / "tests"


def use_tests() -> None:
    """Make the test helpers importable: benchmarks start the same components."""
    if str(TESTS) not in sys.path:
        sys.path.append(str(TESTS))


def clean_environment() -> dict[str, str]:
    """The environment without NODEGATE_*, so that a benchmark cannot reach the user's real gateway."""
    return {name: value for name, value in os.environ.items() if not name.startswith("NODEGATE_")}


def free_port() -> int:
    """A free loopback port that will not be assigned to a test or an outgoing connection."""
    use_tests()
    from support import free_port as reserved

    return int(reserved())


@contextmanager
def scratch() -> Iterator[Path]:
    """A temporary directory, with a short path because it holds Unix sockets."""
    path = Path(tempfile.mkdtemp(prefix="ngb-"))
    try:
        yield path
    finally:
        shutil.rmtree(path, ignore_errors=True)
