"""Checks one claim against one witness, by the rules of `nodes/kinds/data/audits.toml`. Pure: it yields its queries."""

from __future__ import annotations

import re
from collections.abc import Generator
from dataclasses import dataclass, replace
from typing import Any

from nodegate.common.placeholders import dig
from nodegate.nodes.kinds.audits import Rule, Source, audits_of
from nodegate.nodes.kinds.fields import optional_quantity
from nodegate.relay.audits.comparison import Comparison, differences, excerpt, excerpts, normal
from nodegate.relay.audits.messages import AuditedPool, Coverage
from nodegate.relay.audits.samples import Claim, compact
from nodegate.relay.cache.evidence import Query

PRUNING_MARGIN = 32
"""Blocks that a node may have pruned since it was probed."""

UNPRUNED_BLOCKS = 100
"""The newest blocks, which a node keeps unless it is known to have pruned them."""

_ZERO = "0x0*"
_IDENTIFIER = re.compile(r"\w{1,100}", re.ASCII)


@dataclass(frozen=True, slots=True)
class Testimony:
    """Without a `difference`, the witness agrees. With `needs_same_chain`, a fork would explain the difference."""

    difference: str = ""
    responses: tuple[str, str] = ("", "")
    needs_same_chain: bool = False


Examination = Generator[Query, Any, Testimony | None]
"""It is sent the witness's result for each query, or None. It returns None if the witness cannot tell."""


def checks_of(claim: Claim, pool: AuditedPool, *nodes: str) -> list[Check]:
    """The checks of the claim that all these nodes can take part in."""
    call = claim.call
    coverages = [pool.coverage(node) for node in nodes]
    checks = (
        Check(claim, rule, optional_quantity(match.groupdict().get("height")), pool, coverages)
        for rule in audits_of(pool.kind).rules
        if (match := rule.match(call))
    )
    return [check for check in checks if check.is_possible]


def examine(claim: Claim, checks: list[Check], choice: float) -> Examination:
    """`choice`, between 0 and 1, selects the item that is looked up if the witness lacks several."""
    if not checks:
        return None
    result = yield claim.query
    if result == claim.result:
        return Testimony()
    agreement = None
    for check in checks:
        testimony = yield from check.against(result, choice)
        if testimony and testimony.difference:
            return testimony
        agreement = agreement or testimony
    return agreement


