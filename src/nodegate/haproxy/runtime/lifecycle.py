"""HAProxy's lifecycle: adopt, start, reload and stop, without ever losing the last good configuration."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from typing import TypeVar

from nodegate.base.files.private import DiskFull
from nodegate.base.net.addresses import split_host_port
from nodegate.errors import (
    BadDocument,
    Conflict,
    Malformed,
    NodegateError,
    Refused,
    Unavailable,
    Unsafe,
)
from nodegate.haproxy.config.rendering import parse_binds
from nodegate.haproxy.config.static_config import StaticConfig
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.runtime.firewall import HaproxyFirewall
from nodegate.haproxy.runtime.listeners import offered_addresses, wait_for_addresses
from nodegate.haproxy.runtime.process import HaproxyProcess
from nodegate.haproxy.runtime.served_certificate import ServedCertificate
from nodegate.haproxy.runtime.socket import RuntimeSocket
from nodegate.haproxy.runtime.store import Store, write_text
from nodegate.model import Routing
from nodegate.settings.sections import GatewaySettings

log = logging.getLogger("nodegate.dataplane")

Result = TypeVar("Result")

LISTENER_HOLD_TIMEOUT = 10.0
"""Seconds for which the daemon keeps a dead HAProxy's listening sockets open, so that clients wait in the accept queue
while a service manager restarts HAProxy."""


class Lifecycle:
    """Starts, reloads and stops HAProxy, or takes over one that is already running. If `gateway.start_haproxy` is
    false, starting and stopping are left to a service manager such as systemd."""

    def __init__(
        self, process: HaproxyProcess, store: Store, firewall: HaproxyFirewall, gateway: GatewaySettings
    ) -> None:
        self._process = process
        self._store = store
        self._firewall = firewall
        self._gateway = gateway
        self._certificates = [
            ServedCertificate(gateway, number, process.paths)
            for number in range(len(gateway.all_certificates))
        ]
        self._adopted = False
        self._initialized_pid: int | None = None
        self._lost_at: float | None = None

    async def adopt(self) -> str | None:
        """Take control of an HAProxy that is already running. Return a message for the log, or None if the daemon
        already controls it."""
        known = self._adopted
        self._adopted = True
        if known:
            return None
        self._warn()
        info = await self.info()
        binary = self._process.binary
        if info.version != binary.version:
            log.warning(
                "HAProxy %s keeps running, so that no request is lost. Restart it at a quiet time to switch to %s (%s)",
                info.version,
                binary.version,
                binary.path,
            )
        return (
            f"adopted the running HAProxy, version {info.version}, process {info.pid}, up {info.uptime:.0f} s"
        )

    async def start(self, static: StaticConfig, *, unchanged: bool) -> str:
        """Start HAProxy with the servers that it had when it died, and return a message for the log.

        If HAProxy rejects the configuration `static` with these servers, it is tried without them, and then the last
        configuration that HAProxy accepted. With `unchanged`, the first attempt uses the configuration on disk as it
        is, if there is one.

        Raises Conflict if a listen address is in use, and Unsafe if every configuration is rejected. Raises Unavailable
        if HAProxy does not respond, or if starting it is left to a service manager."""
        if not self._gateway.start_haproxy:
            now = asyncio.get_running_loop().time()
            if self._lost_at is None:
                self._lost_at = now
            if now - self._lost_at > LISTENER_HOLD_TIMEOUT:
                self._process.listeners.release()
            raise Unavailable(
                f"no HAProxy responds on {self._process.paths.runtime_socket}; its service must start it "
                "(gateway.start_haproxy is false): systemctl status nodegate-haproxy"
            )
        try:
            await self._stop_orphaned_master()
            pid = await self._with_first_good(
                static, lambda text: self._process.start(parse_binds(text)), unchanged=unchanged
            )
            await asyncio.to_thread(self._store.approve)
        except NodegateError:
            # The start has failed, so the daemon closes its copies of the listening sockets. Clients would otherwise
            # queue for an HAProxy that may never come up.
            self._process.listeners.release()
            raise
        if not self._adopted:
            self._warn()
        self._adopted = True
        await self.init_process(await self.info())
        return f"started HAProxy {self._process.binary.version}, process {pid}"

    async def prepare(self, static: StaticConfig) -> None:
        """Write the configuration for an HAProxy that a service manager is starting. The configuration that HAProxy
        last used is kept if it is valid and its listen addresses are free. Otherwise `static` is tried.

        Raises Unsafe with HAProxy's message, or Conflict if an address is in use or HAProxy is already running."""
        if (found := await self._process.processes()) is not None:
            directory = self._process.paths.directory
            raise Conflict(
                f"HAProxy is already running in {directory}, process {found.master}; `nodegate down` stops it"
            )

        configured = parse_binds(static.text())

        async def check(text: str) -> None:
            await self._process.validate(self._process.paths.config)
            held = await asyncio.to_thread(offered_addresses, self._process.paths.listeners_socket)
            binds = parse_binds(text)
            try:
                await wait_for_addresses([each for each in binds if each not in configured], held)
            except Conflict as error:
                # The stored configuration listens on an address that the settings no longer have, and another program
                # has taken it. That must not keep HAProxy from starting, so the error becomes Unsafe, which makes the
                # caller try the next configuration.
                raise Unsafe(str(error)) from error
            await wait_for_addresses([each for each in binds if each in configured], held)

        await self._with_first_good(static, check, unchanged=True)

    async def _with_first_good(
        self, static: StaticConfig, attempt: Callable[[str], Awaitable[Result]], *, unchanged: bool
    ) -> Result:
        """Try the preferred HAProxy configuration and then its fallbacks: write each to disk, and call `attempt` with
        it. Return the result of the first attempt that does not raise Unsafe. If all do, raise the first error."""
        await asyncio.to_thread(self._store.prepare)
        await asyncio.to_thread(self.copy_certificate)
        first_error: Unsafe | None = None
        for text in await asyncio.to_thread(
            self._store.candidates, static.text(), static.maps, unchanged=unchanged
        ):
            if first_error is not None:
                log.error("%s; trying to start HAProxy with a fallback configuration", first_error)
            await asyncio.to_thread(self._store.put, text)
            try:
                return await attempt(text)
            except Unsafe as error:
                first_error = first_error or error
        # The loop has tried at least one configuration, and every attempt has failed.
        assert first_error is not None
        raise first_error

    async def reload(
        self, static: StaticConfig, wanted: Routing, maps_before: Mapping[str, Mapping[str, str]]
    ) -> None:
        """Reload HAProxy seamlessly with the configuration `static` and the wanted servers. Raises Unsafe, Refused,
        Conflict (address in use) or BadDocument (certificate), and then leaves everything unchanged."""
        store = self._store
        before = await asyncio.to_thread(store.config)
        copies = await asyncio.to_thread(store.certificates)
        # Only new ports must be free. A new worker shares the old worker's ports, even if the host changes, such as
        # from 127.0.0.1 to *.
        ports = {split_host_port(address)[1] for address in parse_binds(before or "")}
        new = [address for address in static.listen if split_host_port(address)[1] not in ports]
        await wait_for_addresses(new, same_privileges=self._gateway.start_haproxy)
        await asyncio.to_thread(self.copy_certificate)
        await asyncio.to_thread(store.prepare)
        await asyncio.to_thread(store.put_maps, {**static.maps, **wanted.maps})
        try:
            text = static.text(wanted.servers.values())
            await self._process.validate(await asyncio.to_thread(store.draft, text))
            await asyncio.to_thread(store.put, text)
            await self._process.reload()
        except (Unsafe, Refused, DiskFull):
            await asyncio.to_thread(store.put_maps, maps_before)
            for path, pem in copies.items():
                await asyncio.to_thread(write_text, path, pem)
            if before is not None:
                await asyncio.to_thread(store.put, before)
            raise
        await asyncio.to_thread(store.approve)

    async def stop(self, grace: float) -> bool:
        """Stop HAProxy gracefully, giving in-flight requests `grace` seconds. The saved list of servers is discarded,
        because it would be stale at the next start. Returns False if HAProxy was not running, or if a service manager
        owns it."""
        self._adopted = False
        if not self._gateway.start_haproxy:
            return False
        ran = await self._process.stop(grace)
        await asyncio.to_thread(self._store.forget)
        return ran

    def copy_certificate(self) -> None:
        """Copy all TLS certificates to where HAProxy reads them at startup. Raises BadDocument if one is invalid and
        has no earlier copy, or Unavailable."""
        for certificate in self._certificates:
            certificate.copy()

    async def refresh_certificate(self) -> bool:
        """Load changed TLS certificates into the running HAProxy, and return True if there were any. An invalid one
        raises BadDocument or Refused, after the others have been loaded."""
        changed = False
        errors = []
        for certificate in self._certificates:
            try:
                changed |= await certificate.refresh(self._process.runtime)
            except (BadDocument, Refused) as error:
                errors.append(error)
        if errors:
            raise errors[0]
        return changed

    async def info(self) -> reports.Info:
        """HAProxy's `show info`. Raises Unavailable if it does not respond."""
        (reply,) = await self._process.runtime.send([wire.SHOW_INFO])
        return read_info(reply)

    async def init_process(self, info: reports.Info) -> None:
        """Set up a new HAProxy worker: copy its listening sockets, so that they stay open if it dies, and restore the
        stored bans."""
        self._lost_at = None
        if info.pid != self._initialized_pid and await self._process.listeners.hold():
            self._initialized_pid = info.pid
        try:
            await self._firewall.restore_bans(info.pid)
        except (Refused, Malformed) as error:
            log.debug("no bans are active: %s", error)

    def _warn(self) -> None:
        """Log why other HAProxy binaries were not chosen, and warn if the chosen one is outdated."""
        binary = self._process.binary
        for reason in binary.passed_over:
            log.warning("passed over: %s", reason)
        if (warning := binary.age_warning(datetime.now(UTC).date())) is not None:
            log.warning("%s", warning)

    async def _stop_orphaned_master(self) -> None:
        """Stop an HAProxy master that has no workers left. Raises Unavailable if it still has unresponsive workers,
        because killing them would cut their connections."""
        found = await self._process.processes()
        if found is None:
            return
        if found.workers or found.old_workers:
            raise Unavailable(
                f"HAProxy (process {found.master}) does not respond on {self._process.paths.runtime_socket}"
            )
        await self._process.stop(grace=0)


async def read_load(runtime: RuntimeSocket, static: StaticConfig) -> reports.Info:
    """Return HAProxy's `show info`, counting only the connections to which `gateway.maxconn` applies. Raises
    NodegateError."""
    if static.trips == 1:
        (reply,) = await runtime.send([wire.SHOW_INFO])
        return read_info(reply)
    reply, stat = await runtime.send([wire.SHOW_INFO, wire.SHOW_FRONTENDS])
    return reports.without_second_trips(read_info(reply), stat)


def read_info(reply: str) -> reports.Info:
    """Parse the reply to `show info`. Raises Unavailable if it is invalid."""
    try:
        return reports.parse_info(reply)
    except (Malformed, Refused) as error:
        raise Unavailable(str(error)) from error
