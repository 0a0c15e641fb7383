"""Attack runner: attacks a lab node or gateway while measuring honest clients.

Targets must be on the loopback. A run is bounded in time, connections and request rate. Each attack uses its own
loopback source addresses, so that a ban neither masks the next attack nor affects the honest clients.
"""

from __future__ import annotations

import asyncio
import json
import logging
import multiprocessing
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from typing import Any, Final

import uvloop

from nodegate.base.process.event_loop import EventLoop
from nodegate.base.process.limits import raise_open_file_limit
from nodegate.errors import Malformed, NotFound, Refused, Unavailable
from nodegate.lab.attacks.attackers import AttackRun, tls_context
from nodegate.lab.attacks.catalogue import ATTACKS, Attack, AttackTarget, Protocol
from nodegate.lab.attacks.holds import HOLDS
from nodegate.lab.attacks.report import AttackCounters, AttackReport, Campaign, Phase, is_worse
from nodegate.lab.iri import transaction
from nodegate.lab.iri.tangle import OLD_REFERENCE
from nodegate.lab.iri.transaction import value_of
from nodegate.lab.load import ClientConnection, Load, LoadOptions, Target, heads, target_of
from nodegate.model import Seconds

MAX_CONNECTIONS: Final = 500
MAX_SECONDS: Final = 60.0
DEFAULT_SECONDS: Final = Seconds(4.0)
# Long enough to exhaust a gateway's connections, and to keep them exhausted.
HOLD_SECONDS: Final = Seconds(30.0)
_BASELINE_SECONDS: Final = Seconds(3.0)
_RECOVERY_TIMEOUT: Final = 5.0  # how long honest clients may take to recover before the next attack
_REQUEST_TIMEOUT: Final = 10.0
_HONEST_TIMEOUT: Final = Seconds(3.0)
_POLL_INTERVAL: Final = 0.1
_ADDRESS: Final = "HONEST9CLIENT".ljust(81, "9")

_GROUPS: Final[dict[str, tuple[float, tuple[dict[str, Any], ...]]]] = {
    # Each group of honest clients has a rate per second, and typical wallet requests to send in turn. The group "reads"
    # does not need IRI's API lock. The group "lookups" does, so it hangs if an attack holds that lock.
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
    """The target and intensity of the attacks.

    `names` selects attacks. If it is empty, the ordinary attacks run or, with `holds`, those that hold connections
    open. Each attack lasts `seconds`, and uses `connections` times its own `connection_factor`. Before the first
    attack, honest clients are measured for `quiet` seconds as a baseline."""

    url: str
    names: Sequence[str] = ()
    holds: bool = False
    seconds: Seconds = DEFAULT_SECONDS
    connections: int = 100
    quiet: Seconds = _BASELINE_SECONDS


OnReport = Callable[[AttackReport], None]


_ALL_ATTACKS: Final = (*HOLDS, *ATTACKS)


def select_attacks(names: Sequence[str], *, holds: bool = False, has_tls: bool = False) -> tuple[Attack, ...]:
    """Return the attacks with these `names`, in catalogue order.

    Without names, return the ordinary attacks or, with `holds`, those that hold connections open and suit the target.
    Raises NotFound for an unknown name, and Refused for a named attack that needs TLS unless `has_tls` is set."""
    known = {attack.name for attack in _ALL_ATTACKS}
    if unknown := [name for name in names if name not in known]:
        raise NotFound(f"no attack {', '.join(unknown)}: there are {', '.join(sorted(known))}")
    if not names:
        return tuple(each for each in HOLDS if has_tls or not each.needs_tls) if holds else ATTACKS
    named = tuple(attack for attack in _ALL_ATTACKS if attack.name in names)
    if not has_tls and (unfit := [attack.name for attack in named if attack.needs_tls]):
        raise Refused(f"{', '.join(unfit)} needs an https URL")
    return named


async def run(options: AttackOptions, *, on_report: OnReport = lambda report: None) -> Campaign:
    """Measure a baseline, then run the attacks in sequence, calling `on_report` after each.

    Raises Unsafe for a target off the loopback, Refused for invalid options, NotFound for an unknown attack, and
    Unavailable if honest clients already fail during the baseline.
    """
    target = _target(options)
    attacks = select_attacks(options.names, holds=options.holds, has_tls=target.tls is not None)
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
            sent = await _attack(attack, options, reference, index + 1)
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


async def _attack(attack: Attack, options: AttackOptions, reference: str, index: int) -> AttackCounters:
    """Run one attack. A connection-holding attack runs in its own process, because its thousands of connections would
    delay the honest clients in this one."""
    if attack not in HOLDS:
        return await _run_attackers(attack, options, reference, index)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return await asyncio.wrap_future(pool.submit(_run_hold, attack.name, options, reference, index))


def _run_hold(name: str, options: AttackOptions, reference: str, index: int) -> AttackCounters:
    raise_open_file_limit()
    # uvloop would log a traceback for each TLS connection that the target resets during a write.
    logging.getLogger("asyncio").setLevel(logging.CRITICAL)
    (hold,) = (each for each in HOLDS if each.name == name)
    return uvloop.run(_run_attackers(hold, options, reference, index), loop_factory=EventLoop)


async def _run_attackers(
    attack: Attack, options: AttackOptions, reference: str, index: int
) -> AttackCounters:
    target = _target(options)
    attackers = AttackRun(attack, target, AttackTarget(host=target.name, reference=reference), index)
    return await attackers.run(options.seconds, options.connections)


def _target(options: AttackOptions) -> Target:
    if not 1 <= options.connections <= MAX_CONNECTIONS:
        raise Refused(f"connections: from 1 to {MAX_CONNECTIONS}, not {options.connections}")
    for what, seconds in (("each attack", options.seconds), ("the quiet phase", options.quiet)):
        if not 0 < seconds <= MAX_SECONDS:
            raise Refused(f"seconds for {what}: above 0, at most {MAX_SECONDS:g}, not {seconds:g}")
    return target_of(options.url, tls=tls_context(Protocol.HTTP1))


def _load(options: AttackOptions, attacks: int, rate: float, requests: Sequence[dict[str, Any]]) -> Load:
    """Create the load of one group of honest clients, set to last longer than the given number of `attacks`."""
    return Load(
        LoadOptions(
            url=options.url,
            bodies=[json.dumps(each).encode() for each in requests],
            connections=max(4, int(rate / 5)),
            rate=rate,
            timeout=_HONEST_TIMEOUT,
            duration=Seconds(60 + attacks * (options.seconds + 2 * _RECOVERY_TIMEOUT)),
            expect=b'"duration"',
            tls=tls_context(Protocol.HTTP1),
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
    """Wait until the honest clients' requests that were due since `began` have finished or timed out.

    Otherwise, requests that the attack has stalled would be missing from its results."""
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
    """Find the hash of an old transaction, with which a tip selection request can stall the target's IRI node.

    It is the coordinator's oldest transaction, which any client can look up, or else OLD_REFERENCE. Raises Unavailable.
    """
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
