"""Runs the rounds that compare each pool's nodes, and keeps their results across restarts."""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Literal, TypeVar, cast

from pydantic import BaseModel, ValidationError

from nodegate.common.addresses import without_final_slash
from nodegate.common.errors import Malformed, Unavailable
from nodegate.common.model import (
    BlockParameter,
    BlockRef,
    BlockReport,
    Check,
    Evidence,
    Instant,
    Intent,
    LogAbsence,
    Mismatch,
    Node,
    PoolView,
    by_pool,
)
from nodegate.common.model.standby import with_standby_quota
from nodegate.common.ports import BlockReader
from nodegate.common.systemfile.private import read_private, set_aside, write_private
from nodegate.context import GatewayContext
from nodegate.core.facts import ReconcileFacts
from nodegate.core.health.consensus import votes
from nodegate.core.health.consensus.block_parameter import recent_block
from nodegate.core.health.consensus.capabilities import IDLE_DELAY, Capabilities, NodeCapabilities, max_steps
from nodegate.core.health.consensus.disputes import Dispute, Disputes
from nodegate.core.health.consensus.history import History
from nodegate.core.health.consensus.log_retention import LogLimit
from nodegate.core.health.consensus.object_state import Sampling
from nodegate.core.health.consensus.owner_indexes import IndexTest, OwnerIndex, OwnerIndexes
from nodegate.core.health.consensus.pool import PoolState, Round, candidates_of
from nodegate.core.health.consensus.schedule import Candidate
from nodegate.gateway.daemon import object_checks
from nodegate.gateway.daemon.chains import MAX_FORMER_POOLS
from nodegate.nodes.kinds import adapter_of, adapters, conventions_of
from nodegate.nodes.kinds.adapter import Conversation
from nodegate.nodes.kinds.evm import capabilities as evm_capabilities
from nodegate.nodes.kinds.evm import checks as evm
from nodegate.nodes.probe.exchange import Deadline, Exchanger
from nodegate.nodes.probe.once import converse
from nodegate.nodes.probe.target import Subject

log = logging.getLogger("nodegate.daemon")

TICK_INTERVAL = 0.25
"""Seconds between looks for a round that is due."""
TICK_INTERVAL_PER_NODE = 0.0002
"""The same per node, for large fleets: each look reads every node's latest probe."""

MAX_CONCURRENT_NODES = 64
"""Nodes that are being checked at once, in all pools."""

PROBE_STEP_INTERVAL = 0.03
"""Seconds between two steps of the probes for capabilities, in all pools. They are the least urgent work, and hundreds of
new nodes would otherwise delay health checks and rounds by many seconds."""

MAX_CONNECTION_AGE = 900.0
"""Seconds. It is left to the probes to find a node that accepts no new connections."""

Result = TypeVar("Result")


class _Ejection(BaseModel):
    node: str
    url_digest: str
    mismatch: Mismatch


class _Limitation(BaseModel):
    """A node that lacks old logs or ignores the block parameter, which must not get such reads after a restart."""

    node: str
    url_digest: str
    logs: LogLimit | None
    block_parameter: BlockParameter | None


class _PartialIndex(BaseModel):
    """A node whose owner index lacks old objects. After a restart, no other node may be up to show that again."""

    node: str
    url_digest: str
    first_indexed: int | None


class _PoolRecord(BaseModel):
    chain: str | None
    identity: str | None
    origin: tuple[BlockRef, ...]
    finalized: BlockRef | None
    ejections: tuple[_Ejection, ...]
    limitations: tuple[_Limitation, ...] = ()
    partial_indexes: tuple[_PartialIndex, ...] = ()


class _Document(BaseModel):
    version: Literal[1]
    pools: dict[str, _PoolRecord]


@dataclass(slots=True, kw_only=True)
class _Pool:
    """A pool as of the last reconciliation, and its state."""

    state: PoolState
    view: PoolView
    capabilities: Capabilities = field(default_factory=Capabilities)
    sampling: Sampling = field(default_factory=Sampling)
    indexes: OwnerIndexes = field(default_factory=OwnerIndexes)
    unit: str = ""
    max_lag: int = 0
    nodes: Sequence[Node] = ()
    candidates: Sequence[Candidate] = ()
    is_probed: bool = False
    idle_providers: Mapping[str, Node] = field(default_factory=dict)
    """As declared, by id. In `nodes` they have the standby quota."""

    def has(self, node: Node) -> bool:
        """False if the node has left the pool or has a new address."""
        return any((each.id, each.url) == (node.id, node.url) for each in self.nodes)


