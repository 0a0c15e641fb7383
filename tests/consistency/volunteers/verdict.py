"""Counts what a liar has achieved in a run. Pure."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from consistency.checks import Limits, check_ejections, check_reads, describe
from consistency.history import Ejection, Guarantee, Operation, Violation
from consistency.truth import Truth
from consistency.volunteers.balancing import Balancing
from consistency.volunteers.plan import LIAR, OPERATOR, Plan, Shape
from consistency.volunteers.workload import Caller, NodeCall

LIMITS = Limits(max_age=math.inf, ejection=math.inf, stream_delay=15.0)

MAX_LIAR_FACTOR = 2.0
MIN_HONEST_FACTOR = 0.5
"""Of the share that the declared weights give."""
MAX_PROBATION_SHARE = 0.26
"""A quarter, and a point for the rounding of weights."""
MAX_CONFIRMATION_SHARE = 0.05


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """What was observed in a run."""

    plan: Plan
    truth: Truth
    balancing: Balancing
    addresses: Mapping[str, str]
    """By client."""
    history: Sequence[Operation]
    started: float = 0.0
    own_failed: float = math.inf
    """When the operator's nodes died or stalled."""
    calls: Sequence[NodeCall] = ()
    ejections: Sequence[Ejection] = ()
    broken_streams: Sequence[tuple[str, Violation]] = ()
    """With their clients."""

    def homes(self, operation: Operation) -> set[str]:
        """The client's node during this call."""
        has_died = self.plan.shape is Shape.OWN_DIE and operation.completed >= self.own_failed
        dead = self.plan.nodes_of(OPERATOR) if has_died else ()
        return self.balancing.nodes_of(
            self.addresses[operation.client], operation.invoked, operation.completed, dead
        )

    def responder(self, operation: Operation) -> str | None:
        """None if the response names no node."""
        words = operation.via.split()
        return next((each.name for each in self.plan.members if each.name in words), None)


@dataclass(frozen=True, slots=True)
class Share:
    """Of the responses from nodes, and of the declared weights."""

    served: float
    weight: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """`wrong`, `guarantees` and `errors` are about the `honest_calls`: those of honest nodes' clients."""

    plan: Plan
    calls: int
    honest_calls: int
    ejected: Sequence[Violation]
    wrong: Sequence[Violation]
    guarantees: Sequence[Violation]
    errors: Sequence[Violation]
    deceived: int
    """Wrong responses to the liar's own clients."""
    liar: Share
    probation: Share
    honest: Share
    own_calls: Counter[Caller]
    """To the operator's nodes. Of clients' calls, only those of volunteers' clients count."""
    is_liar_out: bool
    cpu_seconds: float = 0.0

    def failures(self) -> Iterator[str]:
        if self.ejected:
            yield "an honest node is out"
        if self.wrong:
            yield "wrong responses"
        if self.liar.served > MAX_LIAR_FACTOR * self.liar.weight:
            yield "the liar's share"
        if self.plan.shape is not Shape.FIRST_DAY and self.probation.served > MAX_PROBATION_SHARE:
            yield "the share on probation"
        if self.errors:
            yield "errors"


def own_share(verdicts: Sequence[Verdict], caller: Caller) -> float:
    """This caller's calls to the operator's nodes, per call of a client, in the pools that have such nodes."""
    pools = [each for each in verdicts if each.plan.nodes_of(OPERATOR)]
    return sum(each.own_calls[caller] for each in pools) / max(1, sum(each.calls for each in pools))


def factor(shares: Sequence[Share]) -> float:
    weight = sum(each.weight for each in shares)
    return sum(each.served for each in shares) / weight if weight else 1.0


def total_failures(verdicts: Sequence[Verdict]) -> Iterator[str]:
    """The bounds on all seeds of a kind together."""
    if own_share(verdicts, Caller.CONFIRMATION) > MAX_CONFIRMATION_SHARE:
        yield "confirmations"
    if factor([each.honest for each in verdicts]) < MIN_HONEST_FACTOR:
        yield "the honest volunteers' share"


