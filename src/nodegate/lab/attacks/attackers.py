"""Runs one attack: opens its connections, and counts the outcomes of their requests."""

from __future__ import annotations

import asyncio
import ssl
from contextlib import nullcontext, suppress
from functools import cache
from itertools import chain, repeat
from typing import Final, NoReturn

from nodegate.errors import Malformed
from nodegate.lab.attacks.catalogue import Attack, AttackTarget, Protocol, Script
from nodegate.lab.attacks.report import AttackCounters
from nodegate.lab.http1 import read_response
from nodegate.lab.load import Target
from nodegate.model import Seconds

_RETRY_DELAY: Final = 0.05  # avoids a busy loop when connections are refused
_CONNECT_TIMEOUT: Final = 5.0
_MAX_HANDSHAKES: Final = 8  # concurrent TLS handshakes; more would test the target's CPU, not its limits
_MAX_HEAD_BYTES: Final = 64 * 1024
_RULE_HEADER: Final = "x-nodegate-rule"


@cache
def tls_context(protocol: Protocol) -> ssl.SSLContext:
    """Return a TLS context that accepts any certificate. The target is on this machine, whatever name it has."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2" if protocol is Protocol.HTTP2 else "http/1.1"])
    return context


class AttackRun:
    """One attack. `index` distinguishes its source addresses from those of other attacks."""

    def __init__(self, attack: Attack, target: Target, aim: AttackTarget, index: int) -> None:
        self._attack = attack
        self._target = target
        self._scripts = attack.scripts(aim)
        self._sent = AttackCounters()
        self._open = self._next_index = 0
        self._deadline = 0.0
        self._began = 0.0
        self._index = index
        self._handshakes = asyncio.Semaphore(_MAX_HANDSHAKES)

    async def run(self, seconds: Seconds, connections: int) -> AttackCounters:
        """Attack for `seconds`, then wait for in-flight requests until their timeout."""
        self._began = _now()
        self._deadline = self._began + seconds
        count = connections * self._attack.connection_factor
        async with asyncio.TaskGroup() as group:
            for number in range(count):
                group.create_task(self._attacker(self._source(number, count)))
        return self._sent

    def _source(self, number: int, count: int) -> tuple[str, int] | None:
        """Choose the loopback source address for attacker `number` of `count`; None for an IPv6 target.

        Two addresses get a third of the attackers each, namely those that start first. The remaining addresses share
        the rest. That is harder for a gateway to handle than equal shares."""
        if "." not in self._target.host:
            return None
        addresses = self._attack.addresses
        address = number * 3 // count
        if address >= 2:
            address = 2 + number % max(1, addresses - 2)
        return (f"127.66.{address % addresses}.{self._index}", 0)

    async def _attacker(self, source: tuple[str, int] | None) -> None:
        while True:
            index = self._next_index
            self._next_index = self._next_index + 1
            # Never schedule a request in the past, so that a backlog cannot keep the attack going beyond its end time.
            at = max(self._began + index / self._attack.rate, _now())
            if at >= self._deadline:
                return
            await asyncio.sleep(at - _now())
            await self._attempt(self._scripts[index % len(self._scripts)], source)

    async def _attempt(self, script: Script, source: tuple[str, int] | None) -> None:
        """Send the script on a new connection and count the responses."""
        sent = self._sent
        target = self._target
        is_wrapped = target.tls is not None and script.protocol is not Protocol.TLS
        tls = tls_context(script.protocol) if is_wrapped else None
        try:
            async with self._handshakes if is_wrapped else nullcontext(), asyncio.timeout(_CONNECT_TIMEOUT):
                if is_wrapped and _now() >= self._deadline:
                    return
                sent.sent += 1
                reader, writer = await asyncio.open_connection(
                    target.host, target.port, ssl=tls, limit=_MAX_HEAD_BYTES, local_addr=source
                )
        except (OSError, TimeoutError):
            sent.unconnected += 1
            await asyncio.sleep(_RETRY_DELAY)
            return
        self._open += 1
        sent.max_open = max(sent.max_open, self._open)
        try:
            await self._run_script(script, reader, writer)
        finally:
            self._open -= 1
            writer.transport.abort()

    async def _run_script(
        self, script: Script, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        slow = script.drips or not script.pieces
        sending = asyncio.create_task(_send(script, writer))
        responses = 0
        try:
            async with asyncio.timeout_at(self._deadline if slow else _now() + script.timeout):
                if script.protocol is not Protocol.HTTP1:
                    await _discard_input(reader)
                while responses < script.responses:
                    await self._read_response(reader)
                    responses += 1
        except TimeoutError:
            # Count a timeout only if no response came at all. After a first response, the server may just have ignored
            # the remaining requests. If they did harm, the honest clients' results show it.
            self._sent.timed_out += not slow and not responses
        except (OSError, EOFError, Malformed):
            self._sent.cut += not responses
        finally:
            sending.cancel()
            with suppress(asyncio.CancelledError, OSError):
                await sending

    async def _read_response(self, reader: asyncio.StreamReader) -> None:
        response = await read_response(reader)
        self._sent.by_status[response.status] += 1
        if (rule := response.headers.get(_RULE_HEADER)) is not None:
            self._sent.by_rule[rule] += 1


async def _discard_input(reader: asyncio.StreamReader) -> NoReturn:
    """Read until the connection ends, and then raise EOFError."""
    while await reader.read(_MAX_HEAD_BYTES):
        pass
    raise EOFError


async def _send(script: Script, writer: asyncio.StreamWriter) -> None:
    """Write the script's pieces; the reader detects a broken connection."""
    again = repeat(script.pieces[-1]) if script.drips else ()
    with suppress(OSError):
        for piece in chain(script.pieces, again):
            if writer.is_closing():  # a write would make uvloop raise an error that is not an OSError
                return
            writer.write(piece)
            await writer.drain()
            if script.pause:
                await asyncio.sleep(script.pause)


def _now() -> float:
    return asyncio.get_running_loop().time()
