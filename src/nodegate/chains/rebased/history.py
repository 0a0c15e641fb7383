"""History detection for IOTA Rebased nodes: the oldest checkpoint, object versions and index entry, and whether the
node is an indexer.

The JSON-RPC API reports none of these, so they are found by bisection. A search continues over several probes, and
stores its bounds as learned options. Nodes prune all the time, so the bounds are checked again regularly. All calls are
optional.

A check consists of tasks. If a probe runs out of time, the next one does the remaining tasks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import StrEnum, auto
from typing import Any, Final, NamedTuple

from nodegate.chains.rebased import state_index
from nodegate.chains.rebased.calls import Outcome, ask
from nodegate.kinds.adapter import MAX_REPEATS, Conversation, noting_timeouts
from nodegate.kinds.documents import dig
from nodegate.kinds.fields import optional_quantity
from nodegate.kinds.jsonrpc import Call
from nodegate.model import HISTORY_FEATURE, INDEXES_FEATURE, Reading, Scalar
from nodegate.model.node_errors import ErrorClass

INDEXER_FEATURE: Final = "indexer"

RECHECK_SECONDS: Final = 30
PROVIDER_RECHECK_SECONDS: Final = 3600
"""Seconds between two checks of a node's history, measured by checkpoint timestamps."""

MAX_STEPS: Final = 5
"""The most bisection steps of each search in one probe. A probe's calls are limited in number, and share one
timeout."""

_USUAL_PROGRESS: Final = 1024
"""The most checkpoints that a node usually prunes between two checks."""

_WINDOW_TOLERANCE: Final = 4
"""The number of checkpoints by which a node with a fixed retention window may deviate from that window."""

_CHECKED_AT = "known_at"
_CHECKED_HEAD = "known_head"
_POSTPONED = "known_postponed"
_TIMEOUTS = "known_timeouts"
_HAS_INDEXES = "known_indexes"
_IS_INDEXER = "known_indexer"
_FIRST_INDEXED = "known_first_indexed"
_CHECKPOINTS = ("known_lacking_checkpoint", "known_present_checkpoint")
_OBJECTS = ("known_lacking_objects", "known_present_objects")
LEARNED: Final = (
    _CHECKED_AT,
    _CHECKED_HEAD,
    _POSTPONED,
    _TIMEOUTS,
    _HAS_INDEXES,
    _IS_INDEXER,
    _FIRST_INDEXED,
    *_CHECKPOINTS,
    *_OBJECTS,
    *state_index.LEARNED,
)
"""The options in which probes remember what they have found out about a node's history and indexes. Operators cannot
set them."""

_FIRST_TRANSACTION: Final = Call(method="iotax_queryTransactionBlocks", params=({}, None, 1, False))
_EPOCHS: Final = Call(method="iotax_getEpochs", params=(None, 1, True))

_LACKING: Final = frozenset({ErrorClass.NOT_FOUND, ErrorClass.PRUNED})

Options = dict[str, Scalar]
Test = Callable[[int], Conversation[bool | None]]
"""Tests whether the node has the data of a checkpoint; the result is None if its response is inconclusive."""


class _Task(StrEnum):
    """The parts of a check of a node's history, in their usual order."""

    INDEXES = auto()
    STATE_INDEX = auto()
    CHECKPOINTS = auto()
    OBJECTS = auto()
    INDEXER = auto()


_SEARCHES: Final = {_Task.CHECKPOINTS: _CHECKPOINTS, _Task.OBJECTS: _OBJECTS}


class Bounds(NamedTuple):
    """The bounds of a bisection: the node lacks the data of the checkpoint `lacking`, and has that of `present`.
    Checkpoint 0 is never pruned, so `lacking` = 0 means that nothing is missing."""

    lacking: int = 0
    present: int = 1

    @property
    def first(self) -> int:
        """The first checkpoint of the range in which the node is known to have all data."""
        return self.present if self.lacking else 0

    @property
    def is_exact(self) -> bool:
        return self.present - self.lacking <= 1

    def narrowed(self, checkpoint: int, *, is_present: bool) -> Bounds:
        return self._replace(present=checkpoint) if is_present else self._replace(lacking=checkpoint)


