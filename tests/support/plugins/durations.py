"""A pytest plug-in: `--durations=N` also lists the N slowest folders and files, since many short tests add up."""

from __future__ import annotations

from collections import Counter
from pathlib import PurePath

import pytest


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    count = config.getoption("durations")
    if count is None:
        return
    folders: Counter[PurePath] = Counter()
    files: Counter[PurePath] = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                file = PurePath(report.fspath)
                folders[file.parent] += report.duration
                files[file] += report.duration
    for title, totals in (("folders", folders), ("files", files)):
        terminalreporter.section(f"slowest {title}, summed over the workers")
        for path, seconds in totals.most_common(count or None):
            terminalreporter.write_line(f"{seconds:.0f}s {path}")
