"""The daemon's background tasks and startup banner."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from nodegate import __version__
from nodegate.base.doubling import doubled
from nodegate.base.pace import Sleep
from nodegate.daemon.state import StateDir
from nodegate.errors import BadDocument, NodegateError, Refused, Unavailable
from nodegate.haproxy.runtime.driver import HaproxyDriver
from nodegate.haproxy.runtime.logpipe import AccessLog
from nodegate.monitoring.alerting.service import Alerting
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.ports import Clock
from nodegate.settings.sections import Settings

log = logging.getLogger("nodegate.daemon")

MIN_RESTART_DELAY = 0.2
MAX_RESTART_DELAY = 10.0
CANCEL_INTERVAL = 1.0
"""Seconds between two cancellations of a task that does not end."""
STABLE_AFTER = 30.0
"""A task that ran this many seconds before failing has its backoff reset."""

Run = Callable[[], Awaitable[None]]
"""A job that should run until cancelled."""


async def keep_running(name: str, run: Run, *, restarted: Callable[[str], None]) -> None:
    """Supervise a job: when it fails or returns, restart it with exponential backoff and call `restarted`."""
    loop = asyncio.get_running_loop()
    delay = MIN_RESTART_DELAY
    while True:
        began = loop.time()
        try:
            await run()
            log.error("%s exited unexpectedly; starting it again", name)
        except NodegateError as error:
            log.error("%s: %s; trying again", name, error)
        except Exception:
            log.exception("%s failed because of an internal error; starting it again", name)
        if loop.time() - began > STABLE_AFTER:
            delay = MIN_RESTART_DELAY
        await asyncio.sleep(delay)
        delay = doubled(delay, limit=MAX_RESTART_DELAY)
        restarted(name)


async def run_all(jobs: Mapping[str, Run], stop: asyncio.Event, *, restarted: Callable[[str], None]) -> None:
    """Keep all `jobs` running until `stop` is set, then cancel them and wait until they are gone."""
    tasks = [
        asyncio.create_task(keep_running(name, run, restarted=restarted), name=name)
        for name, run in jobs.items()
    ]
    try:
        await stop.wait()
    finally:
        pending = set(tasks)
        while pending:  # a library may swallow a badly timed cancellation, so repeat it
            for task in pending:
                task.cancel()
            _, pending = await asyncio.wait(pending, timeout=CANCEL_INTERVAL)


CERTIFICATE_CHECK_INTERVAL = 5.0
"""Seconds between checks of the listener's certificate file."""
BINARY_CHECK_INTERVAL = 30.0
"""Seconds between checks whether HAProxy's program has been replaced."""
ACCESS_LOG_CHECK_INTERVAL = 1.0
"""Seconds between checks of the access log and its writer process. If the writer dies, a busy HAProxy fills the pipe to
it within seconds."""


async def watch_access_log(access_log: AccessLog, sleep: Sleep = asyncio.sleep) -> None:
    """Rotate the access log so that it does not fill the disk, and count lost lines. If the log's writer process had to
    be restarted, this raises Unavailable, so that operators get an event about a restarted task."""
    while True:
        await sleep(ACCESS_LOG_CHECK_INTERVAL)
        if await asyncio.to_thread(access_log.look):
            raise Unavailable("the log writer had exited or hung, and was restarted")


async def watch_binary(driver: HaproxyDriver) -> None:
    """Notice an upgrade of HAProxy's package before a reload depends on it."""
    while True:
        await asyncio.sleep(BINARY_CHECK_INTERVAL)
        await driver.check_binary()


async def watch_certificate(driver: HaproxyDriver, alerting: Alerting, clock: Clock) -> None:
    """Reload the certificate file when it changes. An unusable one is reported once; the old one stays in use."""
    last_error = ""
    while True:
        await asyncio.sleep(CERTIFICATE_CHECK_INTERVAL)
        try:
            if await driver.refresh_certificate():
                log.info("the listener's certificate has changed and is in use")
            last_error = ""
        except (BadDocument, Refused) as error:
            if str(error) != last_error:
                message = f"{error}; the old certificate stays in use"
                log.error("%s", message)
                alerting.emit(event(clock.now(), Kind.CERTIFICATE_REFUSED, "gateway", message))
            last_error = str(error)
        except NodegateError:
            continue  # HAProxy is unreachable: the reconciler starts it with the new certificate


def banner(settings: Settings, directory: StateDir, url: str, haproxy_state: str) -> list[str]:
    """The startup banner: addresses, token and state directory."""
    https = settings.gateway.https_addresses
    portal = settings.portal
    lines = [f"nodegate {__version__}: {haproxy_state}"]
    for address in settings.gateway.client_addresses:
        scheme = "https" if address in https else "http"
        lines.append(f"  clients  {scheme}://{address}")
    lines.append(f"  admin    {url}  (token in {directory.token})")
    if portal.listen:
        lines.append(f"  portal   http://{portal.listen} as {portal.public_url}")
    lines.append(f"  state    {directory.path}")
    return lines
