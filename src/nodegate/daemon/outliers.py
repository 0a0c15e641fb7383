"""Ejects nodes that fail clients' calls: collects the calls' outcomes from HAProxy, and tests the nodes with too many
failures. It also reports quorum reads in which nodes disagreed.

The decision logic is in `nodegate.health.outliers` and `nodegate.planner.preferences`."""

from __future__ import annotations

import asyncio
import json
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from http import HTTPStatus
from typing import NamedTuple

from nodegate.base.pace import Sleep
from nodegate.base.text.redaction import without_secrets
from nodegate.errors import Unavailable
from nodegate.haproxy.guard.library import Guard, classify_status
from nodegate.haproxy.runtime.outcomes import Collected
from nodegate.health.outliers import Ejection, after_test, suspects, symptoms, with_counts
from nodegate.kinds import adapter_of
from nodegate.kinds.canaries import Canary, canary, methods_to_test
from nodegate.kinds.fields import quote
from nodegate.model import (
    Answer,
    Failure,
    FailureKind,
    Instant,
    Intent,
    Node,
    PoolView,
    Question,
    Routing,
    Seconds,
    Snapshot,
)
from nodegate.model.call_stats import CallOutcome, CallStats, Rescues
from nodegate.model.preferences import PreferredOutcome
from nodegate.model.trust import Trust
from nodegate.monitoring.telemetry.events import Event, Kind, event
from nodegate.nodes.probe.exchange import Deadline, Exchanger, ExchangeResult
from nodegate.nodes.probe.target import subject_of, upstreams_of
from nodegate.planner.preferences import Standings, losses_of, strains_of, update_standings
from nodegate.planner.upstream import at_verified_url
from nodegate.policy.values import Policy
from nodegate.ports import Clock
from nodegate.settings.sections import Settings

POLL_INTERVAL = 1.0
"""Seconds between two collections of call outcomes from HAProxy."""

ATTEMPTS = 5
MIN_FAILURES = 2
"""A suspected node fails its test if this many of the `ATTEMPTS` at a test call fail. The low threshold also catches a
node that fails only half of its calls."""

SLOW_CALL = Seconds(1.0)
"""The short timeout with which a test call is first sent to a suspected node. If it expires, the call is repeated with
its full timeout."""

WITNESSES = 2
"""When a suspected node fails a test call, the call is tried on up to this many other trusted nodes, until one
succeeds."""

WITNESS_TIME_SHARE = 0.25
"""A suspected node's timeout counts against it only if another node answers the same call within this fraction of the
timeout. Otherwise the call is just slow everywhere."""

TEST_INTERVAL = Seconds(5.0)
PROVIDER_TEST_INTERVAL = Seconds(60.0)
"""The minimum time between two tests of a provider's node, however many failures clients provoke. It is long because
providers charge for the test calls."""

MAX_CONCURRENT_TESTS = 20

EVENT_INTERVAL = Seconds(60.0)
MAX_EVENTS = 20
"""The maximum number of events per `EVENT_INTERVAL` about failed quorum reads, and likewise about outvoted nodes.
Identical disagreements within that time make one event."""

_CAUSES = {
    CallOutcome.MISSING: "missing data",
    CallOutcome.INTERNAL: "internal errors",
    CallOutcome.REFUSED: "access refused",
    CallOutcome.INVALID: "invalid responses",
}
_MESSAGE = re.compile(r'"message"\s*:\s*("(?:[^"\\]|\\.){0,1000}+)')

Send = Callable[[Node, str | None, Question, Seconds], Awaitable[ExchangeResult]]
"""Sends a request to a node at an address, with a timeout. Raises Unavailable on a local failure."""


class _Result(NamedTuple):
    """The result of one test call to a node. `outcome` is None if the attempt says nothing about the node, as when no
    connection was made."""

    outcome: CallOutcome | None
    response: Answer | None = None
    is_late: bool = False

    def fails(self, call: Canary) -> bool:
        if self.outcome is CallOutcome.TIMEOUT:
            return True
        return call.must_succeed and self.outcome is not None and self.outcome.is_defect