def probe(
    known: Mapping[str, Scalar], head: int, time: int, *, interval: int, history: bool
) -> Conversation[Options]:
    """Continue finding out how much history a node has, and return the results and progress as node options.

    - `known`: the node's options, with the results of earlier probes.
    - `head`, `time`: the number and timestamp of the node's newest checkpoint.
    - `interval`: the seconds after which the results are checked again.
    - `history`: if False, skip the searches for old data, and test only the node's features and state indexes.
    """
    found: Options = {name: known[name] for name in LEARNED if name in known}
    is_due = not 0 <= time - int(found.get(_CHECKED_AT, -interval)) < interval
    if is_due:
        found[_CHECKED_AT] = time
        found[_TIMEOUTS] = 0
    tasks = [task for task in _tasks(found, is_due=is_due) if history or task not in _SEARCHES]
    growth = head - int(found.get(_CHECKED_HEAD, head))
    while tasks:
        task = tasks.pop(0)
        learned, has_timed_out = yield from noting_timeouts(
            _perform(task, found, head, time, growth=growth, history=history)
        )
        found |= learned
        if has_timed_out:
            found[_TIMEOUTS] = timeouts = int(found.get(_TIMEOUTS, 0)) + 1
            if timeouts <= MAX_REPEATS:
                # Retry the task last, so that a call that always hangs does not block the others.
                tasks.append(task)
            break
    if tasks or _POSTPONED in found:
        found[_POSTPONED] = " ".join(tasks)
    return found


def _tasks(known: Options, *, is_due: bool) -> list[_Task]:
    """Return the history checks that this probe should run: those that an earlier probe had no time for, all of them if
    the periodic recheck `is_due`, and any unfinished binary searches."""
    tasks = [_Task(name) for name in str(known.get(_POSTPONED, "")).split()]
    if is_due:
        tasks += _Task
    if _bounds(known, _CHECKPOINTS) is None:
        tasks.append(_Task.CHECKPOINTS)
    tasks += (task for task, names in _SEARCHES.items() if _is_searching(known, names))
    return list(dict.fromkeys(tasks))


def _perform(
    task: _Task, known: Options, head: int, time: int, *, growth: int, history: bool
) -> Conversation[Options]:
    match task:
        case _Task.INDEXES:
            return (yield from _indexes(history=history))
        case _Task.STATE_INDEX:
            return (yield from _state_index(known, time))
        case _Task.CHECKPOINTS:
            found = yield from _search(_has_checkpoint, _CHECKPOINTS, known, head, growth)
            return found if _is_searching(known, _CHECKPOINTS) else found | {_CHECKED_HEAD: head}
        case _Task.OBJECTS:
            return (yield from _search(_has_objects, _OBJECTS, known, head, growth))
        case _Task.INDEXER:
            epochs = yield from ask(_EPOCHS)
            is_conclusive = epochs.result is not None or epochs.error is ErrorClass.UNSUPPORTED
            return {_IS_INDEXER: epochs.result is not None} if is_conclusive else {}


def with_history(reading: Reading, known: Mapping[str, Scalar]) -> Reading:
    """Return a node's probe result `reading`, extended with the history limits and features that are stored in its
    options `known`. While a search is unfinished, the node may have more history than this reports."""
    checkpoints = _bounds(known, _CHECKPOINTS)
    objects = _bounds(known, _OBJECTS)
    has_timed_out = bool(known.get(_TIMEOUTS))
    offers = {
        HISTORY_FEATURE: None if checkpoints is None else not checkpoints.first,
        # If the test has timed out, assume that the node has indexes. A wrong guess only gives clients an error,
        # whereas sending them to another node might silently give them an incomplete list.
        INDEXES_FEATURE: known.get(_HAS_INDEXES, has_timed_out or None),
        INDEXER_FEATURE: known.get(_IS_INDEXER),
    }
    is_known = any(each is not None for each in offers.values())
    first_indexed = int(known.get(_FIRST_INDEXED, -1)) if known.get(_HAS_INDEXES) else -1
    has_state_index = known.get(state_index.IS_COMPLETE)
    return replace(
        reading,
        features=tuple(name for name, is_offered in offers.items() if is_offered) if is_known else None,
        pruned=None if checkpoints is None else checkpoints.lacking,
        first_block=None if checkpoints is None else checkpoints.first,
        kept_blocks=int(known[_CHECKED_HEAD]) - checkpoints.first
        if checkpoints and checkpoints.first
        else None,
        first_object=None if objects is None else objects.first,
        first_indexed=None if first_indexed < 0 else first_indexed,
        has_state_index=None if has_state_index is None else bool(has_state_index),
        may_have_more=any(_is_searching(known, names) for names in _SEARCHES.values()),
        history_failed=has_timed_out
        and checkpoints is None
        and _Task.CHECKPOINTS in str(known.get(_POSTPONED, "")),
    )


def _bounds(known: Mapping[str, Scalar], names: tuple[str, str]) -> Bounds | None:
    return Bounds(*(int(known[name]) for name in names)) if names[0] in known else None


def _is_searching(known: Mapping[str, Scalar], names: tuple[str, str]) -> bool:
    bounds = _bounds(known, names)
    return bounds is not None and not bounds.is_exact


