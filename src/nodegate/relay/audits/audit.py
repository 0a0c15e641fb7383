"""One audit: chooses the witnesses for a claim, asks them, and reaches a verdict."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Any

from nodegate.common.model.suspensions import Lie
from nodegate.common.offload import offload
from nodegate.common.placeholders import dig, fill, fill_url
from nodegate.nodes.kinds.audits import audits_of
from nodegate.relay.audits.comparison import excerpt
from nodegate.relay.audits.examination import Examination, Testimony, checks_of, examine
from nodegate.relay.audits.messages import AuditedPool, Outcome
from nodegate.relay.audits.samples import Claim
from nodegate.relay.cache.evidence import Query
from nodegate.relay.members import Members

MAX_TRUSTED_WITNESSES = 3

MAX_OWNER_WITNESSES = 15
"""Enough that a few colluding owners are never most of them by chance."""

Ask = Callable[[str, Query], Awaitable[Any]]
"""Returns a node's result; None after any error."""


@dataclass(frozen=True, kw_only=True)
class Audit:
    """Audits claims of `node`, from a response of `size` bytes. `pool` is the state from before that response."""

    node: str
    pool: AuditedPool
    members: Members
    ask: Ask
    random: Random
    size: int = 0

    async def run(self, claim: Claim) -> Lie | Outcome:
        """One witness is enough to confirm a claim. Further ones are asked only if it disagrees."""
        choice = self.random.random()
        trusted = self._trusted_witnesses()
        witnesses = trusted or self._other_owners()
        if not witnesses or (first := await self._hear(witnesses[0], claim, choice)) is None:
            return Outcome.INCONCLUSIVE
        if not first.difference:
            return Outcome.CONFIRMED
        heard = {witnesses[0]: first} | await self._hear_all(witnesses[1:], claim, choice)
        if trusted and len(heard) == 1:  # if that node is faulty, it must not get all volunteers suspended
            heard |= await self._hear_all(self._other_owners(), claim, choice)
        if not self._is_proven(heard, witnesses):
            return Outcome.DISPUTED
        return Lie(
            owner=self.members.trust.owners[self.node],
            node=self.node,
            witnesses=tuple(name for name in witnesses if name in heard and heard[name].difference),
            request=excerpt(claim.call),
            difference=excerpt(first.difference),
            response=first.responses[0],
            witness_response=first.responses[1],
        )

    def _is_proven(self, heard: Mapping[str, Testimony], witnesses: list[str]) -> bool:
        """Owners can prevent a suspension on one trusted node's word only as a majority."""
        trust = self.members.trust
        accusers = {name for name, testimony in heard.items() if testimony.difference}
        supporters = heard.keys() - accusers
        if any(map(trust.is_trusted, supporters)):
            return False
        if any(map(trust.is_trusted, accusers)):
            return not trust.confirms(supporters) or len(supporters) < len(accusers)
        votes = {name: name in accusers for name in witnesses}
        return trust.elect(votes) is True and not trust.confirms(supporters)

    def _is_available(self, node: str) -> bool:
        return node in self.members.servers and node in self.pool.nodes

    def _trusted_witnesses(self) -> list[str]:
        """Providers come last, because they may bill the call."""
        nodes = sorted(filter(self._is_available, self.members.trust.trusted))
        self.random.shuffle(nodes)
        nodes.sort(key=lambda node: self.pool.coverage(node).is_provider)
        return nodes[:MAX_TRUSTED_WITNESSES]

    def _other_owners(self) -> list[str]:
        """One node each of some other owners who have a vote."""
        trust = self.members.trust
        groups = trust.by_owner(filter(self._is_available, trust.owners))
        groups.pop(trust.owners[self.node], None)
        chosen = self.random.sample(list(groups.values()), min(len(groups), MAX_OWNER_WITNESSES))
        return [self.random.choice(nodes) for nodes in chosen]

    async def _hear_all(self, witnesses: list[str], claim: Claim, choice: float) -> dict[str, Testimony]:
        """In turn, so that only one further response is in memory."""
        return {name: found for name in witnesses if (found := await self._hear(name, claim, choice))}

    async def _hear(self, witness: str, claim: Claim, choice: float) -> Testimony | None:
        checks = await offload(self.size, checks_of, claim, self.pool, self.node, witness)
        examination = examine(claim, checks, choice)
        step = _advance(examination, None)
        while isinstance(step, Query):
            step = await offload(self.size, _advance, examination, await self.ask(witness, step))
        if step and step.needs_same_chain and not await self._is_on_same_chain(witness):
            return None
        return step

    async def _is_on_same_chain(self, witness: str) -> bool:
        """A node that has forked or changed networks is no liar. The health checks eject it."""
        lookup = audits_of(self.pool.kind).block
        if lookup is None:
            return False
        height = min(self.pool.coverage(node).last_final for node in (self.node, witness))
        query = Query(
            method=lookup.method, params=fill(lookup.params, height), target=fill_url(lookup.path, height)
        )
        own = dig(await self.ask(self.node, query), lookup.field)
        return own is not None and bool(own == dig(await self.ask(witness, query), lookup.field))


def _advance(examination: Examination, result: Any) -> Query | Testimony | None:
    try:
        return examination.send(result)
    except StopIteration as end:
        testimony: Testimony | None = end.value
        return testimony
