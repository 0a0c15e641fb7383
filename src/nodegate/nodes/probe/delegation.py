"""Hands the probes' HTTP requests to a separate process when there are very many nodes.

A thousand requests per second take most of a core. Also, while the daemon is busy reconciling, it reads responses late,
and the delay would count as the nodes' latency.

Scheduling, address selection and the interpretation of responses stay in the daemon. Whenever the probe process is not
running, the daemon sends the requests itself.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any

from nodegate import __version__
from nodegate.errors import Unavailable
from nodegate.model import Question
from nodegate.nodes.probe.exchange import Deadline, Exchanger, ExchangeResult
from nodegate.nodes.probe.messages import Channel, Order, Reply
from nodegate.nodes.probe.target import Target
from nodegate.settings.sections import ProbeSettings

log = logging.getLogger("nodegate.probe")

MODULE = "nodegate.nodes.probe.process"

MAX_SILENCE = 15.0
"""The probe process is killed if it sends no reply for this many seconds plus the probe timeout. It is then either hung
or no longer needed."""

RESTART_DELAY = 60.0
"""Seconds after a failure of the process before the next one is started."""


class DelegatingExchanger(Exchanger):
    """An HTTP client for probes that hands its requests to the separate probe process while the callback `is_wanted`
    returns True. Requests to pools with `tls_ca` are never handed over, because a TLS context cannot be passed to
    another process."""

    def __init__(self, settings: ProbeSettings, *, is_wanted: Callable[[], bool]) -> None:
        super().__init__(max_bytes=settings.max_bytes)
        self._settings = settings
        self._is_wanted = is_wanted
        self._supervisor: asyncio.Task[None] | None = None
        self._channel: Channel | None = None  # set while the probe process is ready
        self._numbers = count()
        self._waiting: dict[int, asyncio.Future[Reply]] = {}

    async def __aexit__(self, *exc_info: object) -> None:
        try:
            if self._supervisor is not None:
                self._supervisor.cancel()
                await asyncio.gather(self._supervisor, return_exceptions=True)
        finally:
            await super().__aexit__(*exc_info)

    def delegates(self, target: Target) -> bool:
        """True if a request to `target` would now be sent by the separate probe process instead of the daemon."""
        return self._channel is not None and self._qualifies(target)

    def _qualifies(self, target: Target) -> bool:
        return isinstance(target.tls, bool) and self._is_wanted()

    async def send_to(
        self, address: str, target: Target, request: Question, deadline: Deadline
    ) -> ExchangeResult:
        if self._qualifies(target):
            if self._channel is not None:
                return await self._delegate(self._channel, address, target, request, deadline)
            if self._supervisor is None or self._supervisor.done():
                self._supervisor = asyncio.create_task(self._supervise())
        return await super().send_to(address, target, request, deadline)

    async def _delegate(
        self, channel: Channel, address: str, target: Target, request: Question, deadline: Deadline
    ) -> ExchangeResult:
        loop = asyncio.get_running_loop()
        number = next(self._numbers)
        self._waiting[number] = loop.create_future()
        try:
            channel.send(Order(number, address, target, request, deadline.at - loop.time(), deadline.seconds))
            reply = await self._waiting[number]
        finally:
            del self._waiting[number]
        if isinstance(reply.result, str):
            raise Unavailable(reply.result)
        # Extend the deadline by the time spent passing messages to and from the probe process, so that the node is not
        # blamed for it.
        deadline.at = max(deadline.at, loop.time() + reply.time_left)
        return reply.result

    async def _supervise(self) -> None:
        try:
            await self._run_process()
        except (Unavailable, OSError) as error:
            log.warning("the daemon sends all probes itself for now: %s", error)
            await asyncio.sleep(RESTART_DELAY)

    async def _run_process(self) -> None:
        """Run the process until it is no longer needed. Raises Unavailable or OSError if it fails."""
        ours, theirs = socket.socketpair()
        with theirs:
            channel = Channel(*await asyncio.open_unix_connection(sock=ours))
            try:
                # In a session of its own, so that Ctrl-C reaches only the daemon.
                process = await asyncio.create_subprocess_exec(
                    *(sys.executable, "-m", MODULE, str(self._settings.max_bytes)),
                    stdin=theirs.fileno(),
                    start_new_session=True,
                )
            except BaseException:
                channel.close()
                raise
        try:
            await self._receive_replies(channel)
        finally:
            self._channel = None
            for number in self._waiting:
                self._resolve(Reply(number, "the probe process has ended", 0.0))
            channel.close()
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def _receive_replies(self, channel: Channel) -> None:
        try:
            if await self._receive(channel) != [__version__]:
                raise Unavailable("another version of nodegate has been installed")
            self._channel = channel
            while True:
                for reply in await self._receive(channel):
                    self._resolve(reply)
        except TimeoutError:
            if self._waiting or self._channel is None:
                raise Unavailable("the probe process does not respond") from None

    async def _receive(self, channel: Channel) -> list[Any]:
        async with asyncio.timeout(self._settings.timeout + MAX_SILENCE):
            messages = await channel.receive()
        if not messages:
            raise Unavailable("the probe process has ended")
        return messages

    def _resolve(self, reply: Reply) -> None:
        waiter = self._waiting.get(reply.number)
        if waiter is not None and not waiter.done():  # the waiting probe may have been cancelled
            waiter.set_result(reply)