class ConsensusChecker:
    """Compares the nodes of each pool. The reconciler passes its facts through `apply`; `run` sends the requests.

    `subject` returns a node's probe target. `count_calls` gets the calls sent to a node, for its quota, and `wake`
    requests a reconciliation. The `idle_pools` are checked less often.
    `faults` explains why the file cannot be written; the results stay active in memory."""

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
        self._pools: dict[str, _Pool] = {}
        self._saved: dict[str, _PoolRecord] = {}
        self._addresses: dict[str, str | None] = {}
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_NODES)
        self._probe_turn = asyncio.Lock()
        self._block_reading_kinds = {
            kind for kind, each in adapters().items() if isinstance(each, BlockReader)
        }
        self._failing_kinds: set[str] = set()
        self.idle_pools: Collection[str] = ()
        self.faults: tuple[str, ...] = ()

    def load(self) -> None:
        """Read the file; blocks. An unreadable file is set aside."""
        try:
            if (text := read_private(self._file)) is not None:
                self._saved = _Document.model_validate_json(text).pools
        except (Unavailable, ValidationError):
            log.error(
                "%s is unreadable, damaged or of a later version; all nodes are compared again", self._file
            )
            with suppress(OSError):
                set_aside(self._file)

    def inherit(self, previous: ConsensusChecker, unchanged: Collection[str]) -> None:
        """After a reload: keep the pools' states, with the results of the `unchanged` nodes."""
        self._pools = {name: replace(pool) for name, pool in previous._pools.items()}
        self.forget(
            [node.id for pool in self._pools.values() for node in pool.nodes if node.id not in unchanged]
        )

    def forget(self, node_ids: Collection[str]) -> None:
        """Drop the results of nodes that were removed or have a new address."""
        for pool in self._pools.values():
            pool.state = pool.state.without(node_ids)
            pool.capabilities = pool.capabilities.without(node_ids)
            pool.indexes = pool.indexes.without(node_ids)

    def apply(self, facts: ReconcileFacts, with_clients: Collection[str] = ()) -> ReconcileFacts:
        """Add each pool's consensus to `facts`, whose health must be that from probes alone. `with_clients` are
        the ids of the nodes that have served clients lately."""
        views = dict(facts.health.pools)
        providers = by_pool(node for node in facts.index.providers if node.kind in self._block_reading_kinds)
        pools = {}
        comparable = facts.memo.call(_pools_of_kinds, facts.inventory.nodes, self._block_reading_kinds)
        for name, nodes in comparable.items():
            if name not in facts.criteria or self._settings.pool(name).checks == "none":
                continue
            view = views[name]
            pool = self._pools.get(name)
            if pool is None or (pool.view.chain is not None and pool.view.chain != view.chain):
                pool = self._restore(view, nodes)
            pool.view = view
            pool.unit = facts.criteria[name].unit
            pool.max_lag = facts.criteria[name].max_lag or 0
            self._set_nodes(pool, nodes, providers.get(name, ()))
            pool.candidates = candidates_of(pool.nodes, facts, with_clients)
            pool.indexes = pool.indexes.current(pool.candidates)
            if ejected := pool.state.disputes.ejected:
                serving = {node.id for node in nodes if node.intent is Intent.SERVE}
                if len(serving) == 1 and serving <= ejected:  # an operator has chosen this node
                    pool.state = pool.state.without(serving)
            # The first node to be probed must not define the pool's history alone.
            pool.is_probed = pool.is_probed or view.height is not None
            pools[name] = pool
            consensus = replace(
                pool.state.consensus(pool.candidates),
                first_logs=pool.capabilities.first_logs(view.height),
                block_parameter=pool.capabilities.block_parameter,
                state_indexes=pool.indexes.results,
            )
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

    def _set_nodes(self, pool: _Pool, nodes: Sequence[Node], providers: Sequence[Node]) -> None:
        idle = {
            node.id: node
            for node in providers
            if (subject := self._subject(node.id)) and subject.is_idle_provider
        }
        for name, node in pool.idle_providers.items():
            if name not in idle:
                pool.capabilities = pool.capabilities.in_service(node)
        pool.idle_providers = idle
        pool.nodes = nodes
        if idle:
            pool.nodes = [with_standby_quota(node) if node.id in idle else node for node in nodes]

    async def run(self) -> None:
        """Run each pool's rounds and probes until cancelled. A slow pool does not delay the others."""
        rounds: dict[str, asyncio.Task[None]] = {}
        probes: dict[str, asyncio.Task[None]] = {}
        index_tests: dict[str, asyncio.Task[None]] = {}
        async with (
            Exchanger(max_bytes=self._settings.probe.max_bytes, max_age=MAX_CONNECTION_AGE) as exchanger,
            asyncio.TaskGroup() as group,
        ):
            while True:
                rounds = {name: task for name, task in rounds.items() if not task.done()}
                probes = {name: task for name, task in probes.items() if not task.done()}
                index_tests = {name: task for name, task in index_tests.items() if not task.done()}
                for name, pool in self._pools.items():
                    if name not in rounds and (planned := self._next_round(name, pool)) is not None:
                        rounds[name] = group.create_task(self._run_round(pool, planned, exchanger))
                    due_by = Instant(self._clock.now() - (IDLE_DELAY if name in self.idle_pools else 0.0))
                    for member in pool.capabilities.due(pool.candidates, probes.keys(), due_by):
                        probes[member.node.id] = group.create_task(self._probe(pool, member, exchanger))
                    if name not in index_tests and (tests := self._due_index_tests(pool)):
                        index_tests[name] = group.create_task(self._test_indexes(pool, tests, exchanger))
                await self._save()
                await self._pace.sleep(max(TICK_INTERVAL, TICK_INTERVAL_PER_NODE * len(self._addresses)))

    def _next_round(self, name: str, pool: _Pool) -> Round | None:
        if not pool.is_probed:
            return None
        settings = self._settings.pool(name)
        depth = conventions_of(pool.nodes[0].kind).finality_depth
        if depth is None or "finality_depth" in settings.model_fields_set:
            depth = settings.finality_depth
        return pool.state.next_round(
            pool.candidates,
            pool.view,
            unit=pool.unit,
            finality_depth=depth,
            now=self._clock.now(),
            is_idle=name in self.idle_pools,
        )

    async def _run_round(self, pool: _Pool, planned: Round, exchanger: Exchanger) -> None:
        has_spot_checks = self._settings.pool(planned.view.pool).checks == "all"
        is_sampled = has_spot_checks and pool.state.is_spot_check_due(planned.view, planned.at)
        found = await self._ask_all(
            exchanger,
            planned.members,
            lambda each, node: _read_blocks(node, planned.heights, is_sampled=is_sampled),
        )
        reports = {name: report for name, report in found.items() if report.hashes}
        spot = None
        responses = dict[str, dict[Check, Evidence]]()
        object_results: list[votes.Result] = []
        checks_data = is_sampled and not pool.state.ejects_by_blocks(planned, reports)
        if checks_data and pool.nodes[0].kind == object_checks.KIND:
            responding = tuple(each for each in planned.members if each.node.id in reports)
            pool.sampling, object_results = await object_checks.check_state(
                partial(self._ask_all, exchanger),
                replace(planned, members=responding),
                pool.sampling,
                pool.state.disputes,
                pool.max_lag,
            )
        elif checks_data and (due := pool.state.spot_check(planned, reports)):
            spot, members = due
            responses = await self._ask_all(
                exchanger, members, lambda each, node: evm.data(node, each.reading, due[0])
            )
        before = pool.state
        # A node whose address changed during the round has no results.
        current = {(node.id, node.url) for node in pool.nodes}
        changed = [each.node.id for each in planned.members if (each.node.id, each.node.url) not in current]
        after = before.after(planned, pool.nodes, reports, spot, responses, object_results)
        pool.state = after.without(changed)
        old = before.history
        new = pool.state.history
        if old.identity not in {None, new.identity}:
            pool.capabilities = pool.capabilities.after_reset()
            pool.sampling = Sampling()
            pool.indexes = OwnerIndexes()
        # After a start, the persistent cache is bypassed until the nodes have confirmed the stored history.
        history_changed = (new.identity, new.is_current) != (old.identity, old.is_current)
        if history_changed or pool.state.disputes.open or before.disputes.open:
            self._wake()

    async def _probe(self, pool: _Pool, member: Candidate, exchanger: Exchanger) -> None:
        """Probe how far back an EVM node has logs, and whether it honours the block parameter."""
        node = member.node
        ask = partial(self._ask_in_turn, exchanger, node.id)
        identity = pool.state.history.identity
        before = pool.capabilities.for_node(node)
        recent = recent_block(member.height, self._settings.pool(node.pool).recent_state)
        parameter = before.parameter.after(
            await ask(partial(evm_capabilities.balances, account=before.parameter.account, recent=recent))
        )
        logs = pool.capabilities.resume_search(
            member, pool.candidates, pool.state.disputes.ejected, self._clock.now()
        )
        steps = 0
        # Standby does not cut a search short, whose result is needed at a failover. A longer pause pays for it.
        step_limit = max_steps(pool.idle_providers.get(node.id, node))
        while steps < step_limit and (target := logs.target) is not None:
            steps += 1
            found = await ask(
                partial(
                    evm_capabilities.logs,
                    target=target,
                    head=member.height,
                    trust_blooms=not pool.state.has_stray_blooms,
                )
            )
            if found is None or found is LogAbsence.FAILED:
                break
            logs = logs.after(found)
        if identity in {None, pool.state.history.identity} and pool.has(node):
            pool.capabilities = pool.capabilities.after(node, logs, parameter, steps, self._clock.now())
            if (logs.limit, parameter.result) != (before.logs.limit, before.parameter.result):
                self._wake()

    def _due_index_tests(self, pool: _Pool) -> list[IndexTest]:
        if not pool.is_probed or pool.nodes[0].kind != object_checks.KIND:
            return []
        ejected = pool.state.disputes.ejected
        sound = [each for each in pool.candidates if each.node.id not in ejected]
        return list(pool.indexes.due(sound, pool.view.trust, self._clock.now()))

    async def _test_indexes(self, pool: _Pool, tests: Sequence[IndexTest], exchanger: Exchanger) -> None:
        """Test whether these IOTA Rebased nodes list objects that are older than their indexes."""
        identity = pool.state.history.identity

        async def run(test: IndexTest) -> None:
            listed = await object_checks.check_owner_index(
                partial(self._ask_all, exchanger), test, pool.view.trust
            )
            if identity in {None, pool.state.history.identity} and pool.has(test.member.node):
                before = pool.indexes.results
                pool.indexes = pool.indexes.after(test, listed, self._clock.now())
                if pool.indexes.results != before:
                    self._wake()

        await asyncio.gather(*map(run, tests))

    async def _ask_in_turn(
        self, exchanger: Exchanger, node_id: str, conversation: Callable[[Node], Conversation[Result]]
    ) -> Result | None:
        async with self._probe_turn:
            await asyncio.sleep(PROBE_STEP_INTERVAL)
        return await self._ask(exchanger, node_id, conversation)

    async def _ask_all(
        self,
        exchanger: Exchanger,
        members: Sequence[Candidate],
        conversation: Callable[[Candidate, Node], Conversation[Result | None]],
    ) -> dict[str, Result]:
        """The result of a conversation with each of the nodes, by id."""
        results = await asyncio.gather(
            *(self._ask(exchanger, each.node.id, partial(conversation, each)) for each in members)
        )
        return {
            each.node.id: result for each, result in zip(members, results, strict=True) if result is not None
        }

    async def _ask(
        self, exchanger: Exchanger, node_id: str, conversation: Callable[[Node], Conversation[Result]]
    ) -> Result | None:
        if (subject := self._subject(node_id)) is None:
            return None
        node = subject.with_learned_options(self._clock.now())
        serving_address = node.address or self._addresses.get(node_id)
        target = replace(subject.target, pinned=serving_address)
        async with self._slots:
            try:
                timeout = self._settings.probe.timeout
                deadline = Deadline.within(timeout, grace=timeout)
                result, calls = await converse(conversation(node), node, exchanger, target, deadline)
            except Unavailable:  # a local failure, which the probes log
                return None
            except Exception as error:  # a plug-in or a kind file must not stop the checks of other pools
                if node.kind not in self._failing_kinds:
                    self._failing_kinds.add(node.kind)
                    trace = None if isinstance(error, Malformed) else error
                    log.error("node %s cannot be compared with its pool: %s", node_id, error, exc_info=trace)
                return None
        self._count_calls(node_id, calls)
        return result

    # Persistence

    def _restore(self, view: PoolView, nodes: Sequence[Node]) -> _Pool:
        """The pool's state from an earlier run. Ejected nodes stay out until they pass their checks."""
        record = self._saved.get(view.pool)
        now = self._clock.now()
        if record is None or record.chain != view.chain:
            return _Pool(state=PoolState(), view=view)
        present = {(node.id, url_digest(node)) for node in nodes}
        disputes = {
            (each.node, each.mismatch.check): Dispute(
                mismatch=each.mismatch, height=0, since=now, failed_at=now, confirmed=True
            )
            for each in record.ejections
            if (each.node, each.url_digest) in present
        }
        history = History(identity=record.identity, origin=record.origin, finalized=record.finalized)
        capabilities = {
            each.node: NodeCapabilities.of(each.logs, each.block_parameter)
            for each in record.limitations
            if (each.node, each.url_digest) in present
        }
        indexes = {
            each.node: OwnerIndex(passes=False, first_indexed=each.first_indexed)
            for each in record.partial_indexes
            if (each.node, each.url_digest) in present
        }
        state = PoolState(history=history, disputes=Disputes(open=disputes))
        return _Pool(
            state=state,
            view=view,
            capabilities=Capabilities(nodes=capabilities),
            indexes=OwnerIndexes(nodes=indexes),
        )

    async def _save(self) -> None:
        """Write the file if it is out of date. A failure is reported in `faults`, and the next call retries."""
        records = self._saved | {name: _record(pool) for name, pool in self._pools.items() if pool.state.head}
        # A pool that has lost its nodes keeps its history, since they may return.
        former = [name for name in records if name not in self._pools][:-MAX_FORMER_POOLS]
        records = {name: record for name, record in records.items() if name not in former}
        if records == self._saved:
            return
        try:
            await asyncio.to_thread(
                write_private, self._file, _Document(version=1, pools=records).model_dump_json()
            )
        except Unavailable as error:
            self.faults = (str(error),)
        else:
            self._saved = records
            self.faults = ()


