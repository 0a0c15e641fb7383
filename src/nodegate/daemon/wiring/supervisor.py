"""The daemon's process: signals, the admin API, and reloads of nodegate.toml.

A reload replaces the whole `Daemon` by one with the new settings, which adopts HAProxy as after a restart. So no
component has to handle changing settings. The admin API and the dashboard keep running, and are pointed at the new
components.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from dataclasses import fields, replace
from functools import partial
from typing import TYPE_CHECKING

from nodegate.base.files.pem import system_context
from nodegate.base.kind_files import use_kind_files
from nodegate.base.net.addresses import local_host_port
from nodegate.base.net.listener import bind_listener
from nodegate.base.process import heap
from nodegate.components import Reloader
from nodegate.daemon.config_source import ConfigSource, LoadedConfig, haproxy_files
from nodegate.daemon.state import StateDir
from nodegate.daemon.watchdog import Watchdog
from nodegate.daemon.wiring.admin import AdminServer
from nodegate.daemon.wiring.daemon import Announce, Daemon
from nodegate.daemon.wiring.jobs import Run, banner, run_all
from nodegate.errors import NodegateError, Refused, Unavailable, Unsafe
from nodegate.haproxy.runtime.alive import until
from nodegate.kinds import adapters, adapters_with
from nodegate.kinds import faults as kind_faults
from nodegate.kinds.files.adapter import FileKind
from nodegate.model.actor import AUTOMATIC, Actor, ActorType
from nodegate.monitoring.telemetry.audit import acting, current_actor
from nodegate.monitoring.telemetry.events import Kind, event
from nodegate.nodes.probe.inspection import require_readable
from nodegate.settings.changes import reloadable, setting_changes
from nodegate.settings.sections import Settings
from nodegate.views.reload import ReloadDocument

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

log = logging.getLogger("nodegate.daemon")

SWITCH_WAIT = 10.0
"""Seconds for which the admin API holds a request back while the daemon is replaced."""
ROLLBACK_RETRY_DELAY = 2.0
"""Seconds between attempts to return to the previous settings."""
POLICY_WAIT = 2.0
"""Seconds that a reload waits for each policy to become active, which normally takes a tenth of a second."""
MAX_LISTED_CHANGES = 100
"""The maximum number of changes that the event about a reload lists. A configuration file may declare thousands of
nodes."""


class Supervisor(Reloader):
    """Runs the `Daemon`, and replaces it with a new one at each reload. The argument `source` is None for a gateway
    without a configuration file. The constructor raises BadDocument for invalid nodes."""

    def __init__(self, settings: Settings, directory: StateDir, source: ConfigSource | None = None) -> None:
        self._directory = directory
        self._source = source
        self._loaded = source.loaded(settings) if source else LoadedConfig(settings=settings, digests={})
        self._daemon = Daemon(settings, directory)
        self._resources = AsyncExitStack()
        self._jobs: dict[str, Run] = {}
        # A copy of the context for the admin API and the dashboard. A reload points its fields at the new daemon's
        # components.
        self._context = replace(self._daemon.context)
        self._interrupt = asyncio.Event()
        self._hangup = asyncio.Event()
        self._settled = asyncio.Event()
        self._ended_by: signal.Signals | None = None
        self._pending: tuple[LoadedConfig, asyncio.Future[ReloadDocument]] | None = None
        self._reloading = asyncio.Lock()
        # Who requested the current reload, for the audit log. It is stored here, because the daemon is replaced in
        # another task than the one that called `reload`.
        self._reloaded_by = AUTOMATIC
        self._last_error = ""
        self._rollback_attempts = 0
        self._ending = asyncio.Event()

    async def serve(self, announce: Announce, restart_command: Sequence[str] = ()) -> None:
        """Run until SIGINT or SIGTERM. `restart_command` replaces this process if it hangs. Raises Conflict if an
        address is in use, and any error from starting HAProxy."""
        address = self._daemon.settings.gateway.admin
        async with AsyncExitStack() as stack:
            stack.enter_context(_handling(signal.SIGHUP, self._hangup.set))
            await stack.enter_async_context(self._resources)
            listener = stack.enter_context(
                bind_listener(address, key="gateway.admin", advice="choose another address with --admin")
            )
            await self._start(self._daemon)
            admin = AdminServer(self._context, listener, self._gated)
            stack.push_async_callback(admin.close)
            try:
                announce(self._publish_address())
                await self._daemon.report_start()
                for note in self._context.access_notes():
                    log.warning("%s", note)
                await admin.load_early()
                jobs: dict[str, Run] = {
                    "admin API": admin.run,
                    "reload": self._reload_on_hangup,
                    "heap": heap.collect_after_growth,
                }
                await self._run(jobs, restart_command)
            except asyncio.CancelledError:  # Ctrl-C before the jobs run: HAProxy is already serving
                pass
            await self._daemon.shut_down(self._ended_by or signal.SIGINT, announce)

    async def reload(self) -> ReloadDocument:
        """Read nodegate.toml again, and apply it. Raises Refused if the gateway has no configuration file, and Unsafe
        if the reload fails, which leaves the old settings active."""
        if self._source is None:
            return await super().reload()
        async with self._reloading:
            self._reloaded_by = current_actor()
            kinds = {node.pool: node.kind for node in self._context.snapshot().nodes}
            try:
                loaded = await asyncio.to_thread(self._source.load, kinds)
                await self._try_changed_probes(loaded)
                result = asyncio.get_running_loop().create_future()
                self._pending = (loaded, result)
                self._interrupt.set()
                document: ReloadDocument = await asyncio.shield(result)
            except NodegateError as error:
                self._last_error = "; ".join(str(error).splitlines())
                self._report(
                    Kind.RELOAD_FAILED, f"the reload failed, nothing has changed: {self._last_error}"
                )
                raise Unsafe(f"{error}\nnot reloaded: the previous configuration stays active") from error
            self._last_error = ""
            return document

    async def _try_changed_probes(self, loaded: LoadedConfig) -> None:
        """Before a reload, try each changed `[probe]` section of a kind file on that kind's healthy nodes. Raises
        BadDocument if the new probe fails on them, because applying it would mark them all as down."""
        snapshot = self._context.snapshot()
        healthy = [
            subject
            for name, health in snapshot.health.nodes.items()
            if health.status.is_healthy and (subject := self._daemon.reconciler.prober.subject(name))
        ]
        chains = {
            name: loaded.settings.pool(name).chain or view.chain
            for name, view in snapshot.health.pools.items()
        }
        for kind, new in adapters_with(loaded.kind_files).items():
            old = adapters().get(kind)
            if isinstance(new, FileKind) and isinstance(old, FileKind) and new.probe != old.probe:
                of_kind = [each for each in healthy if each.node.kind == kind]
                await require_readable(new, of_kind, chains, self._daemon.settings.probe)

    def notes(self) -> tuple[str, ...]:
        """Notes on where the running configuration differs from the files."""
        notes = []
        if self._source is not None and (changed := self._source.changed(self._loaded)):
            advice = "run `nodegate reload`"
            if self._last_error:
                advice = f"the last reload failed: {self._last_error}"
            notes.append(f"changed on disk, and not applied: {', '.join(map(str, changed))}; {advice}")
        if keys := self._waiting_for_restart():
            notes.append(f"not applied until nodegate is restarted: {', '.join(keys)}")
        return tuple(notes)

    def _waiting_for_restart(self) -> tuple[str, ...]:
        running, wanted = (
            # Leave out nodes and pools: they need no restart, and there may be thousands.
            each.model_copy(update={"nodes": (), "pools": {}})
            for each in (self._daemon.settings, self._loaded.settings)
        )
        return tuple(change.key for change in setting_changes(running, wanted) if change.needs_restart)

    # Running the daemon's jobs, and handling signals

    async def _run(self, own_jobs: dict[str, Run], restart_command: Sequence[str]) -> None:
        """Run the daemon's jobs until a signal ends the process, and replace the daemon at each reload."""
        stop = asyncio.Event()
        own = asyncio.create_task(run_all(own_jobs, stop, restarted=self._restarted))
        watchdog = asyncio.create_task(self._run_watchdog(restart_command))
        try:
            with (
                _handling(signal.SIGINT, lambda: self._end(signal.SIGINT)),
                _handling(signal.SIGTERM, lambda: self._end(signal.SIGTERM)),
            ):
                while self._ended_by is None:
                    self._settled.set()
                    await run_all(self._jobs, self._interrupt, restarted=self._restarted)
                    self._interrupt.clear()
                    if self._pending is not None and not self._ended_by:
                        (loaded, result) = self._pending
                        self._pending = None
                        self._settled.clear()
                        try:
                            result.set_result(await self._switch(loaded))
                        except NodegateError as error:
                            result.set_exception(error)
                        # Collect garbage now, to free the several MB that the replaced daemon held.
                        heap.collect()
        finally:
            stop.set()
            self._ending.set()
            await own
            await watchdog

    async def _run_watchdog(self, restart_command: Sequence[str]) -> None:
        """Run the watchdog. It ends before the other jobs, so that a daemon that hangs while stopping is not
        restarted."""
        watchdog = Watchdog(
            timeout=self._daemon.settings.gateway.watchdog_timeout,
            command=restart_command,
            # Rollback attempts count as progress, because a restart would read the configuration that has just failed.
            progress=lambda: (self._daemon.reconciler.heartbeats, self._rollback_attempts),
            report=self._report_hang,
        )
        await run_all({"watchdog": watchdog.run}, self._ending, restarted=self._restarted)

    def _report_hang(self, text: str) -> None:
        log.warning("%s", text)
        self._context.alerting.emit(event(self._context.clock.now(), Kind.DAEMON_HUNG, "gateway", text))

    def _end(self, number: signal.Signals) -> None:
        self._ended_by = self._ended_by or number
        self._ending.set()
        self._interrupt.set()

    def _restarted(self, task: str) -> None:
        self._context.telemetry.task_restarts.labels(task).inc()
        text = f"the task {task} failed and was restarted; see the log"
        self._context.alerting.emit(
            event(self._context.clock.now(), Kind.TASK_RESTARTED, "gateway", text, task=task)
        )

    async def _reload_on_hangup(self) -> None:
        while True:
            await self._hangup.wait()
            self._hangup.clear()
            try:
                with acting(Actor(ActorType.OPERATOR, via="SIGHUP")):
                    await self.reload()
            except Refused as error:
                log.warning("SIGHUP: %s", error)
            except Unsafe:
                continue  # `reload` has already logged the failure

    def _gated(self, app: ASGIApp) -> ASGIApp:
        """Hold requests back while the daemon is replaced, so that none works on closed components."""

        async def gated(scope: Scope, receive: Receive, send: Send) -> None:
            if not self._settled.is_set():
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._settled.wait(), SWITCH_WAIT)
            await app(scope, receive, send)

        return gated

    def _publish_address(self) -> list[str]:
        """Write the admin API's address for commands, and return the startup banner."""
        settings = self._daemon.settings
        url = f"http://{local_host_port(settings.gateway.admin)}"
        warnings = [*kind_faults()]
        try:
            self._directory.publish_admin(url)
        except Unavailable as error:  # the gateway can run without the file that holds the admin URL
            warnings.append(f"{error}; commands need --admin {url} and NODEGATE_TOKEN until the next start")
        shown = banner(settings, self._directory, url, self._daemon.haproxy_state)
        return [*shown, *(f"! {fault}" for fault in warnings)]

    # Replacing the daemon with a new one in a reload

    async def _start(self, daemon: Daemon) -> None:
        self._jobs = await self._resources.enter_async_context(daemon.running())
        daemon.context.reloader = self
        for each in fields(self._context):
            setattr(self._context, each.name, getattr(daemon.context, each.name))
        self._daemon = daemon

    async def _switch(self, loaded: LoadedConfig) -> ReloadDocument:
        """Replace the current daemon with one that has the `loaded` settings. The current daemon's jobs must have
        ended. On a failure, a daemon with the old settings is started, and NodegateError is raised."""
        old = self._daemon
        settings = reloadable(old.settings, loaded.settings)
        files = [
            path
            for path, digest in loaded.digests.items()
            if self._loaded.digests.get(path, digest) != digest
        ]
        kind_changes = _added_and_removed_kind_files(self._loaded, loaded)
        await old.alerting.end()
        await self._resources.aclose()
        use_kind_files(loaded.kind_files)
        system_context.cache_clear()
        try:
            await self._succeed(old, settings, force_reload=bool({*files} & {*haproxy_files(settings)}))
        except Exception as error:
            use_kind_files(self._loaded.kind_files)
            await self._roll_back(old)
            if isinstance(error, NodegateError):
                raise
            log.exception("the reload failed because of an internal error")
            raise NodegateError("internal error; see nodegate's log") from error
        self._loaded = loaded
        await self._until_policies_are_active()
        assert self._source is not None
        changes = [
            *map(str, setting_changes(old.settings, settings)),
            *(f"{path}: changed" for path in files if path != self._source.path),
            *kind_changes,
        ]
        document = ReloadDocument(
            file=str(self._source.path),
            changes=tuple(changes),
            needs_restart=self._waiting_for_restart(),
            notes=self._context.access_notes(),
        )
        self._report_reload(document)
        return document

    async def _succeed(self, old: Daemon, settings: Settings, *, force_reload: bool = False) -> None:
        daemon = Daemon(settings, self._directory, old)
        daemon.driver.force_reload = force_reload
        try:
            await self._start(daemon)
        except Exception:
            await daemon.alerting.end()
            raise

    async def _until_policies_are_active(self) -> None:
        """Wait until HAProxy enforces each policy. Its threads poll for new policies, so one is not active as soon as
        it is sent."""
        for policy in self._daemon.reconciler.static_config().guarded.used:
            await until(partial(self._daemon.driver.obeys, policy.name, policy.version), POLICY_WAIT)

    async def _roll_back(self, old: Daemon) -> None:
        """Start a daemon with the old settings, however long that takes. HAProxy serves meanwhile."""
        while self._ended_by is None:
            self._rollback_attempts += 1
            try:
                await self._succeed(old, old.settings)
            except NodegateError as error:
                log.error("cannot return to the previous configuration yet: %s", error)
                await asyncio.sleep(ROLLBACK_RETRY_DELAY)
            else:
                return

    def _report_reload(self, document: ReloadDocument) -> None:
        listed = document.changes[:MAX_LISTED_CHANGES]
        more = len(document.changes) - MAX_LISTED_CHANGES
        parts = list(listed) or ["no changes"]
        if more > 0:
            parts.append(f"and {more} more")
        if document.needs_restart:
            parts.append(f"not applied until a restart: {', '.join(document.needs_restart)}")
        text = f"{document.file} was reloaded: {'; '.join(parts)}"
        self._report(Kind.RELOADED, text, changes=list(listed), needs_restart=list(document.needs_restart))

    def _report(self, kind: Kind, text: str, **data: list[str]) -> None:
        level = logging.INFO if kind is Kind.RELOADED else logging.ERROR
        log.log(level, "%s", text)
        with acting(self._reloaded_by):
            self._context.audit(kind, "gateway", text, **data)


def _added_and_removed_kind_files(old: LoadedConfig, new: LoadedConfig) -> list[str]:
    before = old.kind_files.documents.keys()
    after = new.kind_files.documents.keys()
    changes = []
    for kind in sorted(before ^ after):
        change = "added" if kind in after else "removed"
        changes.append(f"{new.kind_files.folder}/{kind}.toml: {change}")
    return changes


@contextmanager
def _handling(number: signal.Signals, handler: Callable[[], None]) -> Iterator[None]:
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(number, handler)
    try:
        yield
    finally:
        loop.remove_signal_handler(number)
