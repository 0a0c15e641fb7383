"""A pytest plug-in: a worker of a parallel run sends only the messages that the terminal uses.

xdist sends six for each test, which costs more than most unit tests do.
"""

from __future__ import annotations

from typing import Any

import pytest

MIN_SECONDS = 0.02
"""A shorter set-up or teardown is missing from `--durations`."""


def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    if config.get_verbosity() > 0 or config.getoption("xmlpath", None):
        return
    for plugin in config.pluginmanager.get_plugins():
        if type(plugin).__name__ == "WorkerInteractor":
            _filter_events(plugin)


def _filter_events(worker: Any) -> None:
    send = worker.sendevent

    def send_if_needed(name: str, **fields: Any) -> None:
        if is_needed(name, fields):
            send(name, **fields)

    worker.sendevent = send_if_needed


def is_needed(event: str, fields: dict[str, Any]) -> bool:
    if event != "testreport":
        return event not in {"logstart", "logfinish"}
    report = fields["data"]
    return report["when"] == "call" or report["outcome"] != "passed" or report["duration"] >= MIN_SECONDS