class Check:
    """One rule for one claim. `height` is the block that the call names by its number."""

    def __init__(
        self, claim: Claim, rule: Rule, height: int | None, pool: AuditedPool, coverages: list[Coverage]
    ) -> None:
        self._claim = claim
        self._rule = rule
        self._height = height
        self._coverages = coverages
        kind = audits_of(pool.kind)
        self._ignored = kind.ignored.get(pool.chain, frozenset())
        unknown = rule.unknown
        if rule.reads_state and not all(_has_state(each, height) for each in coverages):
            unknown = _ZERO  # some nodes return that for pruned state
        self._comparison = Comparison(
            kind, kind.fields.get(rule.fields, frozenset()) - self._ignored, unknown
        )

    @property
    def is_possible(self) -> bool:
        if self._rule.reads_state and not all(each.honours_block for each in self._coverages):
            return False
        if self._height is not None and not self._rule.anchor and not self._is_final(self._height):
            return False
        if self._may_be_shifted(self._claim.result):
            return False
        return any(map(self._is_claim, self._items(self._claim.result)))

    def against(self, result: Any, choice: float) -> Examination:
        if self._may_be_shifted(result):
            return None
        items = self._items(self._claim.result)
        others = self._items(result)
        if self._rule.is_set:
            keys = set(map(self._key, others))
            open_items = [item for item in items if self._key(item) not in keys]
        elif len(items) != len(others):
            open_items = items
        else:
            open_items = []
            for item, other in zip(items, others, strict=True):
                testimony = self._compare(item, other)
                if testimony is None:
                    open_items.append(item)
                elif testimony.difference:
                    return testimony
        open_items = list(filter(self._is_claim, open_items))
        if not open_items:
            return Testimony()
        item = open_items[int(choice * len(open_items))]
        for source in self._rule.sources:
            if testimony := (yield from self._look_up(item, source)):
                return testimony
        return None

    def _compare(self, item: Any, other: Any) -> Testimony | None:
        mine = self._comparison.known(item)
        theirs = self._comparison.known(other)
        if mine is None or theirs is None:
            return None
        subject = self._rule.subject
        has_other_subject = subject and any(differences(dig(item, subject), dig(other, subject)))
        is_determined = self._has_same_anchor(item, other) if self._rule.anchor else self._height is None
        if not (is_determined or has_other_subject or self._is_final(self._height)):
            return None
        if difference := next(differences(mine, theirs), ""):
            needs_same_chain = not (is_determined or has_other_subject)
            return Testimony(difference, excerpts(mine, theirs), needs_same_chain)
        return Testimony()

    def _look_up(self, item: Any, source: Source) -> Examination:
        params = [self._argument(template, item) for template in source.params]
        if None in params or source.field in self._ignored:
            return None
        if source.height and not self._is_final(optional_quantity(dig(item, source.height))):
            return None
        query = Query(method=source.method, params=params)
        record = yield query
        if not source.field:
            return self._compare(item, record)
        testimony = self._find(item, source, Claim(query, record))
        return testimony and replace(testimony, needs_same_chain=bool(source.height))

    def _find(self, item: Any, source: Source, found: Claim) -> Testimony | None:
        """Whether the witness's record lists the item."""
        listed = self._comparison.list_in(found.result, source.field)
        mine = self._comparison.known(item)
        if listed is None:
            return None
        if source.member:
            member = dig(item, source.member)
            has_only_ids = all(isinstance(each, str) for each in (member, *listed))
            if not has_only_ids or normal(member) in normal(listed):
                return None  # being listed does not confirm the item's content
        elif not self._has_same_anchor(item, found.result):
            return None
        else:
            listed = [self._comparison.known(each) for each in listed]
            if not all(any(differences(mine, each)) for each in listed):
                return Testimony()
        difference = f"it is not among the {source.field} of {found.call}"
        return Testimony(difference, (excerpt(compact(mine)), excerpt(compact({source.field: listed}))))

    def _argument(self, template: Any, item: Any) -> Any:
        """None unless it is a flag or an identifier: the suspect must not dictate what witnesses are asked."""
        if not isinstance(template, str):
            return template
        value = dig({**item, "params": self._claim.query.params}, template.strip("{}"))
        if isinstance(value, bool) or (isinstance(value, str) and _IDENTIFIER.fullmatch(value)):
            return value
        return None

    def _items(self, result: Any) -> list[Any]:
        if self._rule.items is None:
            return [result]
        items = dig(result, self._rule.items)
        return items if isinstance(items, list) else []

    def _may_be_shifted(self, result: Any) -> bool:
        """See `Page`. A node may have pruned much since it was probed, but not its newest blocks."""
        page = self._rule.page
        if page is None or dig(result, page.continues) is True:
            return False
        lowest = min(
            (optional_quantity(dig(item, page.height)) or 0 for item in self._items(result)), default=0
        )
        return not all(
            lowest
            > max(each.last_final - UNPRUNED_BLOCKS, each.pruned + PRUNING_MARGIN if each.pruned else 0)
            for each in self._coverages
        )

    def _anchor(self, item: Any) -> list[Any] | None:
        """None for a pending item, which has no block hash or one of zeros."""
        values = [dig(item, path) for path in self._rule.anchor]
        if any(value in (None, "", [], "0x" + "0" * 64) for value in values):
            return None
        return list(map(normal, values))

    def _has_same_anchor(self, item: Any, other: Any) -> bool:
        return self._anchor(item) is not None and self._anchor(item) == self._anchor(other)

    def _is_claim(self, item: Any) -> bool:
        return self._anchor(item) is not None and self._comparison.known(item) is not None

    def _key(self, item: Any) -> str:
        return compact([self._anchor(item), normal(self._comparison.known(item))])

    def _is_final(self, height: int | None) -> bool:
        """Never block 0, which some nodes take for their earliest or latest block."""
        return height is not None and all(0 < height <= each.last_final for each in self._coverages)


def _has_state(coverage: Coverage, height: int | None) -> bool:
    if coverage.pruned is None or height is None:
        return False
    return coverage.pruned == 0 or height > coverage.pruned + PRUNING_MARGIN
