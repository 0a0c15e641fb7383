"""Resends validators' stored registrations, such as fee recipients, to each beacon node that may lack them.

A node gets all registrations after it was unreachable or its status has changed, and otherwise only the changed ones.
They bypass HAProxy, so that they reach a node before it is back in service. If a node restarts unnoticed, no fees are
lost, because block proposals (`nodegate.chains.beacon.relay.proposals`) do not rely on this module."""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus

from nodegate.base.doubling import doubled
from nodegate.base.pace import Sleep
from nodegate.chains.beacon.registrations.formats import TOPICS, Topic, batches, error_message
from nodegate.chains.beacon.registrations.store import RegistrationStore, Scope
from nodegate.daemon.parts import Send
from nodegate.errors import Unavailable
from nodegate.model import Intent, Node, Question, Snapshot, by_pool
from nodegate.model.validators import (
    VALIDATORS_FEATURE,
    NodeRegistrations,
    RegistrationState,
)
from nodegate.planner.validators import validator_nodes
from nodegate.ports import Clock

log = logging.getLogger("nodegate.daemon")

POLL_INTERVAL = 0.25
"""Seconds between two checks of the store and of the nodes' health."""

REPEAT_INTERVAL = 60.0
"""Seconds between two full replays to a node, for the types of validator registration that must be repeated regularly
(`Topic.repeated`)."""

MIN_RETRY_DELAY = 1.0
MAX_RETRY_DELAY = 60.0

MAX_CONCURRENT_REPLAYS = 10

_EXCLUDED = NodeRegistrations(
    state=RegistrationState.EXCLUDED,
    detail=f'a provider or third party gets none and builds no blocks, unless its option features has "{VALIDATORS_FEATURE}"',
)
_ON_STANDBY = NodeRegistrations(
    state=RegistrationState.EXCLUDED,
    detail='a backup of unknown ownership gets them when it takes over; if it is yours, set its ownership to "own"',
)


@dataclass(slots=True)
class _Progress:
    """How far one type of validator registration has been replayed to one node. The node has everything up to the local
    store's `revision`, and last got a full replay at `repeated_at`."""

    revision: int = 0
    repeated_at: float = -math.inf
    error: str = ""
    retry_at: float = -math.inf
    retry_delay: float = MIN_RETRY_DELAY
    task: asyncio.Task[None] | None = None


@dataclass(slots=True)
class _NodeProgress:
    """How far each type of validator registration has been replayed to one node. `condition` holds the node's URL,
    pool, intent and health. When any of these changes, the replay starts over."""

    condition: object
    topics: dict[Topic, _Progress] = field(default_factory=lambda: {topic: _Progress() for topic in TOPICS})

    def cancel(self) -> None:
        for progress in self.topics.values():
            if progress.task is not None:
                progress.task.cancel()


