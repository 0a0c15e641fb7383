"""One HAProxy runs, whoever started it. Start, reload and stop never lose its last good configuration."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from datetime import UTC, datetime
from typing import TypeVar

from nodegate.common.errors import (
    BadDocument,
    Conflict,
    Malformed,
    NodegateError,
    Refused,
    Unavailable,
    Unsafe,
)
from nodegate.common.model import Routing
from nodegate.common.settings import GatewaySettings
from nodegate.common.systemfile.text import is_missing
from nodegate.haproxy.config.paths import CERTIFICATE
from nodegate.haproxy.config.rendering import listen_in
from nodegate.haproxy.config.static_config import Shape
from nodegate.haproxy.protocol import reports, wire
from nodegate.haproxy.runtime.certificate import STANDS_IN, make_stand_in, read_certificate
from nodegate.haproxy.runtime.firewall import HaproxyFirewall
from nodegate.haproxy.runtime.listeners import offered, wait_for_addresses
from nodegate.haproxy.runtime.process import HaproxyProcess
from nodegate.haproxy.runtime.store import Store, read_text, write_text

log = logging.getLogger("nodegate.dataplane")

Result = TypeVar("Result")

HELD_FOR = 10.0
"""Seconds in which clients wait for an HAProxy that its service starts again."""


class Lifecycle:
    """Adopts, starts and stops HAProxy, and gives each new process what it is due. Without `gateway.start_haproxy` a
    service of its own starts and stops it."""

    def __init__(
        self, process: HaproxyProcess, store: Store, firewall: HaproxyFirewall, gateway: GatewaySettings
    ) -> None:
        self._process = process
        self._store = store
        self._firewall = firewall
        self._gateway = gateway
        self._certificate, self._served = gateway.tls_certificate, process.paths.certificate
        self._adopted = False
        self._met: int | None = None
        self._lost_at: float | None = None

    async def adopt(self, shape: Shape) -> str | None:
        """Take the HAProxy that answers for ours; one sentence on it the first time."""
        known, self._adopted = self._adopted, True
        if known:
            return None
        self._warn(shape)
        info, binary = await self.info(), self._process.binary
        if info.version != binary.version:
            log.warning(
                "HAProxy %s keeps running, so that no request is lost. Restart it in a quiet moment to change to %s (%s)",
                info.version, binary.version, binary.path,
            )  # fmt: skip
        return (
            f"adopted the running HAProxy, version {info.version}, process {info.pid}, up {info.uptime:.0f} s"
        )

    async def start(self, shape: Shape, *, as_it_was: bool) -> str:
        """Start HAProxy with the servers it had when it died; returns one sentence on it.

        `as_it_was` starts its last configuration untouched, if there is one. Otherwise that is `shape` with the old
        servers; if HAProxy does not take these, without them; if it does not take the shape at all, the last good
        configuration. Raises as `HaproxyProcess.start`, and Unavailable when that is another service's to do, or one
        is there and does not answer."""
        if not self._gateway.start_haproxy:
            now = asyncio.get_running_loop().time()
            self._lost_at = now if self._lost_at is None else self._lost_at
            if now - self._lost_at > HELD_FOR:
                self._process.listeners.release()
            raise Unavailable(
                f"no HAProxy answers on {self._process.paths.runtime_socket}; its service is to start it "
                "(gateway.start_haproxy is false): systemctl status nodegate-haproxy"
            )
        try:
            await self._clear_away()
            pid = await self._with_first_good(
                shape, lambda text: self._process.start(listen_in(text)), as_it_was=as_it_was
            )
            await asyncio.to_thread(self._store.approve)
        except NodegateError:
            self._process.listeners.release()  # no client shall wait for what may never come
            raise
        if not self._adopted:
            self._warn(shape)
        self._adopted = True
        await self.meet(await self.info())
        return f"started HAProxy {self._process.binary.version}, process {pid}"

    async def prepare(self, shape: Shape) -> None:
        """Leave a configuration in place that HAProxy takes and whose addresses are free, chosen as `start` does with
        `as_it_was`. Raises Unsafe with HAProxy's words, Conflict for a taken address or an HAProxy that runs already."""
        if (found := await self._process.processes()) is not None:
            place = self._process.paths.directory
            raise Conflict(
                f"HAProxy runs on {place} already, process {found.master}; `nodegate down` stops it"
            )

        async def check(text: str) -> None:
            await self._process.validate(self._process.paths.config)
            held = await asyncio.to_thread(offered, self._process.paths.listeners_socket)
            await wait_for_addresses(listen_in(text), held)

        await self._with_first_good(shape, check, as_it_was=True)

    async def _with_first_good(
        self, shape: Shape, attempt: Callable[[str], Awaitable[Result]], *, as_it_was: bool
    ) -> Result:
        """Put one configuration after the other in place until `attempt` does not raise Unsafe; returns what it
        gave."""
        await asyncio.to_thread(self._store.prepare)
        await asyncio.to_thread(self.take_certificate)
        fault: Unsafe | None = None
        for text in await asyncio.to_thread(
            self._store.candidates, shape.text(), shape.maps, as_it_was=as_it_was
        ):
            if fault is not None:
                log.error("%s; trying to start HAProxy with less", fault)
            await asyncio.to_thread(self._store.put, text)
            try:
                return await attempt(text)
            except Unsafe as error:
                fault = fault or error
        assert fault is not None  # there is always the shape's own text
        raise fault

    async def reload(
        self, shape: Shape, wanted: Routing, maps_before: Mapping[str, Mapping[str, str]]
    ) -> None:
        """Replace the running configuration by `shape` with the wanted servers, without a gap. Raises Unsafe,
        Refused, Conflict for an address that is taken, BadDocument for a certificate: all is then as it was."""
        store = self._store
        before = await asyncio.to_thread(store.config)
        new = set(shape.listen) - set(listen_in(before or ""))
        await wait_for_addresses(sorted(new), with_its_rights=self._gateway.start_haproxy)
        await asyncio.to_thread(self.take_certificate)
        await asyncio.to_thread(store.prepare)
        await asyncio.to_thread(store.put_maps, {**shape.maps, **wanted.maps})
        try:
            text = shape.text(wanted.servers.values())
            await self._process.validate(await asyncio.to_thread(store.draft, text))
            await asyncio.to_thread(store.put, text)
            await self._process.reload()
        except (Unsafe, Refused):
            await asyncio.to_thread(store.put_maps, maps_before)
            if before is not None:
                await asyncio.to_thread(store.put, before)
            raise
        await asyncio.to_thread(store.approve)

    async def stop(self, grace: float) -> bool:
        """End HAProxy in order: requests under way have `grace` seconds. Its servers are forgotten, as they will not
        be current at the next start. False when none ran, or when it is another service's."""
        self._adopted = False
        if not self._gateway.start_haproxy:
            return False
        ran = await self._process.stop(grace)
        await asyncio.to_thread(self._store.forget)
        return ran

    def take_certificate(self) -> None:
        """Copy the listener's certificate to where HAProxy reads it at its start. Blocks. A bad file leaves the last
        good copy in use; raises BadDocument when there is none, and Unavailable as `make_stand_in`."""
        if self._certificate is None:
            return
        if self._is_awaited():
            if read_text(self._served) is None:
                write_text(self._served, make_stand_in())
            log.warning(
                "%s is not there yet: clients do not trust the gateway until `nodegate certificate get` has got one",
                self._certificate,
            )
            return
        try:
            write_text(self._served, read_certificate(self._certificate))
        except BadDocument as error:
            if read_text(self._served) is None:
                raise
            log.error("%s; the last good certificate stays in use", error)

    async def refresh_certificate(self) -> bool:
        """Give the running HAProxy the certificate file as it is now; True when it had changed. Raises BadDocument or
        Refused when it is not good: the old one stays, also for the next start."""
        if self._certificate is None or await asyncio.to_thread(self._is_awaited):
            return False
        pem = await asyncio.to_thread(read_certificate, self._certificate)
        if pem == await asyncio.to_thread(read_text, self._served):
            return False
        runtime = self._process.runtime
        commands = (*wire.set_certificate(CERTIFICATE, pem), wire.commit_certificate(CERTIFICATE))
        try:
            for reply in await runtime.send(commands):
                wire.accepted(reply)
        except Refused as error:
            await runtime.send([wire.abort_certificate(CERTIFICATE)])
            raise Refused(
                f"HAProxy does not take {self._certificate} (gateway.tls_certificate): {error}"
            ) from error
        await asyncio.to_thread(write_text, self._served, pem)
        return True

    def _is_awaited(self) -> bool:
        """Whether there has never been a certificate, and an ACME server is to give the first one."""
        if self._gateway.acme is None or self._certificate is None or not is_missing(self._certificate):
            return False
        served = read_text(self._served)
        return served is None or served.startswith(STANDS_IN)

    async def info(self) -> reports.Info:
        """What HAProxy says of itself. Raises Unavailable when it does not answer."""
        (reply,) = await self._process.runtime.send([wire.SHOW_INFO])
        return read_info(reply)

    async def meet(self, info: reports.Info) -> None:
        """What each new process of HAProxy is due: whom its predecessor refused, it refuses too (without tables nobody
        can be banned), and clients can wait for its successor."""
        self._lost_at = None
        if info.pid != self._met and await self._process.listeners.hold():
            self._met = info.pid
        try:
            await self._firewall.uphold(info.pid)
        except (Refused, Malformed) as error:
            log.debug("no bans are in force: %s", error)

    def _warn(self, shape: Shape) -> None:
        """Say which fixes this HAProxy lacks, and what it cannot do for the nodes."""
        binary = self._process.binary
        if (fault := binary.age_fault(datetime.now(UTC).date())) is not None:
            log.warning("%s", fault)
        if shape.named and not binary.names_nodes:
            log.warning(
                "HAProxy %s cannot give each node its own name as Host header, versions before 3.3 can: nodes get the "
                "client's. Where they refuse it, set upstream_host of the pool, or leave gateway.haproxy out",
                binary.version,
            )

    async def _clear_away(self) -> None:
        """End a master that lost its workers: it serves nobody. Raises Unavailable when workers are there
        and do not answer; killing them would cut what they still carry."""
        found = await self._process.processes()
        if found is None:
            return
        if found.workers or found.old_workers:
            raise Unavailable(
                f"HAProxy (process {found.master}) does not answer on {self._process.paths.runtime_socket}"
            )
        await self._process.stop(grace=0)


def read_info(reply: str) -> reports.Info:
    """The reply to `show info`. Raises Unavailable when it is none."""
    try:
        return reports.read_info(reply)
    except (Malformed, Refused) as error:
        raise Unavailable(str(error)) from error
