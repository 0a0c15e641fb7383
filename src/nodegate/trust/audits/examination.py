"""Checks an audited result against one other node, the witness. Pure: it yields its queries instead of sending them.

The audited node, the suspect, must not be able to turn the check off. By omitting fields or misreporting its height, it
can at most make a lie unverifiable, which also counts against it. The check is skipped only where an honest node could
fail it too:

- a read of state, if the probes have found that the suspect ignores the block parameter;
- a result that looks like pruned state, unless the suspect is known to have that block's state;
- the last page of a list of blocks, if the suspect may have pruned one of them;
- a result with nothing to compare, such as `null`.

An item that the witness cannot find also stays undecided if it may be pending or orphaned, or if the suspect may
keep it for longer than the witness."""

from __future__ import annotations

from collections.abc import Generator
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import zip_longest
from typing import Any

from nodegate.base.text.placeholders import dig
from nodegate.kinds.audits import Source
from nodegate.kinds.differences import CheckStatus, Finding, compact, normal
from nodegate.model.holdings import Data, Need
from nodegate.relay.cache.evidence import Query
from nodegate.trust.audits import pruning
from nodegate.trust.audits.items import Items, items_of, query_of
from nodegate.trust.audits.messages import AuditedPool, Coverage
from nodegate.trust.audits.samples import UNREADABLE, Claim

MAX_EXCERPT_CHARS = 600
MAX_VALUE_CHARS = 80


class Party(Enum):
    """A node's role in an audit: the suspect is audited, and the witness repeats its call."""

    SUSPECT = auto()
    WITNESS = auto()


@dataclass(frozen=True, slots=True)
class Testimony:
    """The result of checking an audited node's response against one other node, the witness."""

    status: CheckStatus
    difference: str = ""
    responses: tuple[str, str] = ("", "")
    """Excerpts of the two differing results: first the audited node's, then the other node's."""
    needs_same_chain: bool = False
    """Whether a fork could explain why the two nodes' results differ. If so, the difference counts as a lie only after
    the audit has checked that both nodes are on the same chain."""
    needs_state: Party | None = None
    """Which of the two compared nodes has returned a value that looks like pruned state, if either has. The difference
    between their results counts only if that node proves to have the state of the requested block."""
    height: int | None = None
    """The height of the block that an unverifiable result refers to, if known."""
    version: str = ""
    """The version of a mutable item, such as an on-chain object, on the node that repeated the audited call. It is set
    if the audited node has returned a different version. If the audit's retry finds yet another version, the item
    changes too fast to be compared, and the audited node is not blamed."""
    needs: Need | None = None
    """The block history that a node needs to verify the audited result, such as all blocks for a transaction of unknown
    age. If the node that repeated the call lacks this history, the audit asks another node."""
    is_absent: bool = False
    """Whether the node that repeated the audited call lacks an item that a node with a longer history might have. The
    audited node is blamed only if no node with a longer history confirms the item."""


Examination = Generator[Query, Any, Testimony | None]
"""A generator that checks an audited result against one other node. It yields queries for that node, and is sent each
result (None on failure). It returns the outcome of the check, or None if that node cannot decide."""

_MAY_BE_LISTED = Testimony(CheckStatus.PARTLY_CONFIRMED)
"""A sentinel that ends the check of an audited item, such as a receipt, as neither confirmed nor refuted.

If another node cannot find a receipt, the audit fetches the receipt's block from that node. A block that omits the
transaction refutes the receipt. This sentinel is returned if the block lists the transaction, or if the block's list of
transactions is pruned. Neither case says anything about the receipt's content."""

_UNKNOWN_HISTORY = Coverage()
"""A stand-in for a node whose history is unknown. Such a node may have any old data, so only an archive node is sure to
keep as much."""


def checks_of(claim: Claim, pool: AuditedPool, suspect: Coverage, witness: Coverage) -> list[Check]:
    """Return the kind's audit rules that can be run on an audited result, given the blocks and state that the
    audited node (`suspect`) and the node that repeats the call (`witness`) have."""
    checks = (Check(claim, items, suspect, witness) for items in items_of(claim, pool))
    return [check for check in checks if check.is_possible]


