"""A pytest plug-in: names each failure at once. pytest does so only at the end, which a run that times out never reaches."""

from __future__ import annotations

import pytest

MAX_MESSAGE_CHARS = 2000


class _FailurePrinter:
    def __init__(self, terminal: pytest.TerminalReporter) -> None:
        self._terminal = terminal

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.failed:
            return
        crash = getattr(report.longrepr, "reprcrash", None)
        message = crash.message if crash else report.longreprtext
        self._terminal.write_line(f"\n{report.nodeid} failed in {report.when}: {message[:MAX_MESSAGE_CHARS]}")
        self._terminal.flush()


def pytest_sessionstart(session: pytest.Session) -> None:
    plugins = session.config.pluginmanager
    if terminal := plugins.get_plugin("terminalreporter"):
        plugins.register(_FailurePrinter(terminal))
