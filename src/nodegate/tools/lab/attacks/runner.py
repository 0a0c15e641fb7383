"""Attack runner: attacks a lab node or gateway while measuring honest clients.

Targets must be on the loopback. A run is bounded in time, connections and request rate. Each attack uses its own
loopback source address, so that a ban neither masks the next attack nor affects the honest clients.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, repeat
from typing import Any, Final

from nodegate.common.errors import Malformed, NotFound, Refused, Unavailable
from nodegate.common.model import Seconds
from nodegate.tools.lab.attacks.catalogue import ATTACKS, Attack, AttackTarget, Script
from nodegate.tools.lab.attacks.report import AttackCounters, AttackReport, Campaign, Phase, is_worse
from nodegate.tools.lab.http1 import read_response
from nodegate.tools.lab.iri import transaction
from nodegate.tools.lab.iri.tangle import OLD_REFERENCE
from nodegate.tools.lab.iri.transaction import value_of
from nodegate.tools.lab.load import ClientConnection, Load, LoadOptions, Target, heads, target_of

MAX_CONNECTIONS: Final = 500
MAX_SECONDS: Final = 60.0
_DEFAULT_SECONDS: Final = Seconds(4.0)
_BASELINE_SECONDS: Final = Seconds(3.0)
_RECOVERY_TIMEOUT: Final = 5.0  # how long honest clients may take to recover before the next attack
_REQUEST_TIMEOUT: Final = 10.0
_HONEST_TIMEOUT: Final = Seconds(3.0)
_POLL_INTERVAL: Final = 0.1
_RETRY_DELAY: Final = 0.05  # avoids a busy loop when connections are refused
_CONNECT_TIMEOUT: Final = 5.0
_MAX_HEAD_BYTES: Final = 64 * 1024
_RULE_HEADER: Final = "x-nodegate-rule"
_ADDRESS: Final = "HONEST9CLIENT".ljust(81, "9")

_GROUPS: Final[dict[str, tuple[float, tuple[dict[str, Any], ...]]]] = {
    # Requests per second, and typical wallet requests to send in turn. Reads do not need the node's lock;
    # lookups need the lock that the stall attack holds.
    "reads": (
        40.0,
        (
            {"command": "getNodeInfo"},
            {"command": "getBalances", "addresses": [_ADDRESS], "threshold": 100},
            {"command": "wereAddressesSpentFrom", "addresses": [_ADDRESS]},
        ),
    ),
    "lookups": (
        10.0,
        (
            {"command": "findTransactions", "addresses": [_ADDRESS]},
            {"command": "getTrytes", "hashes": [_ADDRESS]},
        ),
    ),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class AttackOptions:
    """Target and intensity. `seconds` is per attack; `connections` is multiplied by `Attack.connection_factor`.
    `names` selects attacks (default: all). Honest clients are first measured for `quiet` seconds as a baseline."""

    url: str
    names: Sequence[str] = ()
    seconds: Seconds = _DEFAULT_SECONDS
    connections: int = 100
    quiet: Seconds = _BASELINE_SECONDS


OnReport = Callable[[AttackReport], None]


def select_attacks(names: Sequence[str]) -> tuple[Attack, ...]:
    """The named attacks (default: all) in catalogue order. Raises NotFound."""
    known = {attack.name for attack in ATTACKS}
    if unknown := [name for name in names if name not in known]:
        raise NotFound(f"no attack {', '.join(unknown)}: there are {', '.join(sorted(known))}")
    return tuple(attack for attack in ATTACKS if not names or attack.name in names)


async def run(options: AttackOptions, *, on_report: OnReport = lambda report: None) -> Campaign:
    """Measure a baseline, then run the attacks in sequence, calling `on_report` after each.

    Raises Unsafe for a target off the loopback, Refused for invalid options, NotFound for an unknown attack, and
    Unavailable if honest clients already fail during the baseline.
    """
    attacks = select_attacks(options.names)
    target = _target(options)
    honest = {name: _load(options, len(attacks), *group) for name, group in _GROUPS.items()}
    try:
        for load in honest.values():
            await load.start()
        quiet = await _measure_baseline(honest, options)
        reference = await _old_reference(target)
        reports = []
        for index, attack in enumerate(attacks):
            already = await _wait_for_recovery(honest, quiet)
            began = time.monotonic()
            _reset_counts(honest)
            assault = _AttackRun(
                attack, target, AttackTarget(host=target.name, reference=reference), index + 1
            )
            sent = await assault.run(options.seconds, options.connections)
            await _wait_for_pending(honest, began)
            report = AttackReport(
                attack=attack,
                sent=sent,
                quiet=quiet,
                during=_reset_counts(honest),
                already_harmed=already,
                seconds=Seconds(time.monotonic() - began),
            )
            reports.append(report)
            on_report(report)
    finally:
        for load in honest.values():
            await load.stop()
    return Campaign(url=options.url, quiet=quiet, reports=tuple(reports))


def _target(options: AttackOptions) -> Target:
    if not 1 <= options.connections <= MAX_CONNECTIONS:
        raise Refused(f"connections: from 1 to {MAX_CONNECTIONS}, not {options.connections}")
    for what, seconds in (("each attack", options.seconds), ("the quiet phase", options.quiet)):
        if not 0 < seconds <= MAX_SECONDS:
            raise Refused(f"seconds for {what}: above 0, at most {MAX_SECONDS:g}, not {seconds:g}")
    return target_of(options.url, ("http",))


def _load(options: AttackOptions, attacks: int, rate: float, requests: Sequence[dict[str, Any]]) -> Load:
    """One group of honest clients, with a duration that outlasts all attacks."""
    return Load(
        LoadOptions(
            url=options.url,
            bodies=[json.dumps(each).encode() for each in requests],
            connections=max(4, int(rate / 5)),
            rate=rate,
            timeout=_HONEST_TIMEOUT,
            duration=Seconds(60 + attacks * (options.seconds + 2 * _RECOVERY_TIMEOUT)),
            expect=b'"duration"',
        )
    )


def _reset_counts(honest: dict[str, Load]) -> Phase:
    """Return each group's report since the last call, and reset its counters."""
    return {name: load.restart_counts() for name, load in honest.items()}


