"""A pytest plug-in: `--suite` selects the tests of one `make` target.

- quick: the unit tests and a few scenarios. They need no root, no system packages and no npm packages.
- extended: the gateway's other scenarios, and tests with the mark `extended`. It repeats the quick suite's properties with all
  their examples, and has the cases that the mark `sampled` keeps out of the quick suite.
- consistency: the checker's fault schedules and the scenarios under load, whose time limits need an otherwise idle machine.
- system: tests with the mark `system`, in whichever file.

`selection.py` narrows a suite further.
"""

from __future__ import annotations

from fnmatch import fnmatch
from functools import cache
from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test

TESTS = Path(__file__).parents[2]
SUITES = ("quick", "extended", "consistency", "system")

QUICK_SCENARIOS = (
    "scenarios/firewall/test_policy_kinds.py",
    "scenarios/keys/test_api_keys.py",
    "scenarios/monitoring/test_status.py",
    "scenarios/operations/test_ready.py",
    "scenarios/validators/test_beacon.py",
)
"""They show that a real HAProxy, the guard, the relay and the daemon work together on this machine."""

EXTENDED = (
    "scenarios/*",
    # Consul, from Debian.
    "contract/test_*consul*.py", "released/test_released.py", "unit/nodes/consul/*", "unit/store/consul/*",
    "unit/nodes/registry/consul/*",
    "unit/daemon/wiring/test_daemon.py", "unit/host/provision/test_role_consul.py",
    # The Kubernetes API server, from conda-forge.
    "released/test_customers.py", "contract/test_*kubernetes*.py",
    # Programs from Debian or conda-forge that check what nodegate renders.
    "unit/render/test_consul.py", "unit/render/test_keepalived.py", "unit/render/test_prometheus.py",
    "unit/test_chart.py", "guard/test_lua_lint.py",
    "consistency/test_anvil.py",  # anvil, from npm
    "released/test_community.py", "released/test_transient.py",  # whole gateways
)  # fmt: skip
"""Patterns of the files that are extended, relative to `tests`."""

CONSISTENCY = (
    "consistency/audits/test_seeds.py",
    "consistency/test_schedules.py",
    "consistency/volunteers/test_seeds.py",
    "released/test_payments.py",
    "released/test_upgrade.py",
    "scenarios/trust/test_preference_errors.py",
)


@cache
def suite_of_file(file: str) -> str:
    """The suite of a file's tests that have no mark of another one. The path is relative to `tests`."""
    if file in CONSISTENCY:
        return "consistency"
    if file not in QUICK_SCENARIOS and any(fnmatch(file, pattern) for pattern in EXTENDED):
        return "extended"
    return "quick"


def _suites_of(item: pytest.Function) -> set[str]:
    for suite in ("system", "extended"):
        if item.get_closest_marker(suite):
            return {suite}
    suite = suite_of_file(item.path.relative_to(TESTS).as_posix())
    if suite == "quick" and item.get_closest_marker("sampled") and not _is_in_sample(item):
        return {"extended"}
    if suite == "quick" and is_hypothesis_test(item.obj):
        return {"quick", "extended"}
    return {suite}


def _is_in_sample(item: pytest.Function) -> bool:
    """Whether this is its test's first case."""
    return not any(item.callspec.indices.values())


def _may_have_tests(file: str, suite: str) -> bool:
    """Importing a test module takes time in every worker."""
    usual = suite_of_file(file)
    return suite in {usual, "system"} or (usual, suite) == ("quick", "extended")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--suite", choices=SUITES, action="append", help="only the tests of this suite; may be repeated"
    )


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    suites = config.getoption("suite")
    if not suites or not collection_path.match("test_*.py"):
        return None
    file = collection_path.relative_to(TESTS).as_posix()
    return not any(_may_have_tests(file, suite) for suite in suites) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if suites := config.getoption("suite"):
        items[:] = [item for item in items if not _suites_of(item).isdisjoint(suites)]
