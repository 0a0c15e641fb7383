"""Sends a call with `prefer_trusted` to a trusted node, or else to its client's sticky node, which may be a third party.

For example, a client of the volunteer V pays, and the trusted node T gets the call. If T declines it, the next trusted
node gets it, and finally V. If T has not responded after seven seconds, V gets it too. T's attempt continues, and the
client gets the first result.

Each attempt passes through HAProxy with the usual checks and retries, and `routing/preference.py` steers it. The
outcomes are counted for the daemon, which puts a failing node *in doubt* (`planner/preferences.py`)."""

from __future__ import annotations

import asyncio
import math
import zlib
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping, Sequence
from contextlib import AbstractContextManager
from typing import Generic, NamedTuple, Protocol, TypeVar

from nodegate.haproxy.contract.attempts import Attempt, Preference
from nodegate.haproxy.contract.decision import Decision
from nodegate.haproxy.contract.headers import PREFERENCE
from nodegate.haproxy.contract.referrals import Flag
from nodegate.model.call_stats import RetryReason
from nodegate.relay.requests.sending.acceptance import Verdict
from nodegate.relay.requests.sending.job import NO_ADVICE, tried_header
from nodegate.relay.tasks import cancel_all

T = TypeVar("T")

OVERDUE_SECONDS = 4.0
"""How long a call waits at a trusted node that is in doubt, before the client's own node gets it too."""

HEDGE_DELAY = 7.0
"""The same for any other trusted node. It is as long as possible for clients that give up after ten seconds."""

READ_HEDGE_DELAY = 2.0
"""The same for a call of the class `read`."""

DOUBT_INTERVAL = 0.5
"""Seconds between checks whether the node of an overdue call has come into doubt."""

MAX_HEDGES = 3
"""How often the relay looks for a second node for an overdue call."""

CLIENT_SLOTS = 64
"""Failures are counted by client. Clients are hashed into this many slots, which bounds the number of counters."""

_EXCUSED = frozenset({RetryReason.BEHIND, RetryReason.OLDER, RetryReason.PRUNED})
"""The failures that a trusted node's lag or pruning explains."""

_NO_WITNESS = "-"


class TrustedNodes(Protocol):
    """What HAProxy knows about the trusted nodes. No method raises if HAProxy does not respond."""

    async def trusted(self, pool: str, decision: Decision, seed: int) -> Mapping[str, str] | None:
        """Return the `Flag`s of the trusted servers in a call's lane, best first; None if they are unknown."""

    def claim(self, pool: str, decision: Decision, server: str) -> AbstractContextManager[None]:
        """Count one of a server's slots as taken. HAProxy reports free slots to all calls of a burst, because it has
        seen none of them yet."""

    def count(self, pool: str, lines: Sequence[str]) -> None:
        """Count outcomes for the daemon (`RecordQuery.counts`), without delaying the call."""


class Sent(NamedTuple, Generic[T]):
    """An attempt that has ended."""

    response: T
    verdict: Verdict
    close: Callable[[], None]


def first_choice(nodes: Mapping[str, str], tried: Collection[str], *, is_repeatable: bool) -> str:
    """Choose an untried trusted server with a free slot; "" if there is none. A node in doubt gets only calls that can
    go on, so that a further failure reaches no client."""
    for server, flags in nodes.items():
        is_barred = Flag.LOST_PREFERENCE in flags or (Flag.IN_DOUBT in flags and not is_repeatable)
        if server not in tried and Flag.HAS_ROOM in flags and not is_barred:
            return server
    return ""


