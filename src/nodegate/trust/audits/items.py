"""Extracts the items that an audit compares, such as logs, from a call's results. Pure.

The rules are in `kinds.audits`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from nodegate.base.text.placeholders import dig
from nodegate.kinds.audits import Lookup, Rule, audits_of
from nodegate.kinds.differences import Comparison, Level, compact, differences_of, key_of, normal
from nodegate.kinds.fields import optional_quantity
from nodegate.relay.cache.evidence import Query
from nodegate.trust.audits.messages import AuditedPool
from nodegate.trust.audits.samples import Claim

_IDENTIFIER = re.compile(r"\w{1,100}", re.ASCII)
_ZERO_HASH = "0x" + "0" * 64


@dataclass(frozen=True, slots=True, kw_only=True)
class Items:
    """Extracts the items to compare, such as logs or receipts, from nodes' results for one call, as one entry of
    the kind's rules prescribe."""

    rule: Rule
    comparison: Comparison
    height: int | None
    """The block number in the call's arguments, if any."""
    named_anchor: str | None
    """The block hash in the call's arguments, if any. Each returned item, such as a receipt, is taken to belong to this
    block, whichever block hash the node has written into the item."""

    def of(self, result: Any) -> list[Any]:
        items = [result] if self.rule.items is None else dig(result, self.rule.items)
        if not isinstance(items, list):
            return []
        if self.named_anchor is None:
            return items
        return [each | {self.rule.anchor[0]: self.named_anchor} for each in items if isinstance(each, dict)]

    def pairs(self, claimed: Any, witnessed: Any) -> Iterator[tuple[Any, Any]]:
        """Pair each comparable item of the audited result with its counterpart in the other node's result, or with
        None."""
        items = self.of(claimed)
        others = self.of(witnessed)
        if self.rule.is_set:
            by_key = {self._key(each): each for each in others}
            others = [by_key.get(self._key(each)) for each in items]
        elif len(others) != len(items):
            others = [None] * len(items)
        return (pair for pair in zip(items, others, strict=True) if self.content(pair[0]) is not None)

    def content(self, item: Any) -> Any:
        """Return the audited fields of an item, such as a receipt. Return None if the item means "not found", for
        example because it contains nothing but the requested id."""
        if any(dig(item, path) in values for path, values in self.rule.absent.items()):
            return None
        known = self.comparison.normal_form(item, self.rule.items or "")
        if isinstance(known, dict) and known.keys() == {self.rule.subject}:
            return None
        return known

    def anchor(self, item: Any) -> list[Any] | None:
        """Return the field values that identify one immutable version of an item, such as a receipt's block hash.
        Honest nodes that agree on these values must agree on the item's content.

        Return None if a value is missing or a hash of zeros, as in a pending transaction."""
        values = [dig(item, path) for path in self.rule.anchor]
        if any(value in (None, "", [], _ZERO_HASH) for value in values):
            return None
        return list(map(normal, values))

    def has_same_anchor(self, item: Any, other: Any) -> bool:
        return self.anchor(item) is not None and self.anchor(item) == self.anchor(other)

    def has_other_subject(self, item: Any, other: Any) -> bool:
        subject = self.rule.subject
        if not subject or dig(item, subject) is None or dig(other, subject) is None:
            return False
        return key_of(item, subject) != key_of(other, subject)

    def height_of(self, item: Any) -> int | None:
        return optional_quantity(dig(item, self.rule.height)) if self.rule.height else None

    def _key(self, item: Any) -> str:
        if self.rule.subject:
            return key_of(item, self.rule.subject)
        return compact([self.anchor(item), normal(self.content(item))])


def items_of(claim: Claim, pool: AuditedPool) -> list[Items]:
    """Return an extractor of the items to compare, such as logs, for each of the kind's rules that applies to the
    audited call."""
    call = claim.call
    audits = audits_of(pool.kind)
    found: dict[str, Items] = {}
    for rule in audits.rules:
        if rule.fields not in found and (match := rule.match(call)):
            fields = audits.fields.get(rule.fields, frozenset())
            found[rule.fields] = Items(
                # Normally a result that only repeats the requested id (the `subject` field) means "not found", and is
                # not audited. For a submitted transaction it means "executed", so it must be audited.
                rule=replace(rule, subject="") if claim.is_submission else rule,
                comparison=Comparison(Level.PLAUSIBLE, differences_of(pool.kind, pool.chain), fields),
                height=optional_quantity(match.groupdict().get("height")),
                named_anchor=match.groupdict().get("anchor"),
            )
    return list(found.values())


def query_of(lookup: Lookup, values: Mapping[str, Any], *further: Any) -> Query | None:
    """Build an audit's follow-up call from the template `lookup`. Placeholders such as `{blockHash}` are filled from
    `values`, and the values in `further` are appended to the call's arguments.

    Return None unless each inserted value is a boolean, a number or an identifier such as a hash. The values may come
    from a third party, which must not dictate what other nodes are asked."""
    params = [_argument(each, values) if isinstance(each, str) else each for each in lookup.params]
    return None if None in params else Query(method=lookup.method, params=[*params, *further])


def _argument(template: str, values: Mapping[str, Any]) -> Any:
    path, _, notation = template.strip("{}").partition(":")
    value = dig(values, path)
    # A hash of zeros is never sent as an argument, because some nodes would read it as a block number.
    if value == _ZERO_HASH:
        return None
    if notation == "number":
        return optional_quantity(value)
    if isinstance(value, bool) or (isinstance(value, str) and _IDENTIFIER.fullmatch(value)):
        return value
    return None
