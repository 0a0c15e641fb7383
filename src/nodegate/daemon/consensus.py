"""Regularly compares the data of each pool's nodes, to find nodes with wrong data. The results are kept across
restarts."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import partial
from types import GenericAlias
from typing import Any, Literal

from pydantic import BaseModel, ValidationError, create_model

from nodegate.base.files.private import read_private, set_aside, write_private
from nodegate.base.net.addresses import without_final_slash
from nodegate.components import GatewayContext
from nodegate.daemon.pool_chains import MAX_FORMER_POOLS
from nodegate.errors import Malformed, Unavailable
from nodegate.health.consensus.disputes import Dispute, Disputes
from nodegate.health.consensus.history import History
from nodegate.health.consensus.pool import PoolState, Round, candidates_of
from nodegate.health.consensus.schedule import Candidate
from nodegate.health.facts import ReconcileFacts
from nodegate.kinds import adapters
from nodegate.kinds.adapter import Conversation, Result
from nodegate.kinds.data_checks import CheckedPool, DataChecks, NodeTest, StoredEntry, checks_of
from nodegate.model import BlockRef, Criteria, Instant, Intent, Mismatch, Node, PoolView, by_pool
from nodegate.model.standby import with_standby_quota
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.once import converse
from nodegate.nodes.probe.target import Subject
from nodegate.ports import BlockReader

log = logging.getLogger("nodegate.daemon")

TICK_INTERVAL = 0.25
"""Seconds between two checks whether a round of comparisons is due."""
TICK_INTERVAL_PER_NODE = 0.0002
"""In a large fleet, the interval between checks whether a comparison is due grows to this many seconds times the number
of nodes. The reason is that each check reads every node's latest probe."""

MAX_CONCURRENT_NODES = 64
"""The maximum number of nodes that are checked at once, in all pools together."""

PROBE_STEP_INTERVAL = 0.03
"""Seconds between two non-urgent requests that test nodes' data, in all pools together. Without this pacing, testing
hundreds of new nodes would delay health checks and comparisons by many seconds."""

MAX_CONNECTION_AGE = 900.0
"""Seconds for which a connection to a node is reused. This can be long, because the probes detect a node that accepts
no new connections."""


class _Ejection(StoredEntry):
    mismatch: Mismatch


class _PoolRecord(BaseModel):
    chain: str | None
    identity: str | None
    origin: tuple[BlockRef, ...]
    finalized: BlockRef | None
    ejections: tuple[_Ejection, ...]


def _file_types(checks: Iterable[type[DataChecks[Any]]]) -> tuple[type[_PoolRecord], Any]:
    """Create the pydantic models for consensus.json: one for a pool's record, and one for the whole file. A pool's
    record gets a list of per-node results for each class in `checks` that stores any."""
    stored = dict(each.stored for each in checks if each.stored)
    lists: dict[str, Any] = {key: (GenericAlias(tuple, (entry, ...)), ()) for key, entry in stored.items()}
    record = create_model("Record", __base__=_PoolRecord, **lists)
    pools: Any = GenericAlias(dict, (str, record))
    return record, create_model("Document", version=(Literal[1], ...), pools=(pools, ...))