def examine(claim: Claim, checks: list[Check], choice: float) -> Examination:
    """Repeat an audited call on another node, run the checks on the two results, and return the outcome that is worst
    for the audited node.

    `choice` is a random number from 0 to 1. If the audited result has items, such as logs, that the other node's result
    lacks, the audit searches that node for just one of them with extra calls. `choice` picks that item."""
    if not checks:
        return None
    result = yield claim.query
    if result == claim.result:
        return Testimony(CheckStatus.CONFIRMED)
    testimonies = []
    for check in checks:
        if testimony := (yield from check.against(result, choice)):
            testimonies.append(testimony)
            if testimony.status is CheckStatus.CONTRADICTED:
                break
    return max(testimonies, key=lambda each: each.status, default=None)


class Check:
    """Checks an audited node's result against another node's, by one audit rule."""

    def __init__(self, claim: Claim, items: Items, suspect: Coverage, witness: Coverage) -> None:
        self._claim = claim
        self._items = items
        self._rule = items.rule
        self._comparison = items.comparison
        self._suspect = suspect
        self._witness = witness

    @property
    def is_possible(self) -> bool:
        """Whether the audited result has something to compare, and both nodes should have the data that the call
        reads."""
        result = self._claim.result
        height = self._items.height
        if self._rule.reads_state and (self._suspect.ignores_block or not self._witness.honours_block):
            return False
        if height is not None and not self._rule.anchor and not self._witness.has_final(height):
            return False
        if pruning.has_pruned_state(self._items, self._witness):
            return False
        if result is UNREADABLE:
            return True
        if pruning.may_be_shifted(self._items, result, self._suspect):
            return False
        if pruning.may_be_pruned(self._items, result, self._suspect):
            return False
        return any(self._items.content(each) is not None for each in self._items.of(result))

    def against(self, result: Any, choice: float) -> Examination:
        """Compare each item of the audited result, such as a log, with another node's `result`, and return the worst
        outcome.

        Some items may be missing from `result`, or differ in a way that proves nothing. The audit searches the other
        node for just one of them with extra calls. `choice`, a random number from 0 to 1, picks that item."""
        if pruning.may_be_pruned(self._items, result, self._witness):
            return None
        if pruning.is_last_page(self._items, result):
            result = None
        worst = Testimony(CheckStatus.CONFIRMED)
        undecided = []
        for item, other in self._items.pairs(self._claim.result, result):
            testimony = self._compare(item, other, is_same_subject=bool(self._rule.subject))
            if testimony is None:
                undecided.append((item, other))
            elif testimony.status is CheckStatus.CONTRADICTED:
                return testimony
            elif testimony.status > worst.status:
                worst = testimony
        if not undecided:
            return worst
        found = yield from self._search_sources(*undecided[int(choice * len(undecided))])
        if found is None:
            return worst if worst.status is CheckStatus.UNVERIFIABLE else None
        return max(found, worst, key=lambda each: each.status)

    def _compare(self, item: Any, other: Any, *, is_same_subject: bool) -> Testimony | None:
        """Compare an item of the audited result with the same item from another node, and return the outcome. Return
        None if the other node lacks the item, or if honest nodes may differ on it."""
        mine = self._items.content(item)
        theirs = self._items.content(other)
        if theirs is None:
            return None
        finding = self._comparison.compare(mine, theirs)
        if finding.status is CheckStatus.CONFIRMED:
            return Testimony(CheckStatus.CONFIRMED)
        testimony = Testimony(finding.status, _describe(finding), _excerpts(mine, theirs))
        if self._rule.reads_state:
            testimony = self._allow_for_pruning(testimony, mine, theirs)
        return self._if_comparable(testimony, item, other, is_same_subject=is_same_subject)

    def _allow_for_pruning(self, testimony: Testimony, mine: Any, theirs: Any) -> Testimony:
        """Adjust the outcome of comparing two nodes' reads of state, so that pruning is not mistaken for a lie.

        `mine` is the audited node's value, and `theirs` the other node's. If a value for an old block looks like pruned
        state, the difference counts only after the node that returned it has proven to have that block's state."""
        # A wrong value proves no lie if the audited node has pruned the requested state, or if no probe has shown yet
        # that it honours the block parameter. The result is marked unverifiable instead of being ignored, because a
        # liar could bring about either situation on purpose.
        if not self._suspect.honours_block or pruning.has_pruned_state(self._items, self._suspect):
            testimony = replace(testimony, status=CheckStatus.UNVERIFIABLE)
        if pruning.is_recent(self._items, self._witness):
            return testimony
        if pruning.looks_pruned(self._items, mine):
            return replace(testimony, needs_state=Party.SUSPECT)
        if pruning.looks_pruned(self._items, theirs):
            return replace(testimony, needs_state=Party.WITNESS)
        return testimony

    def _if_comparable(
        self, testimony: Testimony, item: Any, other: Any, *, is_same_subject: bool
    ) -> Testimony | None:
        """Return `testimony`, a difference between two nodes' items, if honest nodes must agree on them: for example,
        if both items name the same block hash, or their block is finalized. Otherwise return None to ignore the
        difference."""
        items = self._items
        height = items.height
        is_fixed = items.has_same_anchor(item, other) if self._rule.anchor else height is None
        if is_fixed or items.has_other_subject(item, other):
            return testimony
        # If the two nodes place a transaction at different heights, their results for it may differ without a lie,
        # because some chains include one transaction in two blocks.
        is_elsewhere = items.anchor(item) and items.height_of(item) not in {None, items.height_of(other)}
        if height is None and is_same_subject and not is_elsewhere:
            height = items.height_of(other)
        if height is None or not self._witness.has_final(height):
            return None
        return self._at_final_block(testimony, height)

    def _at_final_block(self, testimony: Testimony, height: int) -> Testimony:
        """Adjust the outcome of comparing two nodes' results for a finalized block, so that a fork is not mistaken for
        a lie.

        A contradiction is flagged, so that the audit first checks that both nodes are on the same chain. If the audited
        node is not known to have the finalized block, the contradiction is downgraded to "unverifiable"."""
        if testimony.status is not CheckStatus.CONTRADICTED:
            return testimony
        if self._suspect.has_final(height):
            return replace(testimony, needs_same_chain=True)
        return replace(testimony, status=CheckStatus.UNVERIFIABLE, height=height)

    def _search_sources(self, item: Any, other: Any) -> Examination:
        """Look for an audited item on another node with other calls, after repeating the client's call has decided
        nothing. For example, check that a receipt's transaction is listed in the block that the receipt names."""
        sources = self._rule.sources
        usable = [each for each in sources if each.field not in self._comparison.ignored("")]
        for source in usable:
            if testimony := (yield from self._look_up(item, source)):
                return None if testimony is _MAY_BE_LISTED else testimony
        if len(usable) < len(sources):
            return None
        difference = "the witness does not know it"
        if self._may_be_unknown(item, other):
            is_absent = self._items.content(other) is None and self._is_unexplained(item)
            return Testimony(CheckStatus.UNVERIFIABLE, difference, is_absent=True) if is_absent else None
        if (theirs := self._items.content(other)) is not None:
            finding = self._comparison.compare(self._items.content(item), theirs)
            if finding.status < CheckStatus.UNVERIFIABLE:
                return None
            difference = _describe(finding)
        if self._rule.height or self._items.anchor(item) is None:
            height = self._items.height_of(item)
            # A transaction without a height in the audited result may be very old, because pruned nodes can omit the
            # height. So if the node that repeated the call cannot find it, the audit asks a node that has all blocks.
            may_be_old = self._rule.height and height is None and not self._claim.is_submission
            needs = Need((Data.BLOCKS,)) if may_be_old and theirs is None else None
            # Have the audit ask nodes with more history if this node does not know the submitted transaction. The
            # client may have resent an old transaction, which only an archive node still has.
            is_absent = self._claim.is_submission and theirs is None
            return Testimony(
                CheckStatus.UNVERIFIABLE, difference, height=height, needs=needs, is_absent=is_absent
            )
        return Testimony(CheckStatus.UNVERIFIABLE, difference, version=compact(self._items.anchor(other)))

    def _may_be_unknown(self, item: Any, other: Any) -> bool:
        """Whether an honest node may return this item although another, up-to-date node cannot find it, for example
        because the item is pending, orphaned or pruned."""
        rule = self._rule
        has_anchor = self._items.anchor(item) is not None
        if not rule.sources:
            return has_anchor or self._items.content(other) is None
        height = self._items.height_of(item)
        if rule.may_be_unknown or (rule.may_be_pending and not has_anchor and height is None):
            return True
        can_be_looked_up = all(self._query(item, source) for source in rule.sources)
        # The audited node is not blamed for an item that names a finalized block, because the node that failed to find
        # the item may have pruned that block.
        return can_be_looked_up and height is not None and height <= self._witness.last_final

    def _is_unexplained(self, item: Any) -> bool:
        """Whether it is suspicious that the node which repeated the audited call cannot find this item. That is so if
        the item cannot be pending or orphaned, and a longer history of the audited node does not explain the
        difference."""
        rule = self._rule
        if rule.may_be_unknown or rule.reads_state:
            return False
        height = self._items.height_of(item)
        if height is not None:
            return pruning.is_before_history(height, self._suspect)
        if rule.anchor and self._items.anchor(item) is None:
            return False
        return self._witness.keeps_all_of(_UNKNOWN_HISTORY if rule.outlives_blocks else self._suspect)

    def _query(self, item: Any, source: Source) -> Query | None:
        if not isinstance(item, dict) or (source.member and not isinstance(dig(item, source.member), str)):
            return None
        return query_of(source, {**item, "params": self._claim.query.params})

    def _look_up(self, item: Any, source: Source) -> Examination:
        query = self._query(item, source)
        height = self._items.height_of(item)
        if query is None or (source.by_height and (height is None or height > self._witness.last_final)):
            return None
        record = yield query
        if source.shape:
            record = {name: dig(record, path) for name, path in source.shape.items()}
        if not source.field:
            return self._compare(item, record, is_same_subject=True)
        listed = self._comparison.list_in(record, source.field)
        if listed is None:
            return _MAY_BE_LISTED if source.member and isinstance(record, dict) else None
        difference = f"it is not among the {source.field} of {Claim(query, record).call}"
        if source.member:
            return self._find_member(item, source, listed, difference)
        return self._find_item(item, record, listed, difference)

    def _find_member(self, item: Any, source: Source, listed: list[Any], difference: str) -> Testimony:
        if not all(isinstance(each, str) for each in listed) or normal(item[source.member]) in normal(listed):
            return _MAY_BE_LISTED
        testimony = self._unlisted(item, listed, difference)
        if source.by_height:
            return self._at_final_block(testimony, self._items.height_of(item) or 0)
        return testimony

    def _find_item(self, item: Any, record: Any, listed: list[Any], difference: str) -> Testimony | None:
        mine = self._items.content(item)
        listed = [self._comparison.normal_form(each) for each in listed]
        best = min(
            (self._comparison.compare(mine, each).status for each in listed), default=CheckStatus.CONTRADICTED
        )
        if best < CheckStatus.UNVERIFIABLE:
            return Testimony(best)
        testimony = replace(self._unlisted(item, listed, difference), status=best)
        return self._if_comparable(testimony, item, record, is_same_subject=True)

    def _unlisted(self, item: Any, listed: list[Any], difference: str) -> Testimony:
        responses = (excerpt(compact(self._items.content(item))), excerpt(compact(listed)))
        return Testimony(CheckStatus.CONTRADICTED, difference, responses)


def _describe(finding: Finding) -> str:
    """Say how the audited node's result differs from the other node's; "" if it does not."""
    if not finding.path:
        return ""
    claimed, expected = finding.values
    if isinstance(claimed, list) and isinstance(expected, list):
        return f"{finding.path} has {len(claimed)} items instead of {len(expected)}"
    first, second = _excerpts(claimed, expected, MAX_VALUE_CHARS)
    return f"{finding.path} is {first} instead of {second}"


def _excerpts(first: Any, second: Any, limit: int = MAX_EXCERPT_CHARS) -> tuple[str, str]:
    """Return an excerpt of each value's JSON text, taken around the first difference."""
    texts = [compact(first), compact(second)]
    start = 0
    if max(map(len, texts)) > limit:
        unequal = (index for index, pair in enumerate(zip_longest(*texts)) if pair[0] != pair[1])
        start = max(0, next(unequal, 0) - limit // 2)
    return excerpt(texts[0], start, limit), excerpt(texts[1], start, limit)


def excerpt(text: str, start: int = 0, limit: int = MAX_EXCERPT_CHARS) -> str:
    before = "..." if start else ""
    after = "..." if start + limit < len(text) else ""
    return before + text[start : start + limit] + after