async def _measure_baseline(honest: dict[str, Load], options: AttackOptions) -> Phase:
    """Measure the baseline, skipping the first half second while connections are opened."""
    await asyncio.sleep(0.5)
    _reset_counts(honest)
    await asyncio.sleep(options.quiet)
    phase = _reset_counts(honest)
    for name, report in phase.items():
        if report.failures or not report.ok:
            raise Unavailable(
                f"{options.url} fails honest clients even before any attack "
                f"({name}: {', '.join(report.samples[:1]) or 'no response'}); "
                "is it a lab IRI node, or a gateway in front of such nodes?"
            )
    return phase


async def _wait_for_pending(honest: dict[str, Load], began: float) -> None:
    """Wait, up to their timeout, for requests due during the attack: stalled ones must count against it."""
    deadline = time.monotonic() + _HONEST_TIMEOUT + _POLL_INTERVAL
    due = {
        name: (load.options.rate or 0.0) * (time.monotonic() - began) - load.options.connections
        for name, load in honest.items()
    }
    while time.monotonic() < deadline:
        reports = {name: load.report() for name, load in honest.items()}
        if all(report.ok + report.failures >= due[name] for name, report in reports.items()):
            return
        await asyncio.sleep(_POLL_INTERVAL)


async def _wait_for_recovery(honest: dict[str, Load], quiet: Phase) -> frozenset[str]:
    """Wait for honest clients to recover; return the groups that did not."""
    _reset_counts(honest)
    deadline = time.monotonic() + _RECOVERY_TIMEOUT
    while True:
        await asyncio.sleep(0.3)
        current = _reset_counts(honest)
        harmed = frozenset(name for name, phase in current.items() if is_worse(phase, quiet[name]))
        if not harmed or time.monotonic() > deadline:
            return harmed


