"""Compares the logs, receipts and balances of one spot check. A node fails only if its response is provably wrong."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from nodegate.health.consensus.disputes import Key
from nodegate.health.consensus.votes import Electorate, Result, Side, contrast_of, short_hash
from nodegate.health.formats import format_number
from nodegate.model import BlockRef, Check, Evidence, Mismatch, Plausibility, SpotCheck
from nodegate.model.trust import Trust


def compare(
    spot: SpotCheck,
    responses: Mapping[str, Mapping[Check, Evidence]],
    ejected: Collection[str],
    lost: Collection[Key],
    trust: Trust,
) -> Iterator[Result]:
    """Compare the nodes' responses to a spot check, and yield each conclusive result for a node and check.

    Responses are ranked by how well they fit the block's header, such as its logs bloom. The majority among the
    best-fitting ones counts as correct. Logs can be forged to fit a bloom, so a third party cannot raise the bar alone:
    its response is ignored if no trusted node's fits as well or, without trusted nodes, too few other owners' do.

    - `lost`: the (node id, check) pairs for which a node lacks data that it has returned before.
    """
    for check in Check:
        evidence = {name: each[check] for name, each in responses.items() if check in each}
        large = {name: each for name, each in evidence.items() if each.digest is None}
        # A response that was too large to read cannot be compared. If it comes from a trusted node or from several
        # independent owners, all non-empty responses count as equal to it, and only empty ones fail.
        if trust.confirms(large):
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
        # Without a majority, any two nodes that differ both become suspect. Leave out the nodes that may not vote, so
        # that they cannot cast suspicion on others.
        if winner is None:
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
    """Return the closest fit between any node's response and the checked block's header, such as its logs bloom. Nodes
    whose responses fit less well fail the spot check.

    If a trusted node has responded, third parties are ignored. Otherwise a fit counts only if several independent
    owners achieve it, because one could forge logs to fit. Return None if too few have responded.
    """
    claims = {name: each.plausibility for name, each in evidence.items()}
    trusted = {name: each for name, each in claims.items() if trust.is_trusted(name)}
    best = trust.greatest_confirmed(trusted or claims)
    return None if best is None else Plausibility(best)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Comparison:
    """All nodes' responses to one part of a spot check (logs, receipt or balance), with the result of their vote."""

    check: Check
    spot: SpotCheck
    evidence: Mapping[str, Evidence]
    values: Mapping[str, str]
    """The digest of each node's response, by node id."""
    shown: Mapping[str, str]
    """A summary of each node's response for messages to operators, by node id."""
    best: Plausibility
    """The closest fit to the checked block's header, such as its logs bloom, that a trusted node or several independent
    owners have achieved. A node whose response fits less well fails the check."""
    winner: str | None
    """The digest of the response that wins the vote among those that best fit the checked block's header; None without
    a majority."""

    def result(self, name: str, *, has_lost_data: bool) -> Result | None:
        """Return one node's result in the comparison, or None if its response is inconclusive.

        - `has_lost_data`: whether the node lacks data that it returned earlier, which rules out a merely slow index.
        """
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
        """Return the responses that contradict the node `name`. Only the majority's responses are considered or,
        without a majority, those that best fit the block's header."""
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
    """Whether the logs in another node's response `rival` prove the response `own` wrong. Both must fit the block
    header equally well.

    - If `own` has additional logs, it is not wrong: only some node software returns system logs.
    - If `own` lacks logs, it is wrong if `rival` is the majority's response, unless those logs are not in the block's
      bloom.
    - If each has logs that the other lacks, `own` is wrong.
    """
    if own.items is None or rival.items is None:
        # A response that was too large to read cannot be compared.
        return False
    if own.items > rival.items:
        return False
    if own.items < rival.items:
        return is_majority and not (own.in_bloom and rival.in_bloom is False)
    return True


def _fields_conflict(own: Evidence, rival: Evidence) -> bool:
    """Whether two receipts have different values for a field. A field that either receipt lacks is ignored."""
    return any(rival.fields.get(name, value) != value for name, value in own.fields.items())


def _has_less(own: Evidence, rival: Evidence) -> bool:
    """Whether `own` has fewer logs or receipts than `rival`. A response that was too large to read counts as larger."""
    return own.items is not None and (rival.items is None or len(own.items) < len(rival.items))


def _states_conflict(own: Evidence, rival: Evidence, block: BlockRef) -> bool:
    """Whether two nodes provably report different balances for the same block. A difference alone is no proof, because
    a node may have ignored the block parameter."""
    if own.latest is None or rival.latest is None:
        return False
    if _is_at_block(own, block) and _is_at_block(rival, block):
        return True
    return own.latest.head == rival.latest.head and own.latest.digest != rival.latest.digest


def _is_at_block(state: Evidence, block: BlockRef) -> bool:
    return state.latest is not None and (state.latest.head == block or state.latest.digest != state.digest)
