"""The suite's own plug-ins, each in a pytest run of its own."""

from __future__ import annotations

import re

import pytest

from support.daemon.forked import run_forked
from support.hosts.hostimage import CACHE

PROPERTY = """
import random
from hypothesis import given, settings, strategies as st

def record(value):
    with open("examples.txt", "a") as file:
        print(ascii(value), file=file)

@settings(max_examples=30)
@given(st.integers(), st.text())
def test_property(number, text):
    record((number, text))

def test_with_a_seed(seed):
    record(random.Random(seed).random())
"""

SAMPLED = """
import pytest

@pytest.mark.sampled
@pytest.mark.parametrize("letter", "ab")
@pytest.mark.parametrize("number", [1, 2])
def test_long(number, letter): ...
"""

LEAK = """
import socket
import pytest

class Cycle:
    def __init__(self):
        self.itself = self
        self.socket = socket.socket()

@pytest.fixture
def cycle():
    return Cycle()

def test_leaks():
    Cycle()

def test_leaks_through_a_fixture(cycle):
    pass

def test_closes():
    Cycle().socket.close()
"""

KILLED_RUN = """
import os

def test_fails():
    raise ValueError("no leader")

def test_ends_the_process():
    os._exit(1)
"""

SLOW_TLS_PEER = """
import asyncio
import socket
import ssl

from support.certificates import Authority

def test_closes(tmp_path):
    authority = Authority()
    server_context = authority.context(tmp_path, "localhost")
    client_context = ssl.create_default_context(cadata=authority.pem)
    client, server = socket.socketpair()

    async def connect_and_close():
        peer, (_, writer) = await asyncio.gather(
            asyncio.to_thread(server_context.wrap_socket, server, server_side=True),
            asyncio.open_connection(sock=client, ssl=client_context, server_hostname="localhost"),
        )
        writer.close()
        return peer

    asyncio.run(connect_and_close()).close()
"""


@pytest.fixture(autouse=True)
def _environment(monkeypatch: pytest.MonkeyPatch) -> None:
    # Hypothesis would build its Unicode tables again in each run's folder.
    monkeypatch.setenv("HYPOTHESIS_STORAGE_DIRECTORY", str(CACHE / "hypothesis"))
    # Loading all installed plug-ins would take most of a run's time.
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


def run_pytest(pytester: pytest.Pytester, *options: str) -> pytest.RunResult:
    done = run_forked("python", "-m", "pytest", f"--basetemp={pytester.path / 'temporary'}", *options)
    return pytest.RunResult(done.returncode, done.stdout.splitlines(), done.stderr.splitlines(), 0)


def generated_values(pytester: pytest.Pytester, *options: str) -> list[str]:
    result = run_pytest(pytester, "-p", "randomly", "-p", "support.plugins.seeds", *options)
    result.assert_outcomes(passed=2)
    file = pytester.path / "examples.txt"
    values = file.read_text().splitlines()
    file.unlink()
    return values


def test_a_run_has_the_same_examples_whichever_modules_are_loaded(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_random=PROPERTY)
    first = generated_values(pytester)
    pytester.makepyfile(constants=f"NUMBERS = {list(range(1000, 1200))}")
    pytester.makeconftest("import constants")
    assert generated_values(pytester) == first


def test_an_exploring_run_has_more_examples_and_its_seed_decides_them(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_random=PROPERTY)
    first = generated_values(pytester, "--explore=3", "--randomly-seed=7")
    assert len(first) == 3 * 30 + 1
    assert generated_values(pytester, "--explore=3", "--randomly-seed=7") == first
    assert generated_values(pytester, "--explore=3") != first


@pytest.mark.parametrize(("limit", "examples"), [(10, 10), (100, 30)])
def test_a_limit_reduces_a_propertys_examples_and_never_adds_any(
    pytester: pytest.Pytester, limit: int, examples: int
) -> None:
    pytester.makepyfile(test_random=PROPERTY)
    assert len(generated_values(pytester, f"--max-examples={limit}")) == examples + 1


@pytest.mark.parametrize(("suite", "cases"), [("quick", ["1-a"]), ("extended", ["1-b", "2-a", "2-b"])])
def test_each_case_of_a_sampled_test_is_in_one_suite(
    pytester: pytest.Pytester, suite: str, cases: list[str]
) -> None:
    pytester.makeconftest(
        "import pathlib, support.plugins.suites as suites; suites.TESTS = pathlib.Path.cwd()"
    )
    pytester.makepyfile(test_cases=SAMPLED)
    result = run_pytest(pytester, "-p", "support.plugins.suites", "--suite", suite, "--co", "-q")
    assert re.findall(r"^test_cases.py::test_long\[(.*)\]$", str(result.stdout), re.MULTILINE) == cases


def test_a_leaked_socket_fails_the_test_that_leaked_it(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_sockets=LEAK)
    result = run_pytest(pytester, "-p", "support.plugins.leaks", "-W", "error::ResourceWarning")
    result.assert_outcomes(passed=3, errors=2)
    for name in ("test_leaks", "test_leaks_through_a_fixture"):
        result.stdout.fnmatch_lines(
            [f"* ERROR at teardown of {name} _*", "the test leaked resources:", "*unclosed <socket*"],
            consecutive=True,
        )


def test_a_closed_tls_connection_whose_peer_has_not_responded_is_not_a_leak(
    pytester: pytest.Pytester,
) -> None:
    pytester.makepyfile(test_tls=SLOW_TLS_PEER)
    result = run_pytest(pytester, "-p", "support.plugins.leaks", "-W", "error::ResourceWarning")
    result.assert_outcomes(passed=1)


def test_a_run_that_is_killed_has_named_its_failures(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(test_run=KILLED_RUN)
    result = run_pytest(pytester, "-p", "support.plugins.failures")
    result.stdout.fnmatch_lines(["test_run.py::test_fails failed in call: ValueError: no leader"])


def test_strict_skips_fail_unless_they_are_expected(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        test_module="import pytest; pytest.importorskip('no_such_library')",
        test_functions="""
            import pytest

            @pytest.mark.skipif(True, reason="geth is not installed")
            def test_marked(): ...
            def test_unexpected(): pytest.skip("needs root")
            def test_expected(): pytest.skip("needs IPv6")
        """,
    )
    plugins = ("-p", "support.plugins.skips", "-p", "support.plugins.durations")
    result = run_pytest(
        pytester, *plugins, "--strict-skips", "--durations=5", "--continue-on-collection-errors"
    )
    result.assert_outcomes(skipped=1, failed=1, errors=2)
    result.stdout.fnmatch_lines(
        ["unexpected skip: geth is not installed", "*slowest files*", "*s test_functions.py"]
    )