def _pools_of_kinds(nodes: Sequence[Node], kinds: Collection[str]) -> Mapping[str, Sequence[Node]]:
    return by_pool(node for node in nodes if node.kind in kinds)


def _read_blocks(node: Node, heights: Sequence[int], *, is_sampled: bool) -> Conversation[BlockReport]:
    if node.kind == "evm":
        return (yield from evm.blocks(node, heights, with_transactions=is_sampled))
    report: object = yield from cast(BlockReader, adapter_of(node.kind)).blocks(node, heights)
    if not isinstance(report, BlockReport) or not all(
        type(height) is int and isinstance(each, str) for height, each in report.hashes.items()
    ):
        raise Malformed(f"the kind {node.kind} has not returned a BlockReport with hashes by height")
    return report


def _record(pool: _Pool) -> _PoolRecord:
    history = pool.state.history
    disputes = pool.state.disputes
    nodes: Mapping[str, Node] = {node.id: node for node in pool.nodes} if disputes.open else {}
    ejections = tuple(
        _Ejection(node=name, url_digest=url_digest(nodes[name]), mismatch=dispute.mismatch)
        for (name, _), dispute in disputes.open.items()
        if dispute.ejects and name in nodes
    )
    return _PoolRecord(
        chain=pool.view.chain,
        identity=history.identity,
        origin=history.origin,
        finalized=history.finalized,
        ejections=ejections,
        limitations=tuple(_limitations(pool)),
        partial_indexes=tuple(_partial_indexes(pool)),
    )


def _limitations(pool: _Pool) -> Iterator[_Limitation]:
    for node in pool.nodes:
        if (found := pool.capabilities.nodes.get(node.id)) is not None and found.is_limited:
            yield _Limitation(
                node=node.id,
                url_digest=url_digest(node),
                logs=found.logs.limit,
                block_parameter=found.parameter.result,
            )


def _partial_indexes(pool: _Pool) -> Iterator[_PartialIndex]:
    for node in pool.nodes:
        if (found := pool.indexes.nodes.get(node.id)) is not None and found.passes is False:
            yield _PartialIndex(node=node.id, url_digest=url_digest(node), first_indexed=found.first_indexed)


def url_digest(node: Node) -> str:
    """Identifies a node's URL without storing it: it may contain an API key."""
    return hashlib.blake2b(without_final_slash(node.url).encode(), digest_size=8).hexdigest()
