"""What the daemon says at its start, and the jobs that look after the certificate and the access log."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from nodegate.daemon.state import StateDir
from nodegate.daemon.wiring import jobs
from nodegate.daemon.wiring.jobs import banner, watch_access_log, watch_certificate
from nodegate.errors import BadDocument, Unavailable
from nodegate.monitoring.telemetry.events import Kind
from nodegate.settings.sections import Settings
from support import running, until
from support.daemon.daemon_double import NoEvents, SetClock


@pytest.mark.parametrize(
    ("sections", "words"),
    [
        ({}, {"clients  http://127.0.0.1:14267", "admin    http://x  (token in /s/token)", "state    /s"}),
        ({"gateway": {"tls_certificate": "/c.pem"}}, {"clients  https://127.0.0.1:14267"}),
    ],
)
def test_the_startup_banner_lists_all_configured_addresses(sections: dict[str, Any], words: set[str]) -> None:
    first, *lines = banner(
        Settings.model_validate(sections), StateDir(Path("/s")), "http://x", "HAProxy runs"
    )
    assert first.endswith(": HAProxy runs")
    found = {line.strip() for line in lines}
    assert words <= found
    assert not any(line.startswith("portal") for line in found)


class Driver:
    """Says of the certificate what `steps` say, one after the other, and then that it is the same."""

    def __init__(self, *steps: object) -> None:
        self.steps = list(steps)

    async def refresh_certificate(self) -> bool:
        step = self.steps.pop(0) if self.steps else False
        if isinstance(step, Exception):
            raise step
        return bool(step)


async def test_a_bad_certificate_is_reported_once_and_again_after_a_good_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(jobs, "CERTIFICATE_CHECK_INTERVAL", 0.0)
    bad = BadDocument.at("c.pem", "no key")
    events = NoEvents()
    driver = Driver(bad, Unavailable("HAProxy is away"), bad, True, bad)
    async with running(watch_certificate(driver, events, SetClock())):
        await until(lambda: not driver.steps)
    assert [each.kind for each in events.emitted] == [Kind.CERTIFICATE_REFUSED] * 2
    assert events.emitted[0].text.endswith("no key; the old certificate stays in use")


async def test_a_restart_of_the_access_log_writer_is_reported_as_a_failure(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Log:
        looks = 0

        def look(self) -> bool:
            self.looks += 1
            return self.looks > 2

    monkeypatch.setattr(jobs, "ACCESS_LOG_CHECK_INTERVAL", 0.0)
    log = Log()
    with pytest.raises(Unavailable, match="was restarted"):
        await watch_access_log(log)
    assert log.looks == 3
