"""For all tests."""

from __future__ import annotations

import os
import platform
import runpy
import shutil
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis.configuration import set_hypothesis_home_dir
from xdist.workermanage import WorkerController

from nodegate.haproxy.guard import library
from support import memory_folder, state_folder
from support.caches import install_caches
from support.daemon.forked import python_server, use_python_server
from support.daemon.starting import fork_server, use_fork_server
from support.dataplane.haproxies import ALL_VERSIONS, ON_BOTH, VERSIONS, haproxy
from support.hosts.hostimage import CACHE
from support.plugins.order import long_first

RECURSION_LIMIT = sys.getrecursionlimit()

install_caches()

pytest_plugins = [
    "pytester",
    "support.plugins.collection",
    "support.plugins.durations",
    "support.plugins.skips",
    "support.plugins.failures",
    "support.plugins.leaks",
    "support.plugins.seeds",
    "support.plugins.suites",
    "support.plugins.selection",
]

# Hypothesis caches its Unicode tables there, which take each process of a new checkout seconds to build.
set_hypothesis_home_dir(CACHE / "hypothesis")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--haproxy", choices=ALL_VERSIONS, help="the HAProxy of all tests that do not choose their own"
    )
    parser.addoption(
        "--soak", type=float, default=20.0, help="seconds that scenarios/health/test_soak.py runs"
    )


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    path = metafunc.definition.path
    if (
        path.parents[1].name == "scenarios"
        and path.name in ON_BOTH
        and not metafunc.config.getoption("haproxy")
    ):
        metafunc.parametrize("haproxy_in_path", VERSIONS, indirect=True, scope="module")


@pytest.fixture(autouse=True, scope="module")
def haproxy_in_path(request: pytest.FixtureRequest) -> Iterator[None]:
    """Puts the chosen HAProxy where nodegate finds it by itself."""
    with pytest.MonkeyPatch.context() as patch:
        if name := getattr(request, "param", None) or request.config.getoption("haproxy"):
            patch.setenv("PATH", str(haproxy(name).parent), prepend=os.pathsep)
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_configure(config: pytest.Config) -> None:
    """Tests press Ctrl-C, which shells have ignored in what they start in the background, and in all that it starts. And they need
    the native guard as its sources are."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    script = runpy.run_path(str(Path(__file__).parents[1] / "scripts/build_guard.py"))
    if not script["is_current"](library.FILE.parent, platform.machine()):
        raise pytest.UsageError("build the guard first: .venv/bin/python scripts/build_guard.py")
    if hasattr(config, "workerinput"):
        use_fork_server(config.workerinput["fork_server"])
        use_python_server(config.workerinput["python_server"])
    # The quick suite's files are small, and syncing them to a disk is slow.
    if config.getoption("suite") == ["quick"] and not config.option.basetemp and memory_folder():
        config.option.basetemp = folder = state_folder("pytest-")
        config.add_cleanup(lambda: shutil.rmtree(folder, ignore_errors=True))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: WorkerController) -> None:
    """The workers of a parallel run share the fork servers."""
    node.workerinput["fork_server"] = fork_server()
    node.workerinput["python_server"] = python_server()


def pytest_runtest_setup() -> None:
    """A library of web3's raises the limit for the whole process at its import, and far enough that a deeply
    nested text overflows the stack instead of being refused."""
    sys.setrecursionlimit(RECURSION_LIMIT)


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """In a parallel run nobody waits at the end for a long test that started last."""
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    if workers > 1:
        items[:] = long_first(items, workers)
