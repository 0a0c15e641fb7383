"""One audit: repeats a third party's call on other nodes (witnesses), and reaches a verdict on its result."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from random import Random
from typing import Any

from nodegate.base.process.offload import offload
from nodegate.base.text.placeholders import dig, fill, fill_url
from nodegate.kinds.audits import audits_of
from nodegate.kinds.differences import CheckStatus
from nodegate.kinds.fields import parse_balance
from nodegate.model.suspensions import Lie
from nodegate.model.trust import MIN_OWNERS
from nodegate.relay.cache.evidence import Query
from nodegate.relay.members import Members
from nodegate.trust.audits.examination import Examination, Party, Testimony, checks_of, examine, excerpt
from nodegate.trust.audits.items import query_of
from nodegate.trust.audits.messages import AuditedPool, Coverage, Outcome
from nodegate.trust.audits.samples import Claim
from nodegate.trust.audits.witnesses import Witnesses

Ask = Callable[[str, Query], Awaitable[Any]]
"""Sends a query to the node with the given id. Returns the node's result, or None after any error."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """The outcome of one audit, with its evidence."""

    outcome: Outcome
    testimony: Testimony | None = None
    """Details of comparing the audited result with another node's, such as the field that differs. It is set only if
    the result could not be verified, or if trusted nodes contradict it while other volunteers' nodes confirm it."""
    lie: Lie | None = None
    """The proof against the audited node, if the outcome is `LIE`."""
    contested: tuple[str, ...] = ()
    """The ids of the trusted nodes that contradict the audited result, if most other volunteers' nodes confirm it. The
    trusted nodes may then be the faulty ones, so the result does not count as a lie."""