class Replay:
    """Resends validators' stored registrations to the beacon nodes that may lack them. The argument `clock` must be the
    system clock. The attribute `states` says for each node id whether the node is up to date."""

    def __init__(
        self, store: RegistrationStore, clock: Clock, snapshot: Callable[[], Snapshot], send: Send
    ) -> None:
        self._store = store
        self._clock = clock
        self._snapshot = snapshot
        self._send = send
        self._nodes: dict[str, _NodeProgress] = {}
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_REPLAYS)
        self.states: Mapping[str, NodeRegistrations] = {}
        self.faults: tuple[str, ...] = ()

    async def run(self, sleep: Sleep = asyncio.sleep) -> None:
        try:
            while True:
                await self.reconcile()
                await sleep(POLL_INTERVAL if self.states else 1.0)
        finally:
            for node in self._nodes.values():
                node.cancel()
            self._nodes = {}

    async def reconcile(self) -> None:
        """Start the replays that are due, and update `states`."""
        snapshot = self._snapshot()
        beacon_nodes = [node for node in snapshot.nodes if node.kind == "beacon"]
        try:
            revisions: Mapping[tuple[str, str], int] = {}
            if beacon_nodes:
                revisions = await self._store.revisions()
        except Unavailable as error:
            self.faults = (str(error),)
            unknown = NodeRegistrations(state=RegistrationState.FAILED, detail=str(error))
            self.states = {node.id: unknown for node in beacon_nodes}
            return
        self.faults = ()
        states = {node.id: _EXCLUDED if node.effective_ownership else _ON_STANDBY for node in beacon_nodes}
        for pool, members in by_pool(beacon_nodes).items():
            stored = {
                topic: revisions[pool, topic.name] for topic in TOPICS if (pool, topic.name) in revisions
            }
            for node in validator_nodes(members, snapshot.health.nodes):
                states[node.id] = self._reconcile_node(node, snapshot, stored)
        for node_id in list(self._nodes):
            if states.get(node_id, _EXCLUDED).state is RegistrationState.EXCLUDED:
                self._forget(node_id)
        self.states = states

    def _reconcile_node(
        self, node: Node, snapshot: Snapshot, stored: Mapping[Topic, int]
    ) -> NodeRegistrations:
        """Start sending a node the validator registrations that it lacks, and return whether it is up to date. `stored`
        has the store's current revision for each type of registration in the node's pool."""
        if not stored:
            return NodeRegistrations(state=RegistrationState.CURRENT, detail="no validator has registered")
        observation = snapshot.observations.get(node.id)
        health = snapshot.health.nodes.get(node.id)
        responds = observation is not None and observation.reading is not None
        # Skip a node on another chain: there, the same validator indices belong to other people.
        if not responds or health is None or "chain" in health.rules or node.intent is Intent.REMOVE:
            self._forget(node.id)
            return NodeRegistrations(
                state=RegistrationState.PENDING, detail="it gets them at its next good probe"
            )
        condition = (
            node.url,
            node.pool,
            node.intent,
            health.address,
            health.status.is_healthy,
            health.standing,
        )
        if node.id not in self._nodes or self._nodes[node.id].condition != condition:
            self._forget(node.id)
            self._nodes[node.id] = _NodeProgress(condition)
        topics = self._nodes[node.id].topics
        view = snapshot.health.pools.get(node.pool)
        now = self._clock.now()
        for topic, revision in stored.items():
            progress = topics[topic]
            is_due = progress.revision != revision or _is_repeat_due(topic, progress, now)
            if is_due and now >= progress.retry_at and (progress.task is None or progress.task.done()):
                scope = Scope(node.pool, topic, now, view.height if view else None)
                progress.task = asyncio.create_task(
                    self._replay(node, health.address, scope, revision, progress)
                )
        return _state_of({topic: topics[topic] for topic in stored}, stored)

    def _forget(self, node_id: str) -> None:
        if node := self._nodes.pop(node_id, None):
            node.cancel()

    async def _replay(
        self, node: Node, address: str | None, scope: Scope, revision: int, progress: _Progress
    ) -> None:
        """Send a node the stored validator registrations of one type, and update `progress`.

        The caller reads the store's `revision` before the registrations are read. So if this replay overwrites a newer
        registration in the node, the revision has advanced, and another replay repairs that."""
        # A revision that went back means that the store's file was replaced, which needs a full replay.
        is_full = revision < progress.revision or _is_repeat_due(scope.topic, progress, scope.now)
        async with self._slots:
            after = 0 if is_full else progress.revision
            try:
                error = await self._send_all(node, address, scope, after=after)
            except Unavailable as cause:
                error = str(cause)
        if error and error != progress.error:
            log.warning("%s did not accept the validators' %s: %s", node.id, scope.topic.label, error)
        progress.error = error
        if error:
            progress.retry_at = self._clock.now() + progress.retry_delay
            progress.retry_delay = doubled(progress.retry_delay, limit=MAX_RETRY_DELAY)
            return
        progress.revision = revision
        progress.retry_delay = MIN_RETRY_DELAY
        if is_full:
            progress.repeated_at = scope.now

    async def _send_all(self, node: Node, address: str | None, scope: Scope, after: int) -> str:
        """Send a node, in batches, the stored validator registrations that are newer than revision `after`. Returns an
        error message, or "" on success. Raises Unavailable."""
        topic = scope.topic
        headers = {"content-type": "application/json", **topic.headers}
        rejection = ""
        for body in batches(await self._store.read(scope, after=after)):
            request = Question(path=topic.path, headers=headers, body=body, partial=True)
            response = await self._send(node, address, request)
            if response is None:
                return "no response"
            if response.status == HTTPStatus.BAD_REQUEST:
                # Ignore status 400 for registrations that apply to a particular slot: a node rightly rejects them once
                # the slot has passed.
                if topic.last_slot is None:
                    rejection = rejection or error_message(response.status, response.body)
            elif response.status != HTTPStatus.OK:
                return error_message(response.status, response.body)
        return rejection


def _is_repeat_due(topic: Topic, progress: _Progress, now: float) -> bool:
    return topic.repeated and now - progress.repeated_at >= REPEAT_INTERVAL


def _state_of(topics: Mapping[Topic, _Progress], stored: Mapping[Topic, int]) -> NodeRegistrations:
    if errors := [f"{topic.label}: {progress.error}" for topic, progress in topics.items() if progress.error]:
        return NodeRegistrations(state=RegistrationState.FAILED, detail="; ".join(errors))
    if missing := [topic.label for topic, progress in topics.items() if progress.revision != stored[topic]]:
        return NodeRegistrations(state=RegistrationState.PENDING, detail=f"sending {', '.join(missing)}")
    return NodeRegistrations(
        state=RegistrationState.CURRENT, detail=", ".join(topic.label for topic in topics)
    )
