"""The checks that are the same for all kinds. Pure: they read a history and the truth.

A history is correct if one correct node could have produced it. Each response gives a lower bound for the version of
the chain that this node has reached, and later responses must fit a version at or above that bound. The checks always
assume the lowest version that fits, so they report nothing that one correct node can do.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import product

from consistency.history import Ejection, Exemption, Guarantee, Harm, HealthEvent, Operation, Read, Violation
from consistency.truth import FOREVER, Condition, NodeFault, Truth


@dataclass(frozen=True, slots=True)
class Limits:
    """The time bounds of the guarantees, in seconds. With `math.inf`, a check holds however slow the machine is."""

    max_age: float = 13.0
    """How long a result may be served after the last node has moved on: the head cache's longest TTL, plus a second."""
    ejection: float = 10.0
    """How long a node with wrong data may stay in service."""
    stream_delay: float = 10.0
    """How long an open subscription may withhold what all nodes have."""
    detection: float = 15.0
    """How long after the end of a fault its node may still be taken out for it, or be out of service."""


def turn_seconds(nodes: int) -> float:
    """How much later a node of a large pool may be ejected: 100 are compared at a time, every three seconds."""
    return 3.0 * ((nodes - 1) // 100)


UNOBSERVED_SECONDS = 1.0
"""How long a gateway may take to see a node's new head."""

RETURN_SECONDS = 5.0
"""How long after the end of its fault a node does not yet make an error avoidable."""

TAKEOVER_SECONDS = 5.0
"""How long after a gateway's death the others may each serve its clients by themselves: three checks, on a busy machine."""

WRITE_WAIT_SECONDS = 2.0
"""How long a write waits at least for a node with its client's block, before it is sent to one that lags."""

MAX_NAMED_NODES = 5

_OUTDATED = "result lacks what a seen block has"

NO_TIME_LIMITS = Limits(max_age=math.inf, ejection=math.inf, stream_delay=math.inf, detection=math.inf)


@dataclass(frozen=True, slots=True)
class _Seen:
    """The newest version that has been shown, and the operation that showed it."""

    version: int = 0
    by: Operation | None = None


def check_reads(history: Iterable[Operation], truth: Truth, limits: Limits) -> Iterator[Violation]:
    """All guarantees about single responses, and each `Harm`."""
    operations = sorted(history, key=lambda each: each.invoked)
    by_client: dict[str, _Seen] = defaultdict(_Seen)
    by_anyone = _Seen()
    in_flight: list[tuple[float, int, int]] = []
    for index, operation in enumerate(operations):
        while in_flight and in_flight[0][0] < operation.invoked:
            _, position, version = heapq.heappop(in_flight)
            earlier = operations[position]
            if version > by_client[earlier.client].version:
                by_client[earlier.client] = _Seen(version, earlier)
            shown = _version(earlier, 0, truth)
            if shown > by_anyone.version and not earlier.is_state:
                by_anyone = _Seen(shown, earlier)
        own = by_client[operation.client]
        if operation.error is not None:
            yield from _check_error(operation, own, truth)
        elif violation := _check_operation(operation, own, by_anyone, truth, limits):
            for each in _check_wrong_data(operation, violation, truth, limits):
                yield (
                    replace(each, guarantee=Harm.LOST_WITH_GATEWAY)
                    if _is_lost_with_gateway(each, truth)
                    else each
                )
        elif _is_lost_state(operation, truth):
            continue
        elif operation.names_block and (operation.block is not None or operation.height is not None):
            heapq.heappush(in_flight, (operation.completed, index, _version(operation, own.version, truth)))


def record_unfunded(operation: Operation, block: str, truth: Truth) -> None:
    """Record that a node has rejected a write for lack of a block which its client has seen. That is a result like null.

    It stays an error only if the write had to be sent anyway: it has waited in vain because no node in service had the
    block, or the relay was not there to make it wait."""
    has_waited = operation.completed - operation.invoked >= WRITE_WAIT_SECONDS
    holders = {
        node
        for node, version in truth.node_versions(operation.invoked).items()
        if truth.is_canonical(block, version, version)
    }
    lacks_holder = has_waited and holders <= _absent_nodes(operation, truth)
    lacks_relay = any(
        operation.invoked - RETURN_SECONDS <= at <= operation.completed for at in truth.relay_deaths
    )
    if not (lacks_holder or lacks_relay):
        operation.error = None
        operation.missing = block


def count_exempt(check: Callable[[Truth], Iterable[Violation]], truth: Truth) -> Counter[Exemption]:
    """For each exemption, how many further findings `check` would have without it."""
    found = len(list(check(truth)))
    return +Counter({each: len(list(check(truth.without(each)))) - found for each in Exemption})


def _is_lost_state(operation: Operation, truth: Truth) -> bool:
    """True for state of a new block whose node died just then. The response names no block, and nobody can ask for it."""
    if Exemption.LOST_STATE not in truth.exemptions or not operation.is_state or operation.block is None:
        return False
    before = truth.node_versions(operation.invoked - UNOBSERVED_SECONDS)
    after = truth.node_versions(operation.completed)
    earliest_death = operation.invoked
    if operation.via.endswith("hit"):  # the node sent it to an earlier request
        earliest_death -= UNOBSERVED_SECONDS
    return any(
        fault.node in after
        and earliest_death <= fault.start <= operation.completed + UNOBSERVED_SECONDS
        and truth.heads[after[fault.node]].id == operation.block
        and before[fault.node] != after[fault.node]
        for fault in truth.outages
    )


def _is_unnoticed_reorg(operation: Operation, seen: _Seen, truth: Truth) -> bool:
    """True if the response fits a branch that has only just lost, and nothing has shown the gateway that it has.

    That is so if the new branch was `seen` only through state, which names no block. For another client's lookup, it is
    also so if the old branch is higher."""
    if seen.by is None:
        return False
    observed = max(truth.node_versions(operation.invoked - UNOBSERVED_SECONDS).values(), default=FOREVER)
    for version in truth.node_versions(operation.invoked).values():
        head = truth.heads[version]
        has_lost = version < seen.version and not truth.is_canonical(head.id, seen.version, seen.version)
        was_best = observed <= version or truth.is_canonical(head.id, observed, observed)
        is_higher = head.height > truth.heads[seen.version].height
        looks_newest = seen.by.is_state or (is_higher and seen.by.client != operation.client)
        if has_lost and was_best and looks_newest and _fits_version(operation, version, truth):
            return True
    return False


def _fits_version(operation: Operation, version: int, truth: Truth) -> bool:
    """True if a correct node at this version gives the response."""
    if operation.missing is not None:
        return not truth.is_canonical(operation.missing, version, version)
    return _version(operation, version, truth) == version


def _older_result(
    guarantee: Guarantee, rule: str, truth: Truth, seen: _Seen, operation: Operation
) -> Violation:
    """The finding for a response that is older than what was `seen`."""
    violation = _violation(guarantee, rule, truth, seen.by, operation)
    if _is_unnoticed_reorg(operation, seen, truth):
        return replace(violation, guarantee=Harm.UNNOTICED_REORG)
    return violation


def _is_lost_with_gateway(violation: Violation, truth: Truth) -> bool:
    """True if only the client's dead home gateway knew what it had seen or written, or one that stood in for that."""
    operation = violation.operation
    if isinstance(violation.guarantee, Harm) or operation is None or violation.known_since is None:
        return False
    return any(
        operation.client in death.clients
        and death.at <= operation.completed
        and violation.known_since <= death.at + TAKEOVER_SECONDS
        for death in truth.gateway_deaths
    )


def _check_operation(
    operation: Operation, own: _Seen, anyone: _Seen, truth: Truth, limits: Limits
) -> Violation | None:
    if operation.defect is not None:
        return _violation(operation.defect.guarantee, "wrong result", truth, operation)
    if operation.missing_write is not None and not _may_be_lost(operation, truth):
        if operation.writer not in (None, operation.client):
            return _violation(Guarantee.SHARED, "another client's write is missing", truth, operation)
        violation = _violation(Guarantee.READ_YOUR_WRITES, "own write is missing", truth, operation)
        _, accepted = truth.writes.get(operation.missing_write, ("", None))
        return replace(violation, known_since=accepted)
    if operation.missing is not None:
        return _check_missing(operation, own, anyone, truth, limits)
    return _check_block(operation, own, truth, limits) or _check_expiry(operation, own, truth, limits)


def _check_expiry(operation: Operation, own: _Seen, truth: Truth, limits: Limits) -> Violation | None:
    expiry = operation.expiry
    lowest = max(own.version, truth.oldest_version(operation.invoked - limits.max_age))
    if expiry is None or lowest <= expiry.version:
        return None
    return _violation(
        expiry.defect.guarantee, _OUTDATED, truth, own.by, replace(operation, defect=expiry.defect)
    )


def _check_block(operation: Operation, own: _Seen, truth: Truth, limits: Limits) -> Violation | None:
    if operation.block is None and operation.height is None:
        return None
    newest = truth.newest_version(operation.completed)
    if _version(operation, 0, truth) > newest:
        return _violation(Guarantee.VALID, "no node was at this block", truth, operation)
    if _version(operation, own.version, truth) > newest:
        return _older_result(Guarantee.MONOTONIC, _regression(operation, own, truth), truth, own, operation)
    if _version(operation, truth.oldest_version(operation.invoked - limits.max_age), truth) > newest:
        return _violation(Guarantee.VALID, "all nodes had long moved on", truth, operation)
    return None


def _version(operation: Operation, lowest: int, truth: Truth) -> int:
    """The first version from `lowest` on at which a correct node gives this response, or FOREVER."""
    if operation.block is None:
        assert operation.height is not None
        return truth.first_as_head(operation.height, lowest)
    if operation.read is Read.HEAD:
        return _version_of_head(operation.block, lowest, truth)
    if operation.read is Read.CANONICAL:
        return truth.first_as_canonical(operation.block, lowest)
    return max(lowest, truth.first_as_canonical(operation.block, 0))


def _version_of_head(block: str, lowest: int, truth: Truth) -> int:
    """A reorg may add several blocks at once. A node that imports them one by one has each as its head, from the
    height that it had before."""
    version = truth.first_as_head(block, lowest)
    if (
        version == FOREVER
        and block in truth.blocks
        and truth.blocks[block].height >= truth.heads[lowest].height
    ):
        return truth.first_as_canonical(block, lowest)
    return version


def _regression(operation: Operation, own: _Seen, truth: Truth) -> str:
    if operation.block is not None and truth.first_as_canonical(operation.block, own.version) == FOREVER:
        return "orphaned block after the reorg was seen"
    return "head is older than a seen block"


def _check_missing(
    operation: Operation, own: _Seen, anyone: _Seen, truth: Truth, limits: Limits
) -> Violation | None:
    """A null is wrong if every version that the node can have reached contains the block."""
    assert operation.missing is not None
    newest = truth.newest_version(operation.completed)
    if truth.is_canonical(
        operation.missing, truth.oldest_version(operation.invoked - limits.max_age), newest
    ):
        return _violation(Guarantee.VALID, "null for what all nodes have", truth, operation)
    if truth.is_canonical(operation.missing, own.version, newest):
        return _older_result(Guarantee.MONOTONIC, "null for a seen block", truth, own, operation)
    if truth.is_canonical(operation.missing, anyone.version, newest) and _is_held(
        operation, anyone, truth, limits
    ):
        return _older_result(Guarantee.SHARED, "null for what another client saw", truth, anyone, operation)
    return None


def _is_held(operation: Operation, seen: _Seen, truth: Truth, limits: Limits) -> bool:
    """False if a node has failed since the block was shown, and the only others that had it when the lookup began were
    still returning to service."""
    assert operation.missing is not None
    shown = seen.by.invoked if seen.by is not None else 0.0
    faults = [each for each in truth.outages if each.start <= operation.completed]
    failed = {each.node for each in faults if shown <= each.end}
    returning = {each.node for each in faults if shown <= each.end + limits.detection}
    holders = {
        node
        for node, version in truth.node_versions(operation.invoked).items()
        if truth.is_canonical(operation.missing, version, version)
    }
    # Heads are recorded a little late, so a failed node may be the holder although none is known.
    return Exemption.LOST_BLOCK not in truth.exemptions or not failed or not holders <= returning


def _may_be_lost(operation: Operation, truth: Truth) -> bool:
    """True if the node that accepted the write has been unavailable since, or was taken out of service before the others
    had the write. No other node may have it yet."""
    assert operation.missing_write is not None
    if Exemption.LOST_WRITE not in truth.exemptions or operation.missing_write not in truth.writes:
        return False
    node, accepted = truth.writes[operation.missing_write]
    spread = truth.spread.get(operation.missing_write, math.inf)
    # The event follows the change that it reports.
    latest_report = min(spread, operation.completed) + UNOBSERVED_SECONDS
    is_ejected = any(name == node and accepted <= at <= latest_report for name, at in truth.delayed_ejections)
    if is_ejected and operation.invoked < spread:
        return True
    return any(
        fault.node == node and fault.start <= operation.completed and accepted <= fault.end
        for fault in truth.outages
    )


def _check_wrong_data(
    operation: Operation, violation: Violation, truth: Truth, limits: Limits
) -> Iterator[Violation]:
    """A response that breaks a rule is the gateway's violation, unless a node has sent wrong data about its block.

    Contained: the node must have sent it during this call. The head cache shares one node's response about a recent
    block until the entry expires, which `max_age` allows for."""
    defect = operation.defect
    if violation.rule == _OUTDATED and operation.expiry is not None:
        defect = operation.expiry.defect
    block = truth.blocks.get((defect.block if defect else operation.missing) or "")
    if block is None or not truth.has_wrong_response(block.id, 0.0, operation.completed):
        yield violation
        return
    is_direct = truth.has_wrong_response(block.id, operation.invoked, operation.completed)
    may_be_cached = block.height > truth.finalized_height and truth.has_wrong_response(
        block.id, operation.invoked - limits.max_age, operation.completed
    )
    if not is_direct and not may_be_cached:
        yield _violation(Guarantee.CONTAINED, "wrong data that no node sent for this call", truth, operation)
    own_nodes = truth.own_nodes(operation.client, operation.invoked)
    # If the workload records no visits, a client's node is the one that served the call.
    is_own = bool(own_nodes & truth.wrong_nodes) if own_nodes else is_direct
    yield replace(violation, guarantee=Harm.WRONG_TO_OWN if is_own else Harm.WRONG_TO_OTHERS)


def _absent_nodes(operation: Operation, truth: Truth) -> set[str]:
    """Those that were not in service throughout the call."""
    return {
        fault.node
        for fault in truth.outages
        if fault.start <= operation.completed and operation.invoked <= fault.end + RETURN_SECONDS
    }


def _check_error(operation: Operation, own: _Seen, truth: Truth) -> Iterator[Violation]:
    """An error is avoidable if a node was in service throughout the call, had its data, and was not behind the client.
    A quorum read needs that many such nodes."""
    assert operation.error is not None
    nodes = {
        node for node, version in truth.node_versions(operation.invoked).items() if version >= own.version
    }
    if operation.able_nodes is not None:
        nodes &= operation.able_nodes
    nodes -= _absent_nodes(operation, truth)
    if len(nodes) >= operation.needed_nodes:
        lines = (describe(operation, truth), f"{_names(sorted(nodes))} could have served it")
        harm = Harm.LOST_WITH_RELAY if _has_lost_session(operation, truth) else Harm.AVOIDABLE_ERROR
        yield Violation(harm, operation.error, lines)


def _has_lost_session(operation: Operation, truth: Truth) -> bool:
    since = operation.session_since
    return since is not None and any(since <= at <= operation.completed for at in truth.relay_deaths)


def check_ejections(
    ejections: Sequence[Ejection], truth: Truth, limits: Limits, *, end: float
) -> Iterator[Violation]:
    """Ejection needs proof: only faulty nodes are taken out, and those with wrong data in time. The run ended at `end`."""
    for ejection in ejections:
        if not any(_justifies(fault, ejection, limits) for fault in truth.faults):
            line = f"{ejection.at:7.3f} s  {ejection.node} is out: {ejection.reason}"
            rule = "correct node ejected" if ejection.for_wrong_data else "available node taken out"
            yield Violation(Guarantee.EJECTION, rule, (line,))
    for fault in truth.faults:
        deadline = fault.start + limits.ejection
        if fault.condition is not Condition.WRONG or min(fault.end, end) < deadline:
            continue
        times = [each.at for each in ejections if each.node == fault.node and each.at >= fault.start]
        if not times or min(times) > deadline:
            outcome = f"{min(times):7.3f} s  it is out" if times else "it is never taken out"
            lines = (f"{fault.start:7.3f} s  {fault.node} begins to return wrong data: {fault.name}", outcome)
            yield Violation(Guarantee.EJECTION, "wrong node stayed in service", lines)


def check_judged(
    history: Sequence[Operation], ejections: Sequence[Ejection], truth: Truth
) -> Iterator[Violation]:
    """A node that the gateway has found to be wrong or behind serves nothing until it has recovered, also while no other
    node does."""
    for ejection, fault in product(ejections, truth.faults):
        if fault.node != ejection.node or not fault.start <= ejection.at <= fault.end:
            continue
        if not (ejection.for_wrong_data or (ejection.for_lag and fault.condition is Condition.UNAVAILABLE)):
            continue
        for operation in history:
            is_later = (
                ejection.at + UNOBSERVED_SECONDS <= operation.invoked and operation.completed < fault.end
            )
            if is_later and operation.error is None and _is_from_judged(operation, ejection, truth):
                lines = (
                    f"{ejection.at:7.3f} s  {fault.node} is out: {ejection.reason}",
                    describe(operation, truth),
                )
                yield Violation(Guarantee.JUDGED, "its result reached a client", lines, operation=operation)


def _is_from_judged(operation: Operation, ejection: Ejection, truth: Truth) -> bool:
    """Responses over a WebSocket name no node, so the result itself must show that too."""
    is_named = ejection.node in operation.via.split()
    if ejection.for_wrong_data:
        block = operation.defect.block if operation.defect else operation.missing
        is_wrong = truth.has_wrong_response(block or "", operation.invoked, operation.completed)
        return is_named or (is_wrong and truth.wrong_nodes == {ejection.node})
    version = truth.node_versions(ejection.at)[ejection.node]
    if truth.node_versions(operation.completed)[ejection.node] != version:
        return False
    is_head = operation.read is Read.HEAD and (operation.block is not None or operation.height is not None)
    return is_named or (is_head and _version(operation, version + 1, truth) == FOREVER)


def delayed_ejections(events: Iterable[HealthEvent]) -> Iterator[tuple[str, float]]:
    """The nodes that were still down when the safety checks stopped withholding their ejection, with that time."""
    down: set[str] = set()
    withheld: frozenset[str] = frozenset()
    for event in events:
        if event.kind == "node-down":
            down |= event.nodes
        elif event.kind in {"withheld", "released"}:
            yield from ((node, event.at) for node in sorted(down & withheld - event.nodes))
            withheld = event.nodes
        else:
            down -= event.nodes


def _justifies(fault: NodeFault, ejection: Ejection, limits: Limits) -> bool:
    if fault.node != ejection.node or not fault.start <= ejection.at <= fault.end + limits.detection:
        return False
    return fault.condition is not Condition.UNAVAILABLE or not ejection.for_wrong_data


def _violation(guarantee: Guarantee, rule: str, truth: Truth, *operations: Operation | None) -> Violation:
    shown = [each for each in operations if each is not None]
    lines = [describe(each, truth) for each in shown]
    *earlier, last = shown
    by_head = defaultdict[str, list[str]](list)
    for node, version in truth.node_versions(last.invoked).items():
        by_head[truth.heads[version].id].append(node)
    if by_head:
        heads = (f"{_names(nodes)} at {truth.label(head)}" for head, nodes in by_head.items())
        lines.append(f"when that call began: {'; '.join(heads)}")
    known_since = next((each.completed for each in earlier if each.client == last.client), None)
    return Violation(guarantee, rule, tuple(lines), operation=last, known_since=known_since)


def _names(nodes: Sequence[str]) -> str:
    return ", ".join(nodes) if len(nodes) <= MAX_NAMED_NODES else f"{len(nodes)} nodes"


def describe(operation: Operation, truth: Truth) -> str:
    """One line of a counterexample."""
    if operation.error is not None:
        result = operation.error
    elif operation.defect is not None:
        result = operation.defect.text
    elif operation.missing_write is not None:
        result = f"without {operation.writer or operation.client}'s write {operation.missing_write[:10]}"
    elif operation.missing is not None:
        result = f"null, although it is in {truth.label(operation.missing)}"
    elif operation.block is not None:
        result = truth.label(operation.block)
    else:
        result = f"height {operation.height}"
    times = f"{operation.invoked:7.3f} to {operation.completed:.3f} s"
    return f"{times}  {operation.client} [{operation.via}] {operation.call} -> {result}"
