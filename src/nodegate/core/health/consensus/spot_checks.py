"""Compares the logs, receipts and balances of one spot check. A node fails only if its response is provably wrong."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from nodegate.common.model import BlockRef, Check, Evidence, Mismatch, Plausibility, SpotCheck
from nodegate.common.model.trust import Trust
from nodegate.core.health.consensus.disputes import Key
from nodegate.core.health.consensus.votes import Electorate, Result, Side, contrast_of, short_hash
from nodegate.core.health.formats import format_number


def compare(
    spot: SpotCheck,
    responses: Mapping[str, Mapping[Check, Evidence]],
    ejected: Collection[str],
    lost: Collection[Key],
    trust: Trust,
) -> Iterator[Result]:
    """The results of a spot check. The most plausible responses win, and among them the majority. `lost` has the
    nodes and checks that lack data which they have returned before.

    Forged logs can fit a real bloom, so a third party gains nothing by being more plausible than the deciding nodes."""
    for check in Check:
        evidence = {name: each[check] for name, each in responses.items() if check in each}
        large = {name: each for name, each in evidence.items() if each.digest is None}
        if trust.confirms(large):  # only missing data can be distinguished
            unread = next(iter(large.values()))
            evidence |= {name: unread for name, each in evidence.items() if each.items}
        if (best := _best_plausibility(evidence, trust)) is None:
            continue
        evidence = {name: each for name, each in evidence.items() if each.plausibility <= best}
        values = {name: str(each.digest) for name, each in evidence.items()}
        finalists = [name for name, each in evidence.items() if each.plausibility is best]
        if len(finalists) == 1 and trust.confirms(finalists):
            winner: str | None = values[finalists[0]]
        else:
            winner = Electorate(finalists, ejected, trust).elect({name: values[name] for name in finalists})
        if winner is None:  # a node without a vote cannot start a dispute
            evidence = {name: each for name, each in evidence.items() if trust.has_vote(name)}
        comparison = _Comparison(
            check=check,
            spot=spot,
            evidence=evidence,
            values=values,
            shown={name: each.summary for name, each in evidence.items()},
            best=best,
            winner=winner,
        )
        for name in evidence:
            if (result := comparison.result(name, has_lost_data=(name, check) in lost)) is not None:
                yield result


def _best_plausibility(evidence: Mapping[str, Evidence], trust: Trust) -> Plausibility | None:
    """That of the trusted nodes, or else the best that enough owners reach."""
    claims = {name: each.plausibility for name, each in evidence.items()}
    trusted = {name: each for name, each in claims.items() if trust.is_trusted(name)}
    best = trust.greatest_confirmed(trusted or claims)
    return None if best is None else Plausibility(best)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Comparison:
    """One check of all nodes: their `evidence`, with its digests (`values`) and summaries (`shown`). `winner` is the
    majority's digest among the responses with the `best` plausibility."""

    check: Check
    spot: SpotCheck
    evidence: Mapping[str, Evidence]
    values: Mapping[str, str]
    shown: Mapping[str, str]
    best: Plausibility
    winner: str | None

    def result(self, name: str, *, has_lost_data: bool) -> Result | None:
        """None if the node neither passes nor fails."""
        own = self.evidence[name]
        block = self.spot.block_for(self.check)
        passed = Result(name, self.check, block.height, expected=block.hash)
        if self.best is Plausibility.MISSING:
            text = f"missing {self.check}: {self._subject} {own.summary}, which contradicts the block"
            mismatch = Mismatch(check=self.check, text=text, decided=False)
            return passed._replace(mismatch=mismatch, may_be_late=not has_lost_data)
        if self.values[name] == self.winner or not (rivals := self._rivals(name)):
            return passed
        is_implausible = own.plausibility < self.best
        if (
            self.check is Check.RECEIPT
            and not is_implausible
            and not any(_fields_conflict(own, rival) for rival in rivals)
        ):
            return passed
        difference = f"{self._subject} {contrast_of(name, self.values, self.shown, self.winner)}"
        is_decided = self.winner is not None or is_implausible
        if self.check is Check.STATE and not is_implausible:
            if not any(_states_conflict(own, rival, block) for rival in rivals):
                return None
        elif not is_implausible and not any(_is_refuted(own, rival, is_decided) for rival in rivals):
            side = Side.MINORITY if is_decided else Side.UNDECIDED
            return passed._replace(doubt=f"different {self.check}: {difference}", side=side)
        if is_implausible:
            cause = "missing"
        elif is_decided:
            cause = "wrong"
        else:
            cause = "disputed"
        mismatch = Mismatch(check=self.check, text=f"{cause} {self.check}: {difference}", decided=is_decided)
        may_be_late = not has_lost_data and all(_has_less(own, rival) for rival in rivals)
        return passed._replace(mismatch=mismatch, may_be_late=may_be_late)

    def _rivals(self, name: str) -> list[Evidence]:
        """The winning responses or, without a winner, the most plausible ones that differ from this node's."""
        return [
            each
            for other, each in self.evidence.items()
            if self.values[other] != self.values[name]
            and each.plausibility is self.best
            and self.winner in {None, self.values[other]}
        ]

    @property
    def _subject(self) -> str:
        block = f"block {format_number(self.spot.block_for(self.check).height)}"
        if self.check is Check.RECEIPT:
            return f"transaction {short_hash(self.spot.activity.transaction or '')} in {block} has"
        if self.check is Check.STATE:
            return f"the balance of {short_hash(self.spot.state.account)} at {block} is"
        return f"{block} has"


def _is_refuted(own: Evidence, rival: Evidence, is_majority: bool) -> bool:
    """Whether an equally plausible response shows that `own` may be wrong. Clients differ in whether they return system
    logs, so having more logs never does. Having fewer does against a majority, unless the bloom omits the others."""
    if own.items is None or rival.items is None:
        return False  # one of them was too large to read
    if own.items > rival.items:
        return False
    if own.items < rival.items:
        return is_majority and not (own.in_bloom and rival.in_bloom is False)
    return True


def _fields_conflict(own: Evidence, rival: Evidence) -> bool:
    """A field that one of them lacks proves nothing."""
    return any(rival.fields.get(name, value) != value for name, value in own.fields.items())


def _has_less(own: Evidence, rival: Evidence) -> bool:
    """Whether `own` has fewer logs or receipts. A response without `items` was too large to read."""
    return own.items is not None and (rival.items is None or len(own.items) < len(rival.items))


def _states_conflict(own: Evidence, rival: Evidence, block: BlockRef) -> bool:
    """Whether two different balances are provably those of one block. A node may have ignored the block parameter."""
    if own.latest is None or rival.latest is None:
        return False
    if _is_at_block(own, block) and _is_at_block(rival, block):
        return True
    return own.latest.head == rival.latest.head and own.latest.digest != rival.latest.digest


def _is_at_block(state: Evidence, block: BlockRef) -> bool:
    return state.latest is not None and (state.latest.head == block or state.latest.digest != state.digest)