@dataclass(eq=False, kw_only=True)
class Outliers:
    """Outlier detection: ejects the nodes that fail clients' calls.

    The reconciler reads the results from the fields `stats`, `rescues`, `standings` and `ejections`. Callbacks:

    - `take` collects the calls' outcomes from HAProxy.
    - `wake` requests a reconciliation.
    - `spent` counts one test call against a node's quota.
    - `guard_of` returns the guard that classifies a pool's errors, and `policy_of` returns the pool's policy."""

    clock: Clock
    snapshot: Callable[[], Snapshot]
    take: Callable[[Routing], Awaitable[Collected]]
    send: Send
    emit: Callable[[Event], None]
    wake: Callable[[], None]
    spent: Callable[[str], None]
    guard_of: Callable[[str], Guard | None]
    policy_of: Callable[[str], Policy | None]
    stats: CallStats = field(default_factory=dict)
    rescues: Rescues = field(default_factory=Rescues)
    ejections: dict[str, Ejection] = field(default_factory=dict)
    standings: Standings = field(default_factory=dict)
    _urls: dict[str, str] = field(default_factory=dict)
    _next_test: dict[str, Instant] = field(default_factory=dict)
    _testing: set[str] = field(default_factory=set)
    _reported: dict[tuple[str, str], Instant] = field(default_factory=dict)

    def inherit(self, previous: Outliers) -> None:
        """Continue with the state from before a reload of the settings."""
        self.stats = previous.stats
        self.rescues = previous.rescues
        self.ejections = dict(previous.ejections)
        self.standings = previous.standings
        self._urls = previous._urls
        self._next_test = dict(previous._next_test)

    async def run(self, sleep: Sleep = asyncio.sleep) -> None:
        async with asyncio.TaskGroup() as tests:
            while True:
                for node, methods in await self.collect():
                    tests.create_task(self.test(node, methods))
                await sleep(POLL_INTERVAL)

    async def collect(self) -> list[tuple[Node, Collection[str]]]:
        """Update the statistics. Returns the nodes to `test` now, each with the methods that it is suspected of
        failing."""
        snapshot = self.snapshot()
        if snapshot.running is None:
            return []
        try:
            counts, disagreements, rescues, preferred = await self.take(snapshot.running.routing)
        except Unavailable:  # the reconciler reports an unreachable HAProxy
            return []
        now = self.clock.now()
        self._report(disagreements, now)
        self._update_standings(preferred, snapshot, now)
        nodes = {node.id: node for node in snapshot.nodes}
        self.rescues = self.rescues.with_counts(rescues, nodes)
        self.stats = with_counts(self.stats, counts, now)
        due: dict[str, Collection[str]] = dict(suspects(self.stats, counts))
        if not self.stats:
            return []
        self._forget_changed(nodes)
        for node_id, ejection in self.ejections.items():
            if ejection.is_active:
                # An ejected node that a safety check keeps in service needs no new test until its ejection ends.
                due.pop(node_id, None)
                if now >= ejection.until:
                    due[node_id] = ejection.methods
        health_by_node = snapshot.health.nodes
        due = {
            name: methods
            for name, methods in due.items()
            if name in health_by_node and not health_by_node[name].rests_until
        }
        ready = [
            (nodes[node_id], methods)
            for node_id, methods in due.items()
            if node_id in nodes and node_id not in self._testing and now >= self._next_test.get(node_id, now)
        ]
        return ready[: MAX_CONCURRENT_TESTS - len(self._testing)]

    async def test(self, node: Node, methods: Collection[str]) -> None:
        """Send test calls to a node that is suspected of failing `methods`. If it fails them, eject it. If it passes
        and was ejected, let it return."""
        self._testing.add(node.id)
        try:
            failure = await self._failure(node, methods)
        except Unavailable:
            # This machine has failed, not the node. The health probes log such failures.
            return
        finally:
            self._testing.discard(node.id)
            pause = TEST_INTERVAL if node.paid_plan is None else PROVIDER_TEST_INTERVAL
            self._next_test[node.id] = Instant(self.clock.now() + pause)
        last = self.ejections.get(node.id)
        ejection = after_test(last, methods, failure, self.clock.now())
        if ejection is not None and ejection != last and self._urls.get(node.id) == node.url:
            self.ejections[node.id] = ejection
            self.wake()

    def _update_standings(
        self, outcomes: Sequence[PreferredOutcome], snapshot: Snapshot, now: Instant
    ) -> None:
        before = self.standings
        pools = {name: view.trust for name, view in snapshot.health.pools.items()}
        self.standings = update_standings(self.standings, outcomes, pools, now)
        is_newly_strained = len([*strains_of(self.standings, pools)]) > len([*strains_of(before, pools)])
        if is_newly_strained or losses_of(self.standings) != losses_of(before):
            self.wake()

    async def _failure(self, node: Node, methods: Collection[str]) -> str:
        """Send the node test calls for `methods`, and describe the first one that it fails although another node serves
        it. Returns "" if there is none."""
        view = self.snapshot().health.pools.get(node.pool) or PoolView(pool=node.pool)
        witnesses = self._witnesses(node, view.trust)
        policy = self.policy_of(node.pool)
        if not witnesses or policy is None:
            return ""
        failing, hanging = symptoms(self.stats.get(node.id, {}), methods)
        for method in methods_to_test(node, policy, failing=failing, hanging=hanging):
            call = canary(node, policy, method, *self._heads(node))
            failures = await self._failures(node, policy, call)
            if len(failures) < MIN_FAILURES:
                continue
            failure = failures[-1]
            is_timeout = failure.outcome is CallOutcome.TIMEOUT
            within = Seconds(call.timeout * WITNESS_TIME_SHARE) if is_timeout else call.timeout
            accepted = {CallOutcome.OK} if call.must_succeed else {CallOutcome.OK, CallOutcome.CLIENT}
            served = []
            for witness in witnesses:
                if (await self._call(witness, policy, call, within)).outcome in accepted:
                    served.append(witness.id)
                if view.trust.confirms(served):
                    return _reason(node, call, failure, witness)
        return ""

    async def _failures(self, node: Node, policy: Policy, call: Canary) -> list[_Result]:
        """Send a test call to the node several times, and return the failed attempts. After a slow attempt, the others
        run concurrently, so that a hang costs only one timeout."""
        attempts = ATTEMPTS if node.paid_plan is None else MIN_FAILURES
        failures: list[_Result] = []
        for _ in range(attempts if call.must_succeed else 1):
            result = await self._call(node, policy, call, SLOW_CALL)
            if result.is_late:
                calls = (self._call(node, policy, call, call.timeout) for _ in range(attempts))
                return failures + [each for each in await asyncio.gather(*calls) if each.fails(call)]
            if result.fails(call):
                failures.append(result)
            if len(failures) == MIN_FAILURES or result.response is None:
                break
        return failures

    async def _call(self, node: Node, policy: Policy, call: Canary, within: Seconds) -> _Result:
        health = self.snapshot().health.nodes.get(node.id)
        self.spent(node.id)
        verified = at_verified_url(node, self.snapshot().observations.get(node.id))
        result = await self.send(verified, health.address if health else None, call.request, within)
        response = result.outcome
        if isinstance(response, Failure):
            is_late = response.kind is FailureKind.TIMEOUT
            # A failure to connect does not count against the node here, because the health probes detect that.
            return _Result(CallOutcome.TIMEOUT if is_late and result.connected else None, is_late=is_late)
        if response.status == HTTPStatus.GATEWAY_TIMEOUT:  # from the node's own proxy
            return _Result(CallOutcome.TIMEOUT, response)
        if _is_invalid(node, response):
            return _Result(CallOutcome.INVALID, response)
        if policy.form != "jsonrpc":
            return _Result(classify_status(response.status), response)
        if (guard := self.guard_of(node.pool)) is None:
            return _Result(None, response)
        return _Result(guard.classify(response.status, response.body, call.method).outcome, response)

    def _heads(self, node: Node) -> tuple[int, int]:
        """The node's own block height, and the network's height as the node sees it, both from its last probe. They are
        0 if unknown."""
        observation = self.snapshot().observations.get(node.id)
        if observation is None or (reading := observation.reading) is None:
            return 0, 0
        height = reading.height or 0
        return height, reading.claimed_tip or height

    def _witnesses(self, suspect: Node, trust: Trust) -> Sequence[Node]:
        """The other healthy nodes of the pool on which to repeat a call that `suspect` has failed. Trusted nodes come
        first, with own nodes before providers'. Third parties come last, one per owner."""
        snapshot = self.snapshot()
        others = [
            node
            for node in snapshot.nodes
            if node.pool == suspect.pool
            and node.id != suspect.id
            and node.intent is Intent.SERVE
            and (health := snapshot.health.nodes.get(node.id)) is not None
            and health.status.is_healthy
            and health.rests_until is None
        ]
        others.sort(key=lambda node: (self._defect_rate(node.id) > 0.5, node.is_provider))
        trusted = [node for node in others if trust.is_trusted(node.id)]
        delegates = {names[0] for names in trust.by_owner(node.id for node in others).values()}
        return trusted[:WITNESSES] + [node for node in others if node.id in delegates][: WITNESSES + 1]

    def _defect_rate(self, node_id: str) -> float:
        methods = self.stats.get(node_id, {}).values()
        return max(
            (each.recent_defects / each.recent_calls for each in methods if each.recent_calls), default=0.0
        )

    def _forget_changed(self, nodes: Mapping[str, Node]) -> None:
        """Forget the nodes that are gone or have another URL."""
        urls = {node_id: nodes[node_id].url for node_id in self.stats if node_id in nodes}
        gone = {
            each for each in self.stats if each not in urls or self._urls.get(each, urls[each]) != urls[each]
        }
        self._urls = urls
        if gone:
            self.stats = {node_id: methods for node_id, methods in self.stats.items() if node_id not in gone}
        for node_id in gone:
            self.ejections.pop(node_id, None)
            self._next_test.pop(node_id, None)

    def _report(self, disagreements: Mapping[tuple[str, str], int], now: Instant) -> None:
        self._reported = {key: at for key, at in self._reported.items() if now - at < EVENT_INTERVAL}
        kinds = Counter(report.partition(" ")[0] for _, report in self._reported)
        for pool, report in sorted(disagreements.keys() - self._reported.keys()):
            result, _, text = report.partition(" ")
            if kinds[result] < MAX_EVENTS:
                kinds[result] += 1
                self._reported[pool, report] = now
                kind = Kind.QUORUM_FAILED if result == "failed" else Kind.QUORUM_OUTVOTED
                self.emit(event(now, kind, f"pool/{pool}", text, calls=disagreements[pool, report]))