class PreferredCall(Generic[T]):
    """One call with `prefer_trusted`.

    - `send`: makes an attempt with these further headers. Only the first one is to be charged.
    - `is_repeatable`: the call may be sent again after a node has received it."""

    def __init__(
        self,
        nodes: TrustedNodes,
        pool: str,
        decision: Decision,
        send: Callable[[Mapping[str, str]], Awaitable[Sent[T]]],
        *,
        is_repeatable: bool,
    ) -> None:
        self._nodes = nodes
        self._pool = pool
        self._decision = decision
        self._send = send
        self._is_repeatable = is_repeatable
        self._seed = zlib.crc32(decision.client.encode())
        self._trusted: Mapping[str, str] = {}
        self._failed: dict[str, RetryReason] = {}
        self._ended: list[Sent[T]] = []

    async def run(self) -> T:
        """Return the response for the client, and close all others."""
        chosen = None
        try:
            chosen = await self._go_on() if await self._refresh() else await self._send({})
            return chosen.response
        finally:
            for each in self._ended:
                if each is not chosen:
                    each.close()

    async def _go_on(self) -> Sent[T]:
        """Try the trusted nodes in turn, and then the client's own, until one does not fail the call."""
        asked: set[str] = set()
        while server := first_choice(
            self._trusted, {*asked, *self._failed}, is_repeatable=self._is_repeatable
        ):
            asked.add(server)
            with self._nodes.claim(self._pool, self._decision, server):
                sent, has_raced = await self._at_trusted(server)
            if sent.verdict.is_unsent and not has_raced:
                break
            if not sent.verdict.fault or has_raced or not self._is_repeatable:
                return sent
            await self._refresh()
        sent = await self._at_own()
        # If the client's own node is a trusted one, it may be failing because of other clients' calls.
        if sent.verdict.fault and sent.verdict.server in self._trusted.keys() - asked and self._is_repeatable:
            sent = await self._attempt(Preference.OWN)
        return _last_response(self._ended) if sent.verdict.fault else sent

    async def _at_trusted(self, server: str) -> tuple[Sent[T], bool]:
        """Make an attempt at a trusted server, and one at the client's own node if that takes too long. Return the
        better one, and whether both have reached a node."""
        first = asyncio.create_task(self._attempt(f"{Preference.TRUSTED} {server}", server))
        try:
            if not await self._is_stalled(first, server):
                return await first, False
            if not self._is_repeatable:
                self._count(self._failure(server, RetryReason.FAILED, _NO_WITNESS))
                return await first, False
            self._failed[server] = RetryReason.FAILED
            return await _race(first, self._hedge(first, server, Preference.OVERDUE))
        finally:
            await cancel_all([first])

    async def _at_own(self) -> Sent[T]:
        """Make an attempt at the client's own node. That may be a trusted one which other clients' calls have filled, so
        another node gets the call too once it comes into doubt."""
        undoubted = {server for server, flags in self._trusted.items() if Flag.IN_DOUBT not in flags}
        if not self._is_repeatable or not (suspects := undoubted - self._failed.keys()):
            return await self._attempt(Preference.OWN)
        first = asyncio.create_task(self._attempt(Preference.OWN))
        try:
            await asyncio.wait([first], timeout=DOUBT_INTERVAL)
            if server := await self._until_in_doubt(first, suspects):
                sent, _ = await _race(first, self._hedge(first, server, f"{Preference.OVERDUE} {server}"))
                return sent
            return await first
        finally:
            await cancel_all([first])

    async def _is_stalled(self, attempt: asyncio.Task[Sent[T]], server: str) -> bool:
        """Wait for an attempt at a trusted server. Return True if it has not ended in time."""
        assert self._decision.allowed is not None
        usual = READ_HEDGE_DELAY if self._decision.call.class_ == "read" else HEDGE_DELAY
        # At least half of the method's timeout is left for the other node.
        timeout = min(usual, self._decision.allowed.timeout_ms / 2000)
        deadline = asyncio.get_running_loop().time() + timeout
        await asyncio.wait([attempt], timeout=min(OVERDUE_SECONDS, timeout))
        if not attempt.done():
            self._count(f"{server} preferred-overdue {self._decision.call.class_} {self._slot}")
        await self._until_in_doubt(attempt, [server], deadline)
        return not attempt.done()

    async def _hedge(self, first: asyncio.Task[Sent[T]], server: str, preference: str) -> Sent[T]:
        """Make an attempt at the client's own node. If that is the stalled `server`, another node stands in only while
        it is in doubt, which may begin later. So an attempt that has found no node is repeated then."""
        sent = await self._attempt(preference)
        for _ in range(MAX_HEDGES - 1):
            if not sent.verdict.is_unsent:
                break
            await asyncio.wait([first], timeout=DOUBT_INTERVAL)
            if not await self._until_in_doubt(first, [server]):
                break
            sent = await self._attempt(preference)
        return sent

    async def _until_in_doubt(
        self, attempt: asyncio.Task[Sent[T]], servers: Collection[str], deadline: float = math.inf
    ) -> str:
        """Wait until one of the servers is in doubt, and return it; "" once the attempt has ended, or at the `deadline`."""
        now = asyncio.get_running_loop().time
        while not attempt.done() and now() < deadline:
            await self._refresh()
            for server in sorted(servers):
                if Flag.IN_DOUBT in self._trusted.get(server, "") and not attempt.done():
                    return server
            await asyncio.wait([attempt], timeout=min(DOUBT_INTERVAL, deadline - now()))
        return ""

    async def _attempt(self, preference: str, server: str = "") -> Sent[T]:
        attempts = [Attempt(*each) for each in self._failed.items()]
        now = asyncio.get_running_loop().time
        started = now()
        sent = await self._send({PREFERENCE: preference, **tried_header(attempts, NO_ADVICE)})
        self._ended.append(sent)
        verdict = sent.verdict
        self._failed.update((each.server, each.reason) for each in verdict.earlier)
        if verdict.fault and not verdict.is_unsent and (failing := verdict.server or server):
            self._failed[failing] = verdict.fault
        self._count(*self._outcomes(verdict, is_prompt=now() - started < OVERDUE_SECONDS))
        return sent

    def _outcomes(self, verdict: Verdict, *, is_prompt: bool) -> list[str]:
        """List what an attempt shows about the trusted nodes. A failure counts only if another node, its *witness*,
        has served the call promptly: the call may be invalid or heavy. One that cannot be repeated needs no witness."""
        lines = []
        if verdict.is_result and verdict.server in self._trusted:
            lines.append(f"{verdict.server} preferred-served {self._decision.call.class_}")
        if (verdict.is_result and is_prompt) or not self._is_repeatable:
            witness = verdict.server if verdict.is_result else _NO_WITNESS
            lines += [
                self._failure(server, reason, witness)
                for server, reason in self._failed.items()
                if server in self._trusted and server != witness and reason not in _EXCUSED
            ]
        return lines

    def _failure(self, server: str, reason: RetryReason, witness: str) -> str:
        return f"{server} preferred-failed {self._decision.call.class_} {reason} {self._slot} {witness}"

    @property
    def _slot(self) -> int:
        return self._seed % CLIENT_SLOTS

    def _count(self, *lines: str) -> None:
        if lines:
            self._nodes.count(self._pool, lines)

    async def _refresh(self) -> bool:
        """Read the trusted nodes' state again. Return False if it is unknown."""
        nodes = await self._nodes.trusted(self._pool, self._decision, self._seed)
        self._trusted = nodes or {}
        return nodes is not None


async def _race(first: asyncio.Task[Sent[T]], hedge: Coroutine[None, None, Sent[T]]) -> tuple[Sent[T], bool]:
    """Run a second attempt beside an overdue one. Return the better one, and whether both have reached a node."""
    second = asyncio.create_task(hedge)
    try:
        await asyncio.wait([first, second], return_when=asyncio.FIRST_COMPLETED)
        # Only a result of the second node ends the wait. Its error may be caused by the first attempt.
        if not first.done() and not second.exception() and second.result().verdict.is_result:
            return second.result(), True
        if not (await first).verdict.fault:
            return first.result(), True
        has_raced = not (await second).verdict.is_unsent
        return (second if has_raced else first).result(), has_raced
    finally:
        await cancel_all([second])


def _last_response(ended: Sequence[Sent[T]]) -> Sent[T]:
    """Choose among failed attempts: the last that has reached a node, because its error may say that a payment is
    pending. Without one, take the first, since a later one may only report that no node is left."""
    return next((each for each in reversed(ended) if not each.verdict.is_unsent), ended[0])