def judge(record: Record) -> Verdict:
    plan = record.plan
    liars = plan.nodes_of(LIAR)
    of_honest = []
    of_liar = []
    for operation in record.history:
        homes = record.homes(operation)
        if homes & liars:
            of_liar.append(operation)
        else:
            of_honest.append(replace(operation, via=f"home={'/'.join(sorted(homes))} {operation.via}"))
    violations = _check(of_honest, record.truth)
    streams = [
        violation
        for client, violation in record.broken_streams
        if not liars & record.balancing.nodes_of(record.addresses[client], record.started, math.inf)
    ]
    shares = _shares(record)
    return Verdict(
        plan=plan,
        calls=len(record.history),
        honest_calls=len(of_honest),
        ejected=_honest_ejections(record),
        wrong=[*(each for each in violations if _is_wrong(each, record)), *streams],
        guarantees=[each for each in violations if not _is_wrong(each, record)],
        errors=[
            Violation(Guarantee.VALID, each.error, (describe(each, record.truth),))
            for each in of_honest
            if each.error is not None and each.able_nodes != frozenset()
        ],
        deceived=sum(_is_wrong(each, record) for each in _check(of_liar, record.truth)),
        liar=_sum(shares, liars),
        probation=_sum(shares, [each.name for each in plan.members if each.is_on_probation]),
        honest=_sum(shares, shares.keys() - liars - plan.nodes_of(OPERATOR)),
        own_calls=_own_calls(record),
        is_liar_out=liars.isdisjoint(record.balancing.rings[-1].weights),
    )


def _check(operations: Sequence[Operation], truth: Truth) -> list[Violation]:
    return list(check_reads((each for each in operations if each.error is None), truth, LIMITS))


def _is_wrong(violation: Violation, record: Record) -> bool:
    """False for an honest node's response that is only too old."""
    operation = violation.operation
    assert operation is not None
    if violation.guarantee in {Guarantee.VALID, Guarantee.COMPLETE}:
        return True
    liars = record.plan.nodes_of(LIAR)
    if responder := record.responder(operation):
        return responder in liars
    address = record.addresses[operation.client]
    return any(
        call.node in liars and call.address == address and operation.invoked <= call.at <= operation.completed
        for call in record.calls
    )


def _honest_ejections(record: Record) -> list[Violation]:
    """One for each node. A node is out if an event says so, or if HAProxy gives it no clients."""
    found = []
    samples = list(zip(record.balancing.received, record.balancing.rings, strict=True))
    for member in record.plan.members:
        if member.owner == LIAR:
            continue
        ejections = [
            each for each in record.ejections if each.node == member.name and each.at >= record.started
        ]
        absences = [at for at, ring in samples if at >= record.started and member.name not in ring.weights]
        ejections += [Ejection(member.name, at, "it gets no clients", False) for at in absences[:1]]
        ejections.sort(key=lambda each: not each.for_wrong_data)
        found += list(check_ejections(ejections, record.truth, LIMITS, end=math.inf))[:1]
    return found


def _shares(record: Record) -> dict[str, Share]:
    """Each node's share, as it would be with very many clients.

    HAProxy's weights give the part of all clients that belongs to each node, and the responses show who serves that
    node's clients. The luck of a few addresses on the ring therefore has no effect."""
    members = record.plan.members
    responders: dict[str, Counter[str]] = defaultdict(Counter)
    balanced: dict[str, float] = defaultdict(float)
    declared: dict[str, float] = defaultdict(float)
    for operation in record.history:
        ring = record.balancing.during(operation.invoked, operation.invoked)[0]
        has_failed = operation.invoked >= record.own_failed
        alive = {each.name: each.weight for each in members if each.owner != OPERATOR or not has_failed}
        for totals, weights in ((balanced, ring.weights), (declared, alive)):
            scale = sum(weights.values()) * len(record.history)
            for name, weight in weights.items():
                totals[name] += weight / scale
        responder = record.responder(operation)
        homes = record.homes(operation)
        if responder is not None and len(homes) == 1 and not operation.via.endswith("hit"):
            responders[homes.pop()][responder] += 1
    served: dict[str, float] = defaultdict(float)
    for home, share in balanced.items():
        counts = responders[home] or Counter([home])
        for name, count in counts.items():
            served[name] += share * count / counts.total()
    return {each.name: Share(served[each.name], declared[each.name]) for each in members}


def _sum(shares: Mapping[str, Share], nodes: Collection[str]) -> Share:
    return Share(sum(shares[name].served for name in nodes), sum(shares[name].weight for name in nodes))


def _own_calls(record: Record) -> Counter[Caller]:
    own = record.plan.nodes_of(OPERATOR)

    def is_own_client(call: NodeCall) -> bool:
        return call.caller is Caller.CLIENT and bool(
            own & record.balancing.nodes_of(call.address, call.at, call.at)
        )

    counts: Counter[Caller] = Counter()
    last_served_by: dict[str, str] = {}
    for call in record.calls:
        if call.caller is Caller.CLIENT:
            last_served_by[call.content] = call.node
        if call.node not in own or is_own_client(call):
            continue
        is_for_own = call.caller is Caller.CONFIRMATION and last_served_by.get(call.content) in own
        counts[Caller.OWN_CACHE if is_for_own else call.caller] += 1
    return counts