async def _old_reference(target: Target) -> str:
    """The coordinator's oldest transaction (any client can find it), else the 2018 reference. Raises Unavailable."""
    try:
        async with asyncio.timeout(_REQUEST_TIMEOUT):
            info = await _call(target, command="getNodeInfo")
            found = await _call(target, command="findTransactions", addresses=[info["coordinatorAddress"]])
            hashes = found["hashes"][:500]
            trytes = (await _call(target, command="getTrytes", hashes=hashes))["trytes"]
            attached = [value_of(transaction.field(each, "timestamp")) for each in trytes]
            if not hashes:
                return OLD_REFERENCE
            return str(min(zip(attached, hashes, strict=True))[1])
    except (KeyError, TypeError, ValueError, Malformed):
        return OLD_REFERENCE
    except (OSError, EOFError) as error:
        raise Unavailable(f"{target.name} stopped responding: {error}") from error


async def _call(target: Target, **body: Any) -> Any:
    connection = ClientConnection(target, without_body=False)
    ((head, text),) = heads(LoadOptions(url="", bodies=[json.dumps(body).encode()]), target)
    try:
        response = await connection.exchange(head, text)
    finally:
        connection.close()
    return json.loads(response.body)


class _AttackRun:
    def __init__(self, attack: Attack, target: Target, aim: AttackTarget, index: int) -> None:
        self._attack = attack
        self._target = target
        self._scripts = attack.scripts(aim)
        self._sent = AttackCounters()
        self._open = self._next_index = 0
        self._deadline = 0.0
        self._began = 0.0
        # On Linux all of 127.0.0.0/8 is local.
        self._source = (f"127.66.{index >> 8}.{index & 255}", 0) if "." in target.host else None

    async def run(self, seconds: Seconds, connections: int) -> AttackCounters:
        """Attack for `seconds`, then wait for in-flight requests until their timeout."""
        self._began = _now()
        self._deadline = self._began + seconds
        async with asyncio.TaskGroup() as group:
            for _ in range(connections * self._attack.connection_factor):
                group.create_task(self._attacker())
        return self._sent

    async def _attacker(self) -> None:
        while True:
            index = self._next_index
            self._next_index = self._next_index + 1
            # No catching up after a delay: the rate and the end time bound what is sent.
            at = max(self._began + index / self._attack.rate, _now())
            if at >= self._deadline:
                return
            await asyncio.sleep(at - _now())
            self._sent.sent += 1
            await self._attempt(self._scripts[index % len(self._scripts)])

    async def _attempt(self, script: Script) -> None:
        """Send the script on a new connection and count the responses."""
        sent = self._sent
        target = self._target
        try:
            async with asyncio.timeout(_CONNECT_TIMEOUT):
                reader, writer = await asyncio.open_connection(
                    target.host, target.port, limit=_MAX_HEAD_BYTES, local_addr=self._source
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
                while responses < script.responses:
                    await self._read_response(reader)
                    responses += 1
        except TimeoutError:
            # Silence after a response: the server ignored the remainder, or honest clients will notice.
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


async def _send(script: Script, writer: asyncio.StreamWriter) -> None:
    """Write the script's pieces; the reader detects a broken connection."""
    again = repeat(script.pieces[-1]) if script.drips else ()
    with suppress(OSError):
        for piece in chain(script.pieces, again):
            if writer.is_closing():  # uvloop would raise, and not an OSError
                return
            writer.write(piece)
            await writer.drain()
            if script.pause:
                await asyncio.sleep(script.pause)


def _now() -> float:
    return asyncio.get_running_loop().time()