class ConsensusChecker:
    """Compares the data of each pool's nodes. `run` schedules the comparisons, and `apply` hands their results to the
    reconciler. The comparisons send their requests to nodes through this object.

    - `subject` (callback) returns how to reach a node.
    - `count_calls` (callback) counts the calls sent to a node against its provider's quota.
    - `wake` (callback) requests a reconciliation.
    - `idle_pools` names the pools that are compared less often.
    - `faults` says why the results cannot be saved. They still apply from memory."""

    def __init__(
        self,
        context: GatewayContext,
        *,
        subject: Callable[[str], Subject | None],
        count_calls: Callable[[str, int], None],
        wake: Callable[[], None],
    ) -> None:
        self._settings = context.settings
        self._clock = context.clock
        self._pace = context.pace
        self._file = context.directory / "consensus.json"
        self._subject = subject
        self._count_calls = count_calls
        self._wake = wake
        self._pools: dict[str, CheckedPool] = {}
        self._saved: dict[str, _PoolRecord] = {}
        self._addresses: dict[str, str | None] = {}
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_NODES)
        self._probe_turn = asyncio.Lock()
        self._checks = {
            kind: checks_of(kind) for kind, each in adapters().items() if isinstance(each, BlockReader)
        }
        self._record_type, self._document_type = _file_types(self._checks.values())
        self._failing_kinds: set[str] = set()
        self.idle_pools: Collection[str] = ()
        self.faults: tuple[str, ...] = ()

    def load(self) -> None:
        """Read the comparison results saved before the restart; blocks. An unreadable file is renamed and ignored."""
        try:
            if (text := read_private(self._file)) is not None:
                self._saved = self._document_type.model_validate_json(text).pools
        except (Unavailable, ValidationError):
            log.error(
                "%s is unreadable, damaged or of a later version; all nodes are compared again", self._file
            )
            with suppress(OSError):
                set_aside(self._file)

    def inherit(self, previous: ConsensusChecker, unchanged: Collection[str]) -> None:
        """After a reload of the settings, take over each pool's comparison state from the `previous` checker. Results
        about single nodes are kept only for the node ids in `unchanged`."""
        self._pools = {
            name: replace(pool, link=self, settings=self._settings.pool(name), checks=copy(pool.checks))
            for name, pool in previous._pools.items()
        }
        self.forget(
            [node.id for pool in self._pools.values() for node in pool.nodes if node.id not in unchanged]
        )

    def forget(self, node_ids: Collection[str]) -> None:
        """Drop the results of nodes that were removed or have a new address."""
        for pool in self._pools.values():
            pool.state = pool.state.without(node_ids)
            pool.checks.forget(node_ids)

    def apply(self, facts: ReconcileFacts, with_clients: Collection[str] = ()) -> ReconcileFacts:
        """Return `facts` with the results of comparing each pool's nodes added. The health in `facts` must come from
        probes alone. `with_clients` has the ids of the nodes that have served clients lately."""
        views = dict(facts.health.pools)
        providers = by_pool(node for node in facts.index.providers if node.kind in self._checks)
        pools = {}
        comparable = facts.memo.call(_pools_of_kinds, facts.inventory.nodes, self._checks)
        for name, nodes in comparable.items():
            if name not in facts.criteria or self._settings.pool(name).checks == "none":
                continue
            view = views[name]
            pool = self._pools.get(name)
            if pool is None or (pool.view.chain is not None and pool.view.chain != view.chain):
                pool = self._restore(view, facts.criteria[name], nodes)
            if type(pool.checks) is not self._checks[nodes[0].kind]:
                # The pool's nodes are of another kind now, so start over with that kind's checks.
                pool.checks = self._checks[nodes[0].kind]()
            pool.view = view
            pool.criteria = facts.criteria[name]
            self._set_nodes(pool, nodes, providers.get(name, ()))
            pool.candidates = candidates_of(pool.nodes, facts, with_clients)
            if ejected := pool.state.disputes.ejected:
                remaining = {node.id for node in nodes if node.intent is not Intent.REMOVE}
                if len(remaining) == 1 and remaining <= ejected:
                    # The operator has overruled the other nodes by removing them.
                    pool.state = pool.state.without(remaining)
                elif remaining - ejected and all(each.node.id in ejected for each in pool.candidates):
                    # Ejected nodes must not clear each other while the others are dead or drained.
                    pool.candidates = []
            # Hold comparisons back until the pool has an agreed height. Otherwise the first node to be probed would
            # alone define which blocks are correct.
            pool.is_probed = pool.is_probed or view.height is not None
            pools[name] = pool
            consensus = pool.checks.report(pool, pool.state.consensus(pool.candidates))
            views[name] = replace(view, consensus=consensus)
        self._pools = pools
        self._addresses = {
            each.node.id: facts.health.nodes[each.node.id].address
            for pool in pools.values()
            for each in pool.candidates
        }
        return replace(facts, health=replace(facts.health, pools=views))

    def unsettled_pools(self) -> set[str]:
        return {name for name, pool in self._pools.items() if pool.candidates and not pool.state.is_settled}

    def _set_nodes(self, pool: CheckedPool, nodes: Sequence[Node], providers: Sequence[Node]) -> None:
        idle = {
            node.id: node
            for node in providers
            if (subject := self._subject(node.id)) and subject.is_idle_provider
        }
        pool.idle_providers = idle
        pool.nodes = nodes
        if idle:
            pool.nodes = [with_standby_quota(node) if node.id in idle else node for node in nodes]

    async def run(self) -> None:
        """Until cancelled, start the comparisons of each pool's nodes, and the tests of single nodes, when they are
        due. A slow pool does not delay the others."""
        rounds: dict[str, asyncio.Task[None]] = {}
        tests: dict[str, asyncio.Task[None]] = {}
        async with (
            Exchanger(
                max_bytes=self._settings.probe.max_bytes, max_age=MAX_CONNECTION_AGE
            ) as self._exchanger,
            asyncio.TaskGroup() as group,
        ):
            while True:
                rounds = {name: task for name, task in rounds.items() if not task.done()}
                tests = {name: task for name, task in tests.items() if not task.done()}
                for name, pool in self._pools.items():
                    pool.is_idle = name in self.idle_pools
                    if name not in rounds and (planned := pool.next_round(self._clock.now())) is not None:
                        rounds[name] = group.create_task(self._run_round(pool, planned))
                    for test in pool.checks.due_tests(pool, tests.keys()):
                        tests[test[0].id] = group.create_task(self._run_test(pool, test))
                await self._save()
                await self._pace.sleep(max(TICK_INTERVAL, TICK_INTERVAL_PER_NODE * len(self._addresses)))

    async def _run_round(self, pool: CheckedPool, planned: Round) -> None:
        before = pool.state
        await pool.run_round(planned)
        old = before.history
        new = pool.state.history
        # Request a reconciliation when the pool's known chain history changes or is confirmed. After a start, the
        # persistent cache is bypassed until the nodes have confirmed the stored history.
        history_changed = (new.identity, new.is_current) != (old.identity, old.is_current)
        if history_changed or pool.state.disputes.open or before.disputes.open:
            self._wake()

    async def _run_test(self, pool: CheckedPool, test: NodeTest[object]) -> None:
        """Run a test of one node, and store its result. The result is dropped if the pool's chain was reset or the node
        has left meanwhile."""
        node, run = test
        checks = pool.checks
        identity = pool.state.history.identity
        finding, has_changed = await run()
        if identity in {None, pool.state.history.identity} and pool.has(node):
            checks.findings = {**checks.findings, node.id: finding}
            if has_changed:
                self._wake()

    def now(self) -> Instant:
        return self._clock.now()

    async def ask_all(
        self,
        members: Sequence[Candidate],
        conversation: Callable[[Candidate, Node], Conversation[Result | None]],
    ) -> dict[str, Result]:
        results = await asyncio.gather(
            *(self.ask(each.node.id, partial(conversation, each)) for each in members)
        )
        return {
            each.node.id: result for each, result in zip(members, results, strict=True) if result is not None
        }

    async def ask(
        self, node_id: str, conversation: Callable[[Node], Conversation[Result]], *, can_wait: bool = False
    ) -> Result | None:
        if can_wait:
            async with self._probe_turn:
                await asyncio.sleep(PROBE_STEP_INTERVAL)
        if (subject := self._subject(node_id)) is None:
            return None
        node = subject.with_learned_options(self._clock.now())
        serving_address = node.address or self._addresses.get(node_id)
        target = replace(subject.target, pinned=serving_address)
        async with self._slots:
            try:
                timeout = self._settings.probe.timeout
                deadline = Deadline.within(timeout, grace=timeout)
                result, calls = await converse(conversation(node), node, self._exchanger, target, deadline)
            except Unavailable:
                # This machine has failed, not the node. The health probes log such failures.
                return None
            except Exception as error:  # a plug-in or a kind file must not stop the checks of other pools
                if node.kind not in self._failing_kinds:
                    self._failing_kinds.add(node.kind)
                    trace = None if isinstance(error, Malformed) else error
                    log.error("node %s cannot be compared with its pool: %s", node_id, error, exc_info=trace)
                return None
        self._count_calls(node_id, calls)
        return result

    # Saving the comparison results, and restoring them after a restart

    def _restore(self, view: PoolView, criteria: Criteria, nodes: Sequence[Node]) -> CheckedPool:
        """Create a pool's comparison state from what was saved before the restart, if it is for the same chain. Nodes
        that were ejected stay out until they pass their checks."""
        record = self._saved.get(view.pool)
        now = self._clock.now()
        checks = self._checks[nodes[0].kind]()
        settings = self._settings.pool(view.pool)
        pool = CheckedPool(link=self, view=view, criteria=criteria, settings=settings, checks=checks)
        if record is None or record.chain != view.chain:
            return pool
        present = {(node.id, url_digest(node)) for node in nodes}
        disputes = {
            (each.node, each.mismatch.check): Dispute(
                mismatch=each.mismatch, height=0, since=now, failed_at=now, confirmed=True
            )
            for each in record.ejections
            if (each.node, each.url_digest) in present
        }
        history = History(identity=record.identity, origin=record.origin, finalized=record.finalized)
        pool.state = PoolState(history=history, disputes=Disputes(open=disputes))
        entries = getattr(record, checks.stored[0]) if checks.stored else ()
        checks.findings = {
            each.node: checks.restore(each) for each in entries if (each.node, each.url_digest) in present
        }
        return pool

    async def _save(self) -> None:
        """Write the file if it is out of date. A failure is reported in `faults`, and the next call retries."""
        records = self._saved | {
            name: _record(pool, self._record_type) for name, pool in self._pools.items() if pool.state.head
        }
        # A pool that has lost its nodes keeps its history, since they may return.
        former = [name for name in records if name not in self._pools][:-MAX_FORMER_POOLS]
        records = {name: record for name, record in records.items() if name not in former}
        if records == self._saved:
            return
        try:
            await asyncio.to_thread(
                write_private, self._file, self._document_type(version=1, pools=records).model_dump_json()
            )
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._saved = records
            self.faults = ()


