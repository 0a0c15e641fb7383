"""A pytest plug-in: with `--strict-skips`, a test that skips for lack of a program or a permission fails."""

from __future__ import annotations

import pytest

EXPECTED = (
    # The kernel and its file systems.
    "needs IPv6",
    "no IPv6 here",
    "no AF_INET6 on the loopback",
    "needs Linux 6.3",
    "the file system keeps no attributes",
    # CI runs as root.
    "root may read every file",
    "root may not log in on this machine",
    # A shallow clone, or an archive of the sources.
    "this checkout lacks the commit",
    # The set-up cannot install it, so these tests are optional. The contract also runs against its recordings.
    "needs iota-node",
    "needs iota-indexer",
    # The test ran across midnight.
    "the quota has renewed",
)
"""How the reasons begin that no installation can remove."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--strict-skips", action="store_true", help="fail on an unexpected skip")


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item):
    return _checked((yield), item.config)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report(collector: pytest.Collector):
    return _checked((yield), collector.config)


def _checked(report: pytest.TestReport | pytest.CollectReport, config: pytest.Config):
    if report.skipped and config.getoption("strict_skips") and not hasattr(report, "wasxfail"):
        _, _, message = report.longrepr
        reason = message.removeprefix("Skipped: ")
        if not reason.startswith(EXPECTED):
            report.outcome = "failed"
            report.longrepr = f"unexpected skip: {reason}"
    return report