def _search(
    has: Test, names: tuple[str, str], options: Options, head: int, growth: int
) -> Conversation[Options]:
    """Take the next steps of a binary search for the oldest checkpoint whose data a node has. `has` tests one
    checkpoint.

    The search's bounds are read from the two `options` called `names`, and the new bounds are returned under those
    names. An inconclusive response leaves them unchanged.
    """
    bounds = known = _bounds(options, names)
    if not _is_searching(options, names) and head > 0:
        bounds = (yield from _checked(has, known or Bounds(), head, growth)) or known
    for _ in range(MAX_STEPS):
        if bounds is None or bounds.is_exact:
            break
        middle = (bounds.lacking + bounds.present) // 2
        if (is_present := (yield from has(middle))) is None:
            break
        bounds = bounds.narrowed(middle, is_present=is_present)
    return dict(zip(names, bounds, strict=True)) if bounds else {}


def _checked(has: Test, bounds: Bounds, head: int, growth: int) -> Conversation[Bounds | None]:
    """Check whether a node's data still begins where `bounds` say, since it may have pruned more or gained older data.
    Return the bounds within which it begins now, or None if the node's response is inconclusive."""
    present = min(bounds.present, head)
    if (is_present := (yield from has(present))) is None:
        return None
    if not is_present:
        wide = Bounds(present, max(head, present + 1))
        if not bounds.lacking:
            return wide
        return (yield from _after_pruning(has, wide, growth))
    if bounds.lacking and (yield from has(present - 1)):
        return Bounds() if (yield from has(1)) else Bounds(1, present - 1)
    return Bounds(present - 1, present)


def _after_pruning(has: Test, bounds: Bounds, growth: int) -> Conversation[Bounds]:
    """Narrow the search `bounds` for the oldest checkpoint of a node that has pruned more, with at most two requests.

    The first guess is a fixed retention window: the node has pruned about `growth` checkpoints, as many as the chain
    has gained since the last check. The second guess is that it has pruned only a few.
    """
    expected = bounds.lacking + growth
    guesses = (expected + _WINDOW_TOLERANCE, expected - _WINDOW_TOLERANCE, bounds.lacking + _USUAL_PROGRESS)
    for _ in range(2):
        guess = next((each for each in guesses if bounds.lacking < each < bounds.present), None)
        if guess is None or (is_present := (yield from has(guess))) is None:
            break
        bounds = bounds.narrowed(guess, is_present=is_present)
    return bounds


def _has_checkpoint(number: int) -> Conversation[bool | None]:
    return _is_found((yield from _checkpoint(number)))


def _has_objects(number: int) -> Conversation[bool | None]:
    """Test whether the node has the object versions of a checkpoint, by requesting the balance changes of its first
    transaction. Those need the versions of the inputs. Every checkpoint has at least the clock's transaction."""
    checkpoint = yield from _checkpoint(number)
    if (digest := _first(dig(checkpoint.result, "transactions"))) is None:
        return _is_found(checkpoint) and None
    call = Call(method="iota_getTransactionBlock", params=(digest, {"showBalanceChanges": True}))
    transaction = yield from ask(call)
    # A pruned transaction may still come from the node's cache, but then without its checkpoint.
    return _is_found(transaction) and {"balanceChanges", "checkpoint"} <= transaction.result.keys()


def _indexes(*, history: bool) -> Conversation[Options]:
    """Find whether the node has indexes, and the checkpoint at which they begin. Return the learned options.

    A node that was restored from a snapshot has indexed nothing older. If it has pruned the first indexed transaction,
    the start is unknown (-1): the indexes reach back at least as far as its checkpoints.
    """
    page = yield from ask(_FIRST_TRANSACTION)
    if page.result is None:
        return {_HAS_INDEXES: False} if page.error is ErrorClass.UNSUPPORTED else {}
    digest = dig(_first(dig(page.result, "data")), "digest")
    if not history or not isinstance(digest, str):
        return {_HAS_INDEXES: True, _FIRST_INDEXED: -1}
    transaction = yield from ask(Call(method="iota_getTransactionBlock", params=(digest,)))
    if _is_found(transaction) is None:
        return {_HAS_INDEXES: True}
    first = optional_quantity(dig(transaction.result, "checkpoint"))
    return {_HAS_INDEXES: True, _FIRST_INDEXED: -1 if first is None else first}


def _state_index(known: Options, time: int) -> Conversation[Options]:
    """Find whether the node's indexes of current state are complete, and return the learned options.

    A node whose transaction index begins at genesis needs no test: only executed transactions are indexed, and a node
    restored from a snapshot never executes the genesis transaction.
    """
    if known.get(_HAS_INDEXES) is False:
        return {state_index.IS_COMPLETE: False}
    if known.get(_FIRST_INDEXED) == 0:
        return {state_index.IS_COMPLETE: True}
    return (yield from state_index.probe(known, time))


def _checkpoint(number: int) -> Conversation[Outcome]:
    return ask(Call(method="iota_getCheckpoint", params=(str(number),)))


def _is_found(outcome: Outcome) -> bool | None:
    if outcome.result is not None:
        return True
    return False if outcome.error in _LACKING else None


def _first(items: Any) -> Any:
    return items[0] if isinstance(items, list) and items else None
