"""A pytest plug-in: `--suite` selects the tests of one `make` target. Each test is in exactly one suite.

- quick: needs no root, no system packages and no npm packages.
- extended: the gateway's other scenarios.
- consistency: the checker's fault schedules, whose time limits need an otherwise idle machine.
- system: tests with the mark `system`, in whichever file.
"""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[2]
SUITES = ("quick", "extended", "consistency", "system")

QUICK_SCENARIOS = (
    "api_keys", "backfills", "beacon", "cache", "cache_evidence", "dataplane", "key_mask", "overload", "policy_batches", "policy_enforcement", "policy_kinds",
    "persistent_cache", "policy_restricted", "proxies", "ready", "relay_passes", "status", "upgrade",
)  # fmt: skip
"""The scenarios of the quick suite, all with real HAProxy. Other scenarios are extended."""

EXTENDED = (
    # Consul, from Debian.
    "contract/test_*consul*.py", "released/test_released.py", "unit/nodes/consul/*", "unit/nodes/registry/consul/*",
    # The Kubernetes API server, from conda-forge.
    "released/test_customers.py", "contract/test_*kubernetes*.py",
    # Programs from Debian or conda-forge that check what nodegate renders.
    "unit/tools/render/test_consul.py", "unit/tools/render/test_keepalived.py", "unit/tools/render/test_prometheus.py",
    "unit/test_chart.py", "guard/test_lua_lint.py",
    "consistency/test_anvil.py",  # anvil, from npm
    "released/test_json_types.py", "released/test_transient.py",  # whole gateways
)  # fmt: skip
"""Patterns of the other files that are extended, relative to `tests`."""


def suite_of(file: str) -> str:
    """The suite of a file's tests without the mark `system`. The path is relative to `tests`."""
    if file in {"consistency/test_schedules.py", "consistency/volunteers/test_seeds.py"}:
        return "consistency"
    if file.startswith("scenarios/"):
        is_quick = file.rpartition("/test_")[2].removesuffix(".py") in QUICK_SCENARIOS
    else:
        is_quick = not any(fnmatch(file, pattern) for pattern in EXTENDED)
    return "quick" if is_quick else "extended"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--suite", choices=SUITES, help="only the tests of this suite")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    suite = config.getoption("suite")
    if suite in {None, "system"} or not collection_path.match("test_*.py"):
        return None
    return suite_of(collection_path.relative_to(TESTS).as_posix()) != suite or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if suite := config.getoption("suite"):
        items[:] = [item for item in items if bool(item.get_closest_marker("system")) == (suite == "system")]