@dataclass(frozen=True, kw_only=True)
class Audit:
    """Audits the results in one sampled response, by repeating their calls on other nodes (witnesses)."""

    node: str
    """The id of the audited node."""
    pool: AuditedPool
    """The daemon's data about the audited node's pool, such as which blocks each node has, as of the start of this
    attempt at the audit."""
    members: Members
    ask: Ask
    random: Random
    size: int = 0
    """The bytes of the audited request and response. Large results are compared outside the event loop."""
    last_attempt: bool = False
    """Whether the audited node is blamed if other nodes cannot verify its result. It is False in an audit's first
    attempt, when those nodes may just be lagging, and True in the retry if they have caught up."""

    def can_check(self, claim: Claim) -> bool:
        """Whether the audited result could be checked at all, assuming that another node has all of the pool's
        finalized blocks. For example, audits never check a result of `null`, or any result of `eth_call`."""
        last_final = max((each.last_final for each in self.pool.nodes.values()), default=-1)
        witness = Coverage(last_final=last_final, honours_block=True)
        return bool(checks_of(claim, self.pool, self.pool.coverage(self.node), witness))

    @property
    def witnesses(self) -> Witnesses:
        return Witnesses(suspect=self.node, pool=self.pool, members=self.members, random=self.random)

    async def run(self, claim: Claim, choice: float) -> Verdict:
        """Repeat an audited call on other nodes, and decide whether the audited node's result is confirmed, a lie, or
        undecided. Further nodes are asked only if the first does not confirm the result.

        `choice` is a random number from 0 to 1. If the audited result has items, such as logs, that another node's
        result lacks, the audit searches that node for just one of them with extra calls. `choice` picks that item."""
        witnesses = self.witnesses.first()
        if not witnesses:
            return Verdict(Outcome.INCONCLUSIVE)
        first = await self._consult(witnesses[0], claim, choice)
        if first and not self._lacks_data(witnesses[0], first):
            return await self._judge(witnesses, first, claim, choice)
        # The first node that repeated the audited call may only be lagging. To give it time to catch up, other nodes
        # are asked only in the audit's last attempt.
        if not self.last_attempt:
            return Verdict(Outcome.INCONCLUSIVE, first)
        return await self._search(witnesses[0], first, claim, choice)

    def _lacks_data(self, witness: str, found: Testimony) -> bool:
        """Whether the node `witness` may have failed to verify an audited result only because it keeps too little
        history, so that another node should be asked. `found` is the outcome of its check."""
        if found.needs:
            return not self.witnesses.has_data(witness, found.needs) or self.witnesses.is_outdone(witness)
        return found.is_absent

    async def _search(self, asked: str, first: Testimony | None, claim: Claim, choice: float) -> Verdict:
        """Check an audited result on further nodes, because the node `asked` lacks the data, and return the audit's
        outcome. `first` is the outcome of the check on `asked`, if there was one."""
        trust = self.members.trust
        candidates = self.witnesses.further(asked, first.needs if first else None)
        missed = {asked: first} if first and self._has_missed(asked, first) else {}
        # Search further only if the node that was asked first passes a test call. A broken node lacks all data, which
        # must neither count against the audited node, nor leave the decision to third parties.
        if not (candidates or missed) or not await self._responds(asked):
            return Verdict(Outcome.INCONCLUSIVE, first)
        doubts: dict[str, Testimony] = {}
        supporters: list[str] = []
        for witness in candidates:
            found = await self._consult(witness, claim, choice)
            if found is None:
                continue
            if found.status < CheckStatus.UNVERIFIABLE:
                supporters.append(witness)
                # One confirming node is normally enough. A submitted transaction is rarely too old for a pruned node,
                # so it needs a trusted node or several owners. Otherwise one accomplice could cover a lie.
                if not claim.is_submission or trust.confirms(supporters):
                    return Verdict(Outcome.CONFIRMED)
            elif found.status is CheckStatus.CONTRADICTED:
                verdict = await self._judge(self.witnesses.panel_of(witness), found, claim, choice)
                if verdict.outcome is not Outcome.DISPUTED or first is None or trust.is_trusted(witness):
                    return verdict
                doubts[witness] = found
            elif await self._should_know(witness, found):
                doubts[witness] = found
            if trust.confirms(doubts):
                break
        return self._without_decision(asked, first, doubts | missed)

    def _without_decision(self, asked: str, first: Testimony | None, doubts: dict[str, Testimony]) -> Verdict:
        """Return the outcome of an audit in which no node has confirmed or disproved the result.

        The audited node is blamed only if `doubts` lists nodes that should have had the data. Otherwise it may be the
        pool's only archive. One volunteer in `doubts` suffices only if the node that was asked first (`asked`) is
        trusted, and its check (`first`) has not found the item either."""
        trust = self.members.trust
        is_seconded = first is not None and trust.is_trusted(asked)
        if doubts and (is_seconded or trust.confirms(doubts)):
            return Verdict(Outcome.UNVERIFIABLE, next(iter(doubts.values())))
        return Verdict(Outcome.INCONCLUSIVE, first)

    async def _judge(self, witnesses: list[str], first: Testimony, claim: Claim, choice: float) -> Verdict:
        """Decide an audit, given the outcome (`first`) of repeating the audited call on the node `witnesses[0]`. If
        that node has not confirmed the result, the others in `witnesses` may be asked too. The listed nodes are either
        all trusted, or all third parties."""
        trust = self.members.trust
        if first.status < CheckStatus.UNVERIFIABLE:
            return Verdict(Outcome.CONFIRMED)
        if first.status is CheckStatus.UNVERIFIABLE:
            is_unverifiable = self.last_attempt and await self._is_unverifiable(witnesses, claim, choice)
            return Verdict(Outcome.UNVERIFIABLE if is_unverifiable else Outcome.INCONCLUSIVE, first)
        heard = {witnesses[0]: first} | await self._consult_all(witnesses[1:], claim, choice)
        accusers, supporters = _sides(heard)
        if not trust.is_trusted(witnesses[0]):
            if not self._is_proven_by_owners(witnesses, accusers, supporters):
                # The contradiction proves no lie, but may mark the result as unverifiable. A call that executed a
                # transaction stays disputed instead, so that a later audit can still prove a lie.
                is_unverifiable = trust.confirms(accusers) and not supporters and not claim.is_submission
                return Verdict(Outcome.UNVERIFIABLE, first) if is_unverifiable else Verdict(Outcome.DISPUTED)
        elif supporters:
            return Verdict(Outcome.DISPUTED)
        elif await self._is_contested(len(accusers), claim, choice):
            return Verdict(Outcome.DISPUTED, first, contested=accusers)
        lie = Lie(
            owner=trust.owners[self.node],
            node=self.node,
            witnesses=accusers,
            request=excerpt(claim.call),
            difference=excerpt(first.difference),
            response=first.responses[0],
            witness_response=first.responses[1],
        )
        return Verdict(Outcome.LIE, lie=lie)

    def _is_proven_by_owners(
        self, asked: list[str], accusers: tuple[str, ...], supporters: tuple[str, ...]
    ) -> bool:
        """Whether a vote among third parties proves that the audited node has lied. Of the `asked` nodes, `accusers`
        contradict its result, and `supporters` confirm it.

        A node that lacks the data counts as a vote against the accusers. Otherwise two owners could get any archive
        suspended by claiming to run the only other archives. The vote proves nothing if a trusted node keeps as much
        history as the accusers."""
        trust = self.members.trust
        if trust.elect({name: name in accusers for name in asked}) is not True or trust.confirms(supporters):
            return False
        return not self.witnesses.has_trusted_equal(accusers)

    async def _is_contested(self, trusted_accusers: int, claim: Claim, choice: float) -> bool:
        """Repeat an audited call on other volunteers' nodes, after trusted nodes have contradicted its result. Return
        True if so many confirm the result that the trusted nodes may be the faulty ones."""
        trust = self.members.trust
        asked = self.witnesses.third_parties()
        accusers, supporters = _sides(await self._consult_all(asked, claim, choice))
        if not supporters:
            return False
        if trusted_accusers == 1 and trust.confirms(supporters) and len(supporters) > len(accusers):
            return True
        share = len(supporters) / len(asked)
        agreeing = share * len(self.witnesses.by_owner()) + trust.has_vote(self.node)
        all_owners = max(self.pool.established, len(trust.by_owner(trust.voters)))
        return agreeing >= MIN_OWNERS and 2 * agreeing > all_owners

    async def _is_unverifiable(self, witnesses: list[str], claim: Claim, choice: float) -> bool:
        """Whether to blame the audited node for a result that the node `witnesses[0]` could neither confirm nor refute.

        There is no blame if `witnesses[0]` fails a test call, because a broken node can verify nothing. If it is a
        third party, a second node from the list must also fail to confirm the result, so that one volunteer alone
        cannot discredit another."""
        if not await self._responds(witnesses[0]):
            return False
        if self.members.trust.is_trusted(witnesses[0]):
            return True
        heard = await self._consult_all(witnesses[1:MIN_OWNERS], claim, choice)
        return any(each.status >= CheckStatus.UNVERIFIABLE for each in heard.values())

    async def _should_know(self, witness: str, found: Testimony) -> bool:
        """Whether the node `witness` should have been able to verify the audited result, so that its failure (`found`)
        makes the result suspicious."""
        if self.members.trust.is_trusted(witness):
            return await self._responds(witness)
        if self._has_missed(witness, found):
            return True
        return not found.needs and self.witnesses.keeps_all_of(witness, self.node)

    def _has_missed(self, witness: str, found: Testimony) -> bool:
        """Whether the node `witness` has not found an audited item although its pruning does not explain that. `found`
        is the outcome of its check."""
        return self.witnesses.has_data(witness, found.needs) if found.needs else found.is_absent

    async def _consult_all(self, witnesses: list[str], claim: Claim, choice: float) -> dict[str, Testimony]:
        """Repeat an audited call on each of these nodes, and return how the results compare, by node id. Nodes that
        cannot decide are left out. They are asked one at a time, so that only one further response is in memory."""
        return {name: found for name in witnesses if (found := await self._consult(name, claim, choice))}

    async def _consult(self, witness: str, claim: Claim, choice: float) -> Testimony | None:
        """Repeat an audited call on the node `witness`, and return how the two results compare. Return None if that
        node can neither confirm nor refute the audited result, for example because it has pruned the data."""
        coverages = map(self.pool.coverage, (self.node, witness))
        checks = await offload(self.size, checks_of, claim, self.pool, *coverages)
        examination = examine(claim, checks, choice)
        step = _advance(examination, None)
        while isinstance(step, Query):
            step = await offload(self.size, _advance, examination, await self.ask(witness, step))
        if step is None:
            return None
        if step.needs_state and not await self._has_state(step.needs_state, witness, claim):
            return None
        if step.needs_same_chain and not await self._is_on_same_chain(witness):
            return replace(step, status=CheckStatus.UNVERIFIABLE)
        return step

    async def _has_state(self, party: Party, witness: str, claim: Claim) -> bool:
        """Whether a node still has the state of the block that the audited call reads. `party` selects the node to
        test: the audited one, or `witness`, which repeats the call.

        As proof, the node must return a non-zero balance at that block, for an account such as the block's miner."""
        proof = audits_of(self.pool.kind).state
        if proof is None:
            return False
        block = claim.query.params[-1]
        for lookup in proof.accounts:
            if query := query_of(lookup, {"block": block}):
                account = dig(await self.ask(witness, query), lookup.field)
                balance = query_of(proof.balance, {"account": account}, block)
                node = witness if party is Party.WITNESS else self.node
                return balance is not None and bool(parse_balance(await self.ask(node, balance)))
        return False

    async def _is_on_same_chain(self, witness: str) -> bool:
        """Whether the audited node and the node `witness` have the same block hash at their highest common finalized
        height.

        A node that has forked or changed networks is no liar, and is left to the health checks."""
        height = min(self.pool.coverage(node).last_final for node in (self.node, witness))
        own = await self._block_hash(self.node, height)
        return own is not None and bool(own == await self._block_hash(witness, height))

    async def _responds(self, witness: str) -> bool:
        # This method tests that a node works by asking it for a block's hash. A kind of node that has no such call
        # passes untested.
        if audits_of(self.pool.kind).block is None:
            return True
        return await self._block_hash(witness, max(0, self.pool.coverage(witness).last_final)) is not None

    async def _block_hash(self, node: str, height: int) -> Any:
        lookup = audits_of(self.pool.kind).block
        if lookup is None:
            return None
        inputs = {"height": height}
        query = Query(
            method=lookup.method, params=fill(lookup.params, inputs), target=fill_url(lookup.path, inputs)
        )
        return dig(await self.ask(node, query), lookup.field)


def _sides(heard: Mapping[str, Testimony]) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the ids of the nodes that contradict the audited result, and of those that confirm all of it."""
    accusers = tuple(name for name, each in heard.items() if each.status is CheckStatus.CONTRADICTED)
    supporters = tuple(name for name, each in heard.items() if each.status is CheckStatus.CONFIRMED)
    return accusers, supporters


def _advance(examination: Examination, result: Any) -> Query | Testimony | None:
    """Send a node's result to the generator that checks an audited call. Return the generator's next query for that
    node or, once it has finished, the outcome of the check."""
    try:
        return examination.send(result)
    except StopIteration as end:
        testimony: Testimony | None = end.value
        return testimony