def _pools_of_kinds(nodes: Sequence[Node], kinds: Collection[str]) -> Mapping[str, Sequence[Node]]:
    return by_pool(node for node in nodes if node.kind in kinds)


def _record(pool: CheckedPool, record_type: type[_PoolRecord]) -> _PoolRecord:
    history = pool.state.history
    disputes = pool.state.disputes
    nodes: Mapping[str, Node] = {node.id: node for node in pool.nodes} if disputes.open else {}
    ejections = tuple(
        _Ejection(node=name, url_digest=url_digest(nodes[name]), mismatch=dispute.mismatch)
        for (name, _), dispute in disputes.open.items()
        if dispute.ejects and name in nodes
    )
    findings = {pool.checks.stored[0]: tuple(_stored_findings(pool))} if pool.checks.stored else {}
    return record_type(
        chain=pool.view.chain,
        identity=history.identity,
        origin=history.origin,
        finalized=history.finalized,
        ejections=ejections,
        **findings,
    )


def _stored_findings(pool: CheckedPool) -> Iterator[dict[str, object]]:
    checks = pool.checks
    for node in pool.nodes:
        if node.id in checks.findings and (fields := checks.save(checks.findings[node.id])) is not None:
            yield {"node": node.id, "url_digest": url_digest(node), **fields}


def url_digest(node: Node) -> str:
    """Identifies a node's URL without storing it: it may contain an API key."""
    return hashlib.blake2b(without_final_slash(node.url).encode(), digest_size=8).hexdigest()