def _is_invalid(node: Node, response: Answer) -> bool:
    """Whether a third party's node has returned a non-error HTTP status with content that is no valid response of its
    API. Always False for other nodes."""
    if not node.is_third_party or response.status >= HTTPStatus.BAD_REQUEST:
        return False
    responses = adapter_of(node.kind).traffic.responses
    return responses is not None and not responses.has_success(
        response.status, response.content_type, response.body
    )


def _reason(node: Node, call: Canary, failure: _Result, witness: Node) -> str:
    response = failure.response
    if response is None or failure.outcome is CallOutcome.TIMEOUT:
        symptom = "status 504" if response else f"no response within {call.timeout:g} s"
        return f"timeouts: {call.method} gets {symptom}, but {witness.id} responds"
    assert failure.outcome is not None
    detail = describe(response, node.secret.value)
    if failure.outcome is CallOutcome.INVALID:
        detail = f"status {response.status} and type {quote(response.content_type)}"
    return f"{_CAUSES[failure.outcome]}: {call.method} fails with {detail}, but succeeds on {witness.id}"


def describe(response: Answer, key: str | None) -> str:
    """Summarise a failed call's response by its status and error message. The node's API `key` is masked, because a
    provider may echo it."""
    text = response.body.decode(errors="replace")
    message = ""
    if match := _MESSAGE.search(text):
        with suppress(ValueError):
            message = json.loads(match[1] + '"')
    if key:
        message = message.replace(key, "{key}")
    message = without_secrets(message)
    parts = []
    if response.status != 200:
        parts.append(f"status {response.status}")
    if message:
        parts.append(quote(message))
    return " ".join(parts) or "null"


def direct_sender(settings: Settings, exchanger: Exchanger) -> Send:
    """Sends requests directly, like probes, so that they reach nodes that are out of service."""
    upstreams = upstreams_of(settings)

    async def send(node: Node, address: str | None, request: Question, within: Seconds) -> ExchangeResult:
        subject = subject_of(node, upstreams)
        if subject.fault:
            return ExchangeResult(
                outcome=Failure(kind=FailureKind.MALFORMED, text=subject.fault), address=None
            )
        target = replace(subject.target, pinned=node.address or address)
        return await exchanger.send(target, request, Deadline.within(within))

    return send
